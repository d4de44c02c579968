//! Does the I/O for a local queue's state machine: holds its mutex, runs its timer, and sends its requests to the nodes.
//!
//! Tasks and subscriptions pass their events to the state machine directly, and the state machine names the task to wake. A background
//! task, the *driver*, owns the timer. It runs only under contention.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::contention::Contention;
use super::id::QueueId;
use super::inbox::Inbox;
use super::queue::{FirstCall, LocalQueue, Message};
use crate::lock::failure::SharedFailure;
use crate::lock::subscription::{Event, Subscription};
use crate::node::{Announcement, QueuePlace};
use crate::protocol::quorum::quorum;
use crate::request::claim::Claim;
use crate::request::cleanup::{Cleanup, can_enter_runtime};
use crate::request::context::{Context, Recurring};
use crate::request::reservation::Reservation;
use crate::request::round::Round;
use crate::request::{Operation, Outcome, Request, WaitersLeft};
use crate::sys::mutex::lock;
use crate::sys::{log, millis};

/// The timeout of the queue's own requests. No caller waits for their replies.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the other nodes to answer such a request, once a quorum has.
const SLOW_NODES_AT_SHUTDOWN: Duration = Duration::from_millis(20);

/// What all queues of a client use.
pub(super) struct QueueServices {
    pub(super) context: Context,
    pub(super) cleanup: Cleanup,
    pub(super) inbox: Arc<Inbox>,
    /// The length of the key prefix, behind which a key has its lock's name.
    pub(super) prefix_len: usize,
    pub(super) contention: Mutex<Contention>,
}

impl QueueServices {
    /// Records the round-trip time to a quorum, unless a refusal has done so already. This cannot wait for a release's reply, because the
    /// code that handles the reply must not call the nodes.
    pub(super) fn init_round_trip(&self) {
        if lock(&self.contention).round_trip.is_none() {
            self.update_round_trip();
        }
    }

    fn update_round_trip(&self) {
        if let Some(round_trip) = self.round_trip_to_quorum() {
            lock(&self.contention).round_trip = Some(round_trip);
        }
    }

    /// Returns the round-trip time of the slowest node in the fastest quorum. `None` if it is known for too few nodes.
    fn round_trip_to_quorum(&self) -> Option<Duration> {
        let nodes = self.context.nodes();
        let mut round_trips = Vec::from_iter(nodes.members().iter().filter_map(|node| node.min_round_trip()));
        round_trips.sort_unstable();
        round_trips.get(quorum(nodes.members().len()) - 1).copied()
    }
}

/// What a queue asks of the registry, which in turn depends on the queues.
pub(super) trait Unregister: Send + Sync {
    fn unregister(&self, id: &QueueId, number: usize);
}

/// Dropping it locks the registry, to remove the queue.
pub(super) struct Registration {
    pub(super) registry: Arc<dyn Unregister>,
    pub(super) id: QueueId,
    pub(super) number: usize,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.unregister(&self.id, self.number);
    }
}

/// A queue that tasks, subscriptions and the driver share.
pub(super) struct SharedQueue {
    pub(super) services: Arc<QueueServices>,
    stage: Mutex<Stage>,
    timer_changed: Notify,
    registration: Registration,
}

#[allow(
    clippy::large_enum_variant,
    reason = "a call that finds its lock free needs no box"
)]
enum Stage {
    FirstCall(FirstCall),
    Queue(Box<State>),
}

impl Stage {
    /// Builds the queue, if that has not happened yet.
    fn state(&mut self) -> &mut State {
        match self {
            Stage::Queue(state) => state,
            Stage::FirstCall(first) => {
                *self = Stage::Queue(State::after(first));
                self.state()
            }
        }
    }
}

pub(super) struct State {
    pub(super) queue: LocalQueue,
    /// The latest failure of any waiter. Other waiters report this failure if they time out just afterwards.
    pub(super) failure: Option<Arc<SharedFailure>>,
    /// The failure to report for waiters that had already timed out when another task's final attempt took the lock, or was shed because
    /// the nodes were overloaded.
    pub(super) failure_for_timed_out: Option<Arc<SharedFailure>>,
    /// When a waiter last got the lock.
    pub(super) last_served: Option<Instant>,
    /// The claim of the head's attempt, while nodes may have parked that attempt for the holder's release to execute (P10).
    pub(super) parked: Option<Box<Claim>>,
    /// Keeps new readers out until a writer gets the lock, or the last writer leaves (B7). It has a mutex of its own, because no request
    /// may be sent under the queue's mutex.
    pub(super) reservation: Option<Arc<Mutex<Reservation>>>,
    /// When the driver wakes. `None` while no driver runs.
    timer: Option<Instant>,
    /// The subscription to the lock's pub/sub channel, which announces the releases of clients that do not use the nodes' queue (W8).
    subscription: Option<Subscription>,
}

impl State {
    fn after(first: &FirstCall) -> Box<State> {
        Box::new(State {
            queue: first.to_queue(),
            failure: None,
            failure_for_timed_out: None,
            last_served: first.served_at(),
            parked: None,
            reservation: None,
            timer: None,
            subscription: None,
        })
    }
}

impl SharedQueue {
    pub(super) fn new(services: Arc<QueueServices>, first: FirstCall, registration: Registration) -> Self {
        SharedQueue {
            services,
            stage: Mutex::new(Stage::FirstCall(first)),
            timer_changed: Notify::new(),
            registration,
        }
    }

    pub(super) fn key(&self) -> &Arc<str> {
        &self.registration.id.key
    }

    /// Subscribes to the client's inbox, and raises the client's estimate of contention, because a waiter has
    /// got these places in the nodes' queues. Call this before the state machine learns of the refusal, so
    /// that the collision is still recognised as new.
    pub(super) fn open_inbox_and_count_collision(&self, places: &[Option<QueuePlace>]) {
        self.services.inbox.keep_open(places);
        self.services.update_round_trip();
        let is_new = !self.read(|state| state.queue.has_seen_others());
        let mut contention = lock(&self.services.contention);
        contention.record_collision(is_new);
        if places.iter().flatten().all(|place| place.ahead > 0) {
            contention.waited_behind_others(self.key());
        }
    }

    pub(super) fn expects_contention(&self) -> bool {
        lock(&self.services.contention).expects_contention(self.key())
    }

    pub(super) fn read<R>(&self, question: impl FnOnce(&State) -> R) -> R {
        question(lock(&self.stage).state())
    }

    /// Passes an event to the first call's notes. If they decline it, or the queue has been built, passes it
    /// to [`update`](Self::update).
    pub(super) fn note_or_update<R>(
        self: &Arc<Self>,
        note: impl FnOnce(&mut FirstCall) -> Option<R>,
        event: impl FnOnce(&mut State, Instant) -> R,
    ) -> R {
        let noted = match &mut *lock(&self.stage) {
            Stage::FirstCall(first) => note(first),
            Stage::Queue(_) => None,
        };
        noted.unwrap_or_else(|| self.update(event))
    }

    /// Passes an event to the state machine, and then carries out its output: sends messages, wakes tasks, and updates the timer and the
    /// subscription.
    pub(super) fn update<R>(self: &Arc<Self>, event: impl FnOnce(&mut State, Instant) -> R) -> R {
        let mut stage = lock(&self.stage);
        let (state, now) = (stage.state(), Instant::now());
        let result = event(state, now);
        self.carry_out(stage, now);
        result
    }

    /// The part of [`update`](Self::update) that is the same for every event, and so is compiled once.
    fn carry_out(self: &Arc<Self>, mut stage: MutexGuard<'_, Stage>, now: Instant) {
        let state = stage.state();
        let (wakers, messages) = state.queue.take_output(now);
        let overload = state.queue.take_overload();
        if state.queue.is_listening() != state.subscription.is_some() {
            state.subscription = state.queue.is_listening().then(|| self.subscribe());
        }
        let armed = state.timer;
        let wanted = match state.queue.next_timeout(now) {
            // Wake the driver so that it exits, because its `Arc` keeps the unused queue alive.
            None if armed.is_some() && state.queue.is_unused() => Some(now),
            wanted => wanted,
        };
        // The timer is only ever moved earlier here. A timer that fires too early costs less than waking the driver for each event.
        let is_sooner = wanted.is_some_and(|at| armed.is_none_or(|armed| at < armed));
        if is_sooner {
            state.timer = wanted;
        }
        let is_parked = state.queue.parking.has_claim;
        let revoked_claim = state.parked.take_if(|_| !is_parked);
        let State {
            queue, reservation, ..
        } = state;
        let ended_reservation = reservation.take_if(|_| queue.is_unused() || queue.is_held_here(now));
        drop(stage);

        // The messages may wake readers, whom the reservation would refuse.
        drop(ended_reservation);
        // Dropping the claim deletes its keys, and restores its entry in the nodes' queues. The messages may change or remove that entry,
        // so they must be sent afterwards.
        drop(revoked_claim);
        for message in messages {
            self.send(message);
        }
        for waker in wakers {
            waker.wake();
        }
        if let Some(patience) = overload {
            self.warn_of_overload(patience, now);
        }
        if is_sooner && armed.is_some() {
            self.timer_changed.notify_one();
        } else if is_sooner {
            // If the client is closed or its runtime has ended, the driver ends at once, and no other driver is started.
            let context = &self.services.context;
            let driver = context
                .closed
                .clone()
                .run_until_cancelled_owned(self.clone().drive());
            context.runtime.spawn(driver);
        }
    }

    /// Logs that the queue passes over calls, unless the client has done so recently for any lock.
    fn warn_of_overload(&self, patience: Duration, now: Instant) {
        let context = &self.services.context;
        if !context.history().mark_due(Recurring::Overload, now) {
            return;
        }
        let resource = self.key()[self.services.prefix_len..].to_owned();
        // The event may come from a destructor, or under a lease's mutex. A subscriber must run in neither place.
        context.runtime.spawn(async move {
            log::warn!(
                target: "quorlock::overload",
                resource,
                cancel_after_ms = millis(patience),
                "callers of this lock cancel after about this time, so younger calls go first"
            );
        });
    }

    /// Runs until the queue needs no timer.
    async fn drive(self: Arc<Self>) {
        let handle_timeout = |state: &mut State, now| {
            state.queue.handle_timeout(now);
            state.timer = state.queue.next_timeout(now);
            state.timer
        };
        while let Some(at) = self.update(handle_timeout) {
            let _ = timeout_at(at, self.timer_changed.notified()).await;
        }
    }

    /// Sends a message to all nodes. A shutdown waits until a quorum has replied, so that an exiting process leaves no entry in the nodes'
    /// queues.
    fn send(self: &Arc<Self>, message: Message) {
        let QueueServices { context, cleanup, .. } = &*self.services;
        if !can_enter_runtime() {
            let (shared, unfinished) = (
                self.clone(),
                cleanup.postpone_finish(&context.nodes(), Instant::now() + REQUEST_TIMEOUT),
            );
            context.runtime.spawn(async move {
                shared.send(message);
                drop(unfinished);
            });
            return;
        }
        let operation = match message {
            Message::ChangeQueue(change) => Operation::ChangeQueue(change),
            Message::Wait(notice) => Operation::Announce(Announcement::Wait(notice)),
        };
        let request = Request::new(self.key().clone(), operation);
        let mut round = Round::start(&context.nodes(), &request, REQUEST_TIMEOUT, context);
        let (shared, unfinished) = (
            self.clone(),
            cleanup.postpone_finish(round.nodes(), round.started + round.timeout),
        );
        context.runtime.spawn(async move {
            round.settle(|tally| tally.responsive().is_some()).await;
            for node in round.asked() {
                if let Some(Outcome::QueueChanged(Some(WaitersLeft { check_after }))) = round.outcome(node) {
                    shared.update(|state, now| state.queue.found_waiters(check_after, now));
                }
            }
            let closed = shared.services.context.closed.clone();
            drop(shared);
            // Dropping the round cancels the requests that are not sent yet.
            closed.run_until_cancelled(round.settle(|_| false)).await;
            let _ = timeout(SLOW_NODES_AT_SHUTDOWN, round.settle(|_| false)).await;
            drop(unfinished);
        });
    }

    /// Subscribes to the lock's channel. No event of the subscription makes the state machine send a message, so a node is never called
    /// from its own callback.
    fn subscribe(self: &Arc<Self>) -> Subscription {
        let shared = Arc::downgrade(self);
        Subscription::open(&self.services.context, self.key().clone(), move |event| {
            let Some(shared) = shared.upgrade() else {
                return;
            };
            shared.update(|state, now| match event {
                Event::Changed => {
                    let has_quorum = state.subscription.as_ref().is_some_and(Subscription::has_quorum);
                    state.queue.channel_changed(has_quorum, now);
                }
                Event::Announced(node, event) => state.queue.heard(node, event, now),
                Event::Woken(..) => {}
            });
        })
    }
}
