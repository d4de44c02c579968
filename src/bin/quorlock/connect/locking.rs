//! Applies the options for acquiring a lock: times, waits and names.

use std::time::Duration;

use quorlock::{LockRequest, Redlock, RedlockBuilder};

use super::nodes;
use crate::args::{LockTimes, Locking, Nodes, Wait};
use crate::exit::{self, Failure};
use crate::output::event::{Event, Weight};
use crate::output::report::Report;

/// The guard window of clients that set none.
pub(crate) const USUAL_WINDOW: Duration = Duration::from_secs(30);

/// `--wait forever` outlasts an outage of a TTL, and of this time at least, as the library's acquire does.
const SHORTEST_OUTAGE: Duration = Duration::from_secs(10);

/// How long a command waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// For the lock. `None`: a single attempt.
    pub(crate) wait: Option<Wait>,
    /// For the restart guard, before `wait` begins. `None`: the guard counts as a part of `wait`.
    pub(crate) guard: Option<Wait>,
}

/// Returns a builder for a client that acquires `resource`. `name` is its default name.
pub(crate) fn builder(
    nodes: &Nodes,
    urls: &[String],
    resource: &str,
    lock: &Locking,
    name: String,
) -> Result<RedlockBuilder, Failure> {
    let outage = match lock.wait {
        _ if lock.no_wait || !lock.is_wait_given => Duration::ZERO,
        Wait::Within(limit) => limit,
        Wait::Forever => lock.times.ttl.max(SHORTEST_OUTAGE),
    };
    let builder = nodes::builder(nodes, urls)?
        .for_resources([resource])
        .connect_within(outage)
        .fail_when_refused(fails_when_refused(lock))
        .name(lock.name.clone().unwrap_or(name))
        .fencing(!lock.no_fencing)
        .key_prefix(&lock.key_prefix);
    Ok(with_times(builder, &lock.times))
}

/// Returns whether the user has asked for a single attempt, and has allowed no time for nodes that are restarting.
fn fails_when_refused(lock: &Locking) -> bool {
    wait(lock).wait.is_none() && !lock.is_connect_timeout_given && lock.guard_wait.is_none()
}

pub(crate) fn with_times(mut builder: RedlockBuilder, times: &LockTimes) -> RedlockBuilder {
    builder = builder.accept_eviction(times.accept_eviction);
    if times.is_ttl_fixed() {
        builder = builder.ttl(times.ttl);
    }
    if let Some(window) = times.guard_window {
        builder = builder.guard_window(window);
    }
    if let Some(retention) = times.counter_retention {
        builder = builder.counter_retention(retention);
    }
    builder
}

/// Returns the request for the lock, a reader's part of it, or a permit.
pub(crate) fn request(redlock: &Redlock, resource: &str, lock: &Locking) -> LockRequest {
    match lock.permits {
        Some(permits) => redlock.semaphore(resource, permits),
        None if lock.shared => redlock.lock(resource).shared(),
        None => redlock.lock(resource),
    }
}

/// Checks what can be checked before connecting.
pub(crate) fn check(resource: &str, lock: &Locking) -> Result<(), Failure> {
    let builder = Redlock::builder().key_prefix(&lock.key_prefix);
    builder.check_resource(resource).map_err(Failure::usage)
}

/// Warns of a guard window that has no effect, or is too short for other clients. A `stored` window applies to all clients.
pub(crate) fn check_window(stored: Option<Duration>, times: &LockTimes, is_guarded: bool, report: &Report) {
    if stored.is_some() {
        return;
    }
    let shown = humantime::format_duration;
    let ttl = shown(times.ttl);
    let text = match times.guard_window {
        None if is_guarded && times.ttl > USUAL_WINDOW => format!(
            "--ttl {ttl} is rarely needed: the default TTL is renewed for as long as the command runs. \
             It is longer than the usual guard window of {}: when a node has lost its data, other clients would use it \
             again while this lock is held. Give all clients of these nodes --guard-window {ttl}, this one too, unless \
             `quorlock window` has stored one for all",
            shown(USUAL_WINDOW)
        ),
        Some(window) if window < times.ttl => format!(
            "--guard-window {} is shorter than --ttl {ttl}, so the TTL is used: set it to the longest TTL that any client uses",
            shown(window)
        ),
        _ => return,
    };
    report.event(&Event::Log {
        weight: Weight::Warning,
        text: &text,
    });
}

/// Returns how long to wait from now on. A limit that the user gave includes connecting.
pub(crate) fn wait(lock: &Locking) -> Patience {
    let wait = match lock.wait {
        _ if lock.no_wait => None,
        Wait::Within(Duration::ZERO) => None,
        Wait::Within(limit) if lock.is_wait_given => {
            Some(Wait::Within(limit.saturating_sub(lock.started.elapsed())))
        }
        wait => Some(wait),
    };
    let has_limit = lock.is_wait_given || lock.no_wait;
    let guard = lock.guard_wait.or((!has_limit).then_some(Wait::Forever));
    Patience { wait, guard }
}

/// Returns the failure with the code that was chosen for a lock that is held.
pub(crate) fn not_acquired(failure: Failure, lock: &Locking) -> Failure {
    match failure.code {
        exit::HELD => Failure {
            code: lock.conflict_exit_code.unwrap_or(exit::HELD),
            ..failure
        },
        _ => failure,
    }
}
