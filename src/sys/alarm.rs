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
    /// Wakes the thread when a new timer is due before all others.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The wakers by deadline. The number distinguishes timers with the same deadline.
    due: BTreeMap<(Instant, u64), Waker>,
    has_thread: bool,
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
        state.due.insert((self.at, number), waker.clone());
        let is_first = state.due.keys().next() == Some(&(self.at, number));
        if !state.has_thread {
            let thread = std::thread::Builder::new().name("quorlock-timers".to_owned());
            state.has_thread = thread
                .spawn(|| reports::without_waiting(run_timer_thread))
                .is_ok();
        } else if is_first {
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
        let now = Instant::now();
        if let Some(first) = state.due.first_entry().filter(|first| first.key().0 <= now) {
            let waker = first.remove();
            drop(state);
            // This may wake the program's tasks, and a panic of their executor must not end all timers.
            let _ = catch_unwind(|| waker.wake());
            state = lock(&timers.state);
            continue;
        }
        let first = state.due.keys().next().map(|(at, _)| *at - now);
        let (next, waited) = timers
            .changed
            .wait_timeout(state, first.unwrap_or(IDLE_TIMEOUT))
            .unwrap_or_else(PoisonError::into_inner);
        state = next;
        if first.is_none() && waited.timed_out() && state.due.is_empty() {
            state.has_thread = false;
            return;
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
