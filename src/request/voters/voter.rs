//! Everything that the lock algorithm needs from one node.

use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use tokio::time::Instant;

use crate::node::{Admin, ClientId, ClientInfo, Counter, Fault, KeyState, Listener, Listening, NodeState};
use crate::protocol::set::incarnation::IncarnationId;
use crate::request::broadcast::Responder;

/// One independent member of the quorum. The defaults describe a node of which nothing is known.
pub(crate) trait Voter: Inspect + fmt::Debug + Send + Sync + 'static {
    /// Returns the node's address, without credentials.
    fn name(&self) -> &Arc<str>;

    /// Takes a request. As long as the connection lasts, the node executes requests in the order of these
    /// calls (T1).
    fn submit(&self, responder: Responder);

    /// Holds requests back until the result is dropped, and then sends them together (C1).
    fn batch(&self) -> Option<Box<dyn Send + '_>> {
        None
    }

    /// Subscribes to the announcements of a key, until the result is dropped. Without a subscription, waiters poll.
    fn listen(&self, _key: &Arc<str>, _listener: Listener) -> Option<Listening> {
        None
    }

    fn delivery(&self) -> Delivery {
        Delivery::default()
    }

    /// Returns how long the node's latest reply took, if the node is connected.
    fn round_trip(&self) -> Option<Duration> {
        None
    }

    /// Returns the shortest recent round trip, if the node is connected. Unlike a single reply's, it leaves out the wait for a busy host.
    fn min_round_trip(&self) -> Option<Duration> {
        None
    }

    /// Returns `None` unless the node is connected, and knows its capacity. `waker` is woken by the node's next reply.
    fn load(&self, _waker: Option<&Waker>) -> Option<Load> {
        None
    }

    /// Tells the node how many deletions the cleanup has yet to send. They count towards its load, so that acquires cannot outrun them.
    fn expect_deletions(&self, _count: usize) {}

    fn baseline(&self) -> Baseline {
        Baseline::default()
    }

    /// Returns an estimate of the node's clock, in microseconds since 1970.
    fn clock(&self) -> Option<u64> {
        None
    }

    /// Returns the incarnation that the client has last seen.
    fn incarnation(&self) -> Option<IncarnationId> {
        None
    }

    /// Sends no request. `guard` is the guard window, or `None` to ignore restarts.
    fn health(&self, guard: Option<Duration>) -> NodeHealth;

    fn admin(&self) -> &dyn Admin;
}

/// What tells who holds a lock. These calls are no votes.
pub(crate) trait Inspect {
    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>>;

    /// Reads a lock's fencing counter. `None` if the node knows of none.
    fn counter(&self, key: &Arc<str>) -> BoxFuture<'static, Result<Option<Counter>, Fault>> {
        let read = self.inspect(Arc::from([key.clone()]));
        read.map_ok(|states| states.first()?.counter).boxed()
    }

    /// Reads a client's description. `None` if that client is unknown or anonymous.
    fn client_info(&self, _client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        Box::pin(async { Ok(None) })
    }

    /// Keeps a client's description for at least `ttl` from now (H2).
    fn keep_client_info(&self, _client: ClientId, _ttl: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async { Ok(()) })
    }
}

/// How a node's requests arrive. The cleanup derives from this when a deletion is final (A6).
#[derive(Clone, Copy, Default)]
pub(crate) struct Delivery {
    /// Rises whenever the order of requests is lost. `None` if there is no order.
    pub(crate) connection: Option<u64>,
    /// How long after its timeout a request may still be executed, because the node's clock is only known approximately (A9).
    pub(crate) late_by: Option<Duration>,
    /// How many requests may be queued or in flight, if the node knows that (O6).
    pub(crate) capacity: Option<usize>,
}

/// How busy a node is with this client's requests (O2).
pub(crate) struct Load {
    /// The requests that are in flight, queued, or due in the cleanup.
    pub(crate) requests: usize,
    /// The shortest recent round trip. Zero before the first reply.
    pub(crate) round_trip: Duration,
    /// The node's limit, less the requests that are queued or in flight.
    pub(crate) room: isize,
    pub(crate) grants_locks: bool,
    /// Whether a reply is overdue (T4).
    pub(crate) is_overdue: bool,
    pub(crate) last_reply: Instant,
}

/// What may void a vote, or shorten its key's life, if it changes after the request was sent. Neither field ever falls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Baseline {
    /// Rises when the node's earlier votes stop counting: after a flush, an eviction, a new server or a conflict of lists.
    pub(crate) epoch: u64,
    /// How far the node's clock has jumped forward in total (R4).
    pub(crate) clock_advanced: Duration,
}

pub(crate) struct NodeHealth {
    pub(crate) name: Arc<str>,
    pub(crate) state: NodeState,
    /// Why the node grants no locks although it is connected.
    pub(crate) left_out: Option<Fault>,
    /// Whether the node only lacks a new connection or the next heartbeat, so that it may be usable again soon. Read this first:
    /// a node that recovers between the reads then does not look down for good.
    pub(crate) is_recovering: bool,
    /// Whether a closed connection shows in `state`. Only then has a node recovered if it is up after such a
    /// fault.
    pub(crate) is_monitored: bool,
}

impl NodeHealth {
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state, NodeState::Up { .. })
    }

    pub(crate) fn grants_locks(&self) -> bool {
        self.is_up() && self.left_out.is_none()
    }
}
