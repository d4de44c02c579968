//! The data behind a pipeline's mutex: the node's state machine, the socket's writing half, the queue, and the calls in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::bytes::BytesMut;

use super::abandoned::LostRequests;
use super::batches::{MAX_BATCH_SIZE, MIN_BATCHES, RoundTrips, batches_for};
use super::call::{InFlight, PendingRequest, Sent};
use super::scripted_cells::ScriptedCells;
use crate::node::Fault;
use crate::protocol::load_limit::{LoadLimit, RequestCounts};
use crate::protocol::node::event::Action;
use crate::protocol::node::machine::NodeMachine;
use crate::redis::connection::link::Link;
use crate::redis::wire::given_up::GivenUp;
use crate::redis::wire::resp::Value;
use crate::redis::wire::socket::Writer;
use crate::request::Responder;

/// A shorter queue is not searched for abandoned requests.
pub(super) const MIN_PRUNE_LENGTH: usize = 1_024;

pub(super) struct State {
    pub(super) node: NodeMachine,
    /// The current connection and its writing half. Present exactly while the state machine is in a connected state.
    pub(super) socket: Option<(Arc<Link>, Writer)>,
    /// A connection that was given up for its silence, until the driver takes it (T12).
    pub(super) silent: Option<GivenUp>,
    /// A failed write, kept until the driver's task sees it.
    pub(super) write_error: Option<Fault>,

    pub(super) queue: VecDeque<PendingRequest>,
    /// Deletions that were taken off the queue because there is no key. The driver answers them, outside of the mutex.
    pub(super) needless: Vec<Responder>,
    /// The queue length at which abandoned requests are removed next.
    pub(super) prune_at: usize,
    /// The number of callers that are still adding requests to a batch. The queue is held back meanwhile.
    pub(super) open_batches: usize,
    /// Whether the last batch had several requests. Other tasks are then likely to add theirs to the next one, too.
    pub(super) is_batching: bool,
    /// In the order in which they were sent, which is also the order of their replies.
    pub(super) in_flight: VecDeque<InFlight>,
    /// The sum over `in_flight`.
    pub(super) flight: RequestCounts,
    pub(super) round_trips: RoundTrips,
    pub(super) limit: LoadLimit,
    /// Wakes the task that admits calls, at the next reply.
    pub(super) awaits_room: Option<Waker>,
    /// When the last reply arrived, or else when the connection was opened.
    pub(super) last_reply: Instant,
    /// The longest request timeout so far.
    pub(super) longest_timeout: Option<Duration>,
    /// When the driver's timer for overdue replies fires. `None` if that timer is not armed.
    pub(super) silence_deadline: Option<Instant>,

    pub(super) scripted_cells: ScriptedCells,
    /// Whether this connection's user may be limited to the keys of a release without parked requests.
    pub(super) is_parking_forbidden: bool,
    pub(super) lost: LostRequests,

    /// Wakes the driver.
    pub(super) driver: Waker,
    /// The state machine's actions that the driver has not carried out yet.
    pub(super) actions: Vec<Action>,
    /// Whether the state machine has changed since the driver last took its actions and read its timeout.
    pub(super) needs_driver: bool,
}

impl State {
    pub(super) fn new(node: NodeMachine) -> State {
        State {
            node,
            socket: None,
            silent: None,
            write_error: None,
            queue: VecDeque::new(),
            needless: Vec::new(),
            flight: RequestCounts::default(),
            round_trips: RoundTrips::default(),
            limit: LoadLimit::new(),
            awaits_room: None,
            prune_at: MIN_PRUNE_LENGTH,
            open_batches: 0,
            is_batching: false,
            scripted_cells: ScriptedCells::default(),
            is_parking_forbidden: false,
            lost: LostRequests::default(),
            in_flight: VecDeque::new(),
            last_reply: Instant::now(),
            longest_timeout: None,
            silence_deadline: None,
            driver: Waker::noop().clone(),
            actions: Vec::new(),
            needs_driver: false,
        }
    }

    /// Wakes the driver, so that it carries out these actions and reads the state machine's timeout again.
    pub(super) fn call_driver(&mut self, actions: Vec<Action>) {
        self.actions.extend(actions);
        self.needs_driver = true;
        self.driver.wake_by_ref();
    }

    pub(super) fn link(&self) -> Option<&Arc<Link>> {
        self.socket.as_ref().map(|(link, _)| link)
    }

    pub(super) fn is_current(&self, link: &Arc<Link>) -> bool {
        self.link().is_some_and(|current| Arc::ptr_eq(current, link))
    }

    /// Returns why there is no connection.
    pub(super) fn offline_fault(&self) -> Fault {
        self.node
            .offline_fault()
            .cloned()
            .unwrap_or_else(Fault::connection_ended)
    }

    /// Returns an error if the node is in its restart guard.
    pub(super) fn guard_fault(&self, own_window: Option<Duration>) -> Option<Fault> {
        self.link()?
            .guard_fault(&self.node.eligibility().guard, own_window)
    }

    /// Combines `fault` with the node's restart guard, so that the error tells the whole wait.
    pub(super) fn prefer_guard_fault(&self, fault: Fault, own_window: Option<Duration>) -> Fault {
        if self.node.eligibility().fresh_until.is_none() {
            // No heartbeat has read the guard yet.
            return fault;
        }
        match fault {
            // The guard lasts longer, and may be the reason why the client has not registered.
            Fault::Unregistered | Fault::Unsettled { .. } => self.guard_fault(own_window).unwrap_or(fault),
            // The kind stays, because the advice for a new node is unsafe here.
            Fault::Replaced { remaining } => {
                let guard = self.guard_fault(own_window);
                let guard = guard.and_then(|guard| guard.gives_locks_in());
                Fault::Replaced {
                    remaining: remaining.max(guard.unwrap_or_default()),
                }
            }
            other => other,
        }
    }

    /// Returns whether the caller's own task may write a request, and bypass the queue (T2). A single request
    /// may be in flight meanwhile, so that a release need not wait for a slow node's reply to the acquire,
    /// but not a batch of several.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_batching
            && self.queue.is_empty()
            && self.open_batches == 0
            && self.batches_in_flight() < MIN_BATCHES
    }

    pub(super) fn may_send(&self) -> bool {
        self.open_batches == 0 && self.has_room()
    }

    pub(super) fn has_room(&self) -> bool {
        let in_flight = self.batches_in_flight();
        in_flight < MIN_BATCHES || in_flight < self.round_trips.allowed_batches()
    }

    fn batches_in_flight(&self) -> usize {
        self.in_flight.iter().filter(|sent| sent.ends_batch).count()
    }

    /// Returns a request from the queue, unless nobody needs it to be sent (T3).
    pub(super) fn if_needed(&mut self, request: PendingRequest) -> Option<PendingRequest> {
        if request.is_abandoned() {
            request.cancel();
            return None;
        }
        if !request.is_needless_deletion() {
            return Some(request);
        }
        self.needless.push(request.responder);
        self.driver.wake_by_ref();
        None
    }

    pub(super) fn enqueue(&mut self, request: PendingRequest) {
        // While a node hangs, callers time out and leave their requests behind. Pruning bounds the queue's memory. In a mere
        // burst it would find nothing, and miss the processor's cache for each request.
        let is_stale = |oldest: &PendingRequest| {
            oldest.is_abandoned() || oldest.responder.made + oldest.timeout() <= request.responder.made
        };
        if self.queue.len() >= self.prune_at && self.queue.front().is_some_and(is_stale) {
            let queue = std::mem::take(&mut self.queue);
            self.queue = queue
                .into_iter()
                .filter_map(|request| self.if_needed(request))
                .collect();
            self.prune_at = MIN_PRUNE_LENGTH.max(2 * self.queue.len());
        }
        self.queue.push_back(request);
        // For a longer queue, the driver has been woken already, or will be woken by a reply.
        if self.queue.len() == 1 && self.may_send() {
            self.driver.wake_by_ref();
        }
    }

    /// Writes commands past the queue, and returns the receivers of their replies. If `link` was replaced, the receivers fail.
    pub(super) fn send_commands(
        &mut self,
        link: &Arc<Link>,
        commands: &[BytesMut],
    ) -> Vec<oneshot::Receiver<Result<Value, Fault>>> {
        let now = Instant::now();
        let mut receivers = Vec::with_capacity(commands.len());
        for command in commands {
            let (sender, receiver) = oneshot::channel();
            receivers.push(receiver);
            if let Some((current, writer)) = &mut self.socket
                && Arc::ptr_eq(current, link)
            {
                writer.next_commands(1).extend_from_slice(command);
                self.track(InFlight::new(Sent::Command(sender), 1, false, (now, 0)));
            }
        }
        self.flush();
        receivers
    }

    /// Records a call or command as in flight, and wakes the driver if its timer would miss the overdue reply.
    pub(super) fn track(&mut self, mut sent: InFlight) {
        let due = sent.sent + sent.max_silence;
        if self.silence_deadline.is_none_or(|armed| due < armed) {
            self.driver.wake_by_ref();
        }
        self.flight.requests += sent.own.requests;
        self.flight.admitted += sent.own.admitted;
        sent.with_earlier = self.flight;
        if let Some(since) = self.silent_since() {
            sent.prior_silence = sent.sent.saturating_duration_since(since);
        }
        self.in_flight.push_back(sent);
    }

    /// Learns from the reply to a call that has just left `in_flight`.
    pub(super) fn record_reply(&mut self, call: &InFlight, now: Instant) {
        self.flight.requests -= call.own.requests;
        self.flight.admitted -= call.own.admitted;
        self.round_trips.observe(now - call.sent);
        self.limit.observe(
            now - call.sent,
            call.prior_silence,
            call.with_earlier,
            call.timeout,
        );
        if let Some(waker) = self.awaits_room.take() {
            waker.wake();
        }
    }

    /// Returns how many requests may be queued or in flight. A few batches beyond the latency's keep the connection busy. More would
    /// only wait, and spread the client's work over more memory (O6).
    pub(super) fn capacity(&self) -> usize {
        let batches = self
            .round_trips
            .allowed_batches()
            .min(batches_for(self.limit.base()));
        self.limit.get().min((batches + MIN_BATCHES) * MAX_BATCH_SIZE)
    }

    /// Returns when a reply becomes overdue, or `None` if nothing is in flight. Any reply restarts the wait (T4).
    pub(super) fn overdue_at(&self) -> Option<Instant> {
        self.in_flight
            .iter()
            .map(|sent| self.last_reply.max(sent.sent) + sent.max_silence)
            .min()
    }

    /// Returns until when a silent server may only be slow. After a `heartbeat_period` of silence, its votes would not count anyway (M3).
    pub(super) fn reply_awaited_until(&self, heartbeat_period: Duration) -> Option<Instant> {
        Some(self.silent_since()? + heartbeat_period.min(self.longest_timeout.unwrap_or(Duration::MAX)))
    }

    /// Returns since when the next reply has been awaited, or `None` if nothing is in flight.
    fn silent_since(&self) -> Option<Instant> {
        Some(self.last_reply.max(self.in_flight.front()?.sent))
    }

    /// Writes as much as the socket accepts without blocking. The driver's task writes the rest.
    pub(super) fn flush(&mut self) {
        if let Some((_, writer)) = &mut self.socket
            && !writer.is_flushed()
            && let Poll::Ready(Err(fault)) = writer.poll_flush(&mut Context::from_waker(&self.driver))
        {
            self.write_error = Some(fault);
            self.driver.wake_by_ref();
        }
    }
}
