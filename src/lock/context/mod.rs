//! The state that all parts of one manager share: its runtime, its clock and the nodes of one partition.

mod history;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::node::{ClientId, NodeSet, Nodes, OwnerToken};
use crate::sys::clock::Clock;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use history::History;

/// Shares the manager's state. Each round, claim and lease clones a context, so a clone must be cheap.
#[derive(Clone)]
pub(crate) struct Context(Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) runtime: Runtime,
    pub(crate) clock: Clock,
    /// Cancelled once the manager takes no new locks.
    pub(crate) closed: CancellationToken,
    pub(crate) set: Arc<NodeSet>,
    /// Set when the first wait for the partition's quorum has ended.
    is_connected: Arc<SetOnce<()>>,
    history: Arc<Mutex<History>>,
    owners: Owners,
    /// The number of this manager in its owner tokens.
    pub(crate) client: ClientId,
}

pub(crate) type Owners = Arc<dyn Fn() -> OwnerToken + Send + Sync>;

/// The first wait for a quorum. Dropping it lets the waiting calls go on.
#[derive(Default)]
pub(crate) struct Connecting(Arc<SetOnce<()>>);

impl Drop for Connecting {
    fn drop(&mut self) {
        let _ = self.0.set(());
    }
}

impl Deref for Context {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("clock", &self.clock)
            .finish_non_exhaustive()
    }
}

impl Context {
    pub(crate) fn new(
        runtime: Runtime,
        clock: Clock,
        closed: CancellationToken,
        set: Arc<NodeSet>,
        client: ClientId,
        owners: Owners,
    ) -> Self {
        Context(Arc::new(Shared {
            runtime,
            clock,
            closed,
            set,
            is_connected: Arc::new(SetOnce::new_with(Some(()))),
            history: Arc::default(),
            owners,
            client,
        }))
    }

    /// Returns the context of a partition of the same manager. Its calls wait until `connecting` is dropped.
    pub(crate) fn with_set(&self, set: Arc<NodeSet>, connecting: &Connecting) -> Context {
        Context(Arc::new(Shared {
            runtime: self.runtime.clone(),
            clock: self.clock.clone(),
            closed: self.closed.clone(),
            set,
            is_connected: connecting.0.clone(),
            history: self.history.clone(),
            owners: self.owners.clone(),
            client: self.client,
        }))
    }

    /// Waits until a quorum of the nodes is up, for the connect timeout at most. Only a partition's first users have to wait.
    pub(crate) async fn connected(&self) {
        // One atomic load, once the nodes are connected: each acquire passes here.
        if !self.is_connected.initialized() {
            self.is_connected.wait().await;
        }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// Returns the nodes of the latest view.
    pub(crate) fn nodes(&self) -> Nodes {
        self.set.current()
    }

    /// Returns a new owner token, for one attempt (A1).
    pub(crate) fn owner(&self) -> OwnerToken {
        (self.owners)()
    }

    /// Runs `work` on the manager's runtime: for `limit` at most, and until the manager is closed.
    pub(crate) fn in_background(&self, limit: Duration, work: impl Future<Output: Send> + Send + 'static) {
        // The timer is created in the task: the caller may be polled where there are no timers.
        let limited = async move { timeout(limit, work).await.ok() };
        let closed = self.closed.clone();
        self.runtime.spawn(closed.run_until_cancelled_owned(limited));
    }
}
