//! Opens and probes a connection for locks. A [`Link`] holds what the probe has learned about the server, and never changes.
//!
//! The probe checks that the server may vote: it must be a master of a supported version, and run the lock script for this user (R1).
//!
//! | file | job |
//! |---|---|
//! | `endpoint.rs` | how to reach the node, and what all its connections share |
//! | `identify.rs` | finds out whether the server still has the data that it had before |
//! | `resume.rs` | checks a silent connection that replies again |
//! | `run_ids.rs` | detects duplicate servers, and names that were exchanged |
//! | `succession.rs` | asks the old master of a failover whether the new one has all its data |
//! | `window.rs` | the guard window, as stored on the nodes |
//! | `time.rs` | estimates the server's clock |

pub(crate) mod endpoint;
pub(crate) mod identify;
mod resume;
pub(crate) mod run_ids;
pub(crate) mod succession;
pub(crate) mod time;
pub(crate) mod window;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::bytes::BytesMut;

use super::probe::finding::Finding;
use super::probe::info::Info;
use super::probe::{self, settings};
use crate::node::{Fault, Unfit, Warning};
use crate::protocol::node::event::{ConnectionId, Probed};
use crate::protocol::node::uptime::Uptime;
use crate::protocol::set::incarnation::{IncarnationId, Process, Record};
use crate::protocol::set::poll::Master;
use crate::protocol::set::restart_guard::Guard;
use crate::redis::discovery::route::Route;
use crate::redis::scripts::lock::{self, Dialect, Target};
use crate::redis::scripts::table::{CELL_TYPE, TableAccess};
use crate::redis::scripts::{Script, announcement};
use crate::redis::wire::address::Addresses;
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Connection;
use crate::sys::log;
use crate::sys::mutex;
use endpoint::Endpoint;
use time::{ClockSample, ServerTime};

const LOG_TARGET: &str = "quorlock::redis";

/// The facts about one connection and its server.
#[derive(Clone)]
pub(crate) struct Link {
    /// Assigned by the driver when it puts the connection to use.
    pub(crate) id: ConnectionId,
    /// The IP address that the server's host name resolved to. `None` if the URL has no host name.
    pub(crate) peer: Option<SocketAddr>,
    /// When the client began to open this connection. The address led to this server then, or later.
    pub(crate) dialled_at: Uptime,
    /// For a Sentinel group or a hash slot: the master that the sentinels or the cluster named, and the resolver of its host name.
    discovered: Option<Arc<(Master, Arc<Addresses>)>>,
    /// Whether the server accepts `EVALSHA` for the lock script.
    has_script: bool,
    /// Whether the table of counters existed when the server was probed. `None` if the user may not ask.
    pub(crate) had_table: Option<bool>,
    /// The digests of the other scripts whose text the server has been sent.
    sent_scripts: Arc<Mutex<HashSet<&'static str>>>,
    /// Whether heartbeats ask only for their sections of `INFO`.
    pub(crate) has_info_sections: Arc<AtomicBool>,
    time: Arc<ServerTime>,
    process: Process,
    target: Target,
    warnings: Vec<Warning>,
}

/// A connection whose server has passed the probe, and that is not in use yet.
pub(crate) struct Opened {
    pub(crate) link: Link,
    pub(crate) connection: Connection,
    /// How long the connection's credentials are valid. `None` if they do not expire.
    pub(crate) valid_for: Option<Duration>,
    /// The probe's reading of the server's clock. `None` if the probe was skipped.
    clock_sample: Option<ClockSample>,
}

impl Opened {
    /// Records this server as the node's, in place of the server of `current`. Fails if another node already uses this server, which
    /// would then vote twice.
    pub(crate) fn adopt(self, endpoint: &Endpoint, current: Option<&Link>) -> Result<Opened, Fault> {
        let run_id = self.link.run_id();
        let incarnation = self.link.incarnation().id;
        endpoint
            .run_ids
            .enter(endpoint.number, &endpoint.name, run_id, incarnation)
            .map_err(Fault::Unfit)?;
        endpoint.record_use(incarnation);
        if endpoint.is_other_server(run_id) {
            endpoint.time.forget_round_trips();
        }
        endpoint.record_server(run_id, self.link.master(), self.link.incarnation().clock_lead);
        self.link.addresses(endpoint).set_last_used(self.link.peer);
        if let Some(sample) = self.clock_sample {
            if current.is_some_and(|current| current.run_id() != run_id) {
                endpoint.time.reset(sample);
            } else {
                endpoint.time.add_sample(sample);
            }
        }
        Ok(self)
    }
}

impl Link {
    /// Finds the node's server, connects, and probes. Dropping the future closes the socket.
    ///
    /// If `INFO` shows the same server process as for `previous`, the other checks are skipped. So requests get through even
    /// where a proxy closes connections within milliseconds. If the server's incarnation is `rejected`, the server gets a new
    /// incarnation, as if it had lost its keys.
    pub(crate) async fn open_without_timeout(
        endpoint: &Endpoint,
        previous: Option<&Link>,
        rejected: Option<IncarnationId>,
    ) -> Result<Opened, Fault> {
        let connect = |route| async move {
            let opened = Link::connect(endpoint, &route, previous, rejected).await;
            opened.map_err(|fault| name_master_in_fault(&route, fault))
        };
        endpoint
            .lock_hedge
            .find_and_open(|| endpoint.route(), |route| route.peer, connect)
            .await
    }

    /// As `open_without_timeout`, with all checks, and within the connect timeout.
    pub(crate) async fn open(endpoint: &Endpoint, rejected: Option<IncarnationId>) -> Result<Opened, Fault> {
        with_connect_timeout(endpoint, Link::open_without_timeout(endpoint, None, rejected)).await
    }

    /// Connects to one of these addresses, and checks that the server may vote.
    pub(crate) async fn open_at(
        endpoint: &Endpoint,
        addresses: Vec<SocketAddr>,
        rejected: Option<IncarnationId>,
    ) -> Result<Opened, Fault> {
        with_connect_timeout(endpoint, async {
            let peer = endpoint.addresses.choose(addresses).await?;
            let route = Route::to(&endpoint.node, peer, None).await?;
            let route = endpoint.choose_master(route).await?;
            Link::connect(endpoint, &route, None, rejected).await
        })
        .await
    }

    #[inline(never)]
    fn connect<'a>(
        endpoint: &'a Endpoint,
        route: &'a Route,
        previous: Option<&'a Link>,
        rejected: Option<IncarnationId>,
    ) -> BoxFuture<'a, Result<Opened, Fault>> {
        Box::pin(async move {
            let moves_before = endpoint.signs_of_move.count();
            let dialled_at = endpoint.time.uptime(Instant::now());
            let mut connection = endpoint.dial(route).await?;
            let info = succession::read_info(&mut connection).await?;
            identify::check_monitored(route, &info)?;
            let has_moved = info.text("role") != Some("master")
                || endpoint.is_other_server(info.text("run_id").unwrap_or_default());
            if has_moved {
                endpoint.signs_of_move.add();
            }
            if route.fallback.is_some() && !identify::is_last_server(&mut connection, endpoint, &info).await?
            {
                let addresses = route.master_addresses.as_deref().unwrap_or(&endpoint.addresses);
                return Err(route.explain(addresses.reject_fallback()));
            }
            let (link, clock_sample) = match previous {
                // A `FLUSHALL` goes unnoticed here. That is safe, because it also deletes the incarnation record, which the lock
                // script checks before each vote (M1).
                Some(previous)
                    if previous.is_same_process(&info) && previous.master() == route.master.as_ref() =>
                {
                    let mut link = previous.clone();
                    // A cluster may announce the same master under another address.
                    link.peer = route.peer;
                    link.dialled_at = dialled_at;
                    link.discovered = discovered(route);
                    (link, None)
                }
                _ => {
                    let (link, sample) =
                        Link::probe(&mut connection, &info, route, endpoint, rejected, dialled_at).await?;
                    (link, Some(sample))
                }
            };
            if !has_moved && endpoint.signs_of_move.count() > moves_before {
                // This attempt was slow, and a later one has not found its server at the address (T12).
                return Err(Fault::server_changed());
            }
            log::debug!(target: LOG_TARGET, node = &*endpoint.name, version = info.version(), "node connected");
            Ok(Opened {
                link,
                connection,
                valid_for: route.login.valid_for(),
                clock_sample,
            })
        })
    }

    /// Checks that the server may vote, and reads or creates its incarnation (R1, R2).
    async fn probe(
        connection: &mut Connection,
        info: &Info,
        route: &Route,
        endpoint: &Endpoint,
        rejected: Option<IncarnationId>,
        dialled_at: Uptime,
    ) -> Result<(Link, ClockSample), Fault> {
        let is_slot = endpoint.node.slot().is_some();
        // Only a Sentinel epoch identifies a failover. A cluster's epoch also rises when a master imports an unrelated slot.
        let epoch = match &route.master {
            Some(master) if !is_slot => Some(master.epoch),
            _ => None,
        };
        // A user who has turned the restart guard off has accepted what an unnoticed restart can cause.
        if endpoint.rules.is_guarded {
            probe::check_run_id_can_change(info).map_err(Fault::Unfit)?;
        }
        let process = probe::process(info, epoch, is_slot).map_err(Fault::Unfit)?;
        if info.text("loading") == Some("1") {
            return Err(Fault::Loading);
        }
        let eviction_stops_locks = endpoint.rules.is_guarded && !endpoint.rules.accepts_eviction;
        if eviction_stops_locks {
            settings::check_evictions_are_counted(info, endpoint.rules.eviction_advice)
                .map_err(Fault::Unfit)?;
        }
        if let Some(id) = route.master.as_ref().and_then(|master| master.id.as_deref()) {
            let checked = identify::check_cluster_id(connection, id).await;
            checked.map_err(|fault| route.explain(fault))?;
        }
        let identity = identify::identify(connection, endpoint, info, &process, rejected).await?;
        let mut target = Target::new(&endpoint.prefix, endpoint.database(), identity.record);
        target.can_fail_over = route.master.is_some();
        target.eviction_advice = endpoint.rules.eviction_advice;
        if is_slot {
            target.untagged_prefix = Some(endpoint.common_prefix.clone());
            target.dialect = Dialect::Cluster {
                has_sharded_channels: probe::has_sharded_channels(info),
            };
        }
        let permissions = check_permissions(connection, endpoint, &target).await?;
        target.table = permissions.table;
        let eviction = settings::eviction(info);
        // Accepting eviction does not accept the loss of completion marks. Weak persistence is not logged: it is safe for locks.
        if let Some(finding) = &eviction
            && settings::may_evict_marks(info)
        {
            endpoint.warn_of_setting(&finding.to_string());
        } else if eviction_stops_locks && let Some(policy) = settings::eviction_policy(info) {
            endpoint.warn_of_eviction(policy);
        }
        if let Some(finding) = &permissions.cannot_publish {
            endpoint.warn_of_setting(&finding.to_string());
        }
        let findings = [
            (eviction, false),
            (identity.persistence_finding, true),
            (permissions.cannot_publish, false),
        ];
        let warnings = findings
            .into_iter()
            .filter_map(|(finding, is_about_persistence)| {
                let text = finding?.to_string();
                Some(Warning {
                    text,
                    is_about_persistence,
                })
            });
        let link = Link {
            id: ConnectionId::default(),
            peer: route.peer,
            dialled_at,
            discovered: discovered(route),
            has_script: permissions.has_script,
            had_table: permissions.had_table,
            sent_scripts: Arc::default(),
            // Both came with Redis 7.
            has_info_sections: Arc::new(probe::has_sharded_channels(info).into()),
            time: endpoint.time.clone(),
            process,
            target,
            warnings: warnings.collect(),
        };
        Ok((link, identity.clock_sample))
    }

    /// Returns what the node's state machine needs to know about this connection.
    pub(crate) fn probed(&self) -> Probed {
        Probed {
            master: self.master().map(Master::to_string),
            id: self.id,
            incarnation: self.incarnation().id,
            warnings: self.warnings.clone(),
        }
    }

    pub(crate) fn run_id(&self) -> &Arc<str> {
        &self.process.run_id
    }

    /// Returns the master that the sentinels or the cluster named when this connection was opened. `None` for a node with a
    /// fixed address.
    pub(crate) fn master(&self) -> Option<&Master> {
        self.discovered.as_deref().map(|(master, _)| master)
    }

    /// Returns the resolver of the host name that led to this server.
    pub(crate) fn addresses<'a>(&'a self, endpoint: &'a Endpoint) -> &'a Addresses {
        match self.discovered.as_deref() {
            Some((_, addresses)) => addresses,
            None => &endpoint.addresses,
        }
    }

    /// Returns the incarnation record, as read when the server was probed.
    pub(crate) fn incarnation(&self) -> &Record {
        &self.target.record
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the lock script's digest, or `None` if each call must carry the script's text.
    pub(crate) fn digest(&self) -> Option<&str> {
        self.has_script.then(|| self.target.dialect.script().digest())
    }

    /// Records a call of `script`. Returns whether an earlier call has put the script into the server's cache, and the user may run
    /// scripts by digest.
    pub(crate) fn record_call(&self, script: &'static Script) -> bool {
        self.has_script && !mutex::lock(&self.sent_scripts).insert(script.digest())
    }

    /// Returns whether `INFO` shows the same process as during the probe, and that this process has been a master ever since (R1).
    pub(crate) fn is_same_process(&self, info: &Info) -> bool {
        probe::is_still(info, &self.process)
    }

    /// Returns the error for a node in its restart guard. `None` if the guard is over, or the server's clock is unknown.
    pub(crate) fn guard_fault(&self, guard: &Guard, own_window: Option<Duration>) -> Option<Fault> {
        // Use the lower bound of the server's time, so that the wait is never reported as over too early: a caller may make
        // only one attempt afterwards.
        let now = self.time.earliest()?;
        self.target
            .too_early(guard, guard.locks_from(self.incarnation(), own_window), now)
    }
}

/// The optional permissions of the Redis user.
struct Permissions {
    has_script: bool,
    table: TableAccess,
    had_table: Option<bool>,
    cannot_publish: Option<Finding>,
}

/// Runs the lock script without any request, which changes nothing. Fails if the user may not run that script (R1).
async fn check_permissions(
    connection: &mut Connection,
    endpoint: &Endpoint,
    target: &Target,
) -> Result<Permissions, Fault> {
    let publish = if target.dialect.has_sharded_channels() {
        "SPUBLISH"
    } else {
        "PUBLISH"
    };
    let channel = announcement::channel(&endpoint.prefix, endpoint.database());
    let script = target.dialect.script();
    let commands = vec![
        resp::command(&[publish, &channel, ""]),
        empty_call(target, Some(script.digest())),
        // `EVAL` is required: the other scripts use it, and so does the lock script after a `SCRIPT FLUSH`.
        empty_script(&target.record_key),
        resp::command(&["BITFIELD", &target.table_key, "GET", CELL_TYPE, "11"]),
        // Plain commands could take a lock that this user cannot renew. The script refuses that lock, and names the missing permission.
        resp::command(&["PTTL", &target.table_key]),
    ];
    let replies = connection.ask_all(commands).await?;
    let table_ttl = replies.last().and_then(|reply| reply.as_ref().ok()?.as_i64());
    let mut replies = replies.into_iter();
    let may_publish = !replies.next().is_some_and(|reply| is_denied(&reply));
    let by_digest = replies.next();
    let mut has_script = matches!(by_digest, Some(Ok(_)));
    if let Some(Err(fault)) = replies.next() {
        return Err(fault::of_first_script(fault));
    }
    // `BITFIELD` counts as a write even if it only reads, so a server that is out of memory for the moment refuses it, too.
    let table = if replies.any(|reply| is_denied(&reply)) {
        match connection.ask_all(vec![empty_script(&target.table_key)]).await?[..] {
            [Err(Fault::NoPermission { .. })] => TableAccess::Forbidden,
            _ => TableAccess::Read,
        }
    } else {
        TableAccess::Count
    };
    if !has_script {
        let load = resp::command(&["SCRIPT", "LOAD", script.text()]);
        let loaded = connection.ask_all(vec![load]).await?;
        let is_loaded = matches!(&loaded[..], [Ok(digest)] if digest.as_str() == Some(script.digest()));
        let call = empty_call(target, is_loaded.then(|| script.digest()));
        connection.ask(call).await.map_err(fault::of_first_script)?;
        has_script = match &loaded[..] {
            // Valkey 9.2 refuses `SCRIPT LOAD` while it is full. The `EVAL` above has then cached the script.
            [refusal @ Err(_)] if !is_denied(refusal) => !by_digest.as_ref().is_some_and(is_denied),
            // Without the permission for `SCRIPT LOAD`, each call carries the script's text.
            _ => is_loaded,
        };
    }
    Ok(Permissions {
        has_script,
        table,
        // `PTTL` is -2 for a missing key.
        had_table: table_ttl.map(|ttl| ttl != -2),
        cannot_publish: (!may_publish).then(|| settings::cannot_publish(publish, &endpoint.common_prefix)),
    })
}

/// Returns whether the user may not run the command, or the server lacks it. Other errors, such as `OOM` and `BUSY`, describe the server's
/// state at the moment, and must not be remembered for the life of the connection (R1).
fn is_denied(reply: &Result<Value, Fault>) -> bool {
    matches!(reply, Err(Fault::NoPermission { .. } | Fault::Server { .. }))
}

/// Encodes a script that only declares a key. Some services refuse a script without any.
fn empty_script(key: &str) -> BytesMut {
    resp::command(&["EVAL", "return 0", "1", key])
}

fn empty_call(target: &Target, digest: Option<&str>) -> BytesMut {
    let mut call = BytesMut::new();
    lock::encode(digest, target, std::iter::empty(), &mut call);
    call
}

/// Adds the master's address to a fault of a Sentinel group or a slot, whose node name does not show that address. These faults
/// become `Disconnected`, because a failover resolves them.
fn name_master_in_fault(route: &Route, fault: Fault) -> Fault {
    match (&route.master, &fault) {
        (Some(master), Fault::Disconnected { .. } | Fault::Tls { .. }) => fault.confined_to_master(master),
        (Some(master), Fault::Unfit(Unfit::Replica)) => {
            let reason = format!("{master} is still named as its master, but is a replica");
            route.explain(Fault::disconnected(reason))
        }
        (Some(_), Fault::Unfit(Unfit::ClusterMember)) if route.is_slot => Fault::slot_moving(),
        _ => fault,
    }
}

/// Applies the connect timeout to all steps together, because DNS and credential providers can be slow, too.
async fn with_connect_timeout(
    endpoint: &Endpoint,
    opening: impl Future<Output = Result<Opened, Fault>>,
) -> Result<Opened, Fault> {
    endpoint.progress.clone().within(endpoint.timeout, opening).await
}

/// Returns the route's master, and the means to resolve its host name again.
fn discovered(route: &Route) -> Option<Arc<(Master, Arc<Addresses>)>> {
    route
        .master
        .clone()
        .zip(route.master_addresses.clone())
        .map(Arc::new)
}
