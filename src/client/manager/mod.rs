//! The client, [`Redlock`]: the library's entry point. It owns the connections to one node set, and creates lock
//! requests.
//!
//! * `builder/`: configures a client, and connects it.
//! * `request/`: [`LockRequest`], which holds the settings of one acquire and starts it.
//! * `scope.rs`: re-entrant locks.
//! * `election.rs`: leader election on top of a lock.
//! * `ready.rs`: waits until the nodes grant locks.
//! * `shutdown.rs`: ends the client.
//! * `operate.rs`: inspects, lists and breaks locks, and attaches detached leases.
//! * `init.rs`: declares the nodes new, so that they grant locks without waiting for the restart guard.
//! * `window.rs`: reads and stores the guard window.
//! * `inner.rs`: the state that a client's clones and requests share.
//! * `partitions.rs`: the client's node sets, one for each partition of a cluster.

pub(crate) mod builder;
pub(crate) mod election;
pub(crate) mod init;
mod inner;
mod operate;
mod partitions;
pub(crate) mod ready;
mod request;
pub(crate) mod scope;
pub(crate) mod shutdown;
pub(crate) mod window;

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use crate::node::{Fault, NodeState};
use crate::options::LockOptions;
use crate::protocol::set::agreed_view::AgreedView;
use crate::request::context::Context;
use inner::Inner;
use partitions::Partitions;
pub use request::{LockRequest, One, Several};

/// The client. It takes locks on a quorum of Redis or Valkey nodes.
///
/// Create one per process and clone it freely. Clones share one connection per node. A second connection per node
/// carries pub/sub notifications when they are needed: for instance while a task waits for another process, or a lease
/// [listens for a break](Self::break_lock).
///
/// The client runs on the tokio runtime that it was connected on. Locks may be taken from other runtimes, and without one. Once the
/// client's runtime ends, leases cannot be extended, and calls return an error. A client with its
/// [`own_thread`](crate::RedlockBuilder::own_thread) depends on no runtime.
#[derive(Clone)]
pub struct Redlock {
    inner: Arc<Inner>,
}

/// The state of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's name: an address without credentials.
    pub name: Arc<str>,
    /// Whether the node is connected and may vote.
    pub state: NodeState,
    /// Why the node grants no new locks although it is up, given this client's TTL and [guard window](crate::docs::glossary).
    /// `None` if it grants locks.
    ///
    /// The cause is a recent restart or eviction, in which the node may have lost locks
    /// ([`Fault::Restarted`](crate::node::Fault::Restarted), [`Fault::Evicted`](crate::node::Fault::Evicted)), or a disagreement
    /// with other clients ([`Fault::Replaced`](crate::node::Fault::Replaced),
    /// [`Fault::Unregistered`](crate::node::Fault::Unregistered), [`Fault::OtherNodes`](crate::node::Fault::OtherNodes)).
    pub left_out: Option<Fault>,
}

impl Redlock {
    fn from_parts(
        prefix: String,
        defaults: LockOptions,
        context: Context,
        partitions: Partitions,
    ) -> Redlock {
        Redlock {
            inner: Arc::new(Inner::new(prefix, defaults, context, partitions)),
        }
    }

    /// Returns a request to lock `resource`: any UTF-8 text of 1 to [`MAX_RESOURCE_BYTES`](crate::MAX_RESOURCE_BYTES) bytes.
    ///
    /// Nothing is sent before the request is awaited, or before [`acquire`](LockRequest::acquire), [`try_acquire`](LockRequest::try_acquire) or
    /// [`run`](LockRequest::run).
    #[track_caller]
    pub fn lock(&self, resource: impl AsRef<str>) -> LockRequest {
        LockRequest::new(self.inner.clone(), One(resource.as_ref().into()))
    }

    /// Returns a request for one of the `permits` of a semaphore: 1 to [`MAX_PERMITS`](crate::MAX_PERMITS). A permit is a lease like
    /// any other, with a [number](crate::LeaseHandle::permit) that no other holder has.
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// redlock.semaphore("exports", 8).run(async |lease| println!("exporting in slot {:?}", lease.permit())).await
    /// # }
    /// ```
    ///
    /// # Limits
    /// Give all clients the same limit. Otherwise the largest limit applies, and a client that sees a different limit logs a
    /// warning. So a limit can change during a rolling update. While a name is held as a semaphore, a lock on it fails with
    /// [`OtherKind`](crate::AcquireError::OtherKind), and the reverse.
    ///
    /// Take one permit at a time: tasks that each hold a permit and wait for a second one can deadlock.
    ///
    /// Each permit has one holder, under the same [assumptions](crate::docs::guarantees#the-assumptions) as a lock. Tokens rise
    /// across all leases of a name, but two permits that may be held together can have equal tokens.
    ///
    /// A client's waiting tasks get one permit in each round trip, so short holds on distant nodes leave permits idle. A node
    /// that is out of memory does not renew a permit, and does not release one while other permits are held.
    #[track_caller]
    pub fn semaphore(&self, name: impl AsRef<str>, permits: usize) -> LockRequest {
        let mut request = self.lock(name);
        request.options.permits = Some(permits);
        request
    }

    /// Returns a request to lock 1 to [`MAX_RESOURCES`](crate::MAX_RESOURCES) resources, all or none. Their order does not matter,
    /// and duplicates count once. Each is the same lock that [`lock`](Self::lock) takes.
    ///
    /// The [promises](crate::docs::guarantees#the-promises) of a lock hold for each resource. The request does not deadlock,
    /// unless the caller holds other locks. While the request waits, it may hold some of its resources.
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// redlock.lock_all(["account:1", "account:2"]).run(|lease| async move {
    ///     println!("writes to account 1 carry the token {:?}", lease.fencing_token("account:1"));
    /// }).await
    /// # }
    /// ```
    #[track_caller]
    pub fn lock_all(&self, resources: impl IntoIterator<Item: AsRef<str>>) -> LockRequest<Several> {
        let names = resources.into_iter().map(|name| name.as_ref().into());
        LockRequest::new(self.inner.clone(), Several(names.collect()))
    }

    /// Returns the nodes' states, in the order in which the nodes were configured. After a [change](crate::change), these are
    /// the [members](AgreedView::members). On a cluster, they are the slots of all [`partitions`](Self::partitions).
    pub fn nodes(&self) -> Vec<NodeStatus> {
        self.partitions().concat()
    }

    /// Returns the [`nodes`](Self::nodes) of each [partition](crate::docs::reference::deployments#partitions) that this client
    /// [is connected to](crate::RedlockBuilder::for_resources). A lock needs a quorum of its own partition. Nodes that are not a
    /// cluster's slots are one partition.
    pub fn partitions(&self) -> Vec<Vec<NodeStatus>> {
        self.health().partitions
    }

    /// Returns a watch channel with the node set that this client uses. The client detects a [change](crate::change)
    /// with its next request, or within five seconds if it is idle. On a cluster, the channel has the nodes of one
    /// partition, and never changes.
    pub fn watch_nodes(&self) -> watch::Receiver<Arc<AgreedView>> {
        self.inner.context.set.watch()
    }

    #[cfg(feature = "blocking")]
    pub(super) fn runtime(&self) -> &crate::sys::runtime::Runtime {
        &self.inner.context.runtime
    }
}

impl fmt::Debug for Redlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
