//! Admits new acquires and reads as fast as the nodes serve them, and sheds the calls whose time runs out (O1 to O5).
//!
//! An admitted call holds nothing: its requests take up the room, until the nodes have replied. So the call must send them before it
//! awaits anything else. A background task, the *driver*, hands out the room. It runs only while calls wait.
//!
//! | file | job |
//! |---|---|
//! | `backlog.rs` | the order of the calls that wait |
//! | `flood.rs` | admits fewer calls while the runtime is behind with its tasks |
//! | `forecast.rs` | whether a call would be admitted in time |
//! | `room.rs` | how many more requests the nodes can take |
//! | `shedding.rs` | whether a call is shed at once |
//! | `waiting.rs` | the wait of one call, and whether it is shed when its time is up |

mod backlog;
mod flood;
mod forecast;
mod room;
pub(crate) mod shedding;
pub(crate) mod waiting;

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::voters::set::NodeSet;
use crate::protocol::load_limit::MIN_LIMIT;
use crate::sys::log;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
pub(crate) use backlog::Lane;
use backlog::{Backlog, OFFER_LIFE, Place, Sleeper};
use flood::Flood;
use forecast::Forecast;
use room::Room;

/// How many requests are admitted after one look at the nodes, and so by how many the nodes' limits may be exceeded.
const TOLERANCE: isize = MIN_LIMIT as isize;
/// A backlog that is younger may be a burst, so no call's time runs out in it, and the forecast sheds none.
const LONGEST_BURST: Duration = Duration::from_secs(2);
/// If no call has waited for this long, the nodes have caught up, and the next backlog may be a burst again.
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);
/// An episode of overload has ended when no call was shed for this long.
const END_OF_EPISODE: Duration = Duration::from_secs(30);

/// What a call asks for.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) lane: Lane,
    /// How many requests the call sends to each node.
    pub(crate) requests: u16,
    /// Orders the calls of a lane.
    pub(crate) started: Instant,
    /// How long after `started` the call may wait. `None` for a call that is never shed.
    pub(crate) limit: Option<Duration>,
    /// Whether the call is never passed over (O7).
    pub(crate) keeps_place: bool,
    /// Whether the call was admitted before. It then returns to the front of its lane, so no forecast sheds it (O5).
    pub(crate) has_had_turn: bool,
    pub(crate) request_timeout: Duration,
}

impl Demand {
    fn shed_by(&self, room: Room) -> Shed {
        if room.grants_locks || self.lane == Lane::Reads {
            Shed::Overload
        } else {
            Shed::Outage
        }
    }

    fn within(&self) -> Duration {
        self.limit.unwrap_or(Duration::MAX)
    }

    fn until(&self) -> Option<Instant> {
        Some(self.started + self.limit?)
    }

    fn counts_towards_bound(&self) -> bool {
        self.limit.is_some() && self.lane != Lane::Waiters
    }
}

/// The right to send one attempt or read.
pub(crate) struct Admission(());

impl Admission {
    /// The further steps of an attempt, such as the retries of a split vote, do not wait again (O1).
    pub(crate) fn for_further_step() -> Admission {
        Admission(())
    }
}

/// Why a call was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shed {
    Overload,
    /// The nodes have no room, and they also hang or grant no locks.
    Outage,
}

/// Admits the calls for one node set.
pub(crate) struct AdmissionControl {
    set: Arc<NodeSet>,
    runtime: Runtime,
    closed: CancellationToken,
    max_waiting: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    backlog: Backlog,
    /// The waiting calls that count towards the bound.
    counted: usize,
    /// The new acquires that wait. Like `counted`, this includes the calls that were woken and have not run
    /// yet, or it could never reach a small `max_waiting` on a flooded runtime.
    new_acquires: usize,
    forecast: Forecast,
    flood: Flood,
    /// How many calls have found no room.
    arrivals: u64,
    /// The task whose call was shed last, for the forecast or for a flood.
    last_refused: Option<Waker>,
    /// How many requests may be admitted before the next look at the nodes.
    credit: isize,
    /// `None` while no driver runs.
    driver: Option<Waker>,
    /// As of the time when room was last handed out.
    room: Room,
    last_shed: Option<Instant>,
    backlog_began: Option<Instant>,
    backlog_ended: Option<Instant>,
    /// Set once the client or its runtime has ended. Every call is admitted then, and finds that out for itself.
    has_ended: bool,
}

impl State {
    fn count_admissions(&mut self, calls: usize) {
        self.forecast.count_admissions(calls);
        self.flood.count_admissions(calls);
    }

    /// Returns when the backlog began that a call joins now. Shedding can empty the backlog of an overload that goes on.
    fn start_of_backlog(&mut self) -> Instant {
        let is_older = |time: Option<Instant>, age| time.is_none_or(|time| time.elapsed() >= age);
        let has_paused = self.driver.is_none() && is_older(self.backlog_ended, SHORTEST_PAUSE);
        if self.backlog.is_empty() && (has_paused || is_older(self.last_shed, LONGEST_BURST)) {
            self.backlog_began = None;
        }
        *self.backlog_began.get_or_insert_with(Instant::now)
    }

    /// Returns when a call leaves without an admission: at its limit, or when its caller is expected to cancel it (O7).
    fn gives_up_at(&self, demand: &Demand) -> Option<Instant> {
        let until = demand.until()?;
        Some(match self.backlog.patience(demand.lane, demand.within()) {
            Some(patience) if !demand.keeps_place => until.min(demand.started + patience),
            _ => until,
        })
    }
}

impl AdmissionControl {
    pub(crate) fn new(
        set: Arc<NodeSet>,
        runtime: Runtime,
        closed: CancellationToken,
        max_waiting: usize,
    ) -> Arc<AdmissionControl> {
        Arc::new(AdmissionControl {
            set,
            runtime,
            closed,
            max_waiting,
            state: Mutex::default(),
        })
    }

    /// Returns the admission control of the same client for another partition.
    pub(crate) fn for_set(&self, set: Arc<NodeSet>) -> Arc<AdmissionControl> {
        AdmissionControl::new(set, self.runtime.clone(), self.closed.clone(), self.max_waiting)
    }

    /// Admits a call with this many requests, if there is room and no other call waits.
    pub(crate) fn try_admit(&self, requests: u16) -> Option<Admission> {
        let mut state = lock(&self.state);
        if state.has_ended || !state.backlog.is_empty() {
            return state.has_ended.then_some(Admission(()));
        }
        if state.credit <= 0 {
            let now = Instant::now();
            state.credit = self.look_for_room(&mut state, None, now).min(TOLERANCE);
            state.forecast.measure(now);
        }
        let has_room = state.credit > 0;
        state.count_admissions(usize::from(has_room));
        state.credit -= requests as isize;
        has_room.then_some(Admission(()))
    }

    /// As [`try_admit`](Self::try_admit), but only if all of the requests fit. For a caller that can ask for
    /// less instead.
    pub(crate) fn try_admit_whole(&self, requests: u16) -> Option<Admission> {
        if self.room(None).requests < requests as isize {
            return None;
        }
        self.try_admit(requests)
    }

    /// Returns whether the calls that wait are held up by busy nodes, as opposed to an outage.
    pub(crate) fn has_quorum_replied_since(&self, time: Instant) -> bool {
        lock(&self.state).room.quorum_replied >= Some(time)
    }

    fn enqueue(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        demand: &Demand,
        place: Place,
        waker: &Waker,
    ) {
        let call = Sleeper {
            requests: demand.requests,
            within: demand.within(),
            keeps_place: demand.keeps_place,
            waker: waker.clone(),
        };
        state.backlog.insert(demand.lane, place, call);
        if state.driver.is_some() {
            return;
        }
        state.driver = Some(Waker::noop().clone());
        // A runtime that has ended drops the driver at once, which needs the mutex.
        drop(state);
        let driver = Driver {
            control: self.clone(),
            is_done: false,
        };
        self.runtime
            .spawn_supervised(self.closed.clone().run_until_cancelled_owned(driver.run()));
    }

    /// Returns how many requests may be admitted now.
    fn look_for_room(&self, state: &mut State, waker: Option<&Waker>, now: Instant) -> isize {
        if state.flood.is_paused(now) {
            return 0;
        }
        state.room = self.room(waker);
        let queue = self.runtime.global_queue();
        state
            .flood
            .usable(state.room, queue, state.new_acquires, self.max_waiting, now)
    }

    fn room(&self, waker: Option<&Waker>) -> Room {
        Room::on(&self.set.current(), waker)
    }
}

/// Warns once in each episode of overload, and returns `shed`.
fn record_shed(mut state: MutexGuard<'_, State>, shed: Shed, now: Instant) -> Shed {
    if shed == Shed::Outage {
        return shed;
    }
    let last_shed = state.last_shed.replace(now);
    drop(state);
    if last_shed.is_none_or(|last| now - last > END_OF_EPISODE) {
        log::warn!(
            target: "quorlock::overload",
            "this client gets more calls than it can pass to its nodes, and sheds the excess; the leases that it holds go first"
        );
    }
    shed
}

/// Hands out room after each reply, until no call waits.
struct Driver {
    control: Arc<AdmissionControl>,
    is_done: bool,
}

impl Driver {
    async fn run(mut self) {
        while !self.is_done {
            let began = Instant::now();
            let handing_out = poll_fn(|cx| self.hand_out_room(cx.waker()));
            match timeout(OFFER_LIFE, handing_out).await {
                Ok(()) => self.is_done = true,
                Err(_) => lock(&self.control.state).backlog.withdraw_offers_made_by(began),
            }
        }
    }

    /// Ready once no call waits.
    fn hand_out_room(&self, waker: &Waker) -> Poll<()> {
        let mut state = lock(&self.control.state);
        if state.backlog.is_empty() {
            state.driver = None;
            state.backlog_ended = Some(Instant::now());
            // A waker may own its task, whose calls need the mutex when they are dropped.
            let _last_refused = state.last_refused.take();
            drop(state);
            return Poll::Ready(());
        }
        let now = Instant::now();
        let room = self.control.look_for_room(&mut state, Some(waker), now);
        state.driver = Some(waker.clone());
        let woken = state.backlog.offer(room, now);
        state.count_admissions(woken.len());
        state.forecast.measure(now);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        Poll::Pending
    }
}

impl Drop for Driver {
    /// Wakes all calls if the client or its runtime has ended.
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        let mut state = lock(&self.control.state);
        state.has_ended = true;
        let _last_refused = state.last_refused.take();
        let woken = state.backlog.offer(isize::MAX, Instant::now());
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }
}
