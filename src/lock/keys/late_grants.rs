//! Collects the grants of slow nodes, which arrive after a quorum has already granted the lock (A4).
//!
//! They matter only if a node's clock jumps forward: that node's key then expires early, and a slow node's key may keep the quorum.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::lock::round::{NodeBaseline, Outstanding, next_of};
use crate::node::Reply;
use crate::sys::mutex::lock;

/// A node's grant that the attempt did not wait for.
#[derive(Clone, Copy)]
pub(crate) struct LateGrant {
    pub(crate) node: usize,
    /// How far the node's clock had jumped forward when the acquire was sent.
    pub(crate) clock_advanced: Duration,
}

/// The late grants of one acquire. A background task appends to the list.
#[derive(Clone, Default)]
pub(crate) struct LateGrants(Arc<Mutex<Vec<LateGrant>>>);

impl LateGrants {
    /// Spawns the task that awaits the `outstanding` acquires. Dropping its handle cancels those that are not sent yet.
    pub(super) fn collect(
        &self,
        mut outstanding: Vec<Outstanding>,
        baselines: Vec<NodeBaseline>,
        runtime: &Handle,
    ) -> AbortOnDropHandle<()> {
        let grants = self.0.clone();
        AbortOnDropHandle::new(runtime.spawn(async move {
            while let Some((node, answer)) = next_of(&mut outstanding).await {
                if matches!(answer, Ok(Reply::Granted { .. })) {
                    let clock_advanced = baselines[node].clock_advanced;
                    lock(&grants).push(LateGrant { node, clock_advanced });
                }
            }
        }))
    }

    /// Returns the grants that have arrived so far.
    pub(crate) fn received(&self) -> Vec<LateGrant> {
        lock(&self.0).clone()
    }
}
