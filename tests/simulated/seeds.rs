//! Runs a simulation for many seeds, as the environment says.
//!
//! | variable | |
//! |---|---|
//! | `QUORLOCK_SIM_SECONDS` | for so long |
//! | `QUORLOCK_SIM_FIRST`, `QUORLOCK_SIM_SEEDS` | from this seed on; the seeds below this one |

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};
use std::{env, thread};

const MOST_THREADS: usize = 2;
const MOST_FAILURES: usize = 10;

thread_local! {
    /// `None` outside of runs.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

pub(crate) fn number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")),
    )
}

/// Returns the result of `run`, unless it panics, and all panics. Nothing else would show those of the library's tasks.
pub(crate) fn with_panics<T>(run: impl FnOnce() -> T) -> (Option<T>, Vec<String>) {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| match panics {
                Some(panics) => panics.push(panic.to_string()),
                None => before(panic),
            });
        }));
    });
    PANICS.set(Some(Vec::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    (result.ok(), PANICS.take().unwrap_or_default())
}

/// Checks seeds, and adds up their outcomes. Returns the failures. `count` applies if the environment sets no time and no number.
pub(crate) fn many<T>(
    count: u64,
    check: impl Fn(u64) -> Result<T, String> + Sync,
    add: impl FnMut(T) + Send,
) -> Vec<String> {
    let seconds = number("QUORLOCK_SIM_SECONDS");
    let end = number("QUORLOCK_SIM_SEEDS").unwrap_or(seconds.map_or(count, |_| u64::MAX));
    let time = seconds.map_or(Duration::MAX, Duration::from_secs);
    let next = AtomicU64::new(number("QUORLOCK_SIM_FIRST").unwrap_or(0));
    let (add, failures, started) = (Mutex::new(add), Mutex::new(Vec::new()), Instant::now());
    let worker = || {
        while started.elapsed() < time && failures.lock().unwrap().len() < MOST_FAILURES {
            let seed = next.fetch_add(1, SeqCst);
            if seed >= end {
                break;
            }
            match check(seed) {
                Ok(outcome) => add.lock().unwrap()(outcome),
                Err(failure) => failures.lock().unwrap().push(failure),
            }
        }
    };
    thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, |count| count.get().min(MOST_THREADS));
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let mut told = Instant::now();
        while workers.iter().any(|worker| !worker.is_finished()) {
            thread::park_timeout(Duration::from_millis(20));
            if told.elapsed() >= Duration::from_secs(5) {
                told = Instant::now();
                println!(
                    "{:>4} s: {} seeds",
                    started.elapsed().as_secs(),
                    next.load(SeqCst)
                );
            }
        }
    });
    failures.into_inner().unwrap()
}
