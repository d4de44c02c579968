//! The state that all parts of one manager share: its runtime, its clock and the nodes of one partition.

mod history;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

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
    /// For a partition that was started on its first use. Cancelled when the wait for its quorum has ended.
    connecting: Option<CancellationToken>,
    history: Arc<Mutex<History>>,
    owners: Owners,
    /// The number of this manager in its owner tokens.
    pub(crate) client: ClientId,
}

pub(crate) type Owners = Arc<dyn Fn() -> OwnerToken + Send + Sync>;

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
            connecting: None,
            history: Arc::default(),
            owners,
            client,
        }))
    }

    /// Returns the context of another partition of the same manager.
    pub(crate) fn with_set(&self, set: Arc<NodeSet>, connecting: Option<CancellationToken>) -> Context {
        Context(Arc::new(Shared {
            runtime: self.runtime.clone(),
            clock: self.clock.clone(),
            closed: self.closed.clone(),
            set,
            connecting,
            history: self.history.clone(),
            owners: self.owners.clone(),
            client: self.client,
        }))
    }

    /// Waits until a quorum of the nodes is up, for the connect timeout at most. Only a partition's first users have to wait.
    pub(crate) async fn connected(&self) {
        if let Some(connecting) = &self.connecting {
            connecting.cancelled().await;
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
