//! Waits for an attempt's verdict, and resolves split votes, in which several contenders have grants but none has a quorum (W3).
//!
//! Each contender sees in the replies which owner holds which node, and applies the same tie-break to them. The losers delete their keys,
//! and the winner asks those nodes again.

use tokio::time::Instant;

use crate::lock::keys::claim::PendingClaim;
use crate::lock::round::Round;
use crate::node::{Answer, OwnerToken, Reply};
use crate::protocol::quorum::Verdict;
use crate::protocol::tie_break::{VoteOwner, wins_tie_break};

/// If only nodes that have not replied could decide a vote that is split between contenders, an attempt waits for them for its
/// request timeout divided by this.
const STALEMATE_DIVISOR: u32 = 10;
/// A node that does not reply while a split vote depends on it is marked as unresponsive for this many times the length of that
/// wait.
const UNRESPONSIVE_FACTOR: u32 = 10;
/// How often the contender that wins the tie-break of a split vote may ask the other nodes again within one attempt.
const MAX_TIE_BREAKS: u32 = 3;

/// Waits for the verdict on an attempt (A4). If this contender wins the tie-break of a split vote, it keeps its grants and asks the other
/// nodes again, within the same request timeout.
///
/// Cancel safe: keys that were set are deleted when `claim` is dropped.
pub(super) async fn verdict(claim: &mut PendingClaim) -> Verdict {
    for tie_breaks in 0.. {
        let verdict = verdict_or_stalemate(&mut claim.round).await;
        if verdict == Verdict::Won || tie_breaks == MAX_TIE_BREAKS || !is_tie_break_winner(claim) {
            return verdict;
        }
        let attempt = &mut claim.round;
        // The losers get their replies at about the same time as this client, and their deletions take half a round trip to reach the
        // nodes. Asking any later than that would let a new contender in.
        if !attempt.repeat_after(attempt.round_trip() / 2, is_held).await {
            return verdict;
        }
    }
    Verdict::Lost
}

/// Waits for the verdict, but returns [`Verdict::Pending`] early if the grants are split and only nodes that have not replied could decide.
/// Otherwise two contenders would both wait for the same hung node until their timeouts, and neither would win.
async fn verdict_or_stalemate(attempt: &mut Round) -> Verdict {
    match attempt.verdict_or_contest().await {
        // Boxed, so that this rare case does not make every attempt's future larger.
        Verdict::Pending => Box::pin(await_deciding_nodes(attempt)).await,
        verdict => verdict,
    }
}

/// Gives the nodes that could decide a split vote a short time to reply.
async fn await_deciding_nodes(attempt: &mut Round) -> Verdict {
    let (stalemate_wait, end) = (
        attempt.timeout / STALEMATE_DIVISOR,
        attempt.started + attempt.timeout,
    );
    let stalemate = attempt.sleep_until((Instant::now() + stalemate_wait).min(end));
    tokio::pin!(stalemate);
    loop {
        let verdict = attempt.tally().verdict();
        if verdict != Verdict::Pending || attempt.only_unresponsive_are_left() {
            return verdict;
        }
        // Another library's client takes no part in the tie-break, so only the remaining nodes can decide.
        if attempt
            .asked()
            .any(|node| is_refusal_by_other_library(attempt, node))
        {
            return attempt.verdict().await;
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

fn is_tie_break_winner(claim: &PendingClaim) -> bool {
    // The queue decides between its entries, unless several of them are granted, and ask for the same permit.
    if claim.entry().is_some_and(|entry| entry.kind.limit().is_none()) {
        return false;
    }
    let members = claim.round.nodes().lists().members();
    let ballots: Vec<_> = members.map(|node| ballot(claim, node)).collect();
    wins_tie_break(claim.owner(), &ballots)
}

/// Returns which contender has the key on this node.
fn ballot(claim: &PendingClaim, node: usize) -> VoteOwner<OwnerToken> {
    match claim.round.reply(node) {
        Some(Reply::Granted { .. }) => VoteOwner::Ours,
        // A leftover key that this client is deleting does not belong to a contender.
        Some(Reply::Held {
            holder: Some(holder), ..
        }) if !claim.is_deleting(node, holder) => VoteOwner::Theirs(holder),
        _ => VoteOwner::Unclaimed,
    }
}

/// Returns whether the node refused because the key holds something other than an owner token of this library.
fn is_refusal_by_other_library(attempt: &Round, node: usize) -> bool {
    matches!(attempt.reply(node), Some(Reply::Held { holder: None, .. }))
        && !attempt.place(node).is_some_and(|place| place.is_free)
}

fn is_held(answer: &Answer) -> bool {
    matches!(answer, Ok(Reply::Held { .. }))
}
