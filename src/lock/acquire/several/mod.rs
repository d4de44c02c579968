//! Acquires a multi-lock: several resources, all or nothing (C1 to C8).
//!
//! It first asks for all resources at once, and releases them all if one is held. If that keeps failing, it acquires them in the order
//! of their keys (`key_order.rs`), which cannot deadlock. Each resource is a *part*, with an [`AcquireCall`] of its own.
//!
//! On a cluster, a single or final attempt takes the partitions one after another.

mod key_order;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::mem;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, TryFutureExt, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::AcquireCall;
use super::answer::{log_acquired, report};
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::lock::waiting::{AttemptPlan, Retry};
use crate::options::LockSettings;
use crate::request::Nodes;
use crate::request::admission::Admission;
use crate::request::context::Context;
use crate::sys::metrics::OutcomeGuard;
use crate::sys::spans;
use crate::sys::spans::{Instrument, Span};
use crate::sys::timer::sleep_until;

/// After this many failed attempts at all resources, they are acquired in key order, and are kept while waiting for the next one (C4).
const MAX_OPTIMISTIC_ROUNDS: u32 = 2;
/// Each log line of an acquire repeats its span, so a longer list of names is cut to its first few.
const MAX_SPAN_BYTES: usize = 8 * 1_024;
const NAMES_IN_CUT_LIST: usize = 3;

/// One call to acquire a multi-lock.
// With n tasks, a hold time of h and r resources in total, the worst wait is of the order of n^r x h.
pub(crate) struct AcquireAll {
    context: Context,
    /// One acquire for each resource, sorted by key.
    parts: Vec<AcquireCall>,
    /// The leases acquired so far, by their index in `parts`.
    held: BTreeMap<usize, Lease>,
    /// The settings of the leases once all resources are held.
    settings: LockSettings,
    retry: Retry,
    failed_rounds: u32,
}

/// The index of the resource that could not be acquired, and why.
type PartFailure = (usize, AttemptFailure);

impl AcquireAll {
    /// `parts` must not be empty, must be sorted by key, and must all have the same settings.
    pub(crate) fn new(mut parts: Vec<AcquireCall>) -> AcquireAll {
        let AcquireCall {
            context,
            settings,
            retry,
            ..
        } = parts[0].clone();
        let mut provisional = settings.provisional();
        // The call may hold one part while it waits for another, so only `complete` makes the keys long (C5).
        if parts.len() > 1 {
            provisional.key_ttl = provisional.lease_ttl;
        }
        for part in &mut parts {
            part.settings = provisional;
        }
        AcquireAll {
            context,
            parts,
            held: BTreeMap::new(),
            settings,
            retry,
            failed_rounds: 0,
        }
    }

    /// Acquires all locks, and logs the outcome. Returns the leases in the order of their keys.
    pub(crate) fn run(self) -> BoxFuture<'static, Result<Vec<Lease>, AcquireError>> {
        let settings = self.settings;
        self.gather()
            .inspect_ok(move |leases| finalise(leases, &settings))
            .boxed()
    }

    /// Acquires all locks as provisional leases, and logs the outcome.
    pub(super) fn gather(self) -> BoxFuture<'static, Result<Vec<Lease>, AcquireError>> {
        let names: Vec<&str> = self.parts.iter().map(|part| &*part.resource).collect();
        let label = self.settings.label;
        let span = spans::acquire(&names_for_span(&names), label);
        let entered = span.clone();
        let acquiring = async move {
            let guard = OutcomeGuard::acquire(label);
            let outcome = self.acquire().await;
            report(&span, guard, outcome, |span, leases| log_latest(span, leases))
        };
        acquiring.instrument(entered).boxed()
    }

    async fn acquire(mut self) -> Result<Vec<Lease>, AcquireError> {
        loop {
            let first_missing = self.missing().next();
            match first_missing {
                Some(part) if self.is_in_order() && !self.retry.deadline.has_reached_limit() => {
                    self.advance_from(part).await?
                }
                Some(_) => self.optimistic_round().await?,
                None => match self.complete().await {
                    Ok(()) => return Ok(mem::take(&mut self.held).into_values().collect()),
                    Err(failure) => {
                        self.release_from(0);
                        let retry_at = self.record_failure(failure)?;
                        sleep_until(&self.context.runtime, retry_at).await;
                    }
                },
            }
        }
    }

    fn missing(&self) -> impl Iterator<Item = usize> {
        (0..self.parts.len()).filter(|part| !self.held.contains_key(part))
    }

    /// Returns the missing parts of each partition, in the order of the partitions' numbers.
    fn missing_by_partition(&self) -> Vec<Vec<usize>> {
        self.by_partition(self.missing())
    }

    fn by_partition(&self, parts: impl Iterator<Item = usize>) -> Vec<Vec<usize>> {
        let mut partitions: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for part in parts {
            partitions
                .entry(self.parts[part].partition)
                .or_default()
                .push(part);
        }
        partitions.into_values().collect()
    }

    /// Returns whether the next attempt decides the call's answer, and needs several partitions (C7).
    pub(super) fn takes_partitions_in_order(&self) -> bool {
        self.retry.deadline.has_reached_limit() && self.missing_by_partition().len() > 1
    }

    fn nodes<'a>(&self, parts: impl IntoIterator<Item = &'a usize>) -> Vec<Nodes> {
        Nodes::distinct(parts.into_iter().map(|part| self.parts[*part].context.nodes()))
    }

    fn is_in_order(&self) -> bool {
        self.failed_rounds >= MAX_OPTIMISTIC_ROUNDS || self.parts.len() == 1
    }

    /// Asks for all missing resources at once. If one is held, releases the others and waits for that one (C2).
    async fn optimistic_round(&mut self) -> Result<(), AcquireError> {
        let blocked = match self.busy_part() {
            Some(part) => part,
            None => match self.attempt().await {
                Ok(()) => return Ok(()),
                Err((part, failure)) => self.record_failure((part, failure)).map(|_| part)?,
            },
        };
        self.failed_rounds += 1;
        if self.is_in_order() {
            // Holding a larger key while waiting for a smaller one could deadlock.
            let gap = self.missing().next().unwrap_or(blocked);
            self.release_from(gap);
            return Ok(());
        }
        self.release_from(0);
        self.wait_for(blocked).await
    }

    /// Returns a missing resource that other tasks are already waiting for, so that this acquire does not overtake them (C3).
    fn busy_part(&self) -> Option<usize> {
        let busy = self.missing().find(|part| self.is_busy(*part));
        // With no time left to wait, one attempt is made anyway.
        if self.retry.deadline.has_reached_limit() {
            None
        } else {
            busy
        }
    }

    /// Returns whether this client's tasks hold the part's resource, or wait for it.
    fn is_busy(&self, part: usize) -> bool {
        let part = &self.parts[part];
        part.queues.is_busy(&part.queue_id)
    }

    /// Makes one attempt for all missing resources. While the call can still wait, the attempt asks all
    /// partitions at once. Once the time is up, a split vote must not be the result (W3), so a final attempt
    /// takes the partitions in order (C7).
    async fn attempt(&mut self) -> Result<(), PartFailure> {
        self.share_retry();
        let mut admission = self.admit().await?;
        while !self.takes_partitions_in_order() {
            let missing: Vec<usize> = self.missing().collect();
            admission = match self.ask_for(&missing, admission).await {
                Ok(Break(())) => return Ok(()),
                Ok(Continue(admission)) => admission,
                // The time has run out during this attempt, whose rival may have been refused on another partition.
                Err((_, failure))
                    if failure.kind == FailureKind::Held && self.takes_partitions_in_order() =>
                {
                    Admission::for_further_step()
                }
                Err(failure) => return Err(failure),
            };
        }
        // Boxed, so that this rare case does not make every multi-lock's future larger.
        Box::pin(self.take_partitions_in_order(admission)).await
    }

    /// Takes one partition after another, so that two multi-locks cannot each win one and refuse the other
    /// (C7). One admission (O1) and one extra time (D2) cover all partitions.
    async fn take_partitions_in_order(&mut self, _: Admission) -> Result<(), PartFailure> {
        // Many distant partitions can take longer than a TTL.
        let mut renewals: FuturesUnordered<_> = self.held.values().map(keep_renewed).collect();
        for parts in self.missing_by_partition() {
            // `complete` finds any lease that is lost meanwhile.
            let renewing = async {
                while renewals.next().await.is_some() {}
                pending().await
            };
            tokio::select! {
                biased;
                outcome = self.take_partition(&parts) => outcome?,
                () = renewing => {}
            }
            renewals.extend(parts.iter().map(|part| keep_renewed(&self.held[part])));
        }
        Ok(())
    }

    /// Asks for these parts until it has them, or a split vote is resolved against it.
    async fn take_partition(&mut self, parts: &[usize]) -> Result<(), PartFailure> {
        self.share_retry();
        let mut admission = Admission::for_further_step();
        while let Continue(next) = self.ask_for(parts, admission).await? {
            admission = next;
        }
        Ok(())
    }

    /// Asks for these parts, and breaks if they are granted. After a split vote, continues once another attempt is worthwhile.
    async fn ask_for(
        &mut self,
        parts: &[usize],
        admission: Admission,
    ) -> Result<ControlFlow<(), Admission>, PartFailure> {
        let Err((number, failure)) = self.attempt_with_retry(parts, admission).await else {
            return Ok(Break(()));
        };
        let part = &mut self.parts[number];
        let outcome = part.resolve_last_split(failure).await;
        self.retry = part.retry.clone();
        let admission = outcome.map_err(|failure| (number, failure))?;
        self.share_retry();
        Ok(Continue(admission))
    }

    /// Gives all parts the call's deadline and retry state, before an attempt.
    fn share_retry(&mut self) {
        self.retry.deadline.end_wait_if_due();
        for part in &mut self.parts {
            part.retry = self.retry.clone();
        }
    }

    /// Waits until each partition has room for its missing resources.
    async fn admit(&self) -> Result<Admission, PartFailure> {
        let admit = async |parts: &[usize], is_return: bool| {
            let (part, resources) = (&self.parts[parts[0]], parts.len() as u16);
            let admitted = if is_return {
                part.admit_again(resources).await
            } else {
                part.admit(None, resources).await
            };
            admitted.map_err(|shed| (parts[0], part.not_admitted(shed)))
        };
        let partitions = self.missing_by_partition();
        let mut admission = admit(&partitions[0], false).await?;
        for partition in &partitions[1..] {
            admission = admit(partition, false).await?;
        }
        // And back, because the room of the earlier partitions may be gone after the wait for a later one.
        for partition in partitions.iter().rev().skip(1) {
            admission = admit(partition, true).await?;
        }
        Ok(admission)
    }

    /// Makes one attempt for these parts, and a second one if the first failed for a transient reason.
    async fn attempt_with_retry(&mut self, parts: &[usize], admission: Admission) -> Result<(), PartFailure> {
        // A single resource may be a semaphore, for which `AcquireCall::attempt_with_retry` has to search for a free permit.
        if let [part] = &self.parts[..] {
            let outcome = part.attempt_with_retry(admission, &AttemptPlan::default()).await;
            self.held.insert(0, outcome.map_err(|failure| (0, failure))?);
            return Ok(());
        }
        let won = match self.joint_attempt(parts, admission).await {
            Err((part, failure)) if self.parts[part].is_transient(&failure).await => {
                let admitted = self.parts[part].admit_retry(&failure, parts.len() as u16).await;
                self.joint_attempt(parts, admitted.map_err(|shed| (part, shed))?)
                    .await
            }
            outcome => outcome,
        };
        self.held.extend(won?);
        Ok(())
    }

    /// Asks for these parts in one call to each node (C1). The first failure ends the attempt and deletes its keys.
    async fn joint_attempt(&self, parts: &[usize], _: Admission) -> Result<Vec<(usize, Lease)>, PartFailure> {
        let owner = self.context.owner();
        let mut joint = pin!(async {
            let mut attempts: FuturesUnordered<_> = parts
                .iter()
                .map(|&part| {
                    self.parts[part]
                        .run_logged_attempt(owner, None)
                        .map(move |outcome| (part, outcome))
                })
                .collect();
            let mut won = Vec::new();
            while let Some((part, outcome)) = attempts.next().await {
                won.push((part, outcome.map_err(|failure| (part, failure))?));
            }
            Ok(won)
        });
        // Each poll is one call, because the part that fails deletes its keys within the poll that drops the other parts.
        let nodes = self.nodes(parts);
        let batch_mutex = &self.context.batch_mutex;
        poll_fn(|cx| batch_mutex.poll_in_one_call(&nodes, joint.as_mut(), cx)).await
    }

    /// Checks that all leases are still valid. First renews each lease from an earlier attempt that would end
    /// too soon (C6): before the minimum hold is over or, without a watchdog, before the leases of the last
    /// attempt. Also renews each lease whose keys still lack the key TTL (C5).
    async fn complete(&self) -> Result<(), PartFailure> {
        let leases: Vec<&Lease> = self.held.values().collect();
        let Some(last) = latest(&leases) else {
            return Ok(());
        };
        let mut relied_on = self.settings.min_hold;
        if !self.settings.watchdog {
            relied_on = relied_on.max(self.settings.first_validity());
        }
        let needed = (last.shared().started + relied_on).since(last.shared().now());
        let mut renewals = Vec::new();
        for (part, lease) in &self.held {
            let had_short_keys = lease.raise_key_ttl(self.settings.key_ttl);
            if had_short_keys || (lease.owner() != last.owner() && lease.remaining() < needed) {
                renewals.push(renew(*part, lease));
            }
        }
        if !renewals.is_empty() {
            self.context
                .batch_mutex
                .begin_in_one_call(&self.nodes(self.held.keys()), try_join_all(renewals))
                .await?;
        }
        if self.settings.watchdog {
            let shared = Vec::from_iter(self.held.values().map(Lease::shared));
            self.parts[0].renew_overdue(&shared).await;
        }
        too_late(&leases, &self.settings).map_or(Ok(()), Err)
    }

    /// Releases the leases at this index and all later ones.
    fn release_from(&mut self, part: usize) {
        let released = self.held.split_off(&part);
        // A scope's single lock passes through here, too, and needs no batch.
        if released.len() > 1 {
            self.context
                .batch_mutex
                .in_one_call(&self.nodes(released.keys()), || drop(released));
        }
    }

    /// Counts a failed attempt. Returns when to retry, or the caller's error if the acquire gives up.
    fn record_failure(&mut self, (part, failure): PartFailure) -> Result<Instant, AcquireError> {
        let part = &mut self.parts[part];
        part.retry = self.retry.clone();
        let retry_at = part.record_failure(failure);
        self.retry = part.retry.clone();
        retry_at
    }
}

impl Drop for AcquireAll {
    /// A call that fails or is cancelled deletes its keys in one call to each node, too (C1).
    fn drop(&mut self) {
        self.release_from(0);
    }
}

fn keep_renewed(lease: &Lease) -> impl Future<Output = ()> + use<> {
    lease.handle().renew_until_lost()
}

async fn renew(part: usize, lease: &Lease) -> Result<Duration, PartFailure> {
    let renewed = lease.extend().await;
    renewed.map_err(|error| (part, AttemptFailure::of_renewal(error, lease.votes())))
}

fn names_for_span(names: &[&str]) -> String {
    let all = names.join(", ");
    match names.split_at_checked(NAMES_IN_CUT_LIST) {
        Some((first, rest)) if all.len() > MAX_SPAN_BYTES => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => all,
    }
}

fn log_latest(span: &Span, leases: &[Lease]) {
    if let Some(lease) = latest(leases) {
        log_acquired(span, lease);
    }
}

/// Returns the lease that was requested last.
fn latest(leases: &[impl Borrow<Lease>]) -> Option<&Lease> {
    leases
        .iter()
        .map(Borrow::borrow)
        .max_by_key(|lease| lease.shared().started)
}

/// Returns the failure of the first of the leases acquired so far with no time left under `settings`. `None` if all are valid.
pub(super) fn too_late(leases: &[impl Borrow<Lease>], settings: &LockSettings) -> Option<PartFailure> {
    let last = latest(leases)?.shared();
    // With a watchdog, a lease may have been renewed since (A5).
    let longest = if settings.watchdog {
        settings.max_hold
    } else {
        Some(settings.first_validity())
    };
    let is_over = longest.is_some_and(|longest| last.now().since(last.started) >= longest);
    let late = leases
        .iter()
        .position(|lease| is_over || !lease.borrow().is_held())?;
    Some((
        late,
        AttemptFailure::after(FailureKind::TooLate, leases[late].borrow().votes().clone()),
    ))
}

/// Once all resources are held, gives their leases watchdogs and hold limits as in `settings`, as if the last attempt had
/// acquired all of them (C6).
pub(super) fn finalise(leases: &[Lease], settings: &LockSettings) {
    if let Some(last) = latest(leases) {
        for lease in leases {
            lease.finalise(settings, last.shared().started);
        }
    }
}
