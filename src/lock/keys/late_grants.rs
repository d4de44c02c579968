//! Grants that arrive after a lock was won.

use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::lock::round::{Outstanding, next_of};
use crate::node::Reply;
use crate::sys::mutex::lock;

/// The nodes that granted the lock after the attempt had stopped waiting for them.
#[derive(Clone, Default)]
pub(crate) struct LateGrants(Arc<Mutex<Vec<usize>>>);

impl LateGrants {
    /// Collects late grants until the returned task is dropped.
    pub(crate) fn collect(
        &self,
        mut outstanding: Vec<Outstanding>,
        runtime: &Handle,
    ) -> AbortOnDropHandle<()> {
        let late_grants = self.clone();
        AbortOnDropHandle::new(runtime.spawn(async move {
            while let Some((node, answer)) = next_of(&mut outstanding).await {
                if matches!(answer, Ok(Reply::Granted { .. })) {
                    lock(&late_grants.0).push(node);
                }
            }
        }))
    }

    /// Returns the nodes whose grants have arrived.
    pub(crate) fn nodes(&self) -> Vec<usize> {
        lock(&self.0).clone()
    }
}
