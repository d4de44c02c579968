//! The error for an invalid setting.

use std::sync::Arc;
use std::time::Duration;

use super::limits::{
    MAX_CONNECT_TIMEOUT, MAX_NAME_BYTES, MAX_NODES, MAX_PREFIX_BYTES, MAX_RESOURCE_BYTES, MAX_RESOURCES,
    MIN_TTL,
};
use super::suffixes::reserved_for;
use crate::protocol::group::MAX_PERMITS;
use crate::protocol::set::restart_guard::heartbeat_period;

/// Says what a guard window of this length costs.
fn price(window: Duration) -> String {
    let guard = window.saturating_add(heartbeat_period(window));
    format!("With that window, a node gives no locks for {guard:?} after each restart")
}

/// An invalid setting. The message names the value and its bounds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The resource's name is empty.
    #[error("the resource name is empty: name what to lock")]
    EmptyResource,
    /// The resource's name is too long.
    #[error("the resource name has {bytes} bytes: use at most {MAX_RESOURCE_BYTES}")]
    LongResource {
        /// The given length.
        bytes: usize,
    },
    /// The resource's key has a reserved end: `#fence`, `#done`, `#term`, `#node`, `#views`, `#client`, `#probe` or `#memory`.
    #[error(
        "the key {key:?} ends in {suffix:?}, which is reserved for {}: use another resource name",
        reserved_for(suffix)
    )]
    ReservedName {
        /// The prefix and the name.
        key: Arc<str>,
        /// The reserved end.
        suffix: &'static str,
    },
    /// `lock_all` got no resources, or too many.
    #[error("{resources} different resources are named: lock 1 to {MAX_RESOURCES} together")]
    ResourceCount {
        /// Their number, without duplicates.
        resources: usize,
    },
    /// A nested request wants a fencing token, but its [`Scope`](crate::Scope) holds the lock without one.
    #[error(
        "this scope holds {resource:?} without a fencing token, so a nested lease has none: use the same fencing for both"
    )]
    NestedWithoutToken {
        /// The requested resource.
        resource: Arc<str>,
    },
    /// The key prefix is too long.
    #[error("the key prefix has {bytes} bytes: use at most {MAX_PREFIX_BYTES}")]
    LongPrefix {
        /// The given length.
        bytes: usize,
    },
    /// The client's name is too long.
    #[error("the client's name has {bytes} bytes: use at most {MAX_NAME_BYTES}")]
    LongName {
        /// The given length.
        bytes: usize,
    },
    /// The TTL is out of bounds.
    #[error("a TTL of {ttl:?} is out of bounds: use {MIN_TTL:?} to 365 days")]
    Ttl {
        /// The given value.
        ttl: Duration,
    },
    /// The TTL is longer than both the manager's guard window and its default TTL.
    #[error(
        "a TTL of {ttl:?} is longer than the guard window of {window:?}, so a restarted node could give the lock to a second holder: \
         let the watchdog renew the lease, or give all clients of these nodes a guard_window of {ttl:?}. {}",
        price(*ttl)
    )]
    TtlBeyondGuard {
        /// The given value.
        ttl: Duration,
        /// The guard window, widened to the manager's default TTL.
        window: Duration,
    },
    /// The TTL is longer than the guard window that the nodes store.
    #[error(
        "a TTL of {ttl:?} is longer than the set's guard window of {window:?}: use a shorter TTL, which is renewed while the holder \
         lives, or have the window changed (quorlock window). {}",
        price(*ttl)
    )]
    #[non_exhaustive]
    TtlBeyondSet {
        /// The given value.
        ttl: Duration,
        /// The stored window.
        window: Duration,
    },
    /// The guard window has shortened a request's TTL, and the call would rely on the longer one.
    #[error(
        "{relying} relies on the TTL of {ttl:?}, which the guard window has shortened to {window:?}: set a window of {ttl:?} for all \
         clients of these nodes (quorlock window). {}",
        price(*ttl)
    )]
    #[non_exhaustive]
    ShortenedTtl {
        /// The TTL that the request asked for.
        ttl: Duration,
        /// The longest TTL that the window allows.
        window: Duration,
        /// What was refused, in words.
        relying: &'static str,
    },
    /// No TTL that is allowed covers the expected hold.
    #[error(
        "an expected_hold of {hold:?} takes 80 % or more of the longest TTL allowed, {ttl:?}: use the watchdog instead, or give \
         all clients of these nodes a longer guard_window"
    )]
    ExpectedHold {
        /// The given value.
        hold: Duration,
        /// The longest TTL that the guard window and the counter retention allow.
        ttl: Duration,
    },
    /// The drift is as long as the TTL.
    #[error(
        "a TTL of {ttl:?} leaves no validity, because the drift is {drift:?}: use a longer TTL, or less drift"
    )]
    NoValidity {
        /// The given value.
        ttl: Duration,
        /// The drift over that TTL.
        drift: Duration,
    },
    /// The per-node budget is out of bounds.
    #[error(
        "a node budget of {budget:?} is out of bounds: use more than zero, and less than the TTL of {ttl:?}"
    )]
    NodeBudget {
        /// The given value.
        budget: Duration,
        /// The TTL.
        ttl: Duration,
    },
    /// `max_hold` is zero.
    #[error("max_hold is zero, so no lock could be held: use a longer time")]
    MaxHold,
    /// The minimum hold is longer than the TTL.
    #[error(
        "a min_hold of {min_hold:?} is longer than the TTL of {ttl:?}, so a crash would end the lock earlier: use a TTL of at \
         least {min_hold:?}"
    )]
    MinHold {
        /// The given value.
        min_hold: Duration,
        /// The TTL.
        ttl: Duration,
    },
    /// The length of a period is out of bounds.
    #[error("a period of {length:?} is out of bounds: use whole seconds, from 1 s to 365 days")]
    Period {
        /// The given value.
        length: Duration,
    },
    /// The counter retention is out of bounds.
    #[error(
        "a counter retention of {retention:?} is out of bounds: use at least {least:?} (ten TTLs of this length, \
         or 5 s if that is more), and at most 3,650 days, or for ever"
    )]
    Retention {
        /// The given value.
        retention: Duration,
        /// The shortest retention: ten TTLs, or 5 s if that is more.
        least: Duration,
    },
    /// The restart guard's window is out of bounds.
    #[error(
        "a guard window of {window:?} is out of bounds: use at most 365 days, also if the restart guard is off"
    )]
    GuardWindow {
        /// The given value.
        window: Duration,
    },
    /// The connect timeout is out of bounds.
    #[error(
        "a connect timeout of {timeout:?} is out of bounds: use more than zero, and at most {MAX_CONNECT_TIMEOUT:?}"
    )]
    ConnectTimeout {
        /// The given value.
        timeout: Duration,
    },
    /// The acknowledgement by replicas is out of bounds.
    #[error(
        "acknowledged_by({replicas}, {within:?}) is out of bounds: use one replica or more, and 1 ms to an hour"
    )]
    Acknowledgement {
        /// The given number.
        replicas: u32,
        /// The given time.
        within: Duration,
    },
    /// There are no nodes.
    #[error("no nodes are named: use three or five (one is enough for a test)")]
    NoNodes,
    /// There are too many nodes.
    #[error("{nodes} nodes are named: use at most {MAX_NODES}")]
    TooManyNodes {
        /// Their number.
        nodes: usize,
    },
    /// The same address is listed twice.
    #[error("node {name} is listed twice, and would vote twice: list it once")]
    DuplicateNode {
        /// The address, without credentials.
        name: Arc<str>,
    },
    /// A node's URL cannot be used.
    #[error("the node URL {shown:?} cannot be used: {reason}")]
    Url {
        /// The URL without its credentials, or as much of it as could be understood.
        shown: Arc<str>,
        /// Why it cannot be used.
        reason: Arc<str>,
    },
    /// A list of URLs cannot be split into its URLs.
    #[error("{reason}")]
    #[non_exhaustive]
    UrlList {
        /// What is wrong, and what to write. It has no part of the list, which may contain passwords.
        reason: &'static str,
    },
    /// An environment variable that [`from_env`](crate::RedlockBuilder::from_env) reads is missing or invalid.
    #[error("the variable {name} {reason}")]
    #[non_exhaustive]
    Variable {
        /// The variable's name.
        name: &'static str,
        /// What is wrong, and what to write.
        reason: Arc<str>,
    },
    /// The limit of a semaphore is out of bounds.
    #[error("a semaphore of {permits} permits is out of bounds: use 1 to {MAX_PERMITS}")]
    #[non_exhaustive]
    Permits {
        /// The given number.
        permits: usize,
    },
    /// A request for a permit was made [`shared`](crate::LockRequest::shared).
    #[error("a permit cannot be shared: use a semaphore or a shared lock, not both")]
    SharedPermit,
    /// A request for a permit or a shared lock was to run work once.
    #[error(
        "readers and holders of permits run together, so each would do the work: run it once under an exclusive lock"
    )]
    OnceTogether,
    /// A [`Scope`](crate::Scope) that reads asks for the lock as a writer.
    #[error(
        "this scope holds {resource:?} as a reader, so a writer would wait for itself: release it first, or lock it exclusively from \
         the start"
    )]
    #[non_exhaustive]
    Upgrade {
        /// The requested resource.
        resource: Arc<str>,
    },
    /// A call of the blocking client was made within a task of tokio.
    #[error(
        "a blocking call would stall this task's runtime: use the async Redlock, or call it within spawn_blocking"
    )]
    InAsyncCode,
}
