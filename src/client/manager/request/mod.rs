//! [`LockRequest`]: a builder for one acquire, whose settings override the client's defaults.
//!
//! This file has the settings. `one.rs` acquires a single lock, and `several.rs` a multi-lock.

pub(crate) mod one;
pub(crate) mod several;

use std::collections::BTreeSet;
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::inner::Inner;
use super::partitions::Partition;
use crate::lock::acquire::Acquire;
use crate::lock::acquire::reentry::ScopeLeases;
use crate::lock::deadline::Deadline;
use crate::lock::lease::Lease;
use crate::lock::waiting::{QueueId, Retry, outage_limit};
use crate::options::{self, ConfigError, LockOptions, LockSettings, Wait};
use crate::sys::spans::Span;

/// A request for the lock of [`One`] resource, or for those of [`Several`]. Its settings override the client's.
///
/// Awaiting it is the same as awaiting [`acquire`](LockRequest::acquire).
#[derive(Clone, Debug)]
#[must_use = "nothing is locked before the request is awaited, acquired or run"]
pub struct LockRequest<R = One> {
    pub(super) redlock: Arc<Inner>,
    pub(super) resources: R,
    pub(super) options: LockOptions,
    /// The scope that created this request. If `None`, the acquire uses the scope that the calling future has entered,
    /// if any.
    pub(super) scope: Option<ScopeLeases>,
    /// Whether the caller has asked this request to wait, as opposed to the client's default.
    pub(super) asks_to_wait: bool,
}

/// The resource of a request from [`lock`](crate::Redlock::lock).
#[derive(Clone, Debug)]
pub struct One(pub(super) Arc<str>);

/// The resources of a request from [`lock_all`](crate::Redlock::lock_all).
#[derive(Clone, Debug)]
pub struct Several(pub(super) BTreeSet<Arc<str>>);

impl<R> LockRequest<R> {
    #[track_caller]
    pub(super) fn new(redlock: Arc<Inner>, resources: R) -> Self {
        let options = LockOptions {
            location: Some(Location::caller()),
            ..redlock.defaults()
        };
        LockRequest {
            redlock,
            resources,
            options,
            scope: None,
            asks_to_wait: false,
        }
    }

    /// Sets how long the lock lives on the nodes if it is not renewed. Default 30 s; 10 ms to 365 days, rounded down to milliseconds.
    ///
    /// A crashed holder blocks the resource for this long. A shorter TTL needs more renewals, and tolerates only
    /// shorter pauses of this process or the network.
    ///
    /// A TTL beyond the [`guard_window`](crate::RedlockBuilder::guard_window) is shortened to that window, with one
    /// warning in the log. The watchdog still renews the lease for as long as the work takes. Anything that would rely
    /// on the longer TTL is rejected: [`watchdog(false)`](Self::watchdog), a [`min_hold`](Self::min_hold) beyond the
    /// window, and [`detach`](crate::Lease::detach).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self.options.may_shorten_ttl = true;
        self.options.expected_hold = None;
        self
    }

    /// Sets the [`ttl`](Self::ttl) to three times `hold`, plus two seconds. `hold` is how long the work usually takes. Use it with
    /// [`watchdog(false)`](Self::watchdog), where the TTL must cover all of the work.
    ///
    /// The TTL is cut to the longest that the client allows. If the work would take 80 % of that, the acquire fails with
    /// [`ConfigError::ExpectedHold`].
    pub fn expected_hold(mut self, hold: Duration) -> Self {
        self.options.expected_hold = Some(hold);
        self
    }

    /// Chooses the TTL from this client's recent holds with the same [`label`](Self::label), as
    /// [`expected_hold`](Self::expected_hold) does for their 99th percentile. Without a label, or with fewer than 20 holds, the
    /// request's own TTL applies. An `expected_hold` stays a lower bound.
    ///
    /// The percentile is rounded up to a power of two of milliseconds; a hold loses half of its weight with every 500 later ones.
    /// The TTL is at least 3 s, and at least 100 times the 99th percentile of an attempt's duration. It is at most the longest that
    /// the client allows. Without the watchdog, a rare hold that is much longer than the others loses its lease.
    pub fn ttl_from_history(mut self) -> Self {
        self.options.uses_history = true;
        self
    }

    /// Sets the node budget: the timeout of each request to a node. Default a tenth of the TTL.
    ///
    /// While nodes are [joining](crate::change), an attempt makes two round trips, each with this timeout. A wait may
    /// then overrun its limit by up to three such timeouts.
    pub fn node_budget(mut self, budget: Duration) -> Self {
        self.options.node_budget = Some(budget);
        self
    }

    /// Keeps trying for this time, with a last attempt at its end. Default 10 s.
    ///
    /// That attempt normally takes one round trip. Split votes get two seconds and eight round trips to resolve. A node that is slow or
    /// connecting is awaited only if the answer depends on it, and never once it is known to be down. Each of these waits lasts
    /// one [`node_budget`](Self::node_budget) at most.
    pub fn within(mut self, limit: Duration) -> Self {
        self.options.wait = Wait::Within(limit);
        self.asks_to_wait = !limit.is_zero();
        self
    }

    /// Keeps trying as long as a quorum of nodes answers. An outage of more than a TTL (and more than 10 s) ends it with
    /// [`AcquireError::NoQuorum`](crate::AcquireError::NoQuorum). With a Sentinel group or a cluster, it also lasts at least 10
    /// minutes, which cover a fail-over.
    ///
    /// Nodes that are waiting out the [`restart_guard`](crate::RedlockBuilder::restart_guard) do not count as an
    /// outage.
    pub fn forever(mut self) -> Self {
        self.options.wait = Wait::Forever;
        self.asks_to_wait = true;
        self
    }

    /// Lets the request wait as if it had arrived this much earlier, among all processes and among this client's tasks. Off by default;
    /// at most 365 days.
    ///
    /// Waiters that have waited for longer than `time` still go first, so nobody starves. A head start never takes the lock from a
    /// holder, and does not lengthen the wait's limit.
    pub fn head_start(mut self, time: Duration) -> Self {
        self.options.head_start = time;
        self
    }

    /// Attaches a text to the lease, such as this process's address or a job's ID: at most [`MAX_NOTE_BYTES`](crate::MAX_NOTE_BYTES).
    /// Others read it in [`Inspection::note`](crate::Inspection::note), for as long as this lease holds the lock. An empty text is no note.
    ///
    /// The acquire takes one more round trip, to store the note. If that fails, the lock is held all the same, a warning is logged, and
    /// each renewal tries again. The notes of a lock's readers or permits may have 64 KB in all, and each acquire or release
    /// with a note rewrites them all. A lease that a [`Scope`](crate::Scope) reuses keeps its first note.
    pub fn note(mut self, text: impl AsRef<str>) -> Self {
        self.options.note = Some(text.as_ref()).filter(|text| !text.is_empty()).map(Arc::from);
        self
    }

    /// Sets whether a background task renews the lease every third of its TTL. On by default.
    pub fn watchdog(mut self, on: bool) -> Self {
        self.options.watchdog = on;
        self
    }

    /// Ends the lease as lost after this time, however often it is renewed: a limit for holders that hang. Off by default.
    pub fn max_hold(mut self, most: Duration) -> Self {
        self.options.max_hold = Some(most);
        self
    }

    /// Keeps the lock for at least this time, counted from the start of the attempt that acquired it, however early the lease is
    /// released or dropped. Off by default; at most the TTL.
    ///
    /// Use it for a scheduled job that is shorter than the difference between the hosts' clocks. The process may exit: the nodes let the
    /// lock expire. A [detached](crate::Lease::detach) lease keeps its minimum hold.
    pub fn min_hold(mut self, least: Duration) -> Self {
        self.options.min_hold = least;
        self
    }

    /// Gives the work this time to stop if its lease runs out. Off by default; at most half of the TTL, and half of `max_hold`.
    /// A large [`Drift`](crate::Drift) lowers that limit, because a healthy lease must always have more than its grace period left.
    ///
    /// The [`cancellation_token`](crate::LeaseHandle::cancellation_token) fires this long before `run` drops the work, while the lock
    /// is still held. `run` then reports a loss, even if the work returns in time or a renewal succeeds. If the nodes reply that the lock
    /// is gone, no time is left, and the work is dropped at once.
    pub fn grace_period(mut self, time: Duration) -> Self {
        self.options.grace_period = time;
        self
    }

    /// Adds a label to this request's metrics and log spans, such as `invoices` for the locks of all invoices. The
    /// label is a constant, because a label for each resource would create too many time series.
    pub fn label(mut self, label: &'static str) -> Self {
        self.options.label = Some(label);
        self
    }

    /// Sets whether the lease gets a [fencing token](crate::LeaseHandle::fencing_token). On by default. With `false`,
    /// the acquire does not touch the resource's fencing counter.
    ///
    /// All users of a resource should agree: a lease without a token is not ordered with the others.
    pub fn fencing(mut self, on: bool) -> Self {
        self.options.fencing = on;
        self
    }

    /// Gives the resource a fencing counter in a key of its own, and sets how long each node keeps that key after its last grant: at
    /// least ten TTLs, and 5 seconds. [`Duration::MAX`] keeps it forever: one small key for each resource that was ever locked.
    ///
    /// By default, resources share a table of counters that never expires, which is faster and leaves no key behind. An
    /// [upgrade](crate::docs::reference::upgrading) may need a retention. A Redis user without the right `+bitfield` always
    /// counts in keys, by default for 24 hours, or ten TTLs if that is longer.
    ///
    /// After a counter key has expired, the next token comes from the nodes' clocks. Tokens then rise only if those clocks agree to within
    /// this time.
    pub fn counter_retention(mut self, retention: Duration) -> Self {
        self.options.retention = Some(retention);
        self
    }

    /// Limits the request to a single attempt.
    pub(crate) fn without_waiting(mut self) -> Self {
        if self.asks_to_wait
            && let Some(location) = self.options.location
            && self.redlock.context.history().mark_ignored_wait(location)
        {
            tracing::warn!(
                target: "quorlock::acquire",
                %location,
                "within() and forever() have no effect on try_acquire and run_unless_held, which make one attempt: to wait, \
                 call acquire or run, and ask the error is_held()"
            );
        }
        self.options.wait = Wait::Try;
        self
    }

    /// Validates the request's options against the guard window. Logs a warning, once for each label, if that shortens the TTL.
    pub(super) fn settings(&self, partition: &Partition) -> Result<LockSettings, ConfigError> {
        let mut options = self.options.clone();
        if options.uses_history {
            options.learned_ttl = self.redlock.context.history().ttl(options.label);
        }
        let settings = partition.under_window(options).settings()?;
        if let Some(requested) = settings.requested_ttl
            && self.redlock.context.history().mark_shortened(settings.label)
        {
            tracing::warn!(
                target: "quorlock::acquire",
                label = settings.label,
                "a TTL of {requested:?} is shortened to the guard window of {:?}, the longest TTL that is safe if a node \
             restarts; the lease is renewed for as long as it is held",
                settings.ttl
            );
        }
        Ok(settings)
    }

    /// Gives new leases the request's note, if it has one.
    pub(super) async fn store_note(&self, leases: &[Lease]) {
        if let Some(note) = &self.options.note {
            // Boxed, so that the future of an acquire without a note is small.
            Box::pin(join_all(leases.iter().map(|lease| lease.keep_note(note.clone())))).await;
        }
    }

    /// Returns the scope that this request belongs to, if any.
    pub(super) fn scope(&self) -> Option<ScopeLeases> {
        self.scope.clone().or_else(|| self.redlock.installed_scope())
    }

    /// Validates the name of `resource`, and builds the acquire of a call that has `started` then. Sends nothing.
    pub(super) fn prepare(
        &self,
        resource: &Arc<str>,
        partition: &Partition,
        settings: LockSettings,
        started: Instant,
    ) -> Result<Acquire, ConfigError> {
        let key = options::key(&self.redlock.prefix, resource)?;
        let fails_over = partition.context.set.fails_over;
        let connect_timeout = partition.context.connect_timeout;
        let deadline = Deadline::new(started, self.options.wait, settings.node_budget, connect_timeout);
        Ok(Acquire {
            context: partition.context.clone(),
            cleanup: partition.cleanup.clone(),
            queues: partition.queues.clone(),
            clients: partition.clients.clone(),
            resource: resource.clone(),
            queue_id: QueueId::new(&key, &settings),
            key,
            settings,
            retry: Retry::new(
                deadline,
                self.options.backoff,
                outage_limit(settings.ttl, fails_over),
                self.options.head_start,
            ),
            is_admitted: false,
            caller: Span::current(),
        })
    }
}
