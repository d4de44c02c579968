//! Timers that need no runtime. One background thread per process keeps the wakers ordered by deadline and wakes each when due.
//! The thread starts on demand and exits when idle.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::sys::fork::PerProcess;
use crate::sys::mutex::lock;
use crate::sys::reports;

/// The timer thread exits after this long without any timers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

static TIMERS: PerProcess<Timers> = PerProcess::new();
/// Goes on counting in a forked child, so that an inherited alarm cannot cancel a new one.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

#[derive(Default)]
struct Timers {
    state: Mutex<State>,
    /// Wakes the thread when a new timer is due before the thread would wake by itself.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The wakers by deadline. The number distinguishes timers with the same deadline.
    due: BTreeMap<(Instant, u64), Waker>,
    has_thread: bool,
    /// When the sleeping thread wakes by itself. `None` while it is awake, and once it has been notified.
    wakes_at: Option<Instant>,
}

impl State {
    /// Adds a timer. Returns whether the thread must be notified, because it would sleep past the deadline.
    ///
    /// Most timers are cancelled, so a new timer is often the first one, and yet later than `wakes_at`.
    fn add(&mut self, at: Instant, number: u64, waker: Waker) -> bool {
        self.due.insert((at, number), waker);
        self.wakes_at.take_if(|wakes_at| at < *wakes_at).is_some()
    }

    /// Removes the first timer if it is due, and otherwise notes when the thread will wake.
    fn next_step(&mut self, now: Instant) -> Step {
        let wakes_at = match self.due.first_entry() {
            Some(first) if first.key().0 <= now => {
                self.wakes_at = None;
                return Step::Wake(first.remove());
            }
            Some(first) => first.key().0,
            None => now + IDLE_TIMEOUT,
        };
        self.wakes_at = Some(wakes_at);
        Step::Sleep(wakes_at - now)
    }
}

/// What the timer thread does next.
enum Step {
    Wake(Waker),
    Sleep(Duration),
}

/// A timer on the timer thread. Dropping the timer cancels it.
pub(super) struct Alarm {
    at: Instant,
    number: Option<u64>,
}

impl Alarm {
    pub(super) fn at(at: Instant) -> Alarm {
        Alarm { at, number: None }
    }

    /// Returns `Ready` once the alarm is due. Until then, registers the waker.
    pub(super) fn poll(&mut self, waker: &Waker) -> Poll<()> {
        if Instant::now() >= self.at {
            return Poll::Ready(());
        }
        if !self.register(waker) {
            // Ask to be polled again at once, which retries.
            waker.wake_by_ref();
        }
        Poll::Pending
    }

    /// Lets the timer thread wake `waker` when the alarm is due. Returns `false` if that thread cannot be spawned.
    pub(super) fn register(&mut self, waker: &Waker) -> bool {
        let timers = TIMERS.get();
        let mut state = lock(&timers.state);
        let number = *self
            .number
            .get_or_insert_with(|| NEXT_NUMBER.fetch_add(1, Relaxed));
        let must_notify = state.add(self.at, number, waker.clone());
        if !state.has_thread {
            let thread = std::thread::Builder::new().name("quorlock-timers".to_owned());
            state.has_thread = thread
                .spawn(|| reports::without_waiting(run_timer_thread))
                .is_ok();
        } else if must_notify {
            timers.changed.notify_one();
        }
        state.has_thread
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let waker = lock(&TIMERS.get().state).due.remove(&(self.at, number));
            // Drop the waker outside the lock: it may own a task, whose destructor may cancel other timers.
            drop(waker);
        }
    }
}

/// The main function of the timer thread.
fn run_timer_thread() {
    let timers = TIMERS.get();
    let mut state = lock(&timers.state);
    loop {
        match state.next_step(Instant::now()) {
            Step::Wake(waker) => {
                drop(state);
                // This may wake the program's tasks, and a panic of their executor must not end all timers.
                let _ = catch_unwind(|| waker.wake());
                state = lock(&timers.state);
            }
            Step::Sleep(time) => {
                let was_idle = state.due.is_empty();
                let (next, waited) = timers
                    .changed
                    .wait_timeout(state, time)
                    .unwrap_or_else(PoisonError::into_inner);
                state = next;
                if was_idle && waited.timed_out() && state.due.is_empty() {
                    state.has_thread = false;
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::{Arc, mpsc};
    use std::task::Wake;

    use super::*;

    fn sleep(time: Duration) -> impl Future<Output = ()> + Unpin {
        let mut alarm = Alarm::at(Instant::now() + time);
        poll_fn(move |cx| alarm.poll(cx.waker()))
    }

    /// Runs `future` on a runtime without timers.
    fn block_on<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(future)
    }

    /// The timer thread on a simulated clock.
    struct SimulatedThread {
        state: State,
        now: Instant,
        sleeps_until: Instant,
        wakeups: usize,
    }

    impl SimulatedThread {
        fn start() -> SimulatedThread {
            let now = Instant::now();
            let mut thread = SimulatedThread {
                state: State::default(),
                now,
                sleeps_until: now,
                wakeups: 0,
            };
            thread.advance(Duration::ZERO);
            thread
        }

        fn add(&mut self, after: Duration, number: u64) -> (Instant, u64) {
            let at = self.now + after;
            if self.state.add(at, number, Waker::noop().clone()) {
                self.sleeps_until = self.now;
            }
            (at, number)
        }

        /// Lets `time` pass, and asserts that each timer fires exactly at its deadline.
        fn advance(&mut self, time: Duration) {
            let end = self.now + time;
            while self.sleeps_until <= end {
                self.now = self.sleeps_until;
                self.wakeups += 1;
                self.sleeps_until += loop {
                    let first = self.state.due.keys().next().map(|(at, _)| *at);
                    match self.state.next_step(self.now) {
                        Step::Wake(_) => assert_eq!(first, Some(self.now)),
                        Step::Sleep(time) => break time,
                    }
                };
            }
            self.now = end;
            assert!(self.state.due.keys().all(|(at, _)| *at > end), "a timer is late");
        }
    }

    #[test]
    fn no_timer_fires_early_or_late() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut thread = SimulatedThread::start();
            let mut timers = Vec::new();
            for number in 0..200 {
                // Small numbers make equal deadlines likely, and large ones exceed `IDLE_TIMEOUT`.
                let limit = random.choice([3, 100, 20_000]).unwrap();
                let time = Duration::from_millis(random.u64(..limit));
                match random.u8(..3) {
                    0 => timers.push(thread.add(time, number)),
                    1 => drop(timers.pop().map(|timer| thread.state.due.remove(&timer))),
                    _ => thread.advance(time),
                }
            }
            thread.advance(Duration::from_secs(20));
            assert!(thread.state.due.is_empty());
        }
    }

    #[test]
    fn cancelled_timeouts_wake_the_thread_once_in_each_timeout() {
        let mut thread = SimulatedThread::start();
        for number in 0..10_000 {
            let timeout = thread.add(Duration::from_secs(1), number);
            thread.advance(Duration::from_millis(1));
            thread.state.due.remove(&timeout);
        }
        assert!(thread.wakeups <= 12, "{} wakeups in ten seconds", thread.wakeups);
    }

    #[test]
    fn an_earlier_timer_does_not_wait_for_a_later_one() {
        let started = Instant::now();
        block_on(async {
            let mut late = sleep(Duration::from_secs(300));
            assert!(futures_util::poll!(&mut late).is_pending());
            for millis in [0, 2, 1] {
                sleep(Duration::from_millis(millis)).await;
            }
            drop(late);
        });
        assert!(started.elapsed() < Duration::from_secs(300));
    }

    #[test]
    fn a_waker_that_panics_does_not_cost_later_timers() {
        struct Panics;
        impl Wake for Panics {
            fn wake(self: Arc<Self>) {
                panic!("the executor has ended");
            }
        }
        struct Sends(mpsc::Sender<()>);
        impl Wake for Sends {
            fn wake(self: Arc<Self>) {
                self.0.send(()).unwrap();
            }
        }
        let (sender, woken) = mpsc::channel();
        let now = Instant::now();
        let (mut first, mut second) = (Alarm::at(now), Alarm::at(now));
        first.register(&Arc::new(Panics).into());
        second.register(&Arc::new(Sends(sender)).into());
        woken.recv_timeout(Duration::from_secs(30)).unwrap();
    }
}
