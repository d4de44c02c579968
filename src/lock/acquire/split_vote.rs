//! Waits for an attempt's verdict, and resolves split votes, in which several contenders have grants but none has a quorum (W3).
//!
//! Each contender sees in the replies which owner holds which node, and applies the same tie-break to them. The losers delete their keys,
//! and the winner asks those nodes again.

use std::time::Duration;

use tokio::time::Instant;

use crate::node::OwnerToken;
use crate::protocol::group::Barrier;
use crate::protocol::quorum::{Tallies, Verdict, quorum};
use crate::protocol::tie_break::{self, wins_tie_break};
use crate::request::claim::PendingClaim;
use crate::request::round::Round;
use crate::request::{Answer, Outcome, Refusal, time_left};

/// If only nodes that have not replied could decide a vote that is split between contenders, an attempt waits for them for its
/// request timeout divided by this.
const STALEMATE_DIVISOR: u32 = 10;
/// A node that does not reply while a split vote depends on it is marked as unresponsive for this many times the length of that
/// wait.
const UNRESPONSIVE_FACTOR: u32 = 10;
/// How often the winner of the tie-break asks the other nodes again, unless the attempt is its caller's last.
const MAX_TIE_BREAKS: u32 = 3;
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// What applies to the attempts that decide a caller's answer.
#[derive(Clone)]
pub(crate) struct LastAttempt {
    /// Until when a split vote may take to resolve.
    pub(super) decides_by: Instant,
    /// Owners that this caller has yielded to in vain. They are dead, or they hold the lock with the help of a slow node.
    pub(super) idle_rivals: Vec<OwnerToken>,
}

impl LastAttempt {
    pub(super) fn until(decides_by: Instant) -> LastAttempt {
        LastAttempt {
            decides_by,
            idle_rivals: Vec::new(),
        }
    }
}

/// Who is in the way of an attempt on one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rival {
    Owner(OwnerToken),
    /// Readers, or a writer that waits for them. A node names only one of them.
    Group,
    /// Another library, whose values cannot be told apart.
    Unknown,
}

/// Waits for the verdict on an attempt (A4). If this contender wins the tie-break of a split vote, it keeps its grants and asks the other
/// nodes again, until the first request's timeout ends. For a caller's last attempt, that goes on until it must be decided.
///
/// Cancel safe: keys that were set are deleted when `claim` is dropped.
pub(super) async fn verdict(claim: &mut PendingClaim, last: Option<&LastAttempt>) -> Verdict {
    let mut tie_breaks = 0;
    loop {
        let verdict = verdict_or_stalemate(&mut claim.round, last).await;
        if verdict == Verdict::Won || !is_tie_break_winner(claim) {
            return verdict;
        }
        let has_other_permit = matches!(claim.barrier(), Some(Barrier::Permit { next_free: Some(_) }));
        let time_left = last
            .and_then(|last| time_left(last.decides_by))
            .filter(|_| !has_other_permit);
        let attempt = &mut claim.round;
        let pause = match (tie_breaks, time_left) {
            // The losers get their replies at about the same time as this client, and their deletions take half a round trip to reach
            // the nodes. Asking any later than that would let a new contender in.
            (..MAX_TIE_BREAKS, _) => attempt.round_trip() / 2,
            (_, Some(left)) => pause(attempt.round_trip(), attempt.started.elapsed()).min(left),
            _ => return verdict,
        };
        let next = Instant::now() + pause;
        if next >= attempt.started + attempt.timeout {
            return verdict;
        }
        if !pause.is_zero() {
            attempt.sleep_until(next).await;
        }
        // With only the rest of the timeout, a slow node would grant the lock after this contender has given up.
        attempt.restart(is_held);
        tie_breaks += 1;
    }
}

/// Returns the time between two requests of a contender whose split vote has lasted for `elapsed`.
pub(super) fn pause(round_trip: Duration, elapsed: Duration) -> Duration {
    MIN_PAUSE.max(round_trip / 2).max(elapsed / 4)
}

/// Returns whether a quorum of the members has refused the attempt for the same rival, which therefore has the lock.
pub(super) fn shows_holder(attempt: &Round) -> bool {
    let members = attempt.nodes().lists().members();
    let rivals = members.clone().filter_map(|node| rival(attempt, node));
    tie_break::holder(rivals.collect(), members.len()).is_some()
}

/// Returns whether the nodes that have not answered could still show a holder.
fn may_show_holder(attempt: &Round) -> bool {
    let members = attempt.nodes().lists().members();
    let rivals = members.clone().filter_map(|node| rival(attempt, node));
    let most = tie_break::first(rivals.collect()).map_or(0, |(votes, _)| votes);
    most + attempt.tally().members.pending() >= quorum(members.len())
}

fn rival(attempt: &Round, node: usize) -> Option<Rival> {
    let Refusal { holder, barrier, .. } = attempt.refusal(node)?;
    Some(match barrier {
        Some(Barrier::Readers | Barrier::Reservation) => Rival::Group,
        _ => holder.map_or(Rival::Unknown, Rival::Owner),
    })
}

/// Waits for the verdict, but returns [`Verdict::Pending`] early if the grants are split and only nodes that have not replied could decide.
/// Otherwise two contenders would both wait for the same hung node until their timeouts, and neither would win.
async fn verdict_or_stalemate(attempt: &mut Round, last: Option<&LastAttempt>) -> Verdict {
    let verdict = attempt.verdict_or_contest().await;
    if is_decided(attempt, last.is_some()) {
        return verdict;
    }
    // Boxed, so that this rare case does not make every attempt's future larger.
    Box::pin(await_deciding_nodes(attempt, last)).await
}

/// A caller's last attempt must also tell a holder from a split vote.
fn is_decided(attempt: &Round, is_last: bool) -> bool {
    match attempt.tally().verdict() {
        Verdict::Pending => false,
        Verdict::Lost if is_last => shows_holder(attempt) || !may_show_holder(attempt),
        Verdict::Lost | Verdict::Won => true,
    }
}

/// Gives the nodes that could decide a split vote a short time to reply.
async fn await_deciding_nodes(attempt: &mut Round, last: Option<&LastAttempt>) -> Verdict {
    let (stalemate_wait, end) = (attempt.timeout / STALEMATE_DIVISOR, attempt.ends);
    let stalemate = attempt.sleep_until((Instant::now() + stalemate_wait).min(end));
    tokio::pin!(stalemate);
    loop {
        let verdict = attempt.tally().verdict();
        if is_decided(attempt, last.is_some()) {
            return verdict;
        }
        // These rivals take no part in the tie-break, so only the remaining nodes can decide.
        if last.is_some_and(|last| has_only_idle_rivals(attempt, last)) {
            let progress = |tally: &Tallies| (tally.members.pending(), tally.verdict());
            let before = progress(attempt.tally());
            attempt.settle(|tally| progress(tally) != before).await;
            continue;
        }
        if attempt.only_unresponsive_are_left() {
            return verdict;
        }
        // Another library's client takes no part in the tie-break either.
        if verdict == Verdict::Pending
            && attempt
                .asked()
                .any(|node| is_refusal_by_other_library(attempt, node))
        {
            // A lost attempt may need further replies to show the holder.
            match attempt.verdict().await {
                Verdict::Lost => continue,
                other => return other,
            }
        }
        tokio::select! {
            biased;
            _ = attempt.next_answer() => {}
            () = &mut stalemate => {
                attempt.mark_unresponsive(UNRESPONSIVE_FACTOR * stalemate_wait);
                if Instant::now() >= end {
                    attempt.time_out();
                }
            }
        }
    }
}

fn has_only_idle_rivals(attempt: &Round, last: &LastAttempt) -> bool {
    let is_idle = |node| match attempt.refusal(node) {
        Some(Refusal {
            holder: Some(holder), ..
        }) => last.idle_rivals.contains(&holder),
        _ => true,
    };
    !last.idle_rivals.is_empty() && attempt.asked().all(is_idle)
}

fn is_tie_break_winner(claim: &PendingClaim) -> bool {
    // The queue decides between its entries, unless several of them are granted, and ask for the same permit.
    if claim.entry().is_some_and(|entry| entry.kind.limit().is_none()) {
        return false;
    }
    let attempt = &claim.round;
    let members = attempt.nodes().lists().members();
    let has_grant = members
        .clone()
        .any(|node| attempt.outcome(node).is_some_and(|outcome| outcome.is_grant()));
    let is_contested =
        attempt.tally().members.is_contested() && attempt.tally().members.verdict() != Verdict::Won;
    if !has_grant || !is_contested || shows_holder(attempt) || claim.barrier().is_some_and(Barrier::is_final)
    {
        return false;
    }
    let mut rivals = Vec::new();
    for node in members {
        match attempt.refusal(node) {
            // A new attempt follows the deletion of this client's leftover key (A6).
            Some(Refusal {
                holder: Some(holder), ..
            }) if claim.is_deleting(node, holder) => return false,
            Some(Refusal {
                holder: Some(holder), ..
            }) => rivals.push(holder),
            // Another library gives its keys up, and the queue decides for itself. Only a new attempt shows when.
            Some(Refusal { holder: None, .. }) => return false,
            _ => {}
        }
    }
    wins_tie_break(claim.owner(), rivals.into_iter())
}

/// Returns whether the node refused because the key holds something other than an owner token of this library.
fn is_refusal_by_other_library(attempt: &Round, node: usize) -> bool {
    matches!(attempt.refusal(node), Some(Refusal { holder: None, .. }))
        && !attempt.place(node).is_some_and(|place| place.is_free)
}

fn is_held(answer: &Answer) -> bool {
    matches!(answer, Ok(Outcome::Refused(_)))
}
