//! The task that does the I/O for one node's state machine (`src/protocol/node/machine.rs`).
//!
//! The driver makes no decisions. It waits for the socket, the connection attempt and the machine's timer, reports what happened as an
//! event, and carries out the resulting actions. It is the only place that opens a node's connection for locks.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::attempt::{Attempts, Ended};
use crate::node::{Fault, Unfit};
use crate::protocol::node::event::{Action, ConnectionId, Event, Notice, Probed};
use crate::redis::admin::handle::NodeHandle;
use crate::redis::config::login::Login;
use crate::redis::connection::authentication::renew_credentials;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::{Link, Opened};
use crate::redis::connection::one_master::Connected;
use crate::redis::heartbeat::Heartbeat;
use crate::redis::wire::socket::{Reader, authentication};
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::redis::connection";

const RUNTIME_ENDED: &str =
    "the runtime that it was connected on has ended (a client with own_thread(true) outlives it)";

pub(super) struct Driver {
    node: NodeHandle,
    retired: CancellationToken,
    heartbeat: Arc<Heartbeat>,
    attempts: Attempts,
    /// Completes if the connection whose silence took the node down works again, or ends (T12).
    silent: Option<BoxFuture<'static, Result<Opened, Fault>>>,
    socket: Option<Socket>,
    /// The latest connection, open or closed. The next attempt may reuse its probe results.
    latest: Option<Arc<Link>>,
}

/// The reading half of the current connection. The pipeline has the writing half.
struct Socket {
    link: Arc<Link>,
    reader: Reader,
    credentials_expire: bool,
    /// The count of the endpoint's `signs_of_move` before this connection's latest silence.
    moves_before: u64,
    /// The time of the last reply before that silence.
    silent_since: Instant,
    /// Renews the connection's credentials, and completes with a new connection if the node's address changes.
    upkeep: BoxFuture<'static, Opened>,
}

/// The reason why the driver woke up.
enum Wakeup {
    /// The pipeline or another task has sent an event to the node's state machine.
    MachineChanged,
    /// The timer has fired, or the connection has broken.
    Event(Event),
    AttemptEnded(Ended),
    SilenceEnded(Result<Opened, Fault>),
    AddressChanged(Opened),
    NamesExchanged,
}

impl Driver {
    pub(super) fn new(node: NodeHandle, heartbeat: Arc<Heartbeat>, retired: CancellationToken) -> Driver {
        Driver {
            attempts: Attempts::new(node.endpoint.clone()),
            node,
            retired,
            heartbeat,
            silent: None,
            socket: None,
            latest: None,
        }
    }

    /// Keeps the node connected until the future is dropped.
    pub(super) async fn run(mut self) {
        self.node.pipeline.register_metrics();
        self.start_attempt(false);
        loop {
            let mut new_socket = None;
            match self.wait().await {
                Wakeup::MachineChanged => {}
                Wakeup::Event(event) => self.node.pipeline.report(event),
                Wakeup::AttemptEnded(Ended::Awaited(outcome)) => {
                    let current = self.node.pipeline.link();
                    match outcome.and_then(|opened| opened.adopt(&self.node.endpoint, current.as_deref())) {
                        Ok(opened) => new_socket = Some(self.report_connection(opened, Event::Connected)),
                        Err(fault) => self.node.pipeline.report(Event::ConnectFailed(fault)),
                    }
                }
                Wakeup::AttemptEnded(Ended::Late(opened)) => new_socket = self.recover(opened),
                Wakeup::SilenceEnded(outcome) => {
                    self.silent = None;
                    new_socket = outcome.ok().and_then(|opened| self.recover(opened));
                }
                Wakeup::AddressChanged(opened) => {
                    new_socket = Some(self.report_connection(opened, Event::AddressChanged));
                }
                Wakeup::NamesExchanged => {
                    self.silent = None;
                    self.attempts.abort_unless_awaited();
                    let NodeHandle { endpoint, pipeline } = &self.node;
                    log::info!(target: LOG_TARGET, node = &*endpoint.name, "node moved: its host name was exchanged with another node's, and the client follows");
                    pipeline.report(Event::NamesExchanged);
                    endpoint.run_ids.give_up(endpoint.number);
                }
            }
            for action in self.node.pipeline.take_actions() {
                self.execute(action, &mut new_socket);
            }
        }
    }

    /// Handles the connection's replies until a timer, a connection attempt, a failure or the state machine needs
    /// attention. Cancel safe.
    async fn wait(&mut self) -> Wakeup {
        let deadline = match self.node.pipeline.time_until_timeout() {
            Some(time) if time.is_zero() => return Wakeup::Event(Event::Timeout),
            Some(time) => Some(Instant::now() + time),
            None => None,
        };
        let (serving, upkeep) = match &mut self.socket {
            Some(socket) => (
                Some(self.node.pipeline.serve(&socket.link, &mut socket.reader)),
                Some(&mut socket.upkeep),
            ),
            None => (None, None),
        };
        let attempts = &mut self.attempts;
        let silent = self.silent.as_mut();
        let endpoint = &self.node.endpoint;
        let rare_event = async {
            tokio::select! {
                biased;
                () = endpoint.run_ids.until_exchanged(endpoint.number) => Wakeup::NamesExchanged,
                ended = attempts.ended() => Wakeup::AttemptEnded(ended),
                outcome = if_present(silent) => Wakeup::SilenceEnded(outcome),
                () = if_present(deadline.map(sleep_until)) => Wakeup::Event(Event::Timeout),
                opened = if_present(upkeep) => Wakeup::AddressChanged(opened),
            }
        };
        // `FuturesUnordered` gives the future its own waker, so it is not polled again for each reply.
        let mut rare_event = FuturesUnordered::from_iter([rare_event]);
        tokio::select! {
            // Replies first: a reply shows that a silent connection is alive, and need not be replaced.
            biased;
            served = if_present(serving) => match served {
                Ok(()) => Wakeup::MachineChanged,
                Err(fault) => Wakeup::Event(Event::ConnectionBroken(fault.into_disconnected())),
            },
            Some(wakeup) = rare_event.next() => wakeup,
        }
    }

    /// Puts a connection that was given up to use, unless the node has another.
    fn recover(&mut self, opened: Opened) -> Option<Socket> {
        if self.socket.is_some() {
            return None;
        }
        let opened = opened.adopt(&self.node.endpoint, None).ok()?;
        Some(self.report_connection(opened, Event::Recovered))
    }

    /// Hands a checked connection to the state machine and the pipeline. Returns the reading half, which this task keeps.
    fn report_connection(&mut self, opened: Opened, event: fn(Probed) -> Event) -> Socket {
        let (reader, writer) = opened.connection.into_parts();
        let mut link = opened.link;
        link.id = ConnectionId(self.latest.as_ref().map_or(0, |latest| latest.id.0) + 1);
        let link = Arc::new(link);
        self.latest = Some(link.clone());
        self.node
            .pipeline
            .report_connection(event(link.probed()), link.clone(), writer);
        let upkeep = upkeep(self.node.clone(), link.clone(), opened.valid_for);
        Socket {
            link,
            reader,
            credentials_expire: opened.valid_for.is_some(),
            moves_before: self.node.endpoint.signs_of_move.count(),
            silent_since: self.node.pipeline.last_reply(),
            upkeep: upkeep.boxed(),
        }
    }

    /// Carries out one action of the state machine. For `UseConnection` and `Disconnect`, the pipeline has already swapped
    /// the writing half, atomically with the change of state.
    fn execute(&mut self, action: Action, new_socket: &mut Option<Socket>) {
        match action {
            Action::Connect { may_skip_probe } => self.start_attempt(may_skip_probe),
            Action::CancelConnect => self.attempts.stop_waiting(),
            Action::UseConnection { .. } => {
                debug_assert!(new_socket.is_some(), "only a new connection can be put to use");
                self.socket = new_socket.take();
                self.silent = None;
                let peer = self.socket.as_ref().and_then(|socket| socket.link.peer);
                self.node.endpoint.addresses.set_current(peer);
            }
            Action::Disconnect(_) => {
                if let Some(socket) = self.socket.take() {
                    self.give_up(socket);
                }
                self.node.endpoint.addresses.set_current(None);
            }
            Action::StartHeartbeat => self.heartbeat.trigger(),
            Action::Log(notice) => log(&self.node.endpoint, notice),
        }
    }

    /// Closes the connection, unless it is only silent, and its server still seems to be at the address (T12).
    fn give_up(&mut self, socket: Socket) {
        let Some(silent) = self.node.pipeline.take_silent() else {
            // The server may have changed since that attempt began.
            return self.attempts.abort_unless_awaited();
        };
        let endpoint = self.node.endpoint.clone();
        let Socket {
            link,
            reader,
            credentials_expire,
            moves_before,
            ..
        } = socket;
        self.silent = Some(Box::pin(async move {
            let resumed = async {
                let connection = silent.catch_up(reader).await?;
                link.resume(&endpoint, connection, credentials_expire).await
            };
            tokio::select! {
                biased;
                _ = endpoint.signs_of_move.after(moves_before) => Err(Fault::server_changed()),
                outcome = resumed => outcome,
            }
        }));
    }

    fn start_attempt(&mut self, may_skip_probe: bool) {
        // Signs from an earlier silence do not count, because the address may have returned long ago.
        let last_reply = self.node.pipeline.last_reply();
        if let Some(socket) = &mut self.socket
            && socket.silent_since != last_reply
        {
            socket.silent_since = last_reply;
            socket.moves_before = self.node.endpoint.signs_of_move.count();
        }
        let previous = if may_skip_probe { self.latest.clone() } else { None };
        self.attempts
            .start(previous, self.node.pipeline.rejected_incarnation());
    }
}

/// Tells the state machine that its driver has ended: the node was retired or dropped, or its runtime was shut down.
impl Drop for Driver {
    fn drop(&mut self) {
        // `retire` has done this already, but the driver may have connected on another thread in the meantime.
        self.node.endpoint.forget_server();
        let fault = if self.retired.is_cancelled() {
            Fault::NoMember
        } else {
            Fault::disconnected(RUNTIME_ENDED)
        };
        self.node.pipeline.report(Event::Stopped(fault));
    }
}

/// Runs beside the connection. Completes with a connection to the new server if the node's address changes.
async fn upkeep(node: NodeHandle, link: Arc<Link>, credentials_valid_for: Option<Duration>) -> Opened {
    let log_in = |login| authenticate(&node, &link, login);
    let renewals = renew_credentials(
        &node.endpoint.node,
        credentials_valid_for,
        node.endpoint.timeout,
        log_in,
    );
    let opened = tokio::select! {
        biased;
        never = renewals => match never {},
        never = leave_at_second_master(&node, &link) => match never {},
        opened = follow_address(&node, &link) => opened,
    };
    if let (Some(from), Some(to)) = (link.peer, opened.link.peer) {
        log::info!(target: LOG_TARGET, node = &*node.endpoint.name, %from, %to, "node moved: its host name resolves to a new address, which the client has switched to");
    }
    opened
}

/// Ends the connection if an address of the host name that was silent turns out to be another master (R7).
async fn leave_at_second_master(node: &NodeHandle, link: &Link) -> Infallible {
    let NodeHandle { endpoint, pipeline } = node;
    if let Some(peer) = link.peer {
        let connected = Connected {
            node: &endpoint.node,
            addresses: &endpoint.addresses,
            peer,
            run_id: link.run_id(),
            connect_timeout: endpoint.timeout,
            interval: endpoint.heartbeat_period() / 2,
        };
        endpoint.one_master.until_second_master(connected).await;
        pipeline.report(Event::ServerChanged(link.id));
    }
    pending().await
}

/// Waits until the host name resolves to another server that passes the probe. The old connection stays in use until then (M3).
async fn follow_address(node: &NodeHandle, link: &Link) -> Opened {
    let NodeHandle { endpoint, pipeline } = node;
    let mut logged_fault = None;
    loop {
        let window_changes = endpoint.window.changes().count();
        // Look the name up twice within the heartbeat period, so that the new server is also connected and checked within that
        // time.
        let interval = endpoint.heartbeat_period() / 2;
        let addresses = tokio::select! {
            biased;
            addresses = link.addresses(endpoint).moved(link.peer, interval) => addresses,
            // The heartbeat period derives from the stored guard window, so recompute the interval.
            _ = endpoint.window.changes().after(window_changes) => continue,
        };
        let rejected = pipeline.rejected_incarnation();
        let opened = if endpoint.discovery.is_some() {
            Link::open(endpoint, rejected).await
        } else {
            Link::open_at(endpoint, addresses, rejected).await
        };
        let fault = match opened.and_then(|opened| opened.adopt(endpoint, Some(link))) {
            Ok(opened) => return opened,
            // A new client that overlooks one of those masters would use the other, beside this client's server.
            Err(Fault::Unfit(Unfit::SeveralMasters { .. })) => {
                pipeline.report(Event::ServerChanged(link.id));
                return pending().await;
            }
            Err(fault) => fault,
        };
        if logged_fault.as_ref() != Some(&fault) {
            log::info!(target: LOG_TARGET, node = &*endpoint.name, %fault, "the name leads to another server, which cannot be used: the connection is kept");
        }
        logged_fault = Some(fault);
    }
}

/// Logs in again, with the credentials of `login`.
async fn authenticate(node: &NodeHandle, link: &Arc<Link>, login: Login) -> Result<(), Fault> {
    let config = login.apply(node.endpoint.node.config());
    let commands: Vec<_> = authentication(&config).into_iter().collect();
    let replies = node.pipeline.ask(link, &commands).await?;
    if replies.iter().any(|reply| reply.as_str() != Some("OK")) {
        return Err(Fault::disconnected("the server did not accept AUTH"));
    }
    login.record_acceptance();
    Ok(())
}

/// Awaits the future, or waits forever if there is none.
async fn if_present<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

fn log(endpoint: &Endpoint, notice: Notice) {
    let node = &*endpoint.name;
    match notice {
        Notice::Closed(fault) => {
            log::debug!(target: LOG_TARGET, node, %fault, "the connection was closed, and is opened again")
        }
        Notice::Unreachable(fault @ Fault::Auth { .. }) => {
            log::warn!(target: LOG_TARGET, node, %fault, "node refused the login");
        }
        Notice::Unreachable(fault) => log::warn!(target: LOG_TARGET, node, %fault, "node out of reach"),
        Notice::ReachableAgain => log::info!(target: LOG_TARGET, node, "node in reach again"),
        Notice::Unfit(fault) => endpoint.warn_once(fault.to_string(), &fault),
        Notice::Replaced => {
            log::info!(target: LOG_TARGET, node, "the connection stopped replying, and a new one has replaced it");
        }
        Notice::ReplacementFailed(fault) => {
            log::debug!(target: LOG_TARGET, node, %fault, "the connection stopped replying, and a new one cannot be opened");
        }
    }
}
