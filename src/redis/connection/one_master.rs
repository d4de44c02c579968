//! Asks the addresses of a standalone server's host name which of them is a master (R7).
//! `src/protocol/node/known_masters.rs` makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::probe::{self, info::Info};
use crate::node::{Fault, Unfit};
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::node::known_masters::{AddressReport, KnownMasters};
use crate::protocol::timeouts::CONNECTION_ATTEMPT_DELAY;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::discovery::route::Route;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::fault::ErrKind;
use crate::redis::wire::resp;
use crate::sys::mutex::lock;

/// The name of the connections that compare servers, as `CLIENT LIST` shows it.
pub(super) const CLIENT_NAME: &str = "quorlock/comparison";

/// Finds the master behind one host name. The default prefers a master, but refuses no name.
#[derive(Default)]
pub(crate) struct OneMaster {
    known: Arc<Mutex<KnownMasters>>,
    /// Whether the restart guard is on. A user who has turned it off has accepted a second holder.
    refuses_several: bool,
    /// The fault of a name with several masters that was used anyway, until the caller takes it for a warning.
    tolerated: Mutex<Option<Unfit>>,
}

/// A connection that is in use, and how to ask its host name's other addresses.
pub(crate) struct Connected<'a> {
    pub(crate) node: &'a NodeConfig,
    pub(crate) addresses: &'a Addresses,
    pub(crate) peer: SocketAddr,
    pub(crate) run_id: &'a Arc<str>,
    pub(crate) connect_timeout: Duration,
    /// The pause before a silent address is asked again.
    pub(crate) interval: Duration,
}

impl OneMaster {
    pub(crate) fn new(known: Arc<Mutex<KnownMasters>>, refuses_several: bool) -> OneMaster {
        OneMaster {
            known,
            refuses_several,
            tolerated: Mutex::default(),
        }
    }

    /// Returns the fault that [`choose`](Self::choose) has tolerated since the last call, if any.
    pub(crate) fn take_tolerated(&self) -> Option<Unfit> {
        lock(&self.tolerated).take()
    }

    /// Records the server of a connection that is put to use.
    pub(crate) fn record_server(&self, run_id: &Arc<str>) {
        lock(&self.known).record_server(run_id);
    }

    /// Points `route` to the node's last server, or else to the only master among the `addresses`. If no
    /// master answers, the route stays as it is, so that its own connection names the fault.
    pub(crate) async fn choose(&self, mut route: Route, addresses: &Addresses) -> Result<Route, Fault> {
        // Sentinels and clusters name one server, whose identity is checked (G2).
        let (Some(peer), None) = (route.peer, &route.master) else {
            return Ok(route);
        };
        let listed = addresses.last_found();
        let (compared, is_refused) = {
            let mut known = lock(&self.known);
            known.keep_only(&listed);
            (known.to_compare(&listed, peer), known.is_refused())
        };
        // While DNS fails, only the last server is accepted anyway (T8).
        if compared.len() > 1 && (route.fallback.is_none() || is_refused) {
            let masters = self.find_masters(&route, peer, compared).await?;
            if !masters.contains(&peer) {
                route.peer = masters.first().copied().or(route.peer);
            }
        }
        Ok(route)
    }

    /// Asks all `addresses` at once, and returns those that the client may use.
    #[inline(never)]
    fn find_masters<'a>(
        &'a self,
        route: &'a Route,
        peer: SocketAddr,
        addresses: BTreeSet<SocketAddr>,
    ) -> BoxFuture<'a, Result<BTreeSet<SocketAddr>, Fault>> {
        Box::pin(async move {
            let (mut reports, mut questions) = (BTreeMap::new(), FuturesUnordered::new());
            for address in addresses {
                reports.insert(address, AddressReport::Silent);
                questions.push(async move { (address, ask(route, address).await) });
            }
            let mut deadline = None;
            while let Some((address, report)) = match deadline {
                Some(deadline) => timeout_at(deadline, questions.next()).await.unwrap_or_default(),
                None => questions.next().await,
            } {
                if lock(&self.known).is_last_server(&report) {
                    return Ok(BTreeSet::from([address]));
                }
                // From here on, the attempt has an outcome without the other addresses, which may be dead.
                if address == peer || matches!(report, AddressReport::Master(_)) {
                    deadline.get_or_insert(Instant::now() + CONNECTION_ATTEMPT_DELAY);
                }
                reports.insert(address, report);
            }
            if self.refuses_several {
                return lock(&self.known).only_master(reports).map_err(Fault::Unfit);
            }
            reports.retain(|_, report| matches!(report, AddressReport::Master(_)));
            // The client's own record of the masters would remember a refusal.
            if let Err(several) = KnownMasters::default().only_master(reports.clone()) {
                *lock(&self.tolerated) = Some(several);
            }
            Ok(reports.into_keys().collect())
        })
    }

    /// Keeps asking the addresses that were silent when the client chose its server. Completes if one of
    /// them is another master.
    pub(crate) async fn until_second_master(&self, connected: Connected<'_>) {
        let in_doubt = lock(&self.known).in_doubt();
        let mut watches = FuturesUnordered::new();
        for address in in_doubt {
            watches.push(self.is_second_master(&connected, address).boxed());
        }
        while let Some(is_second_master) = watches.next().await {
            if is_second_master {
                return;
            }
        }
        pending().await
    }

    /// Waits until `address` has answered, or the name has lost it.
    async fn is_second_master(&self, connected: &Connected<'_>, address: SocketAddr) -> bool {
        let own = (connected.peer, AddressReport::Master(connected.run_id.clone()));
        while connected.addresses.last_found().contains(&address) {
            let report = timeout(connected.connect_timeout, ask_again(connected.node, address)).await;
            match report {
                Ok(AddressReport::Silent) | Err(_) => sleep(connected.interval).await,
                Ok(report) => return lock(&self.known).only_master([(address, report), own]).is_err(),
            }
        }
        false
    }
}

/// As [`ask`], for a client that has logged in before. A provider of credentials may run a command, so it is
/// called only if the last accepted password may be the reason for a rejection.
async fn ask_again(node: &NodeConfig, address: SocketAddr) -> AddressReport {
    let ask_as = |node: NodeConfig| async move {
        match Route::to(&node, None, None).await {
            Ok(route) => ask(&route, address).await,
            Err(_) => AddressReport::Silent,
        }
    };
    match ask_as(node.with_accepted_credentials()).await {
        AddressReport::NoMaster if node.has_credentials_provider() => ask_as(node.clone()).await,
        report => report,
    }
}

/// Logs in at `address`, and reads the server's `INFO`. Writes nothing, because the server may be a stranger.
async fn ask(route: &Route, address: SocketAddr) -> AddressReport {
    let process = async {
        let mut connection = route.dial_at(Some(address), CLIENT_NAME).await?;
        let info = connection.ask(resp::command(&["INFO"])).await?;
        probe::process(&Info::of(&info).unwrap_or_default(), None, false).map_err(Fault::Unfit)
    };
    match process.await {
        Ok(process) => AddressReport::Master(process.run_id),
        Err(fault) if shows_no_master(&fault) => AddressReport::NoMaster,
        Err(_) => AddressReport::Silent,
    }
}

/// Returns whether other clients with these settings cannot use the address either. They may well be connected
/// to a server that is only busy, or that has no free connection.
fn shows_no_master(fault: &Fault) -> bool {
    let is_rejected = matches!(
        ErrKind::of(fault),
        Some(ErrKind::NoPasswordSet | ErrKind::ProtectedMode | ErrKind::NoSuchDatabase)
    );
    is_rejected || fault.needs_reconfiguration() || fault.has_cause(Cause::Refused)
}
