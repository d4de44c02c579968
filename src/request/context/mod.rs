//! The state that all lock operations of one client share: the runtime, the clock, the shutdown signal and the node set.
//!
//! A client on a partitioned cluster has one [`Context`] for each partition. `history.rs` has the statistics from which TTLs are
//! learned, and `one_call.rs` keeps a multi-lock's requests together.

pub(crate) mod history;
pub(crate) mod one_call;

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::admission::AdmissionControl;
use super::voters::nodes::Nodes;
use super::voters::set::NodeSet;
use crate::node::{ClientId, Fault, OwnerToken};
use crate::options::ConfigError;
use crate::sys::clock::Clock;
use crate::sys::deferred::DeferredTasks;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use history::History;
pub(crate) use history::Recurring;
use one_call::BatchMutex;

/// The read timeout at the default connect timeout. A user with slow nodes raises the connect timeout, and this one grows with it.
const MIN_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the client's shared state. Every request to the nodes and every lease clones it, so a clone must be cheap.
#[derive(Clone)]
pub(crate) struct Context(Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) runtime: Runtime,
    pub(crate) clock: Clock,
    /// Cancelled when the client shuts down and stops acquiring locks.
    pub(crate) closed: CancellationToken,
    pub(crate) set: Arc<NodeSet>,
    pub(crate) admission: Arc<AdmissionControl>,
    /// The watchdogs of new leases, which have not started yet.
    pub(crate) deferred: DeferredTasks,
    /// How long a node may take to answer a request that has no TTL to derive a timeout from, such as an inspection.
    pub(crate) read_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    /// Whether the client may take no locks.
    pub(crate) only_observes: bool,
    is_through_fred: bool,
    /// Set once the initial wait for a quorum of these nodes has succeeded or timed out.
    is_connected: Arc<SetOnce<()>>,
    history: Arc<Mutex<History>>,
    pub(crate) batch_mutex: Arc<BatchMutex>,
    owners: Owners,
    /// This client's ID, which is part of each owner token that it creates.
    pub(crate) client: ClientId,
}

/// The builder's limits for all calls of a client.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    pub(crate) connect_timeout: Duration,
    pub(crate) max_waiting_calls: usize,
    pub(crate) only_observes: bool,
    pub(crate) is_through_fred: bool,
}

/// Returns the fault of each node in a forked child that may not use the client (L12).
#[cold]
pub(crate) fn forked_fault() -> Fault {
    Fault::disconnected(ConfigError::Forked.to_string())
}

/// Generates a unique owner token on each call.
pub(crate) type Owners = Arc<dyn Fn() -> OwnerToken + Send + Sync>;

/// A guard that is held during the initial wait for a quorum of a node set. Dropping it wakes the callers of
/// [`Context::connected`].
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
        Limits {
            connect_timeout,
            max_waiting_calls,
            only_observes,
            is_through_fred,
        }: Limits,
    ) -> Self {
        Context(Arc::new(Shared {
            admission: AdmissionControl::new(set.clone(), runtime.clone(), closed.clone(), max_waiting_calls),
            deferred: DeferredTasks::new(runtime.clone(), clock.clone(), closed.clone()),
            runtime,
            clock,
            closed,
            set,
            read_timeout: MIN_READ_TIMEOUT.max(connect_timeout / 5 * 2),
            connect_timeout,
            only_observes,
            is_through_fred,
            is_connected: Arc::new(SetOnce::new_with(Some(()))),
            history: Arc::default(),
            batch_mutex: Arc::default(),
            owners,
            client,
        }))
    }

    /// Returns a context of the same client for another partition's node set. Its [`connected`](Self::connected) waits until
    /// `connecting` is dropped.
    pub(crate) fn with_set(&self, set: Arc<NodeSet>, connecting: &Connecting) -> Context {
        Context(Arc::new(Shared {
            admission: self.admission.for_set(set.clone()),
            runtime: self.runtime.clone(),
            clock: self.clock.clone(),
            closed: self.closed.clone(),
            set,
            deferred: self.deferred.clone(),
            read_timeout: self.read_timeout,
            connect_timeout: self.connect_timeout,
            only_observes: self.only_observes,
            is_through_fred: self.is_through_fred,
            is_connected: connecting.0.clone(),
            history: self.history.clone(),
            batch_mutex: self.batch_mutex.clone(),
            owners: self.owners.clone(),
            client: self.client,
        }))
    }

    /// Returns whether this is a forked child that may begin no call, because its parent could take the replies
    /// for its own (L12).
    #[inline]
    pub(crate) fn belongs_to_parent(&self) -> bool {
        self.runtime.is_inherited() && (self.is_through_fred || self.runtime.has_lost_threads())
    }

    /// Waits until a quorum of the nodes is connected, or the connect timeout has passed. A cluster's further partitions connect
    /// on first use, so only the first callers wait.
    pub(crate) async fn connected(&self) {
        // Fast path: every acquire calls this function, and after connecting it costs one atomic load.
        if self.is_connecting() {
            self.is_connected.wait().await;
        }
    }

    pub(crate) fn is_connecting(&self) -> bool {
        !self.is_connected.initialized()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// Returns a snapshot of the current node list.
    pub(crate) fn nodes(&self) -> Nodes {
        self.set.current()
    }

    /// Returns a new owner token. Each acquire attempt uses its own (A1).
    pub(crate) fn owner(&self) -> OwnerToken {
        (self.owners)()
    }

    /// Spawns `work` on the client's runtime. The task is cancelled after `limit`, or when the client shuts down.
    pub(crate) fn in_background(&self, limit: Duration, work: impl Future<Output: Send> + Send + 'static) {
        // Create the timer inside the task, because the caller may be running outside a tokio runtime.
        let limited = async move { timeout(limit, work).await.ok() };
        let closed = self.closed.clone();
        self.runtime.spawn(closed.run_until_cancelled_owned(limited));
    }
}
