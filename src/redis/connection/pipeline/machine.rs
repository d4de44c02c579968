//! The pipeline's access to the node's state machine: every task reports events and reads the node's health through these methods.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::time::Instant;

use super::Pipeline;
use super::abandoned::{LostRequests, abandon};
use super::call::{Route, Sent};
use crate::node::{Fault, NodeState};
use crate::protocol::load_limit::RequestCounts;
use crate::protocol::node::event::{Action, Event};
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::set::incarnation::IncarnationId;
use crate::redis::connection::link::Link;
use crate::redis::wire::given_up::GivenUp;
use crate::redis::wire::socket::Writer;
use crate::request::Outcome;

impl Pipeline {
    /// Passes an event to the node's state machine. The driver carries out the resulting actions.
    pub(crate) fn report(&self, event: Event) {
        self.transition(event, None);
    }

    /// Passes the event of a new connection to the state machine, and hands that connection's writer to the pipeline.
    pub(crate) fn report_connection(&self, event: Event, link: Arc<Link>, writer: Writer) {
        self.transition(event, Some((link, writer)));
    }

    /// Updates the state machine and the socket under one mutex. Otherwise a request could go to a new server while the
    /// state still says that the old server's votes count.
    fn transition(&self, event: Event, mut new_socket: Option<(Arc<Link>, Writer)>) {
        // These requests are answered or resent only after the mutex is released.
        let mut failed = Vec::new();
        let mut state = self.state();
        let now = Instant::now();
        let has_stopped = matches!(event, Event::Stopped(_));
        let is_broken = matches!(event, Event::ConnectionBroken(_));
        let is_heartbeat = matches!(event, Event::HeartbeatSucceeded(..));
        if matches!(event, Event::Timeout)
            && state.node.is_suspect()
            && let Some(until) = state.reply_awaited_until(self.votes.endpoint.heartbeat_period())
        {
            let awaited = Event::ReplyAwaited(self.time.uptime(until));
            state.node.handle(awaited, self.time.uptime(now));
        }
        let actions = state.node.handle(event, self.time.uptime(now));
        self.epoch.store(state.node.epoch(), SeqCst);
        for action in &actions {
            let abandoned;
            let (in_flight_fault, queue_fault) = match action {
                Action::UseConnection { keeps_queue } => {
                    abandoned = std::mem::replace(&mut state.socket, new_socket.take());
                    state.last_reply = now;
                    state.write_error = None;
                    state.is_parking_forbidden = false;
                    let replaced =
                        Fault::connection_lost("no answer, and another connection has taken its place");
                    (replaced, (!keeps_queue).then_some(Fault::Unregistered))
                }
                Action::Disconnect(fault) => {
                    abandoned = state.socket.take();
                    // After a malformed reply, other slots that share this socket could receive mismatched replies, too.
                    if let (Some((_, writer)), Fault::Protocol { .. }) = (&abandoned, fault) {
                        writer.close_for_all(fault);
                    }
                    (fault_of_lost_request(fault, is_broken), Some(fault.clone()))
                }
                _ => continue,
            };
            self.generation.fetch_add(1, SeqCst);
            state.lost.connection_changed();
            let missing_replies = state.in_flight.iter().map(|sent| sent.replies).sum();
            let abandoned = abandoned.map(|(link, writer)| (link, GivenUp::new(writer, missing_replies)));
            state.silent = match (action, &abandoned) {
                (Action::Disconnect(fault), Some((_, connection))) if fault.has_cause(Cause::Silence) => {
                    Some(connection.clone())
                }
                _ => None,
            };
            let abandoned = abandoned.map(abandon);
            state.flight = RequestCounts::default();
            for in_flight in std::mem::take(&mut state.in_flight) {
                let requests = match in_flight.kind {
                    Sent::Plain(acquires) => {
                        for acquire in &acquires {
                            state.lost.insert(acquire, abandoned.clone());
                        }
                        acquires
                    }
                    Sent::Script { requests, .. } => {
                        state.lost.insert_call(&requests);
                        requests
                    }
                    Sent::Command(caller) => {
                        let _ = caller.send(Err(in_flight_fault.clone()));
                        continue;
                    }
                };
                failed.push((requests, in_flight_fault.clone()));
            }
            if let Some(fault) = queue_fault {
                failed.push((std::mem::take(&mut state.queue).into(), fault));
            }
        }
        if is_heartbeat && state.socket.is_some() {
            state.limit.age();
            state.round_trips.age();
            for deletion in state.lost.heartbeat_succeeded(now) {
                state.enqueue(deletion);
            }
        }
        // Heartbeats and reconnects pass through here regularly, so this list needs no timer of its own.
        state.scripted_cells.forget_expired(now);
        if has_stopped {
            state.lost = LostRequests::default();
        }
        debug_assert_eq!(state.socket.is_none(), state.node.offline_fault().is_some());
        state.call_driver(actions);
        let status = state.node.status().clone();
        let is_up = state.socket.is_some() && matches!(status, NodeState::Up { .. });
        let needless = std::mem::take(&mut state.needless);
        drop(state);

        for deletion in needless {
            deletion.answer(Ok(Outcome::Missing));
        }
        match status {
            NodeState::Connecting => {}
            NodeState::Up { .. } => self.meter.up(true),
            NodeState::Down(Fault::NoMember) => self.meter.left(),
            NodeState::Down(_) => self.meter.up(false),
        }
        self.health_changes.add();
        for (requests, fault) in failed {
            for mut pending in requests {
                if is_up && pending.route != Route::Undo && pending.responder.prepare_resend(&fault) {
                    self.submit(pending.responder);
                } else {
                    pending.responder.answer(Err(fault.clone()));
                }
            }
        }
    }

    /// Returns the state machine's actions that the driver has not carried out yet.
    pub(crate) fn take_actions(&self) -> Vec<Action> {
        let mut state = self.state();
        state.needs_driver = false;
        std::mem::take(&mut state.actions)
    }

    /// Returns the connection that has just been given up, if it is to stay open (T12).
    pub(crate) fn take_silent(&self) -> Option<GivenUp> {
        self.state().silent.take()
    }

    /// Returns when the current connection last replied, or else when it was put to use.
    pub(crate) fn last_reply(&self) -> Instant {
        self.state().last_reply
    }

    /// Returns whether the node is connected, and no reply is overdue.
    pub(crate) fn is_responsive(&self) -> bool {
        let state = self.state();
        state.link().is_some() && !state.node.is_suspect()
    }

    /// Returns how long the driver may wait before it must send [`Event::Timeout`].
    pub(crate) fn time_until_timeout(&self) -> Option<Duration> {
        let timeout = self.state().node.next_timeout()?;
        Some(timeout.since(self.time.uptime(Instant::now())))
    }

    pub(crate) fn status(&self) -> NodeState {
        self.state().node.status().clone()
    }

    /// Returns a counter that rises whenever the node's earlier votes become void.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(SeqCst)
    }

    /// Returns the incarnation as seen on the latest connection, even if that connection is closed.
    pub(crate) fn incarnation(&self) -> Option<IncarnationId> {
        self.state().node.incarnation()
    }

    /// Returns the incarnation that has gone back to an older state, and so may lack locks. The next connection must give the
    /// server a new incarnation.
    pub(crate) fn rejected_incarnation(&self) -> Option<IncarnationId> {
        self.state().node.rejected_incarnation()
    }

    /// Returns whether the node's votes will count again as soon as it has reconnected, or has answered a heartbeat.
    pub(crate) fn is_recovering(&self) -> bool {
        self.state().node.is_recovering(self.time.uptime(Instant::now()))
    }

    /// Fails if the last heartbeat found data in an unknown format. That data might describe a change to other nodes, and
    /// then this node's keys would not show who holds a lock.
    pub(crate) fn check_readable(&self) -> Result<(), Fault> {
        match &self.state().node.eligibility().unreadable {
            Some(fault) => Err(fault.clone()),
            None => Ok(()),
        }
    }

    /// Returns the current connection, if there is one.
    pub(crate) fn link(&self) -> Option<Arc<Link>> {
        self.state().link().cloned()
    }

    pub(crate) fn is_current(&self, link: &Arc<Link>) -> bool {
        self.state().is_current(link)
    }

    /// Returns the current connection, or the reason why there is none.
    pub(crate) fn connected(&self) -> Result<Arc<Link>, Fault> {
        let state = self.state();
        state.link().cloned().ok_or_else(|| state.offline_fault())
    }

    /// Waits until the node's state is known: its first connection has passed a heartbeat, or has failed.
    pub(crate) async fn wait_for_first_status(&self) {
        let mut seen = self.health_changes.count();
        while self.status() == NodeState::Connecting {
            seen = self.health_changes.after(seen).await;
        }
    }

    /// Returns an estimate of the server's clock, or `None` without a connection.
    pub(crate) fn clock(&self) -> Option<u64> {
        self.state().link()?;
        self.time.estimate()
    }

    /// Returns why a connected node would reject an acquire, as far as that is known without sending one. `own_window` is this
    /// client's guard window, or `None` if its restart guard is off.
    pub(crate) fn left_out(&self, own_window: Option<Duration>) -> Option<Fault> {
        let state = self.state();
        state.link()?;
        let now = self.time.uptime(Instant::now());
        match state.node.eligibility().rejects_grants(own_window.is_some(), now) {
            Some(fault) => Some(state.prefer_guard_fault(fault, own_window)),
            None => state.guard_fault(own_window),
        }
    }

    pub(crate) fn register_metrics(&self) {
        self.meter.register();
    }

    /// Updates the node's gauges. Called after each heartbeat.
    pub(crate) fn record_metrics(&self, own_window: Option<Duration>) {
        let left_out = self.left_out(own_window);
        let is_up = matches!(self.status(), NodeState::Up { .. });
        // All clients of a process share the gauge, and one that ends sets it to zero.
        if is_up {
            self.meter.up(true);
        }
        let grants_locks = left_out.is_none() && is_up;
        let remaining = left_out.and_then(|fault| fault.gives_locks_in());
        self.meter
            .record_heartbeat(grants_locks, remaining.unwrap_or_default(), self.clock());
    }
}

/// Returns the error for a request that was in flight when its connection was closed. The server may have executed that request.
///
/// Unless the connection `is_broken`, this client has ended it. The error says why, or the user would look for a fault in the network.
fn fault_of_lost_request(cause: &Fault, is_broken: bool) -> Fault {
    match cause {
        Fault::Protocol { .. } | Fault::NoMember => cause.clone(),
        Fault::Disconnected { reason } if !is_broken => Fault::given_up(reason),
        _ => Fault::connection_lost("closed before the answer"),
    }
}
