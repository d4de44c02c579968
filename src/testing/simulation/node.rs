//! The traits that users implement for their own nodes.

use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};

use super::request::Request;
use crate::node::admin::unsupported;
use crate::node::{Admin, ClientId, ClientInfo, KeyState, Listener, Listening, Reply};
use crate::protocol::node::fault::Fault;
use crate::protocol::node::machine::NodeState;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;

/// One independent voter of the quorum, such as a Redis or Valkey master. Never a replica.
pub trait Node: fmt::Debug + Send + Sync + 'static {
    /// Returns the node's name for messages: its address, without credentials.
    fn name(&self) -> &Arc<str>;

    /// Sends `request`, and returns a future of the reply. A task on the client's runtime polls that future.
    ///
    /// * **Timeout.** The future is dropped after `timeout`, or earlier if the caller gives up.
    /// * **Order.** The request is queued *during this call*, not when the future is first polled. As long as the connection lasts,
    ///   requests are executed in the order of the calls.
    /// * **Cancellation.** Dropping the future does not undo a request that was sent. A request that is still queued is discarded.
    /// * **Lateness.** The node rejects an acquire that it would execute later than `timeout` from now.
    /// * A node that is known to be unreachable fails at once, with [`Fault::Disconnected`] or a more specific fault.
    ///
    /// **A panic in the future does not fail your test.** It counts as [`Fault::ConnectionLost`], and the other nodes may
    /// still grant the lock. So record the requests, and check them at the end of the test.
    ///
    /// Called within a tokio runtime. A renewal calls it while the lease is locked, so it must return promptly, and must not use the
    /// lease or its handles. The returned future has no such limits.
    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Result<Reply, Fault>>;

    /// Holds requests back until the returned value is dropped, and then sends them together. `None` if the node cannot batch.
    fn batch(&self) -> Option<Box<dyn Send + '_>> {
        None
    }

    /// Subscribes `listener` to the releases of `key` on this node, and to the announcements of other waiting processes, until the
    /// returned value is dropped. `None` if the node does not support subscriptions: waiters then poll.
    ///
    /// Called within a tokio runtime.
    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let _ = (key, listener);
        None
    }

    /// Reads the state of the locks with these keys, without changing anything.
    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        let _ = keys;
        unsupported()
    }

    /// Reads the name, host and process ID that a client has stored on this node. `Ok(None)` if that client is unknown or
    /// anonymous.
    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        let _ = client;
        ready(Ok(None)).boxed()
    }

    /// Keeps a client's description for at least `ttl` from now, if the node has the description (H2).
    #[doc(hidden)]
    fn keep_client_info(&self, client: ClientId, ttl: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        let _ = (client, ttl);
        Box::pin(async { Ok(()) })
    }

    /// Returns the operators' interface to this node. By default, all of its calls fail.
    fn admin(&self) -> &dyn Admin {
        &Unsupported
    }

    /// Returns whether the node is up, as far as that is known without sending a request.
    fn status(&self) -> NodeState {
        NodeState::Up { warnings: Vec::new() }
    }

    /// Returns why the node would reject an acquire now although it is connected, or `None` if it would not. `guard` is the
    /// [guard window](crate::docs::design::glossary): a node that has restarted within that time returns [`Fault::Restarted`].
    fn left_out(&self, guard: Option<Duration>) -> Option<Fault> {
        let _ = guard;
        None
    }

    /// Returns whether the node only lacks a new connection or the next [heartbeat](crate::docs::design::glossary), so that a failed
    /// request is worth retrying soon.
    fn is_recovering(&self) -> bool {
        false
    }

    /// Returns a number that rises whenever the connection changes. While it stays the same, requests are executed in order or not at
    /// all. So if a deletion finds no key, no acquire that was sent earlier can still arrive. `None` if the order is not guaranteed:
    /// deletions are then repeated until every earlier request has timed out.
    fn connection(&self) -> Option<u64> {
        None
    }

    /// Returns a number that rises whenever the node's earlier votes become void, because its server was replaced or has lost data.
    fn epoch(&self) -> u64 {
        0
    }

    /// Returns the node's [incarnation](crate::docs::design::glossary). `None` if it was never connected.
    fn memory(&self) -> Option<IncarnationId> {
        None
    }

    /// Returns the node's clock, in microseconds since 1970, or `None` if it is unknown. An estimate is enough, because fencing tokens
    /// follow the median of all nodes' clocks.
    fn clock(&self) -> Option<u64> {
        None
    }

    /// Returns how long after its timeout a request may still be executed, because the node's clock is only known approximately.
    /// Deletions are repeated until then. `None` if that time is unknown.
    fn late_by(&self) -> Option<Duration> {
        None
    }

    /// Returns how far the node's clock has jumped forward in total since its first reply. The result never falls. Keys expire by the
    /// node's clock, so a jump shortens the leases on that node.
    ///
    /// Called after each reply.
    fn clock_advanced(&self) -> Duration {
        Duration::ZERO
    }
}

/// Fails all calls of operators.
struct Unsupported;

impl Admin for Unsupported {}

/// Creates nodes from their addresses.
pub trait Connector: Send + Sync + 'static {
    /// Returns the nodes at `addresses`, for use with `view`, and disconnects all others. Leaves out the addresses that this
    /// client may not connect to. An address that was also in the previous call keeps its node.
    fn connect(&self, addresses: &[Arc<str>], view: &Arc<AgreedView>) -> Vec<Arc<dyn Node>>;

    /// Returns a future that completes at the first change, after this call, of any node's `status`, `left_out` or `is_recovering`.
    /// The passing of time is no such change. `None` if the nodes cannot signal changes: waits then read their state periodically.
    fn health_changed(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Returns the guard window that the nodes store. `None` if they store none.
    fn window(&self) -> Option<Window> {
        None
    }

    /// Returns whether a configured node replaces a failed master by itself, as a Sentinel group or a cluster does.
    fn fails_over(&self) -> bool {
        false
    }

    /// Returns whether the nodes are known to have been in use, as opposed to new.
    fn was_used(&self) -> bool {
        false
    }

    /// Called at shutdown. Withdraws the client's registration, if it would block clients with a different list for long (M4).
    fn leave(&self) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

/// The connector for a fixed list of custom nodes.
impl Connector for Vec<Arc<dyn Node>> {
    fn connect(&self, addresses: &[Arc<str>], _: &Arc<AgreedView>) -> Vec<Arc<dyn Node>> {
        self.iter()
            .filter(|node| addresses.contains(node.name()))
            .cloned()
            .collect()
    }
}
