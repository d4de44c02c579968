//! Runs a simulation for many seeds in parallel. Environment variables select the seeds.
//!
//! | variable | |
//! |---|---|
//! | `QUORLOCK_SIM_SECONDS` | run seeds for this many seconds |
//! | `QUORLOCK_SIM_FIRST`, `QUORLOCK_SIM_SEEDS` | the first seed, and the seed at which to stop |

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{env, iter, thread};

const MAX_THREADS: usize = 2;
const MAX_FAILURES: usize = 10;

/// Returns the value of a numeric environment variable, if it is set.
pub(crate) fn number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")),
    )
}

/// Returns the first `few` seeds, or in a thorough pass the rest of `all`. The environment may ask for others.
pub(crate) fn selected(few: u64, all: u64) -> Range<u64> {
    let end = number("QUORLOCK_SIM_SEEDS").or(number("QUORLOCK_SIM_SECONDS").map(|_| u64::MAX));
    match end {
        Some(end) => number("QUORLOCK_SIM_FIRST").unwrap_or(0)..end,
        None if common::is_thorough() => few..all,
        None => 0..few,
    }
}

/// Calls `check` for each seed until the time is over, and passes each successful outcome to `add`. Returns the failures.
pub(crate) fn many<T>(
    seeds: Range<u64>,
    check: impl Fn(u64) -> Result<T, String> + Sync,
    add: impl FnMut(T) + Send,
) -> Vec<String> {
    let time = number("QUORLOCK_SIM_SECONDS").map_or(Duration::MAX, Duration::from_secs);
    let next = AtomicU64::new(seeds.start);
    let (add, failures, started) = (Mutex::new(add), Mutex::new(Vec::new()), Instant::now());
    let worker = || {
        while started.elapsed() < time && failures.lock().unwrap().len() < MAX_FAILURES {
            let seed = next.fetch_add(1, SeqCst);
            if seed >= seeds.end {
                break;
            }
            match check(seed) {
                Ok(outcome) => add.lock().unwrap()(outcome),
                Err(failure) => failures.lock().unwrap().push(failure),
            }
        }
    };
    thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS));
        // The channel disconnects when the last worker ends.
        let (running, ended) = mpsc::channel::<()>();
        for running in iter::repeat_n(running, threads) {
            scope.spawn(move || {
                worker();
                drop(running);
            });
        }
        while ended.recv_timeout(Duration::from_secs(5)) == Err(RecvTimeoutError::Timeout) {
            println!(
                "{:>4} s: {} seeds",
                started.elapsed().as_secs(),
                next.load(SeqCst)
            );
        }
    });
    failures.into_inner().unwrap()
}
