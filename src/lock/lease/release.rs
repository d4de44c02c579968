//! A release while the set of nodes is changing: keys on either list block the lock (N3, L1).

use std::time::Duration;

use tokio::time::Instant;

use crate::error::ReleaseOutcome;
use crate::lock::keys::claim::{Claim, Deletion};
use crate::lock::round::Round;
use crate::node::{Action, Request};
use crate::sys::timer::timeout;

/// How long the target's nodes have to answer.
const BUDGET: Duration = Duration::from_secs(1);

/// Releases a claim, whose keys stay until `kept_until`. With `may_have_copies`, a quorum of a change's target must answer, too.
pub(crate) async fn on_all_lists(claim: Box<Claim>, may_have_copies: bool, kept_until: Instant) -> Deletion {
    if !may_have_copies || !claim.context().nodes().lists().is_joint() {
        return claim.release().await;
    }
    let context = claim.context().clone();
    let action = Action::Release {
        counter: None,
        notice: None,
        keep_until: Some(kept_until),
    };
    let request = Request::new(claim.key().clone(), claim.owner(), action);
    let deletion = claim.release().await;
    if deletion.outcome != ReleaseOutcome::Released {
        return deletion;
    }
    // The claim waits for the members only. After any reply to a second deletion, the node does not block the lock.
    let nodes = context.nodes();
    let mut round = Round::start(&nodes, &request, BUDGET, &context);
    let is_free = |round: &Round| nodes.lists().have_quorum(|node| round.reply(node).is_some());
    let answers = async { while !is_free(&round) && round.next_answer().await.is_some() {} };
    timeout(&context.runtime, BUDGET, answers).await;
    if is_free(&round) {
        return deletion;
    }
    round.give_up();
    Deletion {
        outcome: ReleaseOutcome::Uncertain(round.votes()),
        denial: None,
    }
}
