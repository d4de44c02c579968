//! One call that finds no room: it is shed at once (O5), or waits until it is admitted or its time is up (O4).

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::time::Instant;

use super::backlog::{AdmissionState, Lane, Place};
use super::shedding::{self, Rule, Situation};
use super::{Admission, AdmissionControl, Demand, LONGEST_BURST, Shed, TOLERANCE, record_shed};
use crate::sys::metrics::GaugeGuard;
use crate::sys::mutex::lock;
use crate::sys::runtime::WORKER_QUEUE;
use crate::sys::timer::Timer;

/// The bounds of the time between two looks at the nodes, by a call whose time is up.
const MIN_VERDICT_DELAY: Duration = Duration::from_millis(10);
const MAX_VERDICT_DELAY: Duration = Duration::from_millis(500);
/// A task that still waits after so many new calls is probably in the global queue (T7).
const ARRIVALS_PER_CHECK: u64 = WORKER_QUEUE as u64;

impl AdmissionControl {
    /// Waits until the call is admitted. Fails at once if that wait would be in vain, or too many calls wait (O5). Cancel safe.
    pub(crate) async fn admit(self: &Arc<Self>, demand: Demand) -> Result<Admission, Shed> {
        if let Some(admission) = self.try_admit(demand.requests) {
            return Ok(admission);
        }
        let call = poll_fn(|cx| Poll::Ready(self.join(demand, cx.waker()))).await?;
        call.await
    }

    /// Gives a call of this `task` a place in the backlog, or sheds the call at once (O5).
    pub(crate) fn join(self: &Arc<Self>, demand: Demand, task: &Waker) -> Result<WaitingCall, Shed> {
        let now = Instant::now();
        let mut state = lock(&self.state);
        state.arrivals += 1;
        if state.arrivals.is_multiple_of(ARRIVALS_PER_CHECK) {
            drop(state);
            self.runtime.hurry_supervised();
            state = lock(&self.state);
        }
        // The driver may itself be held up in the runtime's queue.
        if state.flood.is_outdated(now) {
            self.look_for_room(&mut state, None, now);
        }
        let shed = demand.shed_by(state.room);
        let backlog_began = state.start_of_backlog();
        let waiting = state.backlog.waiting_in(demand.lane);
        let found = Situation {
            room: state.room,
            is_full: state.counted >= self.max_waiting,
            is_flooded: state.flood.exceeds_bound(),
            asks_again: state
                .last_refused
                .as_ref()
                .is_some_and(|last| last.will_wake(task)),
            backlog_age: now - backlog_began,
            is_lane_long: shedding::is_long(waiting),
            turn: state.forecast.next_turn(demand.lane, waiting, now),
            gives_up_at: state.gives_up_at(&demand),
        };
        if let Some(rule) = shedding::decide(&demand, &found) {
            // A waker may own its task, so it is dropped after the mutex is released.
            let _earlier = match rule {
                Rule::Bound => None,
                Rule::Flood | Rule::Forecast => state.last_refused.replace(task.clone()),
            };
            return Err(record_shed(state, shed, now));
        }
        state.counted += usize::from(demand.counts_towards_bound());
        state.new_acquires += usize::from(demand.lane == Lane::NewAcquires);
        state.forecast.joined(demand.lane, found.turn, found.gives_up_at);
        let end_of_burst = backlog_began + LONGEST_BURST.min(demand.request_timeout);
        // Nodes that grant no locks serve no burst either.
        let shed_at = match shed {
            Shed::Overload => demand.until().map(|until| until.max(end_of_burst)),
            Shed::Outage => demand.until(),
        };
        let place = state.backlog.new_place(demand.started);
        self.enqueue(state, &demand, place, Waker::noop());
        Ok(WaitingCall {
            control: self.clone(),
            demand,
            place,
            timer: shed_at.map(|time| Box::pin(Timer::at(time))),
            time_up: None,
            _gauge: GaugeGuard::awaiting_admission(),
        })
    }
}

/// A call's place in the backlog, and the future of its admission. Dropping it gives the place up.
pub(crate) struct WaitingCall {
    control: Arc<AdmissionControl>,
    demand: Demand,
    place: Place,
    /// Boxed, because tokio's timer nests too deeply for the callers' futures.
    timer: Option<Pin<Box<Timer>>>,
    /// When the timer has fired first.
    time_up: Option<Instant>,
    _gauge: GaugeGuard,
}

impl WaitingCall {
    pub(crate) fn started(&self) -> Instant {
        self.demand.started
    }

    /// Decides about a call whose time is up. Only a further reply tells busy nodes from nodes that hang (O4).
    ///
    /// The call is shed if a quorum replies once more, and still leaves no room. If the nodes go down, stay silent for a request timeout,
    /// or grant no locks, the call reports that outage.
    fn verdict(&self, time_up: Instant) -> Option<Result<Admission, Shed>> {
        let is_last_look = time_up.elapsed() >= self.demand.request_timeout;
        let state = lock(&self.control.state);
        // The driver's latest look is old if the driver waits for its turn on the runtime.
        let room = if is_last_look {
            self.control.room(None)
        } else {
            state.room
        };
        let shed = match room.quorum_replied {
            // Without connections, the call fails at once, or waits for them (D3).
            None => return Some(Ok(Admission(()))),
            Some(replied) if replied >= time_up => self.demand.shed_by(room),
            Some(_) if !is_last_look => return None,
            // Nodes with room are silent because this client is too busy to ask them.
            Some(_) if room.requests > 0 && !room.is_stalled => self.demand.shed_by(room),
            Some(_) => Shed::Outage,
        };
        Some(Err(record_shed(state, shed, Instant::now())))
    }

    fn poll_admission(&self, waker: &Waker) -> Poll<()> {
        let mut state = lock(&self.control.state);
        match state.backlog.poll(self.demand.lane, self.place, waker) {
            _ if state.has_ended => Poll::Ready(()),
            AdmissionState::Admitted => Poll::Ready(()),
            AdmissionState::Asleep => Poll::Pending,
            // Without the tolerance, a task on a slow executor would miss every offer.
            AdmissionState::MissedOffer if self.control.room(None).requests > -TOLERANCE => Poll::Ready(()),
            AdmissionState::MissedOffer => {
                self.control.enqueue(state, &self.demand, self.place, waker);
                Poll::Pending
            }
        }
    }
}

impl Future for WaitingCall {
    type Output = Result<Admission, Shed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        while this.poll_admission(cx.waker()).is_pending() {
            let Some(timer) = &mut this.timer else {
                return Poll::Pending;
            };
            ready!(timer.as_mut().poll(&this.control.runtime, cx));
            if let Some(verdict) = this.time_up.and_then(|time_up| this.verdict(time_up)) {
                return Poll::Ready(verdict);
            }
            let overdue = this.time_up.get_or_insert_with(Instant::now).elapsed();
            let next_look = Instant::now() + (overdue / 2).clamp(MIN_VERDICT_DELAY, MAX_VERDICT_DELAY);
            this.timer = Some(Box::pin(Timer::at(next_look)));
        }
        Poll::Ready(Ok(Admission(())))
    }
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        let mut state = lock(&self.control.state);
        let is_outage = state.room.is_stalled || self.demand.shed_by(state.room) == Shed::Outage;
        state
            .backlog
            .remove(self.demand.lane, self.place, is_outage, Instant::now());
        state.counted -= usize::from(self.demand.counts_towards_bound());
        state.new_acquires -= usize::from(self.demand.lane == Lane::NewAcquires);
        // The admitted calls may have sent nothing, so that no reply wakes the driver.
        let driver = state
            .driver
            .as_ref()
            .filter(|_| !state.backlog.has_offers())
            .cloned();
        drop(state);
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::sys::runtime::Runtime;
    use crate::testing::simulation::adapter::node_set;

    /// On a flooded runtime, a call that was woken can wait long for its poll (O8).
    #[tokio::test]
    async fn a_new_acquire_counts_as_waiting_until_its_task_has_run() {
        let runtime = Runtime::current().unwrap();
        let set = node_set(Vec::new(), Arc::new(Vec::new()), runtime.clone());
        let control = AdmissionControl::new(Arc::new(set), runtime, CancellationToken::new(), 10);
        let calls = [Lane::NewAcquires, Lane::Waiters, Lane::Reads].map(|lane| {
            let demand = Demand {
                lane,
                requests: 1,
                started: Instant::now(),
                limit: None,
                keeps_place: false,
                has_had_turn: false,
                request_timeout: Duration::from_secs(1),
            };
            control.join(demand, Waker::noop()).unwrap()
        });
        let woken = lock(&control.state).backlog.offer(3, Instant::now());
        assert_eq!((woken.len(), lock(&control.state).new_acquires), (3, 1));
        for call in calls {
            assert!(call.await.is_ok());
        }
        assert_eq!(lock(&control.state).new_acquires, 0);
    }
}
