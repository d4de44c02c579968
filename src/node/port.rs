//! The trait `Node`, which Redis and Valkey masters implement.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};

use super::agreement::{Agreement, Export, StoredMark, Swap};
use super::announcement::{Listener, Listening};
use super::client::{ClientId, ClientInfo};
use super::fault::Fault;
use super::inspection::{KeyPage, KeyState, MarkPage};
use super::request::{Reply, Request};
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;

/// One independent vote: a single Redis or Valkey master, never a replica or a cluster node.
pub trait Node: fmt::Debug + Send + Sync + 'static {
    /// Returns the node's name in messages: an address without credentials.
    fn name(&self) -> &Arc<str>;

    /// Sends `request`, and returns the answer.
    ///
    /// * **Time** is kept by the caller: it waits for `budget`, then drops the future.
    /// * **Order.** The request takes its place *during this call*, not when the future is first polled. As long as the connection
    ///   lasts, requests are executed in the order in which `call` was called.
    /// * **Dropping the future** does not take back a request that was sent. A request that was not sent yet is not sent.
    /// * **Lateness.** The node refuses an acquire that it would execute later than `budget` from now.
    /// * A node that is known to be out of reach answers at once, with [`Fault::Disconnected`] or a more exact cause.
    ///
    /// Called within a tokio runtime.
    fn call(&self, request: Request, budget: Duration) -> BoxFuture<'static, Result<Reply, Fault>>;

    /// Holds requests back until the returned value is dropped, and then sends them together. `None` if the node cannot.
    fn batch(&self) -> Option<Box<dyn Send + '_>> {
        None
    }

    /// Returns the number of the connection in use; it rises with each change. Requests over one connection are executed in the
    /// order in which they were sent, or not at all. So if a deletion finds nothing, no request that was sent before it will arrive.
    /// `None` if that is not known: deletions are then repeated until no earlier request can arrive.
    fn connection(&self) -> Option<u64> {
        None
    }

    /// Returns a number that rises whenever the node's earlier votes must stop counting: it has turned out to be another server, or to
    /// have lost its data.
    fn epoch(&self) -> u64 {
        0
    }

    /// Returns the node's clock, in microseconds since 1970; `None` if it is not known. It need not be exact: counters follow the
    /// median of all nodes' clocks.
    fn clock(&self) -> Option<u64> {
        None
    }

    /// Returns how long after its budget a request that is sent now may still act, because the node's clock is not known exactly.
    /// Deletions are repeated until then. `None` if that is not known.
    fn late_by(&self) -> Option<Duration> {
        None
    }

    /// Returns how far the node's clock is known to have been put forward since its first answer, measured by this machine's clock.
    /// Never falls. Keys expire by the node's clock, so they expire that much earlier.
    ///
    /// Called after each answer.
    fn clock_advanced(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns why the node would refuse a lock with this guard now, although it may be up. For instance [`Fault::Restarted`], if it
    /// may have forgotten locks of the last `guard`. `None` if it would not refuse.
    fn left_out(&self, guard: Option<Duration>) -> Option<Fault> {
        let _ = guard;
        None
    }

    /// Returns a future that waits for a connection and a heartbeat, if this process was paused for too long or a good connection was
    /// closed. Otherwise it completes at once. `None` if the node neither reconnects nor sends heartbeats.
    fn overdue(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Tells `listener` of releases of `key` on this node, and of processes that wait for it, until the returned value is dropped.
    /// `None` if it never can: waiters then poll.
    ///
    /// Called within a tokio runtime.
    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let _ = (key, listener);
        None
    }

    /// Returns how a client describes itself on this node. `Ok(None)` if the node knows no such client, or the client does not
    /// tell who it is.
    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        let _ = client;
        std::future::ready(Ok(None)).boxed()
    }

    /// Reads the state of each of these locks, by its key. Changes nothing.
    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        let _ = keys;
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Deletes the counter of the lock with this key, if it is `least` or more. Returns whether it was deleted.
    fn delete_counter(&self, key: Arc<str>, least: u64) -> BoxFuture<'static, Result<bool, Fault>> {
        let _ = (key, least);
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Lists the marks of the lock with this key: the page that begins at `from`, which is zero for the first one.
    fn marks(&self, key: Arc<str>, from: u64) -> BoxFuture<'static, Result<MarkPage, Fault>> {
        let _ = (key, from);
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Deletes the mark `name` of the lock with this key. Returns whether there was such a mark.
    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> BoxFuture<'static, Result<bool, Fault>> {
        let _ = (key, name);
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Lists the node's keys that match `pattern`: the page that begins at `from`, which is zero for the first one.
    fn scan(&self, pattern: &str, from: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        let _ = (pattern, from);
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Writes a key that expires, and deletes it, to see whether the node accepts writes now. Returns how long the write took.
    fn check_write(&self) -> BoxFuture<'static, Result<Duration, Fault>> {
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Returns the incarnation that requests go to; `None` if the node was never reached.
    fn memory(&self) -> Option<IncarnationId> {
        None
    }

    /// Carries out the swap, if the node has the expected incarnation and text. Returns the node's state afterwards.
    fn agreement(&self, swap: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        let _ = swap;
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Stores the set's guard window (M8).
    fn store_window(&self, window: Window) -> BoxFuture<'static, Result<(), Fault>> {
        let _ = window;
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Returns whether a client that is registered on this node has ever held a lock.
    fn has_held_lock(&self, client: ClientId) -> BoxFuture<'static, Result<bool, Fault>> {
        let info = self.client_info(client);
        async { Ok(info.await?.is_some_and(|info| info.locks > 0)) }.boxed()
    }

    /// Returns whether clients used the node before its present restart guard began (M8).
    fn was_used_before_guard(&self) -> BoxFuture<'static, Result<bool, Fault>> {
        std::future::ready(Ok(false)).boxed()
    }

    /// Dates the node's records back, so that its restart guard is over (M2).
    fn declare_new(&self) -> BoxFuture<'static, Result<(), Fault>> {
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Lets all registrations end after `longest` at the latest.
    fn shorten_registrations(&self, longest: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        let _ = longest;
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Reads counters and marks: the page that begins at `from`, which is zero for the first one. Fails on another incarnation.
    fn export(&self, incarnation: IncarnationId, from: u64) -> BoxFuture<'static, Result<Export, Fault>> {
        let _ = (incarnation, from);
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Stores each mark, unless the node has one that ends no earlier. Fails on another incarnation.
    fn import(
        &self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> BoxFuture<'static, Result<(), Fault>> {
        let _ = (incarnation, marks);
        std::future::ready(Err(cannot_inspect())).boxed()
    }

    /// Returns the node's state, as far as it is known without asking the node.
    fn status(&self) -> NodeState {
        NodeState::Up { warnings: Vec::new() }
    }
}

fn cannot_inspect() -> Fault {
    Fault::Server {
        message: "this node cannot be inspected".into(),
    }
}

/// A node's state, as far as it is known without asking the node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The first attempt to connect has not ended yet.
    Connecting,
    /// The node is connected, has passed the probe, and votes.
    Up {
        /// Settings with which the node may vote, but should not run: for instance an eviction policy.
        warnings: Vec<String>,
    },
    /// Out of reach, or refused by the probe. Tried again in the background.
    Down(Fault),
}
