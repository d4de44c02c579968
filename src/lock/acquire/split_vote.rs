//! Resolves split votes, in which several contenders have grants but none has a quorum (W3).
//!
//! Each contender sees in the replies which owner holds which node, and applies the same tie-break to them. The losers delete their keys,
//! and the winner asks those nodes again. This file reads the replies, and `src/protocol/split_vote.rs` decides.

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

/// Who is in the way of an attempt on one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rival {
    Owner(OwnerToken),
    /// Readers, or a writer that waits for them. A node names only one of them.
    Group,
    /// Another library, whose values cannot be told apart.
    Unknown,
}

impl AcquireCall {
    /// Waits for further replies, or asks again, until the attempt has won or must give its grants back.
    pub(super) async fn resolve_split(&self, claim: &mut PendingClaim) {
        let mut repeats = 0;
        loop {
            let role = self.role(claim, repeats);
            let phase = self.phase(claim);
            let round = &mut claim.round;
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
                        Phase::GracePeriod => self
                            .retry
                            .deadline
                            .grace_period_left(round.started, self.round_trip(round.round_trip())),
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

    fn phase(&self, claim: &PendingClaim) -> Phase {
        match claim.refusal_reason() {
            // An attempt for the free permit follows.
            Some(RefusalReason::Permit { next_free: Some(_) }) => Phase::Waiting,
            _ => self
                .retry
                .deadline
                .phase(claim.round.started, self.round_trip(claim.round.round_trip())),
        }
    }

    /// Returns the round trip to the farthest node that is connected, or the `observed` one if the nodes do not tell.
    pub(super) fn round_trip(&self, observed: Duration) -> Duration {
        let nodes = self.context.nodes();
        nodes
            .iter()
            .filter_map(|node| node.round_trip())
            .max()
            .unwrap_or(observed)
    }

    fn replies_are_late_at(&self, round: &Round) -> Instant {
        let nodes = round.nodes();
        let late_at = |number: usize| {
            let round_trip = nodes[number].round_trip().unwrap_or(round.round_trip());
            round.asked_at(number) + late_after(round_trip)
        };
        let awaited = round.silent().filter(|number| !nodes.is_unresponsive(*number));
        let usual = awaited.map(late_at).max().unwrap_or(round.started);
        // A rival that stays may be dead or hold the lock, and only the slow nodes can tell which.
        usual + self.retry.rivals.have_stayed_for(&round.votes(), round.started)
    }

    fn role(&self, claim: &PendingClaim, repeats: u32) -> Role {
        let round = &claim.round;
        if round.asked().any(|node| is_refusal_by_other_library(round, node)) {
            return Role::WithoutTieBreak;
        }
        // Only a new attempt can count on a node that has connected since this one began (M7).
        if is_tie_break_winner(claim)
            && !has_returned_node(&round.votes(), self.settings.guard, &self.context)
        {
            return Role::Winner { repeats };
        }
        Role::Loser
    }
}

/// Asks the nodes that have refused again, after a pause. Returns `false` if the attempt ends instead.
async fn ask_again(round: &mut Round, repeats: u32, longest_pause: Duration) -> bool {
    let refusing = round.asked().filter(|number| round.refusal(*number).is_some());
    let round_trip = refusing
        .filter_map(|number| round.nodes()[number].round_trip())
        .max();
    let pause = pause(round_trip.unwrap_or(round.round_trip()), repeats);
    // The lease's validity counts from the first request.
    if round.started.elapsed() + pause >= round.timeout {
        return false;
    }
    round.sleep_until(Instant::now() + pause.min(longest_pause)).await;
    // A slow node may have replied meanwhile.
    round.settle(|_| true).await;
    if round_status(round) == RoundStatus::Decided {
        return false;
    }
    // With only the rest of the timeout, a slow node would grant the lock after this contender has given up.
    round.restart(|answer| matches!(answer, Ok(Outcome::Refused(_))));
    true
}

/// Spares the next attempts the wait for the nodes that have not replied.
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
    if !has_grant
        || attempt.tally().lacks_only_target()
        || claim.refusal_reason().is_some_and(RefusalReason::is_final)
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
