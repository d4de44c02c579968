//! Applies the command-line options for acquiring a lock: TTL, wait limits, client name and key prefix.

use std::time::Duration;

use quorlock::cli::{BuilderExt, lease_ttl};
use quorlock::node::Advice;
use quorlock::{LockRequest, Redlock, RedlockBuilder};

use super::nodes;
use crate::args::{LockTimes, Locking, Nodes, Wait};
use crate::exit::{self, Failure};

/// The library's default guard window.
pub(crate) const LIBRARY_DEFAULT_GUARD_WINDOW: Duration = Duration::from_secs(30);

/// How long a subcommand may wait before it gives up on the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimits {
    /// How long to wait for the lock. `None` means a single attempt.
    pub(crate) wait: Option<Wait>,
    /// How long to wait for the restart guard, before `wait` begins. With `None`, that time is deducted from `wait`.
    pub(crate) guard: Option<Wait>,
}

/// Returns a builder for a client that acquires `resource`. `name` is the client's name unless `--name` is
/// given.
pub(crate) fn builder(
    nodes: &Nodes,
    urls: &[String],
    resource: &str,
    lock: &Locking,
    name: String,
) -> Result<RedlockBuilder, Failure> {
    let builder = nodes::builder(nodes, urls)?;
    let tolerated_outage = tolerated_outage(&builder, lock);
    // A state that outlasts this time, such as a cluster without slots, gives the exit code 78.
    let passing_states_within = match wait(lock).wait {
        None => Duration::ZERO,
        Some(wait) => wait.limit().max(nodes.connect_timeout),
    };
    let builder = builder
        .for_resources([resource])
        .connect_within(tolerated_outage)
        .passing_states_within(Some(passing_states_within))
        .fail_when_refused(fails_when_refused(lock))
        .name(lock.name.clone().unwrap_or(name))
        .fencing(!lock.no_fencing)
        .key_prefix(&lock.key_prefix);
    Ok(with_times(builder, &lock.times))
}

/// Returns how long `--wait` lets the subcommand wait for a quorum of the `builder`'s nodes to come up.
pub(crate) fn tolerated_outage(builder: &RedlockBuilder, lock: &Locking) -> Duration {
    match lock.wait {
        _ if lock.no_wait || !lock.is_wait_given => Duration::ZERO,
        Wait::Within(limit) => limit,
        Wait::Forever => builder.outage_limit(lock.times.ttl),
    }
}

/// Returns whether connecting should fail immediately if too many nodes refuse the connection. This is the
/// case if the user asked for a single attempt and gave neither `--connect-timeout` nor `--guard-wait`.
fn fails_when_refused(lock: &Locking) -> bool {
    wait(lock).wait.is_none() && !lock.is_connect_timeout_given && lock.guard_wait.is_none()
}

/// Applies the options for the TTL, the guard window, the lifetime of fencing counters, and eviction to `builder`.
pub(crate) fn with_times(mut builder: RedlockBuilder, times: &LockTimes) -> RedlockBuilder {
    builder = builder
        .accept_eviction(times.accept_eviction)
        .eviction_advice(Some(Advice::AcceptEviction));
    if times.is_ttl_given {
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

/// Returns the request that the options ask for: a semaphore permit, a shared (read) lock, or an exclusive
/// lock.
pub(crate) fn request(redlock: &Redlock, resource: &str, lock: &Locking) -> LockRequest {
    let request = match lock.permits {
        Some(permits) => redlock.semaphore(resource, permits),
        None if lock.shared => redlock.lock(resource).shared(),
        None => redlock.lock(resource),
    };
    request
        .note(&lock.contender.note)
        .head_start(lock.contender.head_start)
}

/// Validates the lock's name and the key prefix, so that a usage error is reported without connecting.
pub(crate) fn check(resource: &str, lock: &Locking) -> Result<(), Failure> {
    let builder = Redlock::builder().key_prefix(&lock.key_prefix);
    builder.check_resource(resource).map_err(Failure::usage)
}

/// Returns the guard window if it is shorter than `--ttl`. The library shortens a renewed lease to it.
pub(crate) fn window_below_ttl(redlock: &Redlock, times: &LockTimes) -> Option<Duration> {
    let ttl = times.is_ttl_given.then_some(times.ttl);
    let lease_ttl = lease_ttl(
        ttl,
        times.guard_window,
        redlock.has_restart_guard(),
        redlock.guard_window(),
    );
    (lease_ttl < times.ttl).then_some(lease_ttl)
}

/// Returns the wait limits, counted from now. The time already spent connecting is deducted from an explicit
/// `--wait`.
pub(crate) fn wait(lock: &Locking) -> WaitLimits {
    let wait = match lock.wait {
        _ if lock.no_wait => None,
        Wait::Within(Duration::ZERO) => None,
        Wait::Within(limit) if lock.is_wait_given => {
            Some(Wait::Within(limit.saturating_sub(lock.started.elapsed())))
        }
        wait => Some(wait),
    };
    let has_limit = lock.is_wait_given || lock.no_wait;
    let guard = match lock.guard_wait {
        // The user has set no limit at all, so wait for the restart guard for as long as it takes.
        None if !has_limit => Some(Wait::Forever),
        guard_wait => guard_wait,
    };
    WaitLimits { wait, guard }
}

/// Applies `--conflict-exit-code` to a failure that means the lock is held. Other failures are unchanged.
pub(crate) fn not_acquired(failure: Failure, lock: &Locking) -> Failure {
    match failure.code {
        exit::HELD => Failure {
            code: lock.conflict_exit_code.unwrap_or(exit::HELD),
            ..failure
        },
        _ => failure,
    }
}
