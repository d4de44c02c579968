//! What an attempt does next while it has no quorum of grants, and how long it waits in between (W3).

use std::time::Duration;

/// How often the winner of the tie-break asks again outside of the extra time.
const MAX_REPEATS: u32 = 3;
/// The scheduling delays of a busy host.
const SCHEDULING_MARGIN: Duration = Duration::from_millis(50);
/// A refusal takes two round trips if the script follows a plain `SET` (A10). The third one is a margin.
const ROUND_TRIPS_TO_REPLY: u32 = 3;
const MIN_PAUSE: Duration = Duration::from_millis(1);
const REPEATS_PER_DOUBLING: u32 = 4;
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_DOUBLINGS: u32 = 8;

/// Where a call stands in relation to its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Another attempt follows this one (D1).
    Waiting,
    /// The call goes on until it has the lock, or knows the holder (D2).
    ExtraTime,
    /// The attempt's result is the call's answer (D3).
    Over,
}

/// What the nodes that have not replied could change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundStatus {
    /// Nothing: the attempt has won, a quorum names a holder, or no quorum can reply.
    Decided,
    /// They are needed for a quorum of replies, without which no contender knows its rivals.
    NeedsReplies,
    MayWin,
    MayShowHolder,
    /// Nothing, and the votes are split.
    Split,
}

/// The attempt's part in the tie-break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The attempt keeps its grants. It has asked again this often.
    Winner { repeats: u32 },
    /// The attempt gives its grants back: to the winner, to the queue, or for a new attempt with better chances.
    Loser,
    /// The rival is another library's client, which knows no tie-break.
    WithoutTieBreak,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for the next reply, until the request timeout.
    AwaitReply,
    /// Wait for the next reply, until the replies are late. Otherwise all contenders would wait for one hung node.
    AwaitTimelyReply,
    /// Ask the nodes that have refused again.
    AskAgain,
    End,
}

/// Returns the next step. `are_replies_late` tells whether the silent nodes have taken longer than [`late_after`].
pub(crate) fn next_step(status: RoundStatus, role: Role, phase: Phase, are_replies_late: bool) -> Step {
    let depends_on_replies = match status {
        RoundStatus::Decided => return Step::End,
        RoundStatus::NeedsReplies => return Step::AwaitReply,
        RoundStatus::MayWin => true,
        // Only the caller's answer must tell a holder from a split vote.
        RoundStatus::MayShowHolder => phase != Phase::Waiting,
        RoundStatus::Split => false,
    };
    match (depends_on_replies, role, phase) {
        (true, Role::WithoutTieBreak, _) | (true, _, Phase::Over) => Step::AwaitReply,
        (true, _, _) if !are_replies_late => Step::AwaitTimelyReply,
        (_, Role::Winner { .. }, Phase::ExtraTime) => Step::AskAgain,
        (
            _,
            Role::Winner {
                repeats: ..MAX_REPEATS,
            },
            _,
        ) => Step::AskAgain,
        _ => Step::End,
    }
}

/// Returns after how long the reply of a node with this round trip is late.
pub(crate) fn late_after(round_trip: Duration) -> Duration {
    SCHEDULING_MARGIN + ROUND_TRIPS_TO_REPLY * round_trip
}

/// Returns the time between two requests of a contender that has asked again this often. The losers' deletions take half a
/// round trip to reach the nodes.
pub(crate) fn pause(round_trip: Duration, repeats: u32) -> Duration {
    let doublings = MAX_DOUBLINGS.min(repeats / REPEATS_PER_DOUBLING);
    (MIN_PAUSE * (1 << doublings)).max(round_trip / 2)
}

/// Returns for how long a loser leaves free nodes to the winner, if the votes have been split for `elapsed`. `random` is between 0 and 1,
/// so that the losers do not split the vote again.
pub(crate) fn backoff(round_trip: Duration, elapsed: Duration, random: f64) -> Duration {
    MIN_BACKOFF
        .max(2 * round_trip)
        .max(elapsed / 2)
        .mul_f64(1.0 + random)
}

#[cfg(test)]
mod tests {
    use super::Role::*;
    use super::RoundStatus::*;
    use super::Step::*;
    use super::*;

    const WINNER: Role = Winner { repeats: 0 };
    const TIRED_WINNER: Role = Winner { repeats: MAX_REPEATS };

    /// The status, the role, whether replies are late, and the step while waiting, in the extra time, and after it.
    #[rustfmt::skip]
    const CASES: &[(RoundStatus, Role, bool, [Step; 3])] = &[
        (Decided,       WINNER,          false, [End,              End,              End]),
        (NeedsReplies,  Loser,           true,  [AwaitReply,       AwaitReply,       AwaitReply]),
        (MayWin,        WINNER,          false, [AwaitTimelyReply, AwaitTimelyReply, AwaitReply]),
        (MayWin,        WINNER,          true,  [AskAgain,         AskAgain,         AwaitReply]),
        (MayWin,        Loser,           false, [AwaitTimelyReply, AwaitTimelyReply, AwaitReply]),
        (MayWin,        Loser,           true,  [End,              End,              AwaitReply]),
        (MayWin,        WithoutTieBreak, true,  [AwaitReply,       AwaitReply,       AwaitReply]),
        (MayShowHolder, Loser,           false, [End,              AwaitTimelyReply, AwaitReply]),
        (MayShowHolder, Loser,           true,  [End,              End,              AwaitReply]),
        (MayShowHolder, WithoutTieBreak, true,  [End,              AwaitReply,       AwaitReply]),
        (Split,         WINNER,          false, [AskAgain,         AskAgain,         AskAgain]),
        (Split,         TIRED_WINNER,    false, [End,              AskAgain,         End]),
        (Split,         Loser,           false, [End,              End,              End]),
        (Split,         WithoutTieBreak, false, [End,              End,              End]),
    ];

    #[test]
    fn each_case_has_its_step() {
        for &(status, role, is_late, expected) in CASES {
            let phases = [Phase::Waiting, Phase::ExtraTime, Phase::Over];
            let steps = phases.map(|phase| next_step(status, role, phase, is_late));
            assert_eq!(steps, expected, "{status:?}, {role:?}, late: {is_late}");
        }
    }
}
