//! The task that does the I/O for one node's state machine (`src/protocol/node/machine.rs`).
//!
//! The driver makes no decisions. It waits for the socket, the connection attempt and the machine's timer, reports what happened as an
//! event, and carries out the resulting actions. It is the only place that opens a node's connection for locks.

use std::future::pending;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};

use super::upkeep;
use crate::node::Fault;
use crate::protocol::node::event::{Action, ConnectionId, Event, Notice, Probed};
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::{Link, Opened};
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::heartbeat::Heartbeat;
use crate::redis::wire::fault;
use crate::redis::wire::socket::Reader;

const LOG_TARGET: &str = "quorlock::redis::master::reconnect";

pub(super) struct Driver {
    endpoint: Arc<Endpoint>,
    pipeline: Arc<Pipeline>,
    heartbeat: Arc<Heartbeat>,
    /// The connection attempt in progress.
    attempt: Option<BoxFuture<'static, Result<Opened, Fault>>>,
    socket: Option<Socket>,
    /// The latest connection, open or closed. The next attempt may reuse its probe results.
    latest: Option<Arc<Link>>,
}

/// The reading half of the current connection. The pipeline has the writing half.
struct Socket {
    link: Arc<Link>,
    reader: Reader,
    /// Renews the connection's credentials, and completes with a new connection if the node's address changes.
    upkeep: BoxFuture<'static, Opened>,
}

/// The reason why the driver woke up.
enum Wakeup {
    /// The pipeline or another task has sent an event to the node's state machine.
    MachineChanged,
    Timer,
    Broken(Fault),
    AttemptEnded(Result<Opened, Fault>),
    AddressChanged(Opened),
}

impl Driver {
    pub(super) fn new(endpoint: Arc<Endpoint>, pipeline: Arc<Pipeline>, heartbeat: Arc<Heartbeat>) -> Driver {
        Driver {
            endpoint,
            pipeline,
            heartbeat,
            attempt: None,
            socket: None,
            latest: None,
        }
    }

    /// Keeps the node connected until the future is dropped.
    pub(super) async fn run(mut self) {
        self.start_attempt(false);
        loop {
            let mut new_socket = None;
            match self.wait().await {
                Wakeup::MachineChanged => {}
                Wakeup::Timer => self.pipeline.report(Event::Timeout),
                Wakeup::Broken(fault) => self
                    .pipeline
                    .report(Event::ConnectionBroken(fault::as_disconnected(fault))),
                Wakeup::AttemptEnded(outcome) => {
                    self.attempt = None;
                    match outcome
                        .and_then(|opened| opened.adopt(&self.endpoint, self.pipeline.link().as_deref()))
                    {
                        Ok(opened) => new_socket = Some(self.report_connection(opened, Event::Connected)),
                        Err(fault) => self.pipeline.report(Event::ConnectFailed(fault)),
                    }
                }
                Wakeup::AddressChanged(opened) => {
                    new_socket = Some(self.report_connection(opened, Event::AddressChanged));
                }
            }
            for action in self.pipeline.take_actions() {
                self.execute(action, &mut new_socket);
            }
        }
    }

    /// Handles the connection's replies until a timer, a connection attempt, a failure or the state machine needs
    /// attention. Cancel safe.
    async fn wait(&mut self) -> Wakeup {
        let deadline = match self.pipeline.time_until_timeout() {
            Some(time) if time.is_zero() => return Wakeup::Timer,
            Some(time) => Some(Instant::now() + time),
            None => None,
        };
        let (serving, upkeep) = match &mut self.socket {
            Some(socket) => (
                Some(self.pipeline.serve(&socket.link, &mut socket.reader)),
                Some(&mut socket.upkeep),
            ),
            None => (None, None),
        };
        let attempt = self.attempt.as_mut();
        let rare_event = async {
            tokio::select! {
                biased;
                outcome = if_present(attempt) => Wakeup::AttemptEnded(outcome),
                () = if_present(deadline.map(sleep_until)) => Wakeup::Timer,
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
                Err(fault) => Wakeup::Broken(fault),
            },
            Some(wakeup) = rare_event.next() => wakeup,
        }
    }

    /// Hands a checked connection to the state machine and the pipeline. Returns the reading half, which this task keeps.
    fn report_connection(&mut self, opened: Opened, event: fn(Probed) -> Event) -> Socket {
        let mut link = opened.link;
        link.id = ConnectionId(self.latest.as_ref().map_or(0, |latest| latest.id.0) + 1);
        let link = Arc::new(link);
        self.latest = Some(link.clone());
        self.pipeline
            .report_connection(event(link.probed()), link.clone(), opened.writer);
        let upkeep = upkeep::run(
            self.endpoint.clone(),
            self.pipeline.clone(),
            link.clone(),
            opened.valid_for,
        );
        Socket {
            link,
            reader: opened.reader,
            upkeep: upkeep.boxed(),
        }
    }

    /// Carries out one action of the state machine. For `UseConnection` and `Disconnect`, the pipeline has already swapped
    /// the writing half, atomically with the change of state.
    fn execute(&mut self, action: Action, new_socket: &mut Option<Socket>) {
        match action {
            Action::Connect { may_skip_probe } => self.start_attempt(may_skip_probe),
            Action::CancelConnect => self.attempt = None,
            Action::UseConnection { .. } => {
                debug_assert!(new_socket.is_some(), "only a new connection can be put to use");
                self.socket = new_socket.take();
                let peer = self.socket.as_ref().and_then(|socket| socket.link.peer());
                self.endpoint.addresses.set_current(peer);
            }
            Action::Disconnect(_) => {
                self.socket = None;
                self.endpoint.addresses.set_current(None);
            }
            Action::StartHeartbeat => self.heartbeat.trigger(),
            Action::Log(notice) => log(&self.endpoint, notice),
        }
    }

    fn start_attempt(&mut self, may_skip_probe: bool) {
        debug_assert!(self.attempt.is_none(), "one connection attempt at a time");
        let previous = if may_skip_probe { self.latest.clone() } else { None };
        let endpoint = self.endpoint.clone();
        let rejected = self.pipeline.rejected_incarnation();
        self.attempt =
            Some(async move { Link::open(&endpoint, previous.as_deref(), rejected).await }.boxed());
    }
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
            tracing::debug!(target: LOG_TARGET, node, %fault, "the connection was closed, and is opened again")
        }
        Notice::Unreachable(fault) => tracing::warn!(target: LOG_TARGET, node, %fault, "node out of reach"),
        Notice::ReachableAgain => tracing::info!(target: LOG_TARGET, node, "node in reach again"),
        Notice::Unfit(fault) => endpoint.warn_once(fault.to_string(), &fault),
        Notice::Replaced => {
            tracing::info!(target: LOG_TARGET, node, "the connection stopped replying, and a new one has replaced it");
        }
        Notice::ReplacementFailed(fault) => {
            tracing::debug!(target: LOG_TARGET, node, %fault, "the connection stopped replying, and a new one cannot be opened");
        }
    }
}
