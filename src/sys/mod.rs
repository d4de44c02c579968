//! Thin wrappers around the operating system and the async runtime. Nothing here makes decisions about locks or nodes.
//!
//! * `alarm.rs`: timers on a thread, which need no runtime.
//! * `changes.rs`: a counter that tasks can wait on.
//! * `clock.rs`: the clock for lease deadlines, which keeps running while the machine is suspended.
//! * `coop.rs`: lets other tasks run beside a loop of calls that never wait.
//! * `deferred.rs`: starts tasks later, because most are cancelled before they have work.
//! * `fork.rs`: tells a forked child from its parent.
//! * `heap.rs`: boxes a large future without copying it.
//! * `host.rs`: random IDs, the wall clock and the process ID, which a simulation can replace.
//! * `join.rs`: awaits a list of futures.
//! * `log.rs`, `metrics.rs`, `spans.rs`: the library's log lines, metrics and tracing spans.
//! * `mutex.rs`: locking that ignores poisoning.
//! * `reports.rs`: decides on which thread the user's log subscriber and metrics recorder run.
//! * `running_calls.rs`: futures that a shutdown can cancel from outside.
//! * `runtime.rs`: a handle to the client's tokio runtime.
//! * `slabs.rs`: frees a slab's memory after a burst.
//! * `supervisor.rs`: keeps the client's tasks running beside blocked workers.
//! * `suspension.rs`: measures how long the machine was suspended.
//! * `text.rs`: shortens oversized input for error messages.
//! * `timer.rs`: timers that also work outside that runtime.

mod alarm;
pub(crate) mod changes;
pub(crate) mod clock;
pub(crate) mod coop;
pub(crate) mod deferred;
pub(crate) mod fork;
pub(crate) mod heap;
pub(crate) mod host;
pub(crate) mod join;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod mutex;
pub(crate) mod reports;
pub(crate) mod running_calls;
pub(crate) mod runtime;
pub(crate) mod slabs;
pub(crate) mod spans;
pub(crate) mod supervisor;
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
mod suspension;
pub(crate) mod text;
pub(crate) mod timer;

use std::time::Duration;

/// Returns a duration in whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a duration in whole microseconds, the unit of the servers' clocks, saturating at `i64::MAX`.
pub(crate) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
