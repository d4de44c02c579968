//! Acquires through a scope: a resource that the scope holds already gets a nested lease (S).

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use tokio::sync::watch;

use super::Acquire;
use super::failure::AttemptFailure;
use super::several::{AcquireAll, finalise, too_late};
use crate::error::AcquireError;
use crate::lock::lease::Lease;
use crate::lock::lease::state::LeaseState;
use crate::options::ConfigError;
use crate::protocol::group::Kind;
use crate::sys::timer::sleep_until;

/// The leases that were acquired through one scope, by resource. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScopeLeases(watch::Sender<HashMap<Arc<str>, Weak<LeaseState>>>);

/// How one pass over the parts has ended.
enum Pass {
    Done(Vec<Lease>),
    /// Another task has changed what the scope holds.
    ScopeChanged,
    /// With the number of the part.
    Failed(usize, AttemptFailure),
}

impl ScopeLeases {
    /// Returns a lease for each part, in the order of their names. The parts are as for [`AcquireAll::new`].
    pub(crate) async fn acquire(self, mut parts: Vec<Acquire>) -> Result<Vec<Lease>, AcquireError> {
        loop {
            match self.pass(&parts).await? {
                Pass::Done(leases) => return Ok(leases),
                Pass::ScopeChanged => {}
                Pass::Failed(number, failure) => {
                    let again = parts[number].record_failure(failure)?;
                    sleep_until(&parts[number].context.runtime, again).await;
                }
            }
        }
    }

    async fn pass(&self, parts: &[Acquire]) -> Result<Pass, AcquireError> {
        let settings = &parts[0].settings;
        let (mut held, mut missing) = (Vec::new(), Vec::new());
        for (number, part) in parts.iter().enumerate() {
            match self.held(part)? {
                Some(state) => held.push((number, state)),
                None => missing.push(number),
            }
        }
        let wanted = missing.iter().map(|number| parts[*number].clone());
        let Some(mut leases) = self.gather(wanted.collect()).await? else {
            return Ok(Pass::ScopeChanged);
        };
        let t0 = parts[0].context.clock.now();
        let lengthened = join_all(held.iter().map(|(_, state)| state.lengthen(settings))).await;
        // Nothing is awaited from here on, so this request keeps no lock alive while it waits (S4).
        let mut nested = Vec::new();
        for ((number, state), lengthened) in held.into_iter().zip(lengthened) {
            match (Lease::nested(state).filter(|lease| lease.is_held()), lengthened) {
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
        if !self.remember(&leases) {
            return Ok(Pass::ScopeChanged);
        }
        nested.iter().for_each(|lease| lease.apply_request(settings, t0));
        leases.extend(nested);
        leases.sort_by(|one, other| one.resource().cmp(other.resource()));
        Ok(Pass::Done(leases))
    }

    /// Returns provisional leases; `None` if another task of the scope has acquired one of the resources first (S3).
    async fn gather(&self, missing: Vec<Acquire>) -> Result<Option<Vec<Lease>>, AcquireError> {
        if missing.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let mut changes = self.0.subscribe();
        let lacks_all = || missing.iter().all(|part| matches!(self.held(part), Ok(None)));
        tokio::select! {
            biased;
            () = async { while lacks_all() && changes.changed().await.is_ok() {} } => Ok(None),
            leases = AcquireAll::new(missing.clone()).gather() => leases.map(Some),
        }
    }

    /// Returns `false` if another task of the scope has just joined the same group. The caller must nest in that lease.
    fn remember(&self, leases: &[Lease]) -> bool {
        let mut rivals = Vec::new();
        self.0.send_if_modified(|known| {
            // Dropped outside the lock: a lease's last reference deletes its keys.
            rivals.extend(
                leases
                    .iter()
                    .filter_map(|lease| known.get(lease.resource())?.upgrade()),
            );
            if rivals.iter().any(|state| state.owners() > 0) {
                return false;
            }
            // Prune ended leases before the map grows, so that a long-lived scope leaks no memory.
            if known.len() + leases.len() > known.capacity() {
                known.retain(|_, state| state.strong_count() > 0);
            }
            let states = leases.iter().map(Lease::state);
            known.extend(states.map(|state| (state.resource.clone(), Arc::downgrade(state))));
            true
        })
    }

    /// Returns the lock that a part can nest in; `None` if no lease of the scope owns it.
    fn held(&self, part: &Acquire) -> Result<Option<Arc<LeaseState>>, AcquireError> {
        let Some(state) = self.0.borrow().get(&part.resource).and_then(Weak::upgrade) else {
            return Ok(None);
        };
        let (held, wanted, resource) = (state.settings().kind, part.settings.kind, part.resource.clone());
        // In this order: a release takes the last owner away before it ends the lease.
        match (state.is_held(), state.owners()) {
            (_, 0) => Ok(None),
            (false, _) => Err(AcquireError::ScopeLost(state.loss())),
            _ if held.limit().is_some() != wanted.limit().is_some() => Err(AcquireError::OtherKind {
                resource,
                is_semaphore: held.limit().is_some(),
            }),
            _ if (held, wanted) == (Kind::Reader, Kind::Exclusive) => {
                Err(ConfigError::Upgrade { resource }.into())
            }
            _ if part.settings.fencing && state.token.is_none() => {
                Err(ConfigError::NestedWithoutToken { resource }.into())
            }
            _ => Ok(Some(state)),
        }
    }
}
