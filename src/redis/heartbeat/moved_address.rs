//! Dials a node's address again, to find out whether it has moved to a promoted standby while the old master
//! stays up (M9). `src/protocol/node/address_check.rs` makes the decisions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::register::Registered;
use crate::node::Fault;
use crate::protocol::node::address_check::{AddressCheck, Dial, Reached, Reading, Windows};
use crate::protocol::node::event::Event;
use crate::protocol::node::uptime::Uptime;
use crate::redis::admin::handle::NodeHandle;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::connection::link::Link;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::succession::read_info;
use crate::redis::connection::probe::info::Info;
use crate::redis::discovery::route::Route;
use crate::redis::wire::resp;
use crate::redis::wire::socket::Connection;
use crate::redis::wire::stage::Progress;
use crate::sys::log;
use crate::sys::mutex::lock;
use crate::sys::runtime;

const LOG_TARGET: &str = "quorlock::redis";

/// The check of each node, by the node's number.
#[derive(Default)]
pub(super) struct AddressChecks(Mutex<BTreeMap<usize, Arc<Mutex<AddressCheck>>>>);

impl AddressChecks {
    /// Returns whether the client leaves the server of `link`, because the address is found to lead to another.
    /// `registered` is that server's reply to the heartbeat that began at `started`.
    pub(super) async fn has_moved(
        &self,
        node: &NodeHandle,
        link: &Arc<Link>,
        registered: &Registered,
        started: Uptime,
    ) -> bool {
        let endpoint = &node.endpoint;
        // Sentinels and clusters name their master themselves (G2).
        if endpoint.discovery.is_some() {
            return false;
        }
        let max_wait = endpoint.heartbeat_period() / 8;
        let reading = Reading {
            run_id: link.run_id().clone(),
            replicas: registered.replicas,
            has_backlog: registered.has_backlog,
            started,
            is_connection_new: started.since(link.dialled_at) < max_wait,
            dialled_at: link.dialled_at,
        };
        let check = lock(&self.0).entry(endpoint.number).or_default().clone();
        if !update(node, &check, |check, now, windows| {
            check.must_dial(reading, now, windows)
        }) {
            return false;
        }
        // A slow connection must not cost the node its heartbeat, so the check goes on by itself.
        let (on_move, moved) = oneshot::channel();
        runtime::spawn(leave_if_moved(node.clone(), link.clone(), check, on_move));
        matches!(timeout(max_wait, moved).await, Ok(Ok(())))
    }
}

/// Calls `decide` with the time and the current windows, and stops or resumes the node's votes accordingly.
fn update(
    node: &NodeHandle,
    check: &Mutex<AddressCheck>,
    decide: impl FnOnce(&mut AddressCheck, Uptime, Windows) -> bool,
) -> bool {
    let endpoint = &node.endpoint;
    let (rules, stored) = (&endpoint.rules, endpoint.window.seen());
    let guard = rules.window(stored);
    let windows = Windows {
        guard,
        after_backlog: if stored.is_some() { guard } else { rules.window },
    };
    let mut check = lock(check);
    let was_in_doubt = check.is_in_doubt();
    let decision = decide(&mut check, endpoint.time.uptime(Instant::now()), windows);
    let is_in_doubt = check.is_in_doubt();
    if is_in_doubt != was_in_doubt {
        // Under the mutex, so that the results of concurrent dials reach the node in their order.
        node.pipeline.report(Event::AddressInDoubt(is_in_doubt));
    }
    decision
}

async fn leave_if_moved(
    node: NodeHandle,
    link: Arc<Link>,
    check: Arc<Mutex<AddressCheck>>,
    on_move: oneshot::Sender<()>,
) {
    let endpoint = &node.endpoint;
    let started = endpoint.time.uptime(Instant::now());
    let reached = Progress::default()
        .within(endpoint.timeout, identify(endpoint, &link))
        .await
        .unwrap_or_default()
        .filter(|server| !lock(&check).ignores(server));
    let other = reached.as_ref().map(|server| server.run_id.clone());
    let other = other.filter(|run_id| run_id != link.run_id());
    if other.is_some() {
        endpoint.signs_of_move.add();
    }
    let dial = Dial {
        expected: link.run_id().clone(),
        started,
        reached,
    };
    if update(&node, &check, |check, now, windows| {
        check.must_leave(dial, now, windows)
    }) {
        node.pipeline.report(Event::ServerChanged(link.id));
        let _ = on_move.send(());
        log::info!(target: LOG_TARGET, node = &*endpoint.name, "failover: the address leads to another server, so the client leaves the old master");
    } else if let Some(run_id) = other
        && node.pipeline.is_current(&link)
        && endpoint.is_first_warning(format!("other master {run_id}"))
    {
        log::warn!(
            target: LOG_TARGET,
            node = &*endpoint.name,
            "the address leads to another master, which may have restarted: the node does not vote until the \
             address leads back, or the client follows it. If that server is a restarted replica, make it a \
             replica again"
        );
    }
}

/// Returns the server that the address of `link` leads to now.
async fn identify(endpoint: &Endpoint, link: &Link) -> Result<Option<Reached>, Fault> {
    // A provider may run a command, or ask a secret store. But a new password must not hide a move.
    match identify_as(&endpoint.node.with_accepted_credentials(), endpoint, link).await {
        Err(_) if endpoint.node.has_credentials_provider() => {
            identify_as(&endpoint.node, endpoint, link).await
        }
        outcome => outcome,
    }
}

/// Dials the socket address of `link` again, with the credentials of `node`. A host name that moves is
/// followed by the node's driver.
async fn identify_as(node: &NodeConfig, endpoint: &Endpoint, link: &Link) -> Result<Option<Reached>, Fault> {
    let route = Route::to(node, link.peer, None).await?;
    let mut connection = route.dial(&endpoint.client_name).await?;
    let info = read_info(&mut connection).await?;
    let Some(run_id) = info.text("run_id") else {
        return Ok(None);
    };
    let is_master = info.text("role") == Some("master");
    let is_other_master = is_master && run_id != &**link.run_id();
    Ok(Some(Reached {
        run_id: run_id.into(),
        is_master,
        uptime: info.uptime(),
        has_run_replicaof: is_other_master && has_run_replicaof(&mut connection).await,
    }))
}

/// Returns false if the server does not tell.
async fn has_run_replicaof(connection: &mut Connection) -> bool {
    let Ok(reply) = connection.ask(resp::command(&["INFO", "commandstats"])).await else {
        return false;
    };
    let stats = Info::of(&reply).unwrap_or_default();
    stats.text("cmdstat_replicaof").is_some() || stats.text("cmdstat_slaveof").is_some()
}
