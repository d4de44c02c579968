//! Opens the pub/sub connection to a server. On a cluster, all slots on that server share one such connection (G9).

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::SetOnce;
use tokio_util::task::AbortOnDropHandle;

use super::own;
use crate::node::Fault;
use crate::protocol::timeouts::HANDSHAKE_LIMIT;
use crate::redis::config::login::Login;
use crate::redis::connection::authentication::renew_credentials;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::discovery::route::Route;
use crate::redis::wire::handshake::Handshakes;
use crate::redis::wire::pool::Pool;
use crate::redis::wire::stage::Stage;
use crate::redis::wire::transport::Transport;
use crate::sys::runtime;

/// A client's pub/sub connections on a cluster, one for each server.
pub(crate) type Subscribers = Arc<Pool<Subscriber>>;

/// A pub/sub connection, which receives the messages about releases and waiters. It is closed when its last user drops it.
pub(crate) struct Subscriber {
    pub(super) transport: Arc<dyn Transport>,
    /// Why the connection has ended. The first reason stays.
    ended: Arc<SetOnce<Fault>>,
    /// Set once the provider has other credentials than those of this connection.
    outdated: Arc<SetOnce<()>>,
    _task: AbortOnDropHandle<()>,
}

impl Subscriber {
    /// Returns the pub/sub connection that another slot already has to this server, or opens a new one.
    pub(super) async fn find(
        endpoint: &Endpoint,
        route: &Route,
        shared: &Subscribers,
    ) -> Result<Arc<Subscriber>, Fault> {
        // Also while another slot opens the shared connection.
        Stage::Connecting.enter();
        let Some(server) = route.shared_server() else {
            return Subscriber::open(endpoint, route).await;
        };
        let mut entry = shared.entry(server).await;
        let is_usable = |known: &Arc<Subscriber>| !known.ended.initialized() && !known.outdated.initialized();
        if let Some(known) = entry.upgrade().filter(is_usable) {
            return Ok(known);
        }
        let subscriber = Subscriber::open(endpoint, route).await?;
        *entry = Arc::downgrade(&subscriber);
        Ok(subscriber)
    }

    async fn open(endpoint: &Endpoint, route: &Route) -> Result<Arc<Subscriber>, Fault> {
        let name = format!("{}/announcements", endpoint.client_name);
        // The session decides when to give up, because it knows whether the server is busy.
        let limit = endpoint.timeout.max(HANDSHAKE_LIMIT);
        let connect = || match endpoint.carrier.filter(|carrier| carrier.has_sockets()) {
            Some(carrier) => {
                let name = &name;
                let open = move |config, peer| carrier.open_for_subscriptions(config, peer, name, limit);
                route.dial_with(open).boxed()
            }
            None => own::connect(route, &name),
        };
        let handshakes = Handshakes::new(endpoint.time.shortest_round_trip());
        let (transport, running) = handshakes.track(endpoint.pubsub_hedge.open(connect)).await?;
        let (ended, outdated) = (Arc::new(SetOnce::new()), Arc::new(SetOnce::new()));
        let reason = ended.clone();
        let (node, valid_for, timeout) = (endpoint.node.clone(), route.login.valid_for(), endpoint.timeout);
        let own = route.login.apply(&route.config);
        let sign = outdated.clone();
        // RESP2 allows no `AUTH` on a subscribed connection, so new credentials need a new connection.
        let compare = move |login: Login| {
            let current = login.apply(&own);
            if current.username != own.username || current.password != own.password {
                let _ = sign.set(());
            }
            ready(Ok(()))
        };
        let task = runtime::spawn(async move {
            tokio::select! {
                biased;
                _ = reason.wait() => {}
                fault = running => drop(reason.set(fault)),
                never = renew_credentials(&node, valid_for, timeout, compare) => match never {},
            }
        });
        Ok(Arc::new(Subscriber {
            transport,
            ended,
            outdated,
            _task: AbortOnDropHandle::new(task),
        }))
    }

    /// Waits until the connection should be replaced by one with newer credentials. It goes on working.
    pub(super) async fn outdated(&self) {
        self.outdated.wait().await;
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
