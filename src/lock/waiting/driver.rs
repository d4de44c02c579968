//! Connects a queue's state machine with the world: its mutex, its timer, its subscriptions, and the nodes that publish its
//! announcements.
//!
//! Tasks and subscriptions pass their events to the state machine directly, and the state machine names the task to wake. So a release
//! wakes only the next waiter. A background task, the *driver*, owns the timer and the subscriptions. It runs only under contention.

use std::future::pending;
use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::queue::Queue;
use crate::lock::context::Context;
use crate::lock::failure::SharedFailure;
use crate::lock::round::ask;
use crate::node::{Action, Announcement, Listening, Nodes, OwnerToken, ReleaseSink, Request, listen_to_all};
use crate::sys::mutex::lock;

/// The request timeout of an announcement. No caller waits for the reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A queue that tasks, subscriptions and the driver share.
pub(super) struct SharedQueue {
    pub(super) context: Context,
    key: Arc<str>,
    state: Mutex<State>,
    driver_has_work: Notify,
    /// Takes the queue out of the registry when it is dropped.
    _registration: Box<dyn Send + Sync>,
}

pub(super) struct State {
    pub(super) queue: Queue,
    /// The latest failure of any waiter. Others report it if they time out without an attempt of their own.
    pub(super) failure: Option<Arc<SharedFailure>>,
    /// `None` while no driver runs.
    driver: Option<DriverPlan>,
    /// Counts the sets of subscriptions, so that late events of a closed set are ignored.
    generation: u64,
}

/// What the driver is doing while it sleeps.
#[derive(Clone, Copy)]
struct DriverPlan {
    timer: Option<Instant>,
    is_subscribed: bool,
}

/// What an event requires once the mutex is unlocked.
struct Effects {
    wakers: Vec<Waker>,
    /// Each with the numbers of the nodes that publish it, or `None` for all.
    announcements: Vec<(Announcement, Option<Vec<usize>>)>,
    starts_driver: bool,
    wakes_driver: bool,
}

impl SharedQueue {
    pub(super) fn new(
        context: Context,
        key: Arc<str>,
        queue: Queue,
        registration: Box<dyn Send + Sync>,
    ) -> Self {
        SharedQueue {
            context,
            key,
            state: Mutex::new(State {
                queue,
                failure: None,
                driver: None,
                generation: 0,
            }),
            driver_has_work: Notify::new(),
            _registration: registration,
        }
    }

    pub(super) fn read<R>(&self, question: impl FnOnce(&State) -> R) -> R {
        question(&lock(&self.state))
    }

    /// Passes an event to the state machine, and carries out what follows from it.
    pub(super) fn update<R>(self: &Arc<Self>, event: impl FnOnce(&mut State, Instant) -> R) -> R {
        let mut state = lock(&self.state);
        let now = state.read_clock();
        let result = event(&mut state, now);
        let effects = state.effects(now);
        drop(state);
        self.carry_out(effects);
        result
    }

    fn carry_out(self: &Arc<Self>, effects: Effects) {
        for (announcement, chosen) in effects.announcements {
            self.publish(announcement, chosen);
        }
        for waker in effects.wakers {
            waker.wake();
        }
        if effects.starts_driver {
            let driver = self.clone().drive();
            // If the manager is closed or its runtime has ended, the task ends at once, and no other one is started.
            let closed = self.context.closed.clone();
            self.context
                .runtime
                .spawn(closed.run_until_cancelled_owned(driver));
        } else if effects.wakes_driver {
            self.driver_has_work.notify_one();
        }
    }

    fn publish(&self, announcement: Announcement, chosen: Option<Vec<usize>>) {
        let (context, nodes) = (&self.context, self.context.nodes());
        // An announcement concerns no lease.
        let request = Request::new(
            self.key.clone(),
            OwnerToken::from(0),
            Action::Announce(announcement),
        );
        let members = nodes
            .lists()
            .members()
            .filter(|node| chosen.as_ref().is_none_or(|chosen| chosen.contains(node)));
        let calls = members.map(|node| ask(&nodes, node, request.clone(), REQUEST_TIMEOUT, context));
        context.in_background(REQUEST_TIMEOUT, join_all(calls));
    }

    /// Runs until the queue is idle.
    async fn drive(self: Arc<Self>) {
        let mut subscribed: Option<(Nodes, Vec<Listening>)> = None;
        while let Some(plan) = self.handle_timeout() {
            let is_outdated = |(nodes, _): &(Nodes, _)| nodes.version() != self.context.set.version();
            if !plan.is_subscribed {
                subscribed = None;
            } else if subscribed.as_ref().is_none_or(is_outdated) {
                subscribed = Some(self.subscribe());
            }
            let timer = async {
                match plan.timer {
                    Some(at) => sleep_until(at).await,
                    None => pending().await,
                }
            };
            // The holder may release the lock on other nodes than this queue listens to.
            let nodes_changed = async {
                match &subscribed {
                    Some((nodes, _)) => self.context.set.changed_since(nodes).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.driver_has_work.notified() => {}
                () = timer => {}
                () = nodes_changed => {}
            }
        }
    }

    /// Returns what the driver does next. `None` if it ends.
    fn handle_timeout(self: &Arc<Self>) -> Option<DriverPlan> {
        let mut state = lock(&self.state);
        let now = state.read_clock();
        state.queue.handle_timeout(now);
        let (wakers, timer) = state.queue.take_wake_ups(now);
        let is_subscribed = state.queue.wants_subscriptions();
        let plan = (!state.queue.is_idle()).then_some(DriverPlan { timer, is_subscribed });
        state.driver = plan;
        let effects = Effects {
            wakers,
            announcements: state.take_announcements(now),
            starts_driver: false,
            wakes_driver: false,
        };
        drop(state);
        self.carry_out(effects);
        plan
    }

    fn subscribe(self: &Arc<Self>) -> (Nodes, Vec<Listening>) {
        let nodes = self.context.nodes();
        let generation = self.update(|state, now| {
            state.queue.subscribing(nodes.members().len(), now);
            state.generation += 1;
            state.generation
        });
        let sink = Sink {
            queue: Arc::downgrade(self),
            generation,
        };
        let subscriptions = listen_to_all(&nodes, &self.key, Arc::new(sink));
        (nodes, subscriptions)
    }
}

impl State {
    /// Returns the time of the next event, and tells the state machine if its timer should have fired by then.
    fn read_clock(&mut self) -> Instant {
        let now = Instant::now();
        if let Some(due) = self.driver.and_then(|plan| plan.timer) {
            self.queue.timer_is_late(due, now);
        }
        now
    }

    fn take_announcements(&mut self, now: Instant) -> Vec<(Announcement, Option<Vec<usize>>)> {
        let announcements = self.queue.take_announcements().into_iter();
        announcements
            .map(|announcement| match announcement {
                Announcement::Status(_) => (announcement, self.queue.nodes_for_status(now)),
                _ => (announcement, None),
            })
            .collect()
    }

    fn effects(&mut self, now: Instant) -> Effects {
        let (wakers, timer) = self.queue.take_wake_ups(now);
        let is_subscribed = self.queue.wants_subscriptions();
        let starts_driver = self.driver.is_none() && (timer.is_some() || is_subscribed);
        // A timer that fires too early costs less than a wake-up of the driver for each event.
        let wakes_driver = self.driver.is_some_and(|plan| {
            let is_sooner = timer.is_some_and(|at| plan.timer.is_none_or(|armed| at < armed));
            is_sooner || plan.is_subscribed != is_subscribed || self.queue.is_idle()
        });
        if starts_driver || wakes_driver {
            self.driver = Some(DriverPlan { timer, is_subscribed });
        }
        Effects {
            wakers,
            announcements: self.take_announcements(now),
            starts_driver,
            wakes_driver,
        }
    }
}

/// Receives the events of one set of subscriptions. None of them makes the state machine publish, so a node is never called
/// from its own callback.
struct Sink {
    queue: Weak<SharedQueue>,
    generation: u64,
}

impl Sink {
    fn update(&self, event: impl FnOnce(&mut Queue, Instant)) {
        let Some(shared) = self.queue.upgrade() else {
            return;
        };
        shared.update(|state, now| {
            if state.generation == self.generation {
                event(&mut state.queue, now);
            }
        });
    }
}

impl ReleaseSink for Sink {
    fn set_subscribed(&self, node: usize, is_subscribed: bool) {
        self.update(|queue, now| queue.set_subscribed(node, is_subscribed, now));
    }

    fn announced(&self, node: usize, announcement: Announcement) {
        self.update(|queue, now| queue.heard(node, announcement, now));
    }
}
