//! One renewal of a lease (E1), and the repair of nodes that lack its key (E4).
//!
//! A renewal sends an extension to all nodes. If a quorum confirms it, the deadline moves, and nodes that replied "no such key" get the
//! key again. If a quorum is possible only with those nodes, they get the key first, and the extension is sent once more.
//!
//! The watchdog, [`LeaseHandle::extend`](super::LeaseHandle::extend) and nested leases all call [`renew`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::note;
use super::shared::{LOG_TARGET, SharedLease};
use super::state::Extension;
use crate::error::{ExtendError, LossReason};
use crate::lock::hold::Hold;
use crate::node::Fault;
use crate::node::votes::Votes;
use crate::options::{ConfigError, LockSettings};
use crate::protocol::quorum::{HoldVerdict, Tallies};
use crate::request::key::NodeId;
use crate::request::round::{Round, may_retry};
use crate::request::{Answer, Nodes, Outcome, Outstanding};
use crate::sys::clock::Moment;
use crate::sys::spans::{Instrument, Span};
use crate::sys::timer::timeout;
use crate::sys::{log, metrics, millis, spans};

/// Renews a lease. Returns the time just before the extension was sent, from which the new TTL counts (E1).
///
/// Cancel safe: an extension that was sent may take effect on the nodes, but the deadline moves only once a quorum has confirmed.
pub(super) fn renew(lease: &Arc<SharedLease>) -> BoxFuture<'_, Result<Moment, ExtendError>> {
    renew_with_timeout(lease, None)
}

/// As [`renew`], but a `request_timeout` replaces that of the lease.
#[inline(never)]
pub(super) fn renew_with_timeout(
    lease: &Arc<SharedLease>,
    request_timeout: Option<Duration>,
) -> BoxFuture<'_, Result<Moment, ExtendError>> {
    Box::pin(async move {
        if lease.client().runtime.has_lost_threads() {
            return Err(ConfigError::Forked.into());
        }
        let span = spans::renew(&lease.span());
        let note_and_old_ttl = lease.note.get().map(|text| (text, lease.description_ttl()));
        let sent = extend_with_current_client(lease, request_timeout)
            .inspect(|outcome| log_renewal(&span, lease, outcome))
            .instrument(span.clone())
            .await?;
        if let Some((text, old_ttl)) = note_and_old_ttl
            && lease.description_ttl() > old_ttl
        {
            Box::pin(note::store_for_longer_ttl(lease, text)).await;
            if !lease.is_held() {
                return Err(lease.ended_error());
            }
        }
        Ok(sent)
    })
}

/// Raises the lease's TTLs to those of `wanted`, and renews the lease. Later renewals use the longer TTLs even if this fails, because some
/// nodes may have applied it (E9).
pub(super) async fn lengthen(lease: &Arc<SharedLease>, wanted: &LockSettings) -> Result<(), ExtendError> {
    lease.change_settings(|own| own.lengthen(wanted));
    renew(lease).await.map(drop)
}

/// Asks again if a second client has rescued the lease meanwhile, because the first client's replies then count no more (L13).
async fn extend_with_current_client(
    lease: &Arc<SharedLease>,
    request_timeout: Option<Duration>,
) -> Result<Moment, ExtendError> {
    if lease.leave_ended_runtime() {
        tokio::select! {
            biased;
            () = lease.client().connected().boxed() => {}
            () = lease.ended().boxed() => {}
        }
    }
    loop {
        let had_second_client = lease.clients.has_second();
        match extend_until_decided(lease, request_timeout).await {
            Err(ExtendError::NoQuorum { .. }) if lease.clients.has_second() != had_second_client => {}
            outcome => return outcome,
        }
    }
}

async fn extend_until_decided(
    lease: &Arc<SharedLease>,
    request_timeout: Option<Duration>,
) -> Result<Moment, ExtendError> {
    // Read once: another task may raise the TTL while this extension is in flight (E9).
    let mut settings = lease.settings();
    settings.request_timeout = request_timeout.unwrap_or(settings.request_timeout);
    let mut round = extend(lease, &settings).await?;
    // Allow one retry for each node, because each connection may have been closed without the client noticing.
    let max_retries = round.nodes().len();
    let mut retries = 0;
    let mut has_copied_key = false;
    let mut has_repaired = false;
    while !has_copied_key {
        let mut needs_repairs = !has_repaired && may_repair_to_quorum(lease, &round);
        if needs_repairs {
            round = extend_before_repair(lease, round, &settings).await?;
            needs_repairs = may_repair_to_quorum(lease, &round);
        }
        if needs_repairs {
            Box::pin(repair_undecided(lease, &mut round)).await;
            has_repaired = true;
        } else if retries < max_retries && is_worth_retrying(&round, retries) {
            retries += 1;
            let votes = round.votes();
            // Recorded before the wait, in case the lease expires during it.
            lease.lock().record_failure(votes.clone());
            let max_wait = lease.settings().request_timeout.min(lease.remaining());
            if !may_retry(&votes, max_wait, lease.client()).await {
                return Err(ExtendError::NoQuorum { votes });
            }
        } else if round.tally().lacks_only_target() {
            // The node set is changing, and only the old nodes have confirmed. Copy the key to the new nodes and ask once more (N9).
            Box::pin(confirm_and_repair(lease, &mut round, &settings)).await;
            has_copied_key = true;
        } else {
            break;
        }
        round = extend(lease, &settings).await?;
    }
    match round.tally().hold_verdict() {
        HoldVerdict::Confirmed => confirmed(lease, round, settings),
        HoldVerdict::Refused => Err(refused(lease, round.votes())),
        HoldVerdict::Unclear | HoldVerdict::Pending => {
            let votes = round.votes();
            lease.lock().record_failure(votes.clone());
            Err(ExtendError::NoQuorum { votes })
        }
    }
}

/// Sends one extension, and waits until the replies decide it or the request times out.
async fn extend(lease: &SharedLease, settings: &LockSettings) -> Result<Round, ExtendError> {
    let mut round = send_extension(lease, settings).ok_or_else(|| lease.ended_error())?;
    round.settle(is_decided).await;
    round.void_stale_votes();
    Ok(round)
}

fn is_decided(tally: &Tallies) -> bool {
    tally.hold_verdict() != HoldVerdict::Pending
}

/// Returns `None` if the lease is not held. The state stays locked while sending, so that a release is sent after the extension (E2).
fn send_extension(lease: &SharedLease, settings: &LockSettings) -> Option<Round> {
    let mut state = lease.lock_current();
    let now = lease.now();
    let request_timeout = settings.request_timeout.min(state.remaining(now));
    let usual = LockSettings {
        request_timeout: state.settings().request_timeout,
        ..*settings
    };
    Some(state.keys_if_held(now)?.extend(&usual, request_timeout))
}

/// Returns whether the extension failed for lack of replies, so that an immediate retry may succeed.
fn is_worth_retrying(round: &Round, retries: usize) -> bool {
    if round.tally().hold_verdict() != HoldVerdict::Unclear || round.tally().needs_copies() {
        return false;
    }
    // After the first retry, continue only if that retry ran into a closed connection.
    retries == 0 || round.votes().any_fault(Fault::is_connection_closed)
}

/// Sends another extension before the repairs that `earlier` calls for (E4).
///
/// An operator may have broken the lock while `earlier` waited for a silent node. So the new round waits only for the nodes that have
/// not failed. If the node set has changed meanwhile, no repair can follow, and the new round is an ordinary extension.
async fn extend_before_repair(
    lease: &SharedLease,
    earlier: Round,
    settings: &LockSettings,
) -> Result<Round, ExtendError> {
    // Recorded before the waits, in case the lease expires during them.
    lease.lock().record_failure(earlier.votes());
    let mut round = send_extension(lease, settings).ok_or_else(|| lease.ended_error())?;
    // In another view, the same number may mean another node.
    if round.nodes().version() == earlier.nodes().version() {
        while round
            .silent()
            .any(|node| !matches!(earlier.answer(node), Some(Err(_))))
        {
            round.await_answer().await;
        }
        round.abandon();
    } else {
        round.settle(is_decided).await;
    }
    round.void_stale_votes();
    Ok(round)
}

/// Returns whether the round is undecided and E4 allows repairs, unless a reply that is still to come forbids them.
fn may_repair_to_quorum(lease: &SharedLease, round: &Round) -> bool {
    if matches!(
        round.tally().hold_verdict(),
        HoldVerdict::Confirmed | HoldVerdict::Refused
    ) {
        return false;
    }
    let nodes = round.nodes();
    let has_quorum = nodes.lists().have_quorum(|node| match round.answer(node) {
        None => !round.is_over(),
        Some(Ok(Outcome::Extended)) => !round.has_lost_data(node),
        Some(_) => counts_as_missing(lease, round, node) && !round.has_lost_data(node),
    });
    let mut state = lease.lock_current();
    let is_view_settled = !nodes.lists().is_joint() && nodes.version() == state.view().version();
    let is_intact = state
        .keys_if_held(lease.now())
        .is_some_and(|hold| !hold.requester().tracked().lock().may_be_broken);
    has_quorum && is_view_settled && is_intact
}

/// Returns whether the node lacks the key, or has one that only the rescue has made unchecked (L13).
fn counts_as_missing(lease: &SharedLease, round: &Round, node: usize) -> bool {
    let is_only_unread = |hold: &Hold| {
        let mut tracked = hold.requester().tracked().lock();
        tracked.on(NodeId::of(&round.nodes()[node])).is_only_unread()
    };
    match round.outcome(node) {
        Some(Outcome::Missing) => true,
        Some(Outcome::Unchecked) => lease.lock().keys().is_some_and(is_only_unread),
        _ => false,
    }
}

/// Repairs the key on the nodes that lack it, and records no confirmation. Stops if the lease ends.
async fn repair_undecided(lease: &SharedLease, round: &mut Round) {
    let repair = |round: &Round, node| {
        let is_due = counts_as_missing(lease, round, node);
        is_due.then(|| send_repair(lease, round, node))?
    };
    tokio::select! {
        biased;
        () = lease.ended() => {}
        () = repair_missing(&lease.resource, round, repair, |_, _| ()) => {}
    }
}

/// Moves the deadline for an extension that a quorum has confirmed, and starts the repairs.
fn confirmed(
    lease: &Arc<SharedLease>,
    mut round: Round,
    settings: LockSettings,
) -> Result<Moment, ExtendError> {
    let confirmations = (0..round.nodes().len())
        .filter(|node| round.outcome(*node) == Some(Outcome::Extended))
        .map(|node| (node, round.baselines[node].clock_advanced));
    let extension = extension_of(&round, &settings);
    // A confirmation after the deadline must not revive the lease.
    lease.expire_if_due();
    let slept = lease.clients.first.clock().slept();
    let mut state = lease.lock_current();
    if !lease.clients.is_current(&round) {
        return Err(ExtendError::NoQuorum { votes: round.votes() });
    }
    // The clock is read again under the mutex, because another task may have seen the deadline pass in the meantime.
    let is_in_time = state.record_renewal(&extension, confirmations, lease.now(), slept);
    drop(state);
    if !is_in_time {
        return Err(lease.ended_error());
    }
    lease.changes.add();
    let sent = round.t0;
    if !round
        .answers()
        .all(|answer| answer == Some(&Ok(Outcome::Extended)))
    {
        let task_lease = lease.clone();
        let task = async move { confirm_and_repair(&task_lease, &mut round, &settings).await };
        lease.client().runtime.spawn(task.instrument(lease.span()));
    }
    Ok(sent)
}

/// Ends the lease at once, because too many nodes lack its key for a quorum to remain (E3).
fn refused(lease: &SharedLease, votes: Votes) -> ExtendError {
    lease.lock_current().record_denial(&votes, lease.now());
    lease.lose(LossReason::Gone(votes));
    lease.ended_error()
}

fn extension_of<'a>(round: &'a Round, settings: &LockSettings) -> Extension<'a, Nodes> {
    Extension {
        view: round.nodes(),
        sent: round.t0,
        lease_ttl: settings.lease_ttl,
        key_ttl: settings.key_ttl,
        validity: settings.validity,
    }
}

/// Records the confirmations of slow nodes, and repairs the key on nodes that lack it. Stops if the lease ends.
async fn confirm_and_repair(lease: &SharedLease, round: &mut Round, settings: &LockSettings) {
    let repairs = repair_missing(
        &lease.resource,
        round,
        |round, node| send_repair(lease, round, node),
        |round, node| {
            let clock_advanced = round.baselines[node].clock_advanced;
            let mut state = lease.lock();
            if lease.clients.is_current(round) {
                state.record_confirmation(&extension_of(round, settings), node, clock_advanced);
            }
        },
    );
    tokio::select! {
        biased;
        () = lease.marked_as_ended() => {}
        () = repairs => {}
    }
}

/// Repairs the key on a node of `round`. Returns `None` if the lease is not held, or if its node set or its client has changed since.
fn send_repair(lease: &SharedLease, round: &Round, node: usize) -> Option<Outstanding> {
    let mut state = lease.lock_current();
    let (now, mut settings) = (lease.now(), *state.settings());
    // So the node rejects a repair that arrives after the lease's deadline (A9).
    settings.request_timeout = settings.request_timeout.min(state.remaining(now));
    let hold = state.keys_if_held(now)?;
    if hold.requester().nodes().version() != round.nodes().version() || !lease.clients.is_current(round) {
        return None;
    }
    Some(hold.requester().repair(node, &settings))
}

/// Goes through all replies to an extension, including those still to come. Calls `repair` for each node that lacks the key
/// (E4), and `on_confirmed` for each node that extended it. Returns when all requests have been answered or have timed out.
pub(crate) async fn repair_missing(
    resource: &str,
    round: &mut Round,
    mut repair: impl FnMut(&Round, usize) -> Option<Outstanding>,
    on_confirmed: impl Fn(&Round, usize),
) {
    let (request_timeout, context) = (round.timeout, round.context().clone());
    let mut repairs = FuturesUnordered::new();
    let mut answered: Vec<usize> = (0..round.nodes().len())
        .filter(|node| round.answer(*node).is_some())
        .collect();
    let timed_out = round.sleep_until(round.started + request_timeout);
    tokio::pin!(timed_out);
    loop {
        for node in answered.drain(..) {
            match round.outcome(node) {
                // A confirmation is stale if the node has been flushed or replaced since the request was sent.
                Some(Outcome::Extended) if !round.is_stale(node) => on_confirmed(round, node),
                Some(Outcome::Missing | Outcome::Unchecked) => {
                    if let Some(request) = repair(round, node) {
                        repairs.push(timeout(&context.runtime, request_timeout, request));
                    }
                }
                // The key is not repaired on a node that failed, because that node may still have the key.
                _ => {}
            }
        }
        if round.is_over() && repairs.is_empty() {
            return;
        }
        tokio::select! {
            biased;
            Some(repaired) = repairs.next() => match repaired {
                Some((node, answer)) => log_repair(resource, round.nodes()[node].name(), &answer),
                None => metrics::repair("failed"),
            },
            Some(node) = round.next_answer() => answered.push(node),
            () = &mut timed_out, if !round.is_over() => round.abandon(),
        }
    }
}

/// Logs the outcome in the renewal's span. Only the first failure in a row, and the success that follows it, are warnings.
fn log_renewal(span: &Span, lease: &SharedLease, outcome: &Result<Moment, ExtendError>) {
    let resource = &*lease.resource;
    let name = match outcome {
        Ok(_) => "renewed",
        Err(ExtendError::NoQuorum { .. }) => "no_quorum",
        Err(_) => "ended",
    };
    span.record("outcome", name);
    metrics::renewal(lease.label, name);
    let is_failing = matches!(outcome, Err(ExtendError::NoQuorum { .. }));
    let was_failing = lease.lock().replace_is_renewal_failing(is_failing);
    match outcome {
        Ok(_) if was_failing => log::warn!(target: LOG_TARGET, resource, "renewed again"),
        Ok(_) => log::trace!(target: LOG_TARGET, resource, "renewed"),
        Err(ExtendError::NoQuorum { votes }) if !was_failing => {
            let (yes, no, faults) = (votes.yes(), votes.no(), votes.faults());
            let remaining_ms = millis(lease.remaining());
            log::warn!(target: LOG_TARGET, resource, yes, no, faults, remaining_ms, cause = %votes, "renewal failed");
        }
        // A repeated failure, or the end of the lease, which is logged where it happens.
        Err(_) => {}
    }
}

/// A reply does not show whether the node has lost the key or never had it, so the log messages claim neither.
fn log_repair(resource: &str, node: &str, answer: &Answer) {
    if answer.as_ref().is_ok_and(Outcome::is_grant) {
        metrics::repair("healed");
        log::info!(target: LOG_TARGET, resource, node, "key set on a node that lacked it");
    } else {
        metrics::repair("failed");
        log::debug!(target: LOG_TARGET, resource, node, ?answer, "could not set the key on a node that lacks it");
    }
}
