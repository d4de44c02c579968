//! Acquires several resources, all or nothing (C).

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, TryFutureExt, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::failure::{AttemptFailure, FailureKind};
use super::{Acquire, log_acquired, reported};
use crate::error::AcquireError;
use crate::lock::context::Context;
use crate::lock::lease::Lease;
use crate::lock::waiting::Retry;
use crate::node::{Nodes, begin_in_one_call, in_one_call};
use crate::options::LockSettings;
use crate::sys::spans;
use crate::sys::timer::sleep_until;

/// After so many lost rounds, a set acquires its resources in order, and keeps them while it waits (C4).
const OPTIMISTIC_ROUNDS: u32 = 2;

/// One acquire of a set of resources.
pub(crate) struct AcquireAll {
    context: Context,
    /// In the order of their keys.
    parts: Vec<Acquire>,
    /// The leases so far, by the parts' numbers.
    held: BTreeMap<usize, Lease>,
    /// The settings of the leases once the set is complete.
    settings: LockSettings,
    retry: Retry,
    lost_rounds: u32,
}

/// The number of the part that has failed, and why.
type PartFailure = (usize, AttemptFailure);

impl AcquireAll {
    /// Takes an acquire for each resource: one at least, in the order of their keys, all with the same settings.
    pub(crate) fn new(mut parts: Vec<Acquire>) -> AcquireAll {
        let Acquire {
            context,
            settings,
            retry,
            ..
        } = parts[0].clone();
        for part in &mut parts {
            part.settings = settings.provisional();
        }
        AcquireAll {
            context,
            parts,
            held: BTreeMap::new(),
            settings,
            retry,
            lost_rounds: 0,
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
        let span = spans::acquire(&names.join(", "), label);
        let log = |leases: &Vec<Lease>| latest(leases).into_iter().for_each(log_acquired);
        reported(self.acquire(), log, label, span)
    }

    async fn acquire(mut self) -> Result<Vec<Lease>, AcquireError> {
        loop {
            let first_missing = self.missing().next();
            match first_missing {
                Some(part) if self.goes_in_order() && !self.retry.is_over() => self.wait_for(part).await?,
                Some(_) => self.optimistic_round().await?,
                None => match self.complete().await {
                    Ok(()) => return Ok(self.held.into_values().collect()),
                    Err(failure) => {
                        self.give_back_from(0);
                        let again = self.record_failure(failure)?;
                        sleep_until(&self.context.runtime, again).await;
                    }
                },
            }
        }
    }

    fn missing(&self) -> impl Iterator<Item = usize> {
        (0..self.parts.len()).filter(|part| !self.held.contains_key(part))
    }

    fn nodes(&self) -> Vec<Nodes> {
        Nodes::distinct(self.parts.iter().map(|part| part.context.nodes()))
    }

    fn goes_in_order(&self) -> bool {
        self.lost_rounds >= OPTIMISTIC_ROUNDS || self.parts.len() == 1
    }

    /// Asks for all missing resources. If one is unavailable, gives back the others, and waits for that one (C2).
    async fn optimistic_round(&mut self) -> Result<(), AcquireError> {
        let blocked = match self.busy_part() {
            Some(part) => part,
            None => match self.attempt().await {
                Ok(()) => return Ok(()),
                Err((part, failure)) => self.record_failure((part, failure)).map(|_| part)?,
            },
        };
        self.lost_rounds += 1;
        if self.goes_in_order() {
            // Holding a larger key while waiting for a smaller one could deadlock.
            let gap = self.missing().next().unwrap_or(blocked);
            self.give_back_from(gap);
            return Ok(());
        }
        self.give_back_from(0);
        self.wait_for(blocked).await
    }

    /// Returns a missing part for which other waiters go first (C3). `None` if there is none, or no time to wait.
    fn busy_part(&self) -> Option<usize> {
        let is_busy = |part: &Acquire| part.queues.is_busy(&part.queue_id());
        let busy = self.missing().find(|part| is_busy(&self.parts[*part]));
        busy.filter(|_| !self.retry.is_over())
    }

    /// Makes a joint attempt, and a second one if the cause of the failure has passed.
    async fn attempt(&mut self) -> Result<(), PartFailure> {
        for part in &mut self.parts {
            part.retry = self.retry.clone();
        }
        // A single part may be a permit, which takes a search.
        if let [part] = &self.parts[..] {
            let lease = part.attempt().await.map_err(|failure| (0, failure))?;
            self.held.insert(0, lease);
            return Ok(());
        }
        let won = match self.joint_attempt().await {
            Err((part, failure)) if self.parts[part].is_worth_another(&failure).await => {
                self.joint_attempt().await
            }
            outcome => outcome,
        };
        self.held.extend(won?);
        Ok(())
    }

    /// Asks for all missing resources in one call to each node (C1). The first failure ends the attempt, and gives back its keys.
    async fn joint_attempt(&self) -> Result<Vec<(usize, Lease)>, PartFailure> {
        let owner = self.context.owner();
        let attempt = |part: usize| {
            self.parts[part]
                .attempt_as(owner)
                .map(move |outcome| (part, outcome))
        };
        let mut attempts: FuturesUnordered<_> = self.missing().map(attempt).collect();
        let mut won = Vec::new();
        let first_failure = async {
            loop {
                match attempts.next().await? {
                    (part, Ok(lease)) => won.push((part, lease)),
                    (part, Err(failure)) => return Some((part, failure)),
                }
            }
        };
        let Some(failure) = begin_in_one_call(&self.nodes(), first_failure).await else {
            return Ok(won);
        };
        in_one_call(&self.nodes(), || drop((attempts, won)));
        Err(failure)
    }

    /// Waits in the queue of one resource and acquires it. Renews the other leases meanwhile, and gives all back if one is lost (C5).
    async fn wait_for(&mut self, number: usize) -> Result<(), AcquireError> {
        let part = &mut self.parts[number];
        part.retry = self.retry.clone();
        part.retry.reset_backoff();
        let mut renewals: FuturesUnordered<_> = self.held.values().map(Lease::renew_until_lost).collect();
        let acquired = tokio::select! {
            biased;
            Some(()) = renewals.next() => None,
            lease = part.queued() => Some(lease?),
        };
        drop(renewals);
        self.retry = part.retry.clone();
        match acquired {
            Some(lease) => {
                // The grant ends any outage.
                self.retry.learn(None);
                self.held.insert(number, lease);
            }
            None => self.give_back_from(0),
        }
        Ok(())
    }

    /// Renews the leases of earlier attempts if the set has a minimum hold, or has no watchdog (C6). Fails if a lease has ended.
    async fn complete(&self) -> Result<(), PartFailure> {
        let leases: Vec<&Lease> = self.held.values().collect();
        if !self.settings.watchdog || !self.settings.min_hold.is_zero() {
            let last = latest(&leases).map(|lease| lease.owner());
            let mut renewals = Vec::new();
            for (part, lease) in &self.held {
                if Some(lease.owner()) != last {
                    renewals.push(renew(*part, lease));
                }
            }
            begin_in_one_call(&self.nodes(), try_join_all(renewals)).await?;
        }
        too_late(&leases, &self.settings).map_or(Ok(()), Err)
    }

    /// Releases the leases of this part and of all later ones.
    fn give_back_from(&mut self, part: usize) {
        in_one_call(&self.nodes(), || drop(self.held.split_off(&part)));
    }

    /// Counts a failed attempt. Returns when to make the next one; the error if waiting ends.
    fn record_failure(&mut self, (part, failure): PartFailure) -> Result<Instant, AcquireError> {
        let part = &mut self.parts[part];
        part.retry = self.retry.clone();
        let again = part.record_failure(failure);
        self.retry = part.retry.clone();
        again
    }
}

async fn renew(part: usize, lease: &Lease) -> Result<Duration, PartFailure> {
    let renewed = lease.extend().await;
    renewed.map_err(|error| (part, AttemptFailure::of_renewal(error, lease.votes())))
}

fn latest(leases: &[impl Borrow<Lease>]) -> Option<&Lease> {
    leases
        .iter()
        .map(Borrow::borrow)
        .max_by_key(|lease| lease.state().started)
}

/// Returns the failure of the first provisional lease with no time left under `settings`. `None` if all are valid.
pub(super) fn too_late(leases: &[impl Borrow<Lease>], settings: &LockSettings) -> Option<PartFailure> {
    let last = latest(leases)?.state();
    let is_over = last.now() >= last.started + settings.first_validity();
    let late = leases
        .iter()
        .position(|lease| is_over || !lease.borrow().is_held())?;
    Some((
        late,
        AttemptFailure::after(FailureKind::TooLate, leases[late].borrow().votes()),
    ))
}

/// Gives provisional leases their settings, as if the last attempt had acquired all of them (C6).
pub(super) fn finalise(leases: &[Lease], settings: &LockSettings) {
    if let Some(last) = latest(leases) {
        leases
            .iter()
            .for_each(|lease| lease.finalise(settings, last.state().started));
    }
}
