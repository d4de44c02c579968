//! Opens the pub/sub connection to a server. On a cluster, all slots on that server share one such connection (G9).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::SetOnce;
use tokio_util::task::AbortOnDropHandle;

use super::fred_client;
use super::transport::{Running, Transport};
use crate::node::Fault;
use crate::protocol::timeouts::HANDSHAKE_LIMIT;
use crate::redis::connection::authentication::renew_credentials;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::discovery::route::Route;
use crate::redis::wire::handshake::{self, Handshakes};
use crate::redis::wire::pool::Pool;
use crate::redis::wire::stage::Stage;
use crate::sys::runtime;

/// A client's pub/sub connections on a cluster, one for each server.
pub(crate) type Subscribers = Arc<Pool<Subscriber>>;

/// A pub/sub connection, which receives the messages about releases and waiters. It is closed when its last user drops it.
pub(crate) struct Subscriber {
    pub(super) transport: Arc<dyn Transport>,
    /// Why the connection has ended. The first reason stays.
    ended: Arc<SetOnce<Fault>>,
    _task: AbortOnDropHandle<()>,
}

impl Subscriber {
    /// Returns the pub/sub connection that another slot already has to this server, or opens a new one.
    pub(super) async fn find(
        endpoint: &Endpoint,
        route: &Route,
        shared: &Subscribers,
    ) -> Result<Arc<Subscriber>, Fault> {
        // fred does not tell how far it has come.
        Stage::Connecting.enter();
        let Some(server) = route.shared_server() else {
            return Subscriber::open(endpoint, route).await;
        };
        let mut entry = shared.entry(server).await;
        if let Some(known) = entry.upgrade().filter(|known| !known.ended.initialized()) {
            return Ok(known);
        }
        let subscriber = Subscriber::open(endpoint, route).await?;
        *entry = Arc::downgrade(&subscriber);
        Ok(subscriber)
    }

    async fn open(endpoint: &Endpoint, route: &Route) -> Result<Arc<Subscriber>, Fault> {
        let name = format!("{}/announcements", endpoint.client_name);
        // The session decides when to give up, because it knows whether the server is busy.
        let connect = || connect(route, name.clone(), endpoint.timeout.max(HANDSHAKE_LIMIT));
        let opening = async {
            if route.config.uses_tls()
                && let Some(server) = route.peer.or_else(|| route.configured_address())
            {
                handshake::begin(server);
            }
            endpoint.pubsub_hedge.open(connect).await
        };
        let handshakes = Handshakes::new(endpoint.time.shortest_round_trip());
        let (transport, running) = handshakes.track(opening).await?;
        let ended = Arc::new(SetOnce::new());
        let (reason, connection) = (ended.clone(), transport.clone());
        let (node, valid_for, timeout) = (endpoint.node.clone(), route.valid_for, endpoint.timeout);
        let task = runtime::spawn(async move {
            let log_in = |config| connection.authenticate(config);
            tokio::select! {
                biased;
                _ = reason.wait() => {}
                fault = running => drop(reason.set(fault)),
                never = renew_credentials(&node, valid_for, timeout, log_in) => match never {},
            }
        });
        Ok(Arc::new(Subscriber {
            transport,
            ended,
            _task: AbortOnDropHandle::new(task),
        }))
    }

    /// Closes the connection for all its users.
    pub(super) fn close(&self, fault: Fault) {
        let _ = self.ended.set(fault);
    }

    /// Waits until the connection ends. Returns why it ended.
    pub(super) async fn ended(&self) -> Fault {
        self.ended.wait().await.clone()
    }
}

type Opened = (Arc<dyn Transport>, Running);

/// Opens a pub/sub connection, and gives it this `name`.
#[inline(never)]
pub(crate) fn connect(
    route: &Route,
    name: String,
    timeout: Duration,
) -> BoxFuture<'_, Result<Opened, Fault>> {
    Box::pin(async move {
        #[cfg(feature = "simulation")]
        if crate::redis::wire::socket::DIAL.with_borrow(Option::is_some) {
            return route.dial(&name).await.map(super::simulated::start);
        }
        fred_client::connect(route, name, timeout).await
    })
}
