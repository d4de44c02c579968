//! Waits for the nodes that are still connecting when a quorum is ready.
//!
//! Such a node may have the deciding key, or the only completion mark. So each function that connects, in
//! `nodes.rs`, demands a grace period, and a command that decides from one read or one attempt waits longer.
//!
//! `acquire`, `extend` and `release` also leave no process behind, so they cannot set, extend or delete a key on such
//! a node afterwards. A lease with keys on a bare majority ends with the failure of one node, and keys that stay
//! after a release can keep the next holder out.

use std::sync::Arc;
use std::time::Duration;

use quorlock::Redlock;
use quorlock::cli::{InspectionExt, RedlockExt, is_late};
use quorlock::node::NodeState;
use tokio::time::{Instant, timeout};

use crate::args::Wait;

/// Long enough for a slightly slower node in the same network, and short enough not to delay a short job.
pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(3);
/// For commands that take or watch a lock. Short, because the holder may change while a hung node is awaited.
pub(crate) const LOCK_GRACE: Duration = Duration::from_millis(250);
/// For commands that report on nodes. Connecting to a node in another region can take almost a second.
pub(crate) const REPORT_GRACE: Duration = Duration::from_secs(2);

/// Long enough to connect to a node in another region. A hung node delays each command by up to this time.
/// It covers round trips of up to about 140 ms. `acquire` can miss a more distant node, and also misses a
/// node whose restart guard ends after the grant. A shorter `--connect-timeout` limits the wait, but must
/// stay well above 0.1 s, because a slow node can delay the first quorum by that time.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Returns how long a command waits before it acquires. That time counts against `--wait`, so half of the remaining wait is kept for the attempts.
/// With `--no-wait` or `--wait 0s`, `wait` is `None`, and the whole limit applies.
pub(crate) fn limit_before_acquire(wait: Option<Wait>, connect_timeout: Duration) -> Duration {
    let limit = MAX_WAIT.min(connect_timeout);
    wait.map_or(limit, |wait| limit.min(wait.limit() / 2))
}

/// Returns whether a command with this `--wait` may end before a slow node has connected.
pub(crate) fn is_too_short(wait: Option<Wait>) -> bool {
    wait.is_none_or(|wait| wait.limit() < MAX_WAIT)
}

/// Returns how long `extend` and `release` wait. The script may hold other locks with this TTL, which must not expire meanwhile.
pub(crate) fn limit_for_lease(ttl: Duration, connect_timeout: Duration) -> Duration {
    MAX_WAIT.min(connect_timeout).min(ttl / 10)
}

/// Returns the names of the nodes that are still connecting.
pub(crate) fn names(redlock: &Redlock) -> Vec<Arc<str>> {
    let late = redlock.nodes().into_iter().filter(is_late);
    late.map(|node| node.name).collect()
}

/// Returns whether the nodes with these names have all failed to connect.
pub(crate) fn are_all_down(redlock: &Redlock, names: &[Arc<str>]) -> bool {
    states(redlock, names).all(|state| matches!(state, NodeState::Down(_)))
}

/// Returns whether one of the nodes with these names has connected.
pub(crate) fn is_any_up(redlock: &Redlock, names: &[Arc<str>]) -> bool {
    states(redlock, names).any(|state| matches!(state, NodeState::Up { .. }))
}

fn states(redlock: &Redlock, names: &[Arc<str>]) -> impl Iterator<Item = NodeState> {
    let nodes = redlock.nodes().into_iter();
    nodes
        .filter(|node| names.contains(&node.name))
        .map(|node| node.state)
}

/// Waits until no node is connecting, for `limit` at most.
pub(crate) async fn wait(redlock: &Redlock, limit: Duration) {
    if names(redlock).is_empty() {
        return;
    }
    tracing::debug!("waiting for the nodes that are still connecting, for up to {limit:?}");
    redlock
        .wait_for_nodes(limit, |nodes| !nodes.iter().any(is_late))
        .await;
    if !names(redlock).is_empty() {
        tracing::debug!("continuing without the nodes that are still connecting");
    }
}

/// Waits as [`wait`] does, unless the connected nodes already show who holds the lock.
pub(crate) async fn wait_unless_decided(redlock: &Redlock, resource: &str, limit: Duration) {
    if names(redlock).is_empty() {
        return;
    }
    let started = Instant::now();
    let lock = timeout(limit, redlock.inspect(resource)).await;
    // After a timeout, no time is left, but the log says which way the command goes on.
    if lock.map_or(true, |lock| {
        lock.is_ok_and(|lock| lock.is_holder_count_uncertain())
    }) {
        wait(redlock, limit.saturating_sub(started.elapsed())).await;
    }
}

/// Waits as [`wait_unless_decided`] does, for `limit` at most, if `wait` is too short for a slow node.
pub(crate) async fn wait_if_hasty(redlock: &Redlock, resource: &str, wait: Option<Wait>, limit: Duration) {
    if is_too_short(wait) {
        wait_unless_decided(redlock, resource, limit_before_acquire(wait, limit)).await;
    }
}

#[cfg(test)]
mod tests {
    use quorlock::mock::Mock;

    use super::*;

    #[test]
    fn wait_before_acquire_stays_within_the_users_limits() {
        let ms = Duration::from_millis;
        for (wait, connect_timeout, expected) in [
            (None, 5_000, 1_000),
            (Some(Wait::Forever), 5_000, 1_000),
            (Some(Wait::Within(ms(30_000))), 5_000, 1_000),
            (Some(Wait::Within(ms(600))), 5_000, 300),
            (None, 200, 200),
        ] {
            let limit = limit_before_acquire(wait, ms(connect_timeout));
            assert_eq!(limit, ms(expected), "{wait:?}");
        }
    }

    #[test]
    fn wait_for_a_lease_takes_at_most_a_tenth_of_its_ttl() {
        let ms = Duration::from_millis;
        for (ttl, connect_timeout, expected) in
            [(30_000, 5_000, 1_000), (3_000, 5_000, 300), (3_000, 200, 200)]
        {
            assert_eq!(limit_for_lease(ms(ttl), ms(connect_timeout)), ms(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_are_ready_or_down_cause_no_delay() {
        let mock = Mock::new();
        for stopped in [0, 1] {
            mock.nodes()[..stopped].iter().for_each(|node| node.stop());
            let redlock = mock.connect().await.unwrap();
            let started = tokio::time::Instant::now();
            wait(&redlock, MAX_WAIT).await;
            assert_eq!(started.elapsed(), Duration::ZERO, "{stopped} stopped");
        }
    }
}
