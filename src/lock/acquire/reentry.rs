//! Acquires through a [`Scope`](crate::Scope), which makes locks re-entrant (S1 to S4).
//!
//! A resource that the scope already holds gets a nested lease. The others are acquired from the nodes. Other tasks may use the scope
//! at the same time, so a pass over the resources is repeated if they change what the scope holds.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::time::Instant;

use super::AcquireCall;
use super::scope_keys::{Contender, Repeat, ScopeKeys};
use super::several::{AcquireAll, finalise, too_late};
use crate::error::AcquireError;
use crate::lock::failure::AttemptFailure;
use crate::lock::lease::Lease;
use crate::lock::lease::shared::SharedLease;
use crate::options::ConfigError;
use crate::protocol::group::Kind;
use crate::sys::join::join_all;
use crate::sys::mutex::lock;
use crate::sys::timer::sleep_until;

/// The leases that were acquired through one scope, by resource. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScopeLeases(Arc<Registry>);

#[derive(Debug, Default)]
struct Registry {
    leases: Mutex<HashMap<Arc<str>, Weak<SharedLease>>>,
    keys: Mutex<HashMap<Arc<str>, Weak<ScopeKeys>>>,
}

/// What a call keeps from one pass to the next.
#[derive(Default)]
struct Progress {
    /// The requested leases that the scope holds, while the call takes partitions one after another (C7).
    /// Other tasks could otherwise release them during each pass, for ever.
    nested: Vec<Lease>,
    /// Set once the scope's own keys have refused the call.
    repeat: Option<Repeat>,
}

/// The provisional lease of each missing resource, and its contender.
type Gathered = (Vec<Lease>, Vec<Arc<Contender>>);

/// The outcome of one pass over the requested resources.
enum Pass {
    Done(Vec<Lease>),
    /// Another task has changed what the scope holds.
    ScopeChanged,
    /// The index of the resource that could not be acquired, and why.
    Failed(usize, AttemptFailure),
}

impl ScopeLeases {
    /// Returns a lease for each resource, sorted by name. `parts` has one acquire for each resource, as for [`AcquireAll::new`].
    pub(crate) async fn acquire(self, mut parts: Vec<AcquireCall>) -> Result<Vec<Lease>, AcquireError> {
        let mut progress = Progress::default();
        loop {
            match self.pass(&parts, &mut progress).await? {
                Pass::Done(leases) => return Ok(leases),
                Pass::ScopeChanged => {}
                Pass::Failed(number, failure) => {
                    let retry_at = parts[number].record_failure(failure)?;
                    sleep_until(&parts[number].context.runtime, retry_at).await;
                }
            }
        }
    }

    async fn pass(&self, parts: &[AcquireCall], progress: &mut Progress) -> Result<Pass, AcquireError> {
        let settings = &parts[0].settings;
        let mut held = Vec::new();
        let mut missing = Vec::new();
        for (number, part) in parts.iter().enumerate() {
            match self.held(part)? {
                Some(shared) => held.push((number, shared)),
                None => missing.push(number),
            }
        }
        let wanted = Vec::from_iter(missing.iter().map(|number| parts[*number].clone()));
        let Some((mut leases, contenders)) = self.gather(parts, &wanted, progress).await? else {
            return Ok(Pass::ScopeChanged);
        };
        let t0 = parts[0].context.clock.now();
        let lengthened = join_all(
            held.iter()
                .map(|(_, shared)| shared.lengthen_for_nested(settings)),
        )
        .await;
        if settings.watchdog && !held.is_empty() {
            // A lease of the scope may get its watchdog only now, and the runtime may have stalled during the lengthening.
            let mut unwatched = Vec::from_iter(leases.iter().map(Lease::shared));
            unwatched.extend(held.iter().map(|(_, shared)| shared));
            unwatched.retain(|lease| !lease.settings().watchdog);
            parts[0].renew_overdue(&unwatched).await;
        }
        // This request joins the leases that the scope already holds only after its last await, so that it keeps no lock from being
        // released while it waits (S4).
        let mut nested = Vec::new();
        for ((number, shared), lengthened) in held.into_iter().zip(lengthened) {
            match (Lease::nested(shared).filter(|lease| lease.is_held()), lengthened) {
                (Some(lease), Ok(())) => nested.push(lease),
                (Some(lease), Err(error)) => {
                    return Ok(Pass::Failed(
                        number,
                        AttemptFailure::of_renewal(error, lease.votes()),
                    ));
                }
                (None, _) => return Ok(Pass::ScopeChanged),
            }
        }
        if let Some((late, failure)) = too_late(&leases, settings) {
            return Ok(Pass::Failed(missing[late], failure));
        }
        finalise(&leases, settings);
        for (contender, lease) in contenders.iter().zip(&leases) {
            contender.register(lease.owner());
        }
        if !self.register(&leases) {
            return Ok(Pass::ScopeChanged);
        }
        for contender in &contenders {
            contender.announce_grant();
        }
        for lease in &nested {
            lease.apply_request(settings, t0);
        }
        leases.extend(nested);
        leases.sort_by(|one, other| one.resource().cmp(other.resource()));
        Ok(Pass::Done(leases))
    }

    /// Acquires the missing resources as provisional leases. Returns `None` if another task of the scope
    /// acquires one of them first, or has had keys in the way (S3).
    async fn gather(
        &self,
        parts: &[AcquireCall],
        missing: &[AcquireCall],
        progress: &mut Progress,
    ) -> Result<Option<Gathered>, AcquireError> {
        if missing.is_empty() {
            return Ok(Some(Gathered::default()));
        }
        tokio::select! {
            biased;
            () = self.until_any_held(missing) => Ok(None),
            outcome = self.ask_nodes(parts, missing, progress) => outcome,
        }
    }

    async fn ask_nodes(
        &self,
        parts: &[AcquireCall],
        missing: &[AcquireCall],
        progress: &mut Progress,
    ) -> Result<Option<Gathered>, AcquireError> {
        let runtime = &parts[0].context.runtime;
        let keys = Vec::from_iter(missing.iter().map(|part| self.keys_on(&part.resource)));
        if progress.repeat.is_none() {
            for keys in &keys {
                keys.await_repeats(runtime).await;
            }
        }
        let round_trips = round_trips(missing);
        let contenders = Vec::from_iter(
            keys.into_iter()
                .map(|keys| Arc::new(Contender::new(keys, round_trips))),
        );
        let in_scope = |(part, contender): (&AcquireCall, &Arc<Contender>)| AcquireCall {
            in_scope: Some(contender.clone()),
            ..part.clone()
        };
        let acquire = AcquireAll::new(missing.iter().zip(&contenders).map(in_scope).collect());
        if acquire.takes_partitions_in_order() {
            progress.nested = self.nest_in_held(parts);
        }
        let error = match acquire.gather().await {
            Ok(leases) => return Ok(Some((leases, contenders))),
            Err(error) => error,
        };
        // A refused call has given up its keys, so no two calls wait for each other.
        progress.nested.clear();
        let AcquireError::Held { resource, votes, .. } = &error else {
            return Err(error);
        };
        let Some(refused) = missing.iter().position(|part| part.resource == *resource) else {
            return Err(error);
        };
        let (contender, limit) = (
            &contenders[refused],
            progress.repeat.as_ref().map(|repeat| repeat.limit),
        );
        let was_own = contender.await_deletion(votes, runtime, limit).await;
        if self.holds_any(missing) {
            return Ok(None);
        }
        if !was_own || limit.is_some_and(|limit| Instant::now() >= limit) {
            return Err(error);
        }
        if progress.repeat.is_none() {
            progress.repeat = Some(contender.queue_to_repeat(runtime).await);
        }
        Ok(None)
    }

    fn keys_on(&self, resource: &Arc<str>) -> Arc<ScopeKeys> {
        let mut known = lock(&self.0.keys);
        if let Some(keys) = known.get(resource).and_then(Weak::upgrade) {
            return keys;
        }
        if known.len() == known.capacity() {
            known.retain(|_, keys| keys.strong_count() > 0);
        }
        let keys = Arc::default();
        known.insert(resource.clone(), Arc::downgrade(&keys));
        keys
    }

    fn nest_in_held(&self, parts: &[AcquireCall]) -> Vec<Lease> {
        let held = parts.iter().filter_map(|part| self.held(part).ok()?);
        held.filter_map(Lease::nested).collect()
    }

    fn holds_any(&self, parts: &[AcquireCall]) -> bool {
        !parts.iter().all(|part| matches!(self.held(part), Ok(None)))
    }

    /// Waits until the scope has a lease for one of these resources. `parts` must not be empty.
    async fn until_any_held(&self, parts: &[AcquireCall]) {
        // The scope holds these only weakly. Keeping them here ensures that a winner announces to the same ones.
        let keys = Vec::from_iter(parts.iter().map(|part| self.keys_on(&part.resource)));
        loop {
            // Before the check, so that no grant is missed.
            let next_grant = select_all(keys.iter().map(|keys| Box::pin(keys.next_grant())));
            if self.holds_any(parts) {
                return;
            }
            next_grant.await;
        }
    }

    /// Adds new leases to the scope. Returns `false` if another task of the scope has just acquired one of the resources, too, which is
    /// possible for readers and permits. The caller must then nest in that task's lease.
    fn register(&self, leases: &[Lease]) -> bool {
        // Declared before the guard, so that it is dropped after it: dropping a lease's last reference deletes its keys.
        let mut existing = Vec::new();
        let mut known = lock(&self.0.leases);
        existing.extend(
            leases
                .iter()
                .filter_map(|lease| known.get(lease.resource())?.upgrade()),
        );
        if existing.iter().any(|lease| lease.owners() > 0) {
            return false;
        }
        // Prune ended leases before the map grows, so that a long-lived scope does not leak memory.
        if known.len() + leases.len() > known.capacity() {
            known.retain(|_, lease| lease.strong_count() > 0);
        }
        let shared = leases.iter().map(Lease::shared);
        known.extend(shared.map(|lease| (lease.resource.clone(), Arc::downgrade(lease))));
        true
    }

    /// Returns the scope's lease on this resource, or `None` if it has none. Fails if the request cannot share that lease, for
    /// example a write request under a read lock.
    fn held(&self, part: &AcquireCall) -> Result<Option<Arc<SharedLease>>, AcquireError> {
        let Some(shared) = lock(&self.0.leases).get(&part.resource).and_then(Weak::upgrade) else {
            return Ok(None);
        };
        let (held, wanted, resource) = (shared.kind, part.settings.kind, part.resource.clone());
        // Read in this order. A release removes the last owner before it ends the lease, so it cannot be mistaken for a loss.
        match (shared.is_held(), shared.owners()) {
            (_, 0) => Ok(None),
            (false, _) => Err(AcquireError::ScopeLost(shared.loss())),
            _ if held.limit().is_some() != wanted.limit().is_some() => Err(AcquireError::OtherKind {
                resource,
                is_semaphore: held.limit().is_some(),
            }),
            _ if (held, wanted) == (Kind::Reader, Kind::Exclusive) => {
                Err(ConfigError::Upgrade { resource }.into())
            }
            _ if part.settings.fencing && shared.token.is_none() => {
                Err(ConfigError::NestedWithoutToken { resource }.into())
            }
            _ => Ok(Some(shared)),
        }
    }
}

/// Returns how long it takes to ask the partitions of these resources, one after another.
fn round_trips(parts: &[AcquireCall]) -> Duration {
    let partitions = BTreeMap::from_iter(parts.iter().map(|part| (part.partition, part)));
    partitions
        .values()
        .map(|part| part.round_trip(Duration::ZERO))
        .sum()
}
