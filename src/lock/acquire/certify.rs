//! Agrees on a fencing token after a quorum has granted the lock (F2, F3).
//!
//! Each node advances its own counter with a grant. A token is *certified* once each node of a quorum has granted that value, or has had
//! its counter raised to that value while holding this attempt's key. Any later quorum shares a node with this quorum, so later tokens are
//! larger.

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::node::Fault;
use crate::node::votes::Votes;
use crate::options::LockSettings;
use crate::protocol::fencing::{Certification, CertifyStep};
use crate::protocol::token::FencingToken;
use crate::request::claim::PendingClaim;
use crate::request::{Answer, Outcome, public_answer};
use crate::sys::metrics;

/// Returns the certified token, or `None` if there is none, and each node's last answer.
///
/// Normally all counters agree, and nothing is sent. Otherwise the counters that are behind are raised to the token. That may take one
/// request timeout, which restarts whenever the token grows, but never longer than the validity of one TTL.
///
/// Cancel safe: a raise that was sent may still be executed, but it only increases a counter, and only while the node has this attempt's
/// key.
pub(super) async fn certify(
    pending: &mut PendingClaim,
    settings: &LockSettings,
) -> (Option<FencingToken>, Votes) {
    let acquire = &pending.round;
    let mut certification = Certification::new(acquire.nodes().lists());
    for (node, answer) in acquire.answers().enumerate() {
        if let Some(answer) = answer {
            record_answer(&mut certification, node, answer);
        }
    }
    if let CertifyStep::Issue(token) = certification.rule() {
        return (Some(token), acquire.votes());
    }
    // Boxed, because a second round is rare, and every attempt's future would have to make room for it.
    Box::pin(raise_lagging(pending, settings, certification)).await
}

/// Raises the lagging counters, and collects slow nodes' replies to the acquire, until a token is certified or none can be.
async fn raise_lagging(
    pending: &mut PendingClaim,
    settings: &LockSettings,
    mut certification: Certification,
) -> (Option<FencingToken>, Votes) {
    let timeout = settings.request_timeout;
    let acquire = &pending.round;
    let until = acquire.started + settings.validity;
    let nodes = acquire.answers().len();
    let mut requested_tokens: Vec<Option<FencingToken>> = vec![None; nodes];
    let mut raises = FuturesUnordered::new();
    let mut raise_answers: Vec<(usize, Answer)> = Vec::new();
    let timer = acquire.sleep_until(until);
    tokio::pin!(timer);
    let mut target = None;
    let token = loop {
        match certification.rule() {
            CertifyStep::Issue(token) => break Some(token),
            CertifyStep::Never => break None,
            CertifyStep::Raise(token) => {
                if target != Some(token) {
                    if target.is_none() {
                        metrics::token_raised(settings.label);
                    }
                    target = Some(token);
                    timer.set(pending.round.sleep_until(until.min(Instant::now() + timeout)));
                }
                let was_resent = |node: &usize| settings.counts_in_table && pending.was_sent_twice(*node);
                let resent = certification.behind(token).find(was_resent);
                if let Some(node) = resent {
                    // The acquire was sent twice, and the delayed first copy may set the key again after another attempt has certified this
                    // token on the node. A shared counter (a cell of the node's table) that is at least the token would then prove nothing
                    // (F3).
                    certification.exclude(node);
                    let reason = "the acquire was resent, so this node cannot confirm a higher fencing token";
                    raise_answers.push((node, Err(Fault::VoidVote { reason })));
                    continue;
                }
                for node in certification.behind(token) {
                    if requested_tokens[node] == target {
                        continue;
                    }
                    requested_tokens[node] = target;
                    raises.push(pending.raise(node, token, timeout));
                }
            }
            CertifyStep::Wait => {}
        }
        tokio::select! {
            biased;
            Some((node, answer)) = raises.next() => {
                if let Err(Fault::OtherView(view)) = &answer {
                    pending.round.context().set.learn(view);
                }
                record_answer(&mut certification, node, &answer);
                raise_answers.push((node, answer));
            }
            // A slow node's reply to the acquire. If its counter equals the token, it may complete the quorum before any raise does.
            Some(node) = pending.round.next_answer() => match pending.round.answer(node) {
                Some(answer) => record_answer(&mut certification, node, answer),
                None => certification.exclude(node),
            },
            () = &mut timer => {
                // Give up on nodes that have not replied (F3). Those whose counters are at or above the token may still form a quorum.
                for node in pending.round.time_out() {
                    certification.exclude(node);
                }
                let unanswered: Vec<usize> = target.map_or_else(Vec::new, |token| certification.behind(token).collect());
                for node in unanswered {
                    certification.exclude(node);
                    raise_answers.push((node, Err(Fault::Timeout { after: timeout })));
                }
            }
        }
    };
    let mut votes = pending.round.votes();
    for (node, answer) in raise_answers {
        votes.replace_answer(node, public_answer(&answer));
    }
    (token, votes)
}

fn record_answer(certification: &mut Certification, node: usize, answer: &Answer) {
    match answer {
        Ok(
            Outcome::Granted {
                counter: Some(counter),
                ..
            }
            | Outcome::Raised { counter },
        ) => {
            certification.counted(node, *counter);
        }
        _ => certification.exclude(node),
    }
}
