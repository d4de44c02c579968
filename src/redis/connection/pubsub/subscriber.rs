//! Opens the pub/sub connection to a server. On a cluster, all slots on that server share one such connection (G9).

use std::sync::Arc;

use tokio::sync::SetOnce;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::fred_client;
use super::transport::{Running, Transport};
use crate::node::Fault;
use crate::redis::config::credentials::renewed_after;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::discovery::route::Route;
use crate::redis::wire::pool::Pool;
use crate::redis::wire::stage::Stage;

/// A client's pub/sub connections on a cluster, one for each server.
pub(crate) type Subscribers = Arc<Pool<Subscriber>>;

/// A pub/sub connection, which receives the messages about releases and waiters. It is closed when its last user drops it.
pub(crate) struct Subscriber {
    pub(super) transport: Arc<dyn Transport>,
    /// When the connection is replaced because its credentials expire. `None` if they do not.
    pub(super) expires: Option<Instant>,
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
        let (transport, running) = endpoint.pubsub_hedge.open(|| connect(endpoint, route)).await?;
        let ended = Arc::new(SetOnce::new());
        let reason = ended.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = reason.wait() => {}
                fault = running => drop(reason.set(fault)),
            }
        });
        Ok(Arc::new(Subscriber {
            transport,
            expires: route
                .valid_for
                .and_then(|valid_for| Instant::now().checked_add(renewed_after(valid_for))),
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

async fn connect(endpoint: &Endpoint, route: &Route) -> Result<(Arc<dyn Transport>, Running), Fault> {
    let name = format!("{}/announcements", endpoint.client_name);
    #[cfg(feature = "simulation")]
    if crate::redis::wire::socket::DIAL.with_borrow(Option::is_some) {
        return route.dial(&name).await.map(super::simulated::start);
    }
    fred_client::connect(route, name, endpoint.timeout).await
}
