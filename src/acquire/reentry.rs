//! Acquires through a scope: a resource that the scope holds already gets a nested lease (S).

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use tokio::sync::watch;

use super::Acquire;
use super::several::AcquireAll;
use crate::error::AcquireError;
use crate::lease::Lease;
use crate::lease::state::LeaseState;
use crate::options::ConfigError;

/// The leases that were acquired through one scope, by resource. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScopeLeases(watch::Sender<HashMap<Arc<str>, Weak<LeaseState>>>);

impl ScopeLeases {
    /// Returns a lease for each member, in the order of their names. The members are as for [`AcquireAll::new`].
    pub(crate) async fn acquire(self, members: Vec<Acquire>) -> Result<Vec<Lease>, AcquireError> {
        let settings = members[0].settings;
        loop {
            let (mut held, mut missing) = (Vec::new(), Vec::new());
            for member in &members {
                match self.held(member) {
                    Some(state) if settings.fencing && state.token.is_none() => {
                        let resource = member.resource.clone();
                        return Err(ConfigError::NestedWithoutToken { resource }.into());
                    }
                    Some(state) => held.push(state),
                    None => missing.push(member.clone()),
                }
            }
            let Some(mut leases) = self.acquire_missing(missing).await? else {
                continue;
            };
            // Only now, so that this request has kept no lock alive while it waited (S4).
            let Some(nested): Option<Vec<_>> = held.into_iter().map(Lease::nested).collect() else {
                continue;
            };
            join_all(nested.iter().map(|lease| lease.widen(&settings))).await;
            if nested.iter().all(|lease| lease.is_held()) {
                leases.extend(nested);
                leases.sort_by(|one, other| one.resource().cmp(other.resource()));
                return Ok(leases);
            }
        }
    }

    /// Acquires resources for the scope. Returns `None` if another of its tasks has acquired one of them first (S3).
    async fn acquire_missing(&self, missing: Vec<Acquire>) -> Result<Option<Vec<Lease>>, AcquireError> {
        if missing.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let mut changes = self.0.subscribe();
        let has_one = || missing.iter().any(|member| self.held(member).is_some());
        let leases = tokio::select! {
            biased;
            () = async { while !has_one() && changes.changed().await.is_ok() {} } => return Ok(None),
            leases = AcquireAll::new(missing.clone()).run() => leases?,
        };
        self.0.send_modify(|known| {
            // Before the map grows, so that a scope may live for ever.
            if known.len() + leases.len() > known.capacity() {
                known.retain(|_, state| state.strong_count() > 0);
            }
            let states = leases.iter().map(Lease::state);
            known.extend(states.map(|state| (state.resource.clone(), Arc::downgrade(state))));
        });
        Ok(Some(leases))
    }

    fn held(&self, member: &Acquire) -> Option<Arc<LeaseState>> {
        let state = self.0.borrow().get(&member.resource)?.upgrade();
        state.filter(|state| state.may_nest())
    }
}
