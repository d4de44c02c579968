//! One renewal of a lease on all nodes (E1), and the repair of nodes that have lost the key (E4).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tracing::{Instrument, Span};

use super::state::{LeaseState, Phase};
use crate::error::ExtendError;
use crate::lock::round::{Outstanding, Round};
use crate::node::{Answer, Fault, Reply};
use crate::options::LockSettings;
use crate::protocol::quorum::Standing;
use crate::sys::clock::Moment;
use crate::sys::timer::timeout;
use crate::sys::{metrics, millis, spans};

const LOG_TARGET: &str = "quorlock::lease::renew";

/// Renews a lease. Returns the moment before the extension was sent, from which the new TTL counts (E1).
///
/// Cancel safe: an extension that was sent may take effect on the nodes, but the deadline stays where it was.
pub(crate) async fn renew(lease: &Arc<LeaseState>) -> Result<Moment, ExtendError> {
    let span = spans::renew(&lease.span());
    renew_now(lease)
        .inspect(|outcome| log(lease, outcome))
        .instrument(span)
        .await
}

/// Logs the outcome, in the span of the renewal. Warns at the first failure in a row, and at the next success.
fn log(lease: &LeaseState, outcome: &Result<Moment, ExtendError>) {
    let resource = &*lease.resource;
    let name = match outcome {
        Ok(_) => "renewed",
        Err(ExtendError::NoQuorum { .. }) => "no_quorum",
        Err(ExtendError::Lost(_) | ExtendError::Released | ExtendError::InAsyncCode) => "ended",
    };
    Span::current().record("outcome", name);
    metrics::renewal(lease.settings().label, name);
    let fails = matches!(outcome, Err(ExtendError::NoQuorum { .. }));
    let failed = lease.renewal_fails.swap(fails, Relaxed);
    match outcome {
        Ok(_) if failed => tracing::warn!(target: LOG_TARGET, resource, "renewed again"),
        Ok(_) => tracing::trace!(target: LOG_TARGET, resource, "renewed"),
        Err(ExtendError::NoQuorum { votes }) if !failed => {
            let (yes, no, faults) = (votes.yes(), votes.no(), votes.faults());
            let remaining_ms = millis(lease.remaining());
            tracing::warn!(target: LOG_TARGET, resource, yes, no, faults, remaining_ms, cause = %votes, "renewal failed");
        }
        // Logged already, or logged as the lease's end.
        Err(_) => {}
    }
}

async fn renew_now(lease: &Arc<LeaseState>) -> Result<Moment, ExtendError> {
    // Read once: a nested lease may lengthen the TTL while this extension is in flight (S2).
    let settings = lease.settings();
    let mut round = extension(lease, &settings).await?;
    let nodes = round.answers().len();
    for retry in 0..nodes {
        if round.tally().standing() != Standing::Unclear || round.tally().needs_copies() {
            break;
        }
        let votes = round.votes();
        // A retry may have used a connection that was closed unnoticed. That can happen once for each node.
        if retry > 0 && !votes.any_fault(Fault::is_of_closed_connection) {
            break;
        }
        // Kept as the last failure, if the lease expires meanwhile.
        let failure = lease.not_renewed(votes.clone());
        if !lease.may_retry(&votes).await {
            return Err(failure);
        }
        round = extension(lease, &settings).await?;
    }
    if round.tally().lacks_only_target() {
        // The members have confirmed the lease, so it may be copied to the new nodes (N9).
        Box::pin(follow_up(lease.clone(), round, settings.validity)).await;
        round = extension(lease, &settings).await?;
    }
    match round.tally().standing() {
        Standing::Confirmed => {
            lease.renewed(&round, &settings)?;
            let sent = round.t0;
            // Heal only right after a quorum has confirmed, so that no lost lease is revived (E4).
            if !round.answers().all(|answer| answer == Some(&Ok(Reply::Extended))) {
                round
                    .context()
                    .clone()
                    .runtime
                    .spawn(follow_up(lease.clone(), round, settings.validity).instrument(lease.span()));
            }
            Ok(sent)
        }
        // A loss is announced at once (E3).
        Standing::Refused => Err(lease.gone(round.votes())),
        Standing::Unclear | Standing::Pending => Err(lease.not_renewed(round.votes())),
    }
}

/// Sends one extension, and waits until enough nodes have answered.
async fn extension(lease: &Arc<LeaseState>, settings: &LockSettings) -> Result<Round, ExtendError> {
    let mut round = lease.send_extension(settings)?;
    round.settle(|tally| tally.standing() != Standing::Pending).await;
    round.void_stale_votes();
    Ok(round)
}

/// Collects late answers and heals nodes. Stops if the lease ends.
async fn follow_up(lease: Arc<LeaseState>, mut round: Round, validity: Duration) {
    let mut changes = lease.subscribe();
    let heal = |round: &Round, node| lease.heal(round.nodes(), node);
    let confirmed = |round: &Round, node| lease.renewed_late(node, round, validity);
    tokio::select! {
        biased;
        _ = changes.wait_for(|state| !matches!(state.phase, Phase::Held)) => {}
        () = heal_missing(&lease.resource, &mut round, heal, confirmed) => {}
    }
}

/// Awaits the remaining answers to a confirmed extension, and sends `heal` to nodes that lack the key (E4). Ends when all have
/// answered, or their budget is over.
pub(crate) async fn heal_missing(
    resource: &str,
    round: &mut Round,
    mut heal: impl FnMut(&Round, usize) -> Option<Outstanding>,
    confirmed: impl Fn(&Round, usize),
) {
    let (budget, context) = (round.budget, round.context().clone());
    let mut heals = FuturesUnordered::new();
    let mut known: Vec<usize> = (0..round.answers().len()).collect();
    known.retain(|node| round.answer(*node).is_some());
    let end = round.until(round.started + budget);
    tokio::pin!(end);
    loop {
        for node in known.drain(..) {
            match round.reply(node) {
                Some(Reply::Extended) if !round.is_stale(node) => confirmed(round, node),
                // No heal after a fault: that node may have the key.
                Some(Reply::Missing) => {
                    heals.extend(heal(round, node).map(|asked| timeout(&context.runtime, budget, asked)));
                }
                _ => {}
            }
        }
        if round.is_over() && heals.is_empty() {
            return;
        }
        tokio::select! {
            biased;
            Some(answered) = heals.next() => match answered {
                Some((node, answer)) => log_heal(resource, round.nodes()[node].name(), &answer),
                None => metrics::heal("failed"),
            },
            Some(node) = round.next_answer() => known.push(node),
            () = &mut end, if !round.is_over() => round.abandon(),
        }
    }
}

fn log_heal(resource: &str, node: &str, answer: &Answer) {
    let is_set = matches!(answer, Ok(Reply::Granted { .. }));
    metrics::heal(if is_set { "healed" } else { "failed" });
    match is_set {
        true => tracing::info!(target: LOG_TARGET, resource, node, "key set again"),
        false => tracing::debug!(target: LOG_TARGET, resource, node, ?answer, "key not set again"),
    }
}
