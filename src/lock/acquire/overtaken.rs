//! Repeats an acquire that has overtaken the release which it follows (W6).
//!
//! One node relays a release, and the deletions may reach the others later. Nothing announces them there. The attempt keeps its grants
//! and asks those nodes again, because a failure would cost the waiter its turn.

use std::time::Duration;

use crate::lock::keys::claim::PendingClaim;
use crate::lock::round::Round;
use crate::node::{OwnerToken, Reply};
use crate::protocol::quorum::Verdict;

/// The pause before each repetition. Together they cover the scheduling delays of a busy host.
const PAUSES_MS: [u64; 6] = [0, 1, 2, 4, 8, 16];

/// Returns once the attempt has won, the `released` owner is not the only obstacle, or the pauses are used up.
///
/// Cancel safe: keys that were set are deleted when `claim` is dropped.
pub(super) async fn wait_for_deletions(claim: &mut PendingClaim, released: OwnerToken) {
    let request = claim.acquire_request();
    let round = &mut claim.round;
    for pause in PAUSES_MS.map(Duration::from_millis) {
        let is_blocked =
            round.verdict_or_contest().await != Verdict::Won && is_refused_only_by(round, released);
        if !is_blocked || !round.ask_again_after(pause, &request).await {
            return;
        }
    }
}

fn is_refused_only_by(round: &Round, owner: OwnerToken) -> bool {
    let holders = round.answers().filter_map(|answer| match answer {
        Some(Ok(Reply::Held { holder, .. })) => Some(*holder),
        _ => None,
    });
    let mut holders = holders.peekable();
    holders.peek().is_some() && holders.all(|holder| holder == Some(owner))
}
