//! The pipeline's access to the node's state machine: every task reports events and reads the node's health through these methods.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::Pipeline;
use super::call::{InFlight, PendingRequest, Sent, connection_lost};
use super::state::State;
use super::unchecked::AbandonedSocket;
use crate::node::{Fault, NodeState};
use crate::protocol::node::event::{Action, Event};
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::timeouts::MAX_SILENCE;
use crate::redis::connection::link::Link;
use crate::redis::wire::socket::Writer;
use crate::sys::mutex::lock;

/// The requests that a change of connection has failed. Their callers are woken only after the mutex is released.
#[derive(Default)]
struct Failed {
    in_flight: Vec<(InFlight, Fault)>,
    queued: Vec<(PendingRequest, Fault)>,
}

impl Pipeline {
    /// Passes an event to the node's state machine. The node's I/O task (the driver) carries out the resulting actions.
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
        let mut failed = Failed::default();
        let mut closed = None;
        let mut state = self.state();
        let now = Instant::now();
        let has_stopped = matches!(event, Event::Stopped(_));
        let is_heartbeat = matches!(event, Event::HeartbeatSucceeded(..));
        let actions = state.node.handle(event, self.time.uptime(now));
        self.epoch.store(state.node.epoch(), SeqCst);
        for action in &actions {
            let abandoned;
            let (in_flight_fault, queue_fault) = match action {
                Action::UseConnection { keeps_queue } => {
                    abandoned = std::mem::replace(&mut state.socket, new_socket.take()).map(share);
                    state.last_reply = now;
                    state.write_error = None;
                    let replaced = connection_lost("no answer, and another connection has taken its place");
                    (replaced, (!keeps_queue).then_some(Fault::Unregistered))
                }
                Action::Disconnect(fault) => {
                    abandoned = state.socket.take().map(share);
                    closed = abandoned.clone().map(|socket| (socket, fault.clone()));
                    (fault_of_lost_request(fault), Some(fault.clone()))
                }
                _ => continue,
            };
            self.generation.fetch_add(1, SeqCst);
            state.unchecked.connection_changed();
            for in_flight in std::mem::take(&mut state.in_flight) {
                match &in_flight.kind {
                    Sent::Plain(acquires) => {
                        for acquire in acquires {
                            state.unchecked.insert_lost(acquire.request(), abandoned.clone());
                        }
                    }
                    Sent::Script { requests, .. } => {
                        state.unchecked.insert_lost_call(requests);
                        // The owner of a short lease may never repeat its release.
                        for sent in requests {
                            state
                                .unchecked
                                .note_request(sent.request(), queue_fault.is_none());
                        }
                    }
                    Sent::Command(_) => {}
                }
                failed.in_flight.push((in_flight, in_flight_fault.clone()));
            }
            // A release that is already queued must also follow its `SET` on the abandoned connection (A12).
            let State { unchecked, queue, .. } = &mut *state;
            for queued in queue {
                unchecked.note_request(queued.request(), queue_fault.is_none());
            }
            if let Some(fault) = queue_fault {
                for request in std::mem::take(&mut state.queue) {
                    failed.queued.push((request, fault.clone()));
                }
            }
        }
        if is_heartbeat && state.socket.is_some() {
            for deletion in state.unchecked.heartbeat_succeeded() {
                state.enqueue(PendingRequest::undo(deletion, now, 2 * MAX_SILENCE));
            }
        }
        // Heartbeats and reconnects pass through here regularly, so these lists need no timer of their own.
        state.scripted_cells.forget_expired(now);
        state.unchecked.forget_expired(now, is_heartbeat);
        if has_stopped {
            state.unchecked.clear();
        }
        debug_assert_eq!(state.socket.is_none(), state.node.offline_fault().is_some());
        state.call_driver(actions);
        let status = state.node.status().clone();
        drop(state);

        // After a malformed reply, other slots that share this socket could receive mismatched replies, too.
        if let Some((socket, fault @ Fault::Protocol { .. })) = closed {
            lock(&socket).1.close_for_all(&fault);
        }
        match status {
            NodeState::Connecting => {}
            NodeState::Up { .. } => self.meter.up(true),
            NodeState::Down(Fault::NoMember) => self.meter.left(),
            NodeState::Down(_) => self.meter.up(false),
        }
        self.health_changes.add();
        for (in_flight, fault) in failed.in_flight {
            in_flight.fail(&fault);
        }
        for (request, fault) in failed.queued {
            request.answer(Err(fault));
        }
    }

    /// Returns the state machine's actions that the node's I/O task has not carried out yet.
    pub(crate) fn take_actions(&self) -> Vec<Action> {
        let mut state = self.state();
        state.needs_driver = false;
        std::mem::take(&mut state.actions)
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

    /// Returns the ID of the server's data (incarnation) as seen on the latest connection, even if that connection is closed.
    pub(crate) fn incarnation(&self) -> Option<IncarnationId> {
        self.state().node.incarnation()
    }

    /// Returns the ID of server data (incarnation) that has gone back to an older state, and so may lack locks. The next
    /// connection must give the server a new ID.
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
        match &self.state().node.admission().unreadable {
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

    /// Returns why a connected node would reject an acquire, as far as that is known without sending one. `own_window` is
    /// the longest TTL that this client waits out after a node's restart, or `None` if it does not wait.
    pub(crate) fn left_out(&self, own_window: Option<Duration>) -> Option<Fault> {
        let state = self.state();
        state.link()?;
        let now = self.time.uptime(Instant::now());
        match state.node.admission().rejects_grants(own_window.is_some(), now) {
            Some(fault) => Some(state.prefer_guard_fault(fault, own_window)),
            None => state.guard_fault(own_window),
        }
    }

    /// Updates the node's gauges. Called after each heartbeat.
    pub(crate) fn record_metrics(&self, own_window: Option<Duration>) {
        let left_out = self.left_out(own_window);
        let grants_locks = left_out.is_none() && matches!(self.status(), NodeState::Up { .. });
        let remaining = left_out.and_then(|fault| fault.gives_locks_in());
        self.meter
            .record_heartbeat(grants_locks, remaining.unwrap_or_default(), self.clock());
    }
}

/// Returns the error for a request that was in flight when its connection was closed. The server may have executed that request.
fn fault_of_lost_request(cause: &Fault) -> Fault {
    match cause {
        Fault::Protocol { .. } | Fault::NoMember => cause.clone(),
        _ => connection_lost("closed before the answer"),
    }
}

fn share(socket: (Arc<Link>, Writer)) -> AbandonedSocket {
    Arc::new(Mutex::new(socket))
}
