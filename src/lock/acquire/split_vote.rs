//! Resolves split votes, in which several contenders have grants but none has a quorum (W3).
//!
//! Each contender sees in the replies which owner holds which node, and applies the same tie-break to those owners. The losers delete their
//! keys, and the winner resends its acquire to those nodes. This file reads the replies, and `src/protocol/split_vote.rs` decides.

use std::time::Duration;

use tokio::time::Instant;

use super::AcquireCall;
use crate::node::OwnerToken;
use crate::protocol::group::RefusalReason;
use crate::protocol::quorum::{Verdict, quorum};
use crate::protocol::split_vote::{Phase, Role, RoundStatus, Step, late_after, next_step, pause};
use crate::protocol::tie_break::{self, wins_tie_break};
use crate::request::claim::PendingClaim;
use crate::request::round::{Round, has_returned_node};
use crate::request::{Outcome, Refusal};
use crate::sys::timer::timeout;

/// For this long after a node was late, attempts break ties without that node.
const UNRESPONSIVE_FOR: Duration = Duration::from_secs(1);

/// The holder of the key that blocks an attempt on one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rival {
    Owner(OwnerToken),
    /// Readers, or a writer that waits for them. They count as one rival, because a node's reply names only one of them.
    Group,
    /// A client of another library. The values of such clients cannot be told apart.
    Unknown,
}

impl AcquireCall {
    /// Waits for further replies, or resends the acquire, until the attempt has won or must release its partial grants.
    pub(super) async fn resolve_split(&self, pending: &mut PendingClaim) {
        let mut repeats = 0;
        loop {
            let role = self.role(pending, repeats);
            let phase = self.phase(pending);
            let round = &mut pending.round;
            let until_late = self
                .replies_are_late_at(round)
                .saturating_duration_since(Instant::now());
            match next_step(round_status(round), role, phase, until_late.is_zero()) {
                Step::End => return,
                Step::AwaitReply => round.await_answer().await,
                Step::AwaitTimelyReply => {
                    if timeout(&self.context.runtime, until_late, round.await_answer())
                        .await
                        .is_none()
                    {
                        mark_unresponsive(round);
                    }
                }
                Step::AskAgain => {
                    let longest_pause = match phase {
                        Phase::ExtraTime => self
                            .retry
                            .deadline
                            .extra_time_left(round.started, self.round_trip(round.round_trip())),
                        Phase::Waiting | Phase::Over => Duration::MAX,
                    };
                    if !ask_again(round, repeats, longest_pause).await {
                        return;
                    }
                    repeats += 1;
                }
            }
        }
    }

    fn phase(&self, pending: &PendingClaim) -> Phase {
        match pending.refusal_reason() {
            // Whatever the deadline, another attempt follows, for the permit that the nodes report as free.
            Some(RefusalReason::Permit { next_free: Some(_) }) => Phase::Waiting,
            _ => self
                .retry
                .deadline
                .phase(pending.round.started, self.round_trip(pending.round.round_trip())),
        }
    }

    /// Returns the longest round-trip time among the connected nodes, or `observed` if no node has a measurement.
    pub(super) fn round_trip(&self, observed: Duration) -> Duration {
        let nodes = self.context.nodes();
        nodes
            .iter()
            .filter_map(|node| node.round_trip())
            .max()
            .unwrap_or(observed)
    }

    /// Returns when the missing replies count as late. That is soon even if they could decide the vote, or
    /// one hung node would hold up all contenders. Nodes that were recently unresponsive are not waited for.
    fn replies_are_late_at(&self, round: &Round) -> Instant {
        let nodes = round.nodes();
        let late_at = |number: usize| {
            let round_trip = nodes[number].round_trip().unwrap_or(round.round_trip());
            round.asked_at(number) + late_after(round_trip)
        };
        let awaited = round.silent().filter(|number| !nodes.is_unresponsive(*number));
        let normally_late_at = awaited.map(late_at).max().unwrap_or(round.started);
        // A rival whose keys also blocked earlier attempts may be dead, or may hold the lock. Only the slow nodes can tell which, so extend
        // the wait by the time for which that rival has been seen.
        normally_late_at + self.retry.rivals.seen_for(&round.votes(), round.started)
    }

    fn role(&self, pending: &PendingClaim, repeats: u32) -> Role {
        let round = &pending.round;
        if round.asked().any(|node| is_refusal_by_other_library(round, node)) {
            return Role::WithoutTieBreak;
        }
        // A node that has connected since this attempt began can vote only in a new attempt, so the winner then starts again, too (M7).
        if is_tie_break_winner(pending)
            && !has_returned_node(&round.votes(), self.settings.guard, &self.context)
        {
            return Role::Winner { repeats };
        }
        Role::Loser
    }
}

/// After a pause, resends the acquire to the nodes that have refused it. Returns `false` if the attempt ends instead.
async fn ask_again(round: &mut Round, repeats: u32, longest_pause: Duration) -> bool {
    let refusing = round.asked().filter(|number| round.refusal(*number).is_some());
    let round_trip = refusing
        .filter_map(|number| round.nodes()[number].round_trip())
        .max();
    let pause = pause(round_trip.unwrap_or(round.round_trip()), repeats);
    // Retry for at most one request timeout, because the lease's validity counts from the first request.
    if round.started.elapsed() + pause >= round.timeout {
        return false;
    }
    round.sleep_until(Instant::now() + pause.min(longest_pause)).await;
    // A slow node may have replied meanwhile.
    round.settle(|_| true).await;
    if round_status(round) == RoundStatus::Decided {
        return false;
    }
    // Restart the timeout. With only the rest of it, a slow node would grant the lock after this contender has given up.
    round.restart(|answer| matches!(answer, Ok(Outcome::Refused(_))));
    true
}

/// Marks the nodes that have not replied, so that the next attempts do not wait for them.
fn mark_unresponsive(round: &Round) {
    let until = Instant::now() + UNRESPONSIVE_FOR;
    for number in round.silent() {
        round.nodes().mark_unresponsive(number, until);
    }
}

pub(super) fn round_status(round: &Round) -> RoundStatus {
    let tally = round.tally();
    match (tally.verdict(), tally.responsive()) {
        (Verdict::Won, _) | (_, Some(false)) => RoundStatus::Decided,
        (_, None) => RoundStatus::NeedsReplies,
        (Verdict::Pending, _) => RoundStatus::MayWin,
        (Verdict::Lost, _) if shows_holder(round) => RoundStatus::Decided,
        (Verdict::Lost, _) if may_show_holder(round) => RoundStatus::MayShowHolder,
        (Verdict::Lost, _) => RoundStatus::Split,
    }
}

/// Returns whether a quorum has refused the attempt because of the same rival, which therefore holds the lock. Nodes that are still joining
/// the node set do not count.
pub(super) fn shows_holder(attempt: &Round) -> bool {
    let members = attempt.nodes().lists().members();
    let rivals = members.clone().filter_map(|node| rival(attempt, node));
    tie_break::holder(rivals.collect(), members.len()).is_some()
}

/// Returns whether the nodes that have not answered could still show a holder.
fn may_show_holder(attempt: &Round) -> bool {
    let members = attempt.nodes().lists().members();
    let rivals = members.clone().filter_map(|node| rival(attempt, node));
    let most_votes = tie_break::first(rivals.collect()).map_or(0, |(votes, _)| votes);
    most_votes + attempt.tally().members.pending() >= quorum(members.len())
}

fn rival(attempt: &Round, node: usize) -> Option<Rival> {
    let Refusal {
        holder,
        refusal_reason,
        ..
    } = attempt.refusal(node)?;
    Some(match refusal_reason {
        Some(RefusalReason::Readers | RefusalReason::Reservation) => Rival::Group,
        _ => holder.map_or(Rival::Unknown, Rival::Owner),
    })
}

fn is_tie_break_winner(pending: &PendingClaim) -> bool {
    // Queued waiters need no tie-break, because the nodes prefer the oldest queue entry. A semaphore's waiters are the exception: the nodes
    // may grant several of them at once, and those may ask for the same permit.
    if pending.entry().is_some_and(|entry| entry.kind.limit().is_none()) {
        return false;
    }
    let attempt = &pending.round;
    let members = attempt.nodes().lists().members();
    let has_grant = members
        .clone()
        .any(|node| attempt.outcome(node).is_some_and(|outcome| outcome.is_grant()));
    if !has_grant
        || attempt.tally().lacks_only_target()
        || pending.refusal_reason().is_some_and(RefusalReason::is_final)
    {
        return false;
    }
    let mut rivals = Vec::new();
    for node in members {
        match attempt.refusal(node) {
            // The key is left over from this client's earlier attempt or lease. A new attempt follows its deletion (A6).
            Some(Refusal {
                holder: Some(holder), ..
            }) if pending.is_deleting(node, holder) => return false,
            Some(Refusal {
                holder: Some(holder), ..
            }) => rivals.push(holder),
            // The node names no owner: the key is another library's, or the free lock is kept for another waiter. The tie-break settles
            // neither case, and only a new attempt shows when the node is available.
            Some(Refusal { holder: None, .. }) => return false,
            _ => {}
        }
    }
    wins_tie_break(pending.owner(), rivals.into_iter())
}

/// Returns whether the node refused because the key holds something other than an owner token of this library.
fn is_refusal_by_other_library(attempt: &Round, node: usize) -> bool {
    matches!(attempt.refusal(node), Some(Refusal { holder: None, .. }))
        && !attempt.place(node).is_some_and(|place| place.is_free)
}
