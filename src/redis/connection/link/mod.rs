//! Opens a connection for locks: a [`Link`]. It is used until it breaks; `master/reconnect.rs` opens the next one.
//!
//! `route.rs` chooses an address and dials it. `poll.rs`, `question.rs` and `witness_links.rs` find the master of a group or a slot.
//! `cluster.rs` is what a client's slots share, and `partition_count.rs` checks how many there are.
//! `identify.rs` finds out whether the server still has its data. `endpoint.rs` is what
//! the links to one node share, and `time.rs` the node's clock.

pub(crate) mod endpoint;
pub(crate) mod identify;
pub(crate) mod time;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::bytes::BytesMut;
use tokio_util::sync::CancellationToken;

use crate::node::{Fault, Reply, Unfit};
use crate::protocol::set::incarnation::{IncarnationId, Process, Record};
use crate::protocol::set::poll::Master;
use crate::protocol::set::restart_guard::Guard;
use crate::redis::connection::probe::finding::Finding;
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::probe::{self, settings};
use crate::redis::discovery::route::Route;
use crate::redis::scripts::lock::{self, Dialect, Target};
use crate::redis::scripts::{announcement, answer};
use crate::redis::wire::address::Addresses;
use crate::redis::wire::connect_timeout::too_late;
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::{Reader, Setup, Writer};
use crate::sys::mutex::lock;
use endpoint::Endpoint;
use identify::Identity;
use time::ServerTime;

const LOG_TARGET: &str = "quorlock::redis::link";

pub(crate) struct Link {
    /// The address that its server's name was resolved to. `None` if it has no name.
    peer: Option<SocketAddr>,
    /// For a Sentinel group: the configuration that named this server, and the addresses of its host.
    named: Option<Arc<(Master, Addresses)>>,
    /// Whether the server knows the lock script by its digest.
    has_script: bool,
    time: Arc<ServerTime>,
    /// Our times before and after the server's clock was read, and its reading. `None` if the clock is known already.
    first_time: Option<(i64, i64, i64)>,
    rejected_incarnation: Arc<Mutex<Option<IncarnationId>>>,
    process: Process,
    target: Target,
    warnings: Vec<String>,
    served: AtomicBool,
    /// Whether a cluster has sent a request elsewhere.
    is_redirected: AtomicBool,
    changed: CancellationToken,
}

/// A connection that has passed the probe, with its two halves.
pub(crate) struct Opened {
    pub(crate) link: Link,
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    /// How long its credentials are valid. `None` if they do not expire.
    pub(crate) valid_for: Option<Duration>,
}

impl Link {
    /// Connects and probes (R1). Dropping the future closes what it had opened.
    ///
    /// `closed` is a link that ended a moment ago. If the server is unchanged, the probe ends after `INFO`. So a client gets through
    /// even where connections live for milliseconds.
    pub(crate) async fn open(endpoint: &Endpoint, closed: Option<Arc<Link>>) -> Result<Opened, Fault> {
        let opening = async {
            let route = endpoint.route().await?;
            let opened = Link::connect(endpoint, &route, closed.as_deref());
            endpoint
                .patience
                .wait_for(opened)
                .await
                .map_err(|fault| of_master(&route, fault))
        };
        in_time(endpoint, opening).await
    }

    /// Connects to one of these addresses and probes.
    pub(crate) async fn open_at(endpoint: &Endpoint, found: Vec<SocketAddr>) -> Result<Opened, Fault> {
        let opening = async {
            let route = Route::to(&endpoint.node, endpoint.addresses.choose(found).await?, None).await?;
            Link::connect(endpoint, &route, None).await
        };
        in_time(endpoint, opening).await
    }

    async fn connect(endpoint: &Endpoint, route: &Route, closed: Option<&Link>) -> Result<Opened, Fault> {
        let mut setup = endpoint.dial(route).await?;
        let info = setup.ask(resp::command(&["INFO"])).await?;
        let info = Info::read(info.as_str().unwrap_or_default());
        let link = match closed.and_then(|closed| closed.again(route, &info)) {
            Some(link) => link,
            None => Link::probe(&mut setup, &info, route, endpoint).await?,
        };
        tracing::debug!(target: LOG_TARGET, node = &*endpoint.name, version = info.version(), "node connected");
        let (reader, writer) = setup.into_parts();
        Ok(Opened {
            link,
            reader,
            writer,
            valid_for: route.valid_for,
        })
    }

    /// Copies this link for a new connection. `None` if the server may have changed. Each request checks the record (M1).
    fn again(&self, route: &Route, info: &Info) -> Option<Link> {
        let is_same = !self.changed.is_cancelled() && probe::is_still(info, &self.process);
        (is_same && self.master() == route.master.as_ref()).then(|| Link {
            peer: route.peer,
            named: self.named.clone(),
            has_script: self.has_script,
            time: self.time.clone(),
            first_time: None,
            rejected_incarnation: self.rejected_incarnation.clone(),
            process: self.process.clone(),
            target: self.target.clone(),
            warnings: self.warnings.clone(),
            served: AtomicBool::new(false),
            is_redirected: AtomicBool::new(false),
            changed: CancellationToken::new(),
        })
    }

    /// Probes a server that has just been connected to: whether it may vote, and which incarnation it has (R1, R2).
    async fn probe(
        setup: &mut Setup,
        info: &Info,
        route: &Route,
        endpoint: &Endpoint,
    ) -> Result<Link, Fault> {
        let is_slot = endpoint.node.slot().is_some();
        let epoch = route
            .master
            .as_ref()
            .filter(|_| !is_slot)
            .map(|master| master.epoch);
        let process = probe::process(info, epoch, is_slot).map_err(Fault::Unfit)?;
        if info.text("loading") == Some("1") {
            return Err(Fault::Loading);
        }
        let Identity {
            record,
            shortcoming,
            time,
        } = identify::identify(setup, endpoint, info, &process).await?;
        let mut target = Target::new(&endpoint.prefix, endpoint.database(), record);
        if is_slot {
            target.dialect = Dialect::Cluster {
                has_sharded_channels: probe::has_sharded_channels(info),
            };
        }
        let publish = if target.dialect.has_sharded_channels() {
            "SPUBLISH"
        } else {
            "PUBLISH"
        };
        let channel = announcement::channel(&endpoint.prefix, endpoint.database());
        let script = target.dialect.script();
        // A call without requests changes nothing. It shows whether the server runs the script for this user (R1).
        let empty_call = |digest| {
            let mut call = BytesMut::new();
            lock::encode(digest, &target, std::iter::empty(), &mut call);
            call
        };
        let commands = vec![
            resp::command(&[publish, &channel, ""]),
            empty_call(Some(script.digest())),
            // Other scripts go by their text, and so does this one after the server has lost it.
            resp::eval("return 0", &[], &[]),
        ];
        let mut replies = setup.ask_all(commands).await?.into_iter();
        let published = replies.next();
        let mut has_script = matches!(replies.next(), Some(Ok(_)));
        replies
            .try_for_each(|reply| reply.map(drop))
            .map_err(fault::of_first_script)?;
        if !has_script {
            // Without the right to load the script, each call carries its text.
            let loaded = setup
                .ask_all(vec![resp::command(&["SCRIPT", "LOAD", script.text()])])
                .await?;
            has_script = matches!(&loaded[..], [Ok(digest)] if digest.as_str() == Some(script.digest()));
            let call = empty_call(has_script.then(|| script.digest()));
            setup.ask(call).await.map_err(fault::of_first_script)?;
        }
        let may_publish = matches!(published, Some(Ok(_)));
        let cannot_publish =
            (!may_publish).then(|| settings::cannot_publish(publish, &endpoint.common_prefix));
        let eviction = settings::eviction(info);
        // The restart guard covers the other findings. They are not logged, because a job may run every minute.
        let marks_at_risk = eviction.as_ref().filter(|_| settings::may_evict_marks(info));
        let logged = Vec::from_iter(
            marks_at_risk
                .into_iter()
                .chain(&cannot_publish)
                .map(Finding::to_string),
        );
        let findings = Vec::from_iter([eviction, shortcoming, cannot_publish].into_iter().flatten());
        let link = Link {
            peer: route.peer,
            named: route
                .master
                .clone()
                .map(|master| Arc::new((master, Addresses::new(&route.config)))),
            has_script,
            time: endpoint.time.clone(),
            first_time: Some(time),
            rejected_incarnation: endpoint.rejected_incarnation.clone(),
            process,
            target,
            warnings: findings.iter().map(Finding::to_string).collect(),
            served: AtomicBool::new(false),
            is_redirected: AtomicBool::new(false),
            changed: CancellationToken::new(),
        };
        for warning in logged {
            endpoint.warn_of_setting(&warning);
        }
        Ok(link)
    }

    /// Assigns this server to the node, replacing the server of `before`. Fails if another node of the set has the same server.
    pub(crate) fn adopt(&self, endpoint: &Endpoint, before: Option<&Link>) -> Result<(), Fault> {
        let entered = endpoint.run_ids.enter(
            endpoint.number,
            &endpoint.name,
            &self.process.run_id,
            self.incarnation().id,
        );
        entered.map_err(Fault::Unfit)?;
        endpoint.record_use(self.incarnation().id);
        let Some((sent, received, time)) = self.first_time else {
            return Ok(());
        };
        // Another server has another clock.
        match before.is_some_and(|before| before.process.run_id != self.process.run_id) {
            true => self.time.start_over(sent, received, time),
            false => self.time.observe_between(sent, received, time),
        }
        Ok(())
    }

    pub(crate) fn run_id(&self) -> &Arc<str> {
        &self.process.run_id
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Returns the configuration of a Sentinel group that named this server.
    pub(crate) fn master(&self) -> Option<&Master> {
        self.named.as_deref().map(|(master, _)| master)
    }

    /// Returns the addresses of the name that led to this server.
    pub(crate) fn addresses<'a>(&'a self, endpoint: &'a Endpoint) -> &'a Addresses {
        self.named
            .as_deref()
            .map_or(&endpoint.addresses, |(_, addresses)| addresses)
    }

    /// Fails unless a new poll confirms this server as the master of its group or slot (G2). Other nodes need no confirmation.
    pub(crate) async fn confirm(&self, endpoint: &Endpoint) -> Result<(), Fault> {
        let Some(witnesses) = &endpoint.witnesses else {
            return Ok(());
        };
        let master = endpoint.with_partition_count(witnesses.master()).await?;
        if self.master() == Some(&master) {
            return Ok(());
        }
        tracing::info!(target: LOG_TARGET, node = &*endpoint.name, %master, epoch = master.epoch, "fail-over: another master is named");
        self.reprobe();
        Err(may_have_changed())
    }

    /// Ends this link, so that the node is found and probed again.
    pub(crate) fn reprobe(&self) {
        self.changed.cancel();
    }

    /// Returns whether the connection is about to be closed, so that the server is probed again.
    pub(crate) fn awaits_probe(&self) -> bool {
        self.changed.is_cancelled()
    }

    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the record of the incarnation that the connection leads to.
    pub(crate) fn incarnation(&self) -> &Record {
        &self.target.record
    }

    /// Returns the restart guard's objection to a lock. `None` if there is none, or if the node's clock is not known.
    pub(crate) fn too_early(&self, guard: &Guard, own: Option<Duration>) -> Option<Fault> {
        // Not the best guess: a caller that has waited for the guard may have only one attempt.
        let now = self.time.earliest()?;
        self.target
            .too_early(guard, guard.locks_from(self.incarnation(), own), now)
    }

    /// Returns the script's digest on this server. `None` if calls must carry its text.
    pub(crate) fn digest(&self) -> Option<&str> {
        self.has_script.then(|| self.target.dialect.script().digest())
    }

    /// Decodes the script's answer to the call that was sent at `sent`. Learns the node's clock from it.
    pub(crate) fn replies<'a>(
        &self,
        sent: i64,
        answer: Value,
        items: impl ExactSizeIterator<Item = lock::Item<'a>> + Clone,
    ) -> Result<Vec<Result<Reply, Fault>>, Fault> {
        let answer =
            answer::read(answer, &self.target, items).inspect_err(|_| self.mark_replies_unmatched())?;
        if let Some(node_time) = answer.node_time {
            self.time.observe(sent, node_time);
        }
        answer
            .replies
            .iter()
            .for_each(|reply| self.reprobe_if_changed(reply.as_ref().err()));
        Ok(answer.replies)
    }

    /// Has the connection replaced: an answer of the wrong shape may belong to another request, and so may all later ones.
    fn mark_replies_unmatched(&self) {
        self.changed.cancel();
    }

    /// Returns a reply; an error as the fault that it stands for. After a redirection, the slot's server is looked for again.
    pub(crate) fn result(&self, reply: Value) -> Result<Value, Fault> {
        match reply.into_result() {
            Err(Fault::Unfit(Unfit::ClusterMember)) if self.target.dialect != Dialect::Standalone => {
                self.is_redirected.store(true, Relaxed);
                self.reprobe();
                Err(slot_is_moving())
            }
            result => result,
        }
    }

    /// Returns the reply to a request for locks; an error as the fault that it stands for.
    pub(crate) fn examine(&self, reply: Value) -> Result<Value, Fault> {
        let reply = self.result(reply);
        match &reply {
            Ok(_) => self.served.store(true, Relaxed),
            Err(fault) => self.reprobe_if_changed(Some(fault)),
        }
        reply
    }

    /// Has the server probed again if the fault shows that its role, its rights or its incarnation have changed (R1, M1).
    pub(crate) fn reprobe_if_changed(&self, fault: Option<&Fault>) {
        if matches!(
            fault,
            Some(
                Fault::OtherMemory
                    | Fault::ReadOnly
                    | Fault::MasterDown
                    | Fault::ClusterDown
                    | Fault::Unfit(_)
                    | Fault::Auth { .. }
            )
        ) {
            self.changed.cancel();
        }
    }

    /// Has the server probed again if `INFO` shows another process, role or history: it may have been a replica (R1).
    pub(crate) fn check_process(&self, info: &Info) -> Result<(), Fault> {
        if !probe::is_still(info, &self.process) {
            self.changed.cancel();
            return Err(may_have_changed());
        }
        Ok(())
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Rejects the server's incarnation, because its data or its clock was put back. The next probe starts a new one.
    pub(crate) fn reject_incarnation(&self) {
        *lock(&self.rejected_incarnation) = Some(self.incarnation().id);
        self.changed.cancel();
    }

    /// Returns whether a request for a lock has been answered.
    pub(crate) fn has_served(&self) -> bool {
        self.served.load(Relaxed)
    }

    /// Waits until the server must be probed again (R1).
    pub(crate) async fn changed(&self) -> Fault {
        self.changed.cancelled().await;
        match self.is_redirected.load(Relaxed) {
            true => slot_is_moving(),
            false => may_have_changed(),
        }
    }
}

fn slot_is_moving() -> Fault {
    fault::disconnected(
        "the slot is moving to another master; if that lasts, let redis-cli --cluster fix finish the move"
            .into(),
    )
}

fn may_have_changed() -> Fault {
    fault::disconnected("the server may have changed, so it is probed again".into())
}

/// Names the master in the fault of a group or a slot, because the node's name does not. A fail-over mends these faults.
fn of_master(route: &Route, fault: Fault) -> Fault {
    match (&route.master, &fault) {
        (Some(master), Fault::Disconnected { reason }) => {
            fault::disconnected(format!("its master {master}: {reason}").into())
        }
        (Some(master), Fault::Unfit(Unfit::Replica)) => {
            fault::disconnected(format!("{master} is still named as its master, but is a replica").into())
        }
        (Some(_), Fault::Unfit(Unfit::ClusterMember)) if route.is_slot => slot_is_moving(),
        _ => fault,
    }
}

/// Limits the whole opening, because name servers and credentials providers may be slow, too.
async fn in_time<T>(
    endpoint: &Endpoint,
    opening: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    timeout(endpoint.timeout, opening)
        .await
        .unwrap_or_else(|_| Err(too_late(endpoint.timeout)))
}
