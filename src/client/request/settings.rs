//! The settings of a [`LockRequest`], for one lock or several.

use std::sync::Arc;
use std::time::Duration;

use super::LockRequest;
use crate::options::Wait;

/// # Common settings
impl<R> LockRequest<R> {
    /// Sets how long the lock lives on the nodes if it is not renewed. Default 30 s; 10 ms to 365 days, rounded down to milliseconds.
    ///
    /// A crashed holder blocks the resource for this long. A shorter TTL needs more renewals, and tolerates only
    /// shorter pauses of this process or the network.
    ///
    /// The watchdog renews the lease for as long as the work takes, so long work needs no long TTL. The renewals go on
    /// while the runtime is blocked: see [blocking work](crate::docs::library#blocking-work).
    ///
    /// # A TTL above the guard window
    /// The keys get the whole TTL, but the lease is trusted for at most the
    /// [`guard_window`](crate::RedlockBuilder::guard_window) after each renewal, because a restarted node waits no
    /// longer. That shorter time is the [*lease TTL*](crate::LeaseHandle::ttl), and one warning in the log names it.
    /// Renewals, timeouts and the limits of other settings follow the lease TTL.
    ///
    /// So an outage can end the lease after the window. Unless the nodes lose data, its keys still keep other clients
    /// out until you release or drop the lease, or until the whole TTL is over. They also stay for that long if the
    /// process exits during an outage, or without a [`drain`](crate::Redlock::drain).
    ///
    /// Anything that needs a longer lease is rejected: [`watchdog(false)`](Self::watchdog), a
    /// [`min_hold`](Self::min_hold) beyond the window, and [`try_detach`](crate::Lease::try_detach).
    #[doc(alias("expiry", "lease_time"))]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self.options.expected_hold = None;
        self
    }

    /// Keeps trying for this time, with a last attempt at its end. Default 10 s.
    ///
    /// That attempt normally takes one round trip. Split votes get two seconds and eight round trips to resolve. A node that is slow or
    /// connecting is awaited only if the answer depends on it, and never once it is known to be down. Each of these waits lasts
    /// one [request timeout](Self::node_budget) at most. A multi-lock's last attempt takes a round trip for each partition of a cluster.
    ///
    /// In the first two seconds of a [burst](crate::docs::guarantees#under-overload), a call may wait for admission beyond its limit.
    ///
    /// # Under an outer timeout
    /// Keep this limit at no more than half of an
    /// [outer timeout](crate::docs::reference::library_details#under-an-outer-timeout). If nodes hang, an
    /// attempt in flight can outlast the limit by a request timeout, and the release can add another.
    ///
    /// Such a limit does not help callers whose normal wait is longer, for example behind workers that have no timeout. Those
    /// callers need a longer timeout, shorter holds or fewer calls.
    ///
    /// With a longer limit, the timeout keeps cancelling the waiting calls of an overloaded lock. If they use
    /// `run`, the client then warns, and passes over the calls that have too little time left, which helps
    /// [under some conditions](crate::docs::design::overload#cancelled-callers). Callers that take a `Lease`
    /// get no warning, and are not passed over.
    pub fn within(mut self, limit: Duration) -> Self {
        self.options.wait = Wait::Within(limit);
        self.asks_to_wait = !limit.is_zero();
        self
    }

    /// Keeps trying as long as a quorum of nodes answers. An outage of more than a
    /// [lease TTL](crate::LeaseHandle::ttl) (and more than 10 s) ends it with
    /// [`AcquireError::NoQuorum`](crate::AcquireError::NoQuorum). With a Sentinel group or a cluster, it also lasts at least 10
    /// minutes, which cover a failover.
    ///
    /// Nodes that are waiting out the [`restart_guard`](crate::RedlockBuilder::restart_guard) do not count as an
    /// outage.
    pub fn forever(mut self) -> Self {
        self.options.wait = Wait::Forever;
        self.asks_to_wait = true;
        self
    }

    /// Adds a label to this request's metrics and log spans, such as `invoices` for the locks of all invoices. The
    /// label is a constant, because a label for each resource would create too many time series.
    pub fn label(mut self, label: &'static str) -> Self {
        self.options.label = Some(label);
        self
    }

    /// Attaches a text to the lease, such as this process's address or a job's ID: at most [`MAX_NOTE_BYTES`](crate::MAX_NOTE_BYTES).
    /// Others read it in [`Inspection::note`](crate::Inspection::note), for as long as this lease holds the lock. An empty text is no note.
    ///
    /// The acquire takes one more round trip, to store the note. If that fails, the lock is held all the same, a warning is logged, and
    /// each renewal tries again. A lease that a [`Scope`](crate::Scope) reuses keeps its first note. A detached lease keeps its note, too,
    /// unless no node returns the note within half a second.
    ///
    /// A note cannot be changed, and costs each renewal one more request. Each reader and permit has its own.
    ///
    /// The notes of a lock's readers or permits may have 64 KB in all. Each acquire or release with a note rewrites them all, also in the
    /// AOF and on the replicas: 40 bytes and the text for each holder. So ten times as many busy holders write up to a hundred times the
    /// bytes. A renewal rewrites no notes.
    pub fn note(mut self, text: impl AsRef<str>) -> Self {
        self.options.note = Some(text.as_ref()).filter(|text| !text.is_empty()).map(Arc::from);
        self
    }
}

/// # How long the lock is held
impl<R> LockRequest<R> {
    /// Sets whether a background task renews the lease every third of its [lease TTL](crate::LeaseHandle::ttl).
    /// On by default.
    #[doc(alias("auto_renew", "auto_extend"))]
    pub fn watchdog(mut self, on: bool) -> Self {
        self.options.watchdog = on;
        self
    }

    /// Ends the lease as lost after this time, however often it is renewed: a limit for holders that hang. Off by default.
    ///
    /// The client then deletes the keys. If it has crashed or is cut off, they outlast this limit by a
    /// [lease TTL](crate::LeaseHandle::ttl) at most, even if the [`ttl`](Self::ttl) is longer.
    pub fn max_hold(mut self, most: Duration) -> Self {
        self.options.max_hold = Some(most);
        self
    }

    /// Keeps the lock for at least this time, counted from the start of the attempt that acquired it, however early the lease is
    /// released or dropped. Off by default; at most the [lease TTL](crate::LeaseHandle::ttl).
    ///
    /// Use it for a scheduled job that is shorter than the difference between the hosts' clocks. The process may exit: the nodes let the
    /// lock expire. A [detached](crate::Lease::try_detach) lease keeps its minimum hold.
    pub fn min_hold(mut self, least: Duration) -> Self {
        self.options.min_hold = least;
        self
    }

    /// Gives the work this time to stop if its lease runs out. Off by default; at most half of the
    /// [lease TTL](crate::LeaseHandle::ttl), and half of `max_hold`.
    /// A large [`Drift`](crate::Drift) lowers that limit, because a healthy lease must always have more than its grace period left.
    /// A longer grace period is an error.
    ///
    /// The [`cancellation_token`](crate::LeaseHandle::cancellation_token) fires this long before `run` drops the work, while the lock
    /// is still held. `run` then reports a loss, even if the work returns in time or a renewal succeeds. If the nodes reply that the lock
    /// is gone, no time is left, and the work is dropped at once.
    pub fn grace_period(mut self, time: Duration) -> Self {
        self.options.grace_period = time;
        self
    }

    /// Sets the [`ttl`](Self::ttl) to three times `hold`, plus two seconds. `hold` is how long the work usually takes. Use it with
    /// [`watchdog(false)`](Self::watchdog), where the TTL must cover all of the work.
    ///
    /// The TTL is cut to the longest that the client allows. If the work would take 80 % of that, the acquire fails with
    /// [`ConfigError::ExpectedHold`](crate::options::ConfigError::ExpectedHold).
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
}

/// # Other settings
impl<R> LockRequest<R> {
    /// Lets the request wait as if it had arrived this much earlier, among all processes and among this client's tasks. Off by default;
    /// at most 365 days.
    ///
    /// Waiters that have waited for longer than `time` still go first, so nobody starves. A head start never takes the lock from a
    /// holder, and does not lengthen the wait's limit.
    ///
    /// The queue stores only the earlier time, so an inspection cannot tell when such a waiter really arrived. `quorlock run` does
    /// not report how many waiters are ahead of a waiter with a head start.
    pub fn head_start(mut self, time: Duration) -> Self {
        self.options.head_start = time;
        self
    }

    /// Sets the *request timeout*: how long each node may take to answer a request. Default: a tenth of the
    /// [lease TTL](crate::LeaseHandle::ttl).
    /// A node that sends no reply at all [counts as down](crate::docs::reference::nodes#slow-nodes) after 5 s at most.
    ///
    /// While nodes are [joining](crate::change), an attempt makes two round trips, each with this timeout. A wait may
    /// then overrun its limit by up to three such timeouts.
    #[doc(alias("request_timeout", "node_timeout"))]
    pub fn node_budget(mut self, budget: Duration) -> Self {
        self.options.request_timeout = Some(budget);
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
    /// least ten [lease TTLs](crate::LeaseHandle::ttl), and 5 seconds.
    /// [`Duration::MAX`] keeps it forever: one small key for each resource that was ever locked.
    ///
    /// By default, resources share a table of counters that never expires, which is faster and leaves no key behind.
    /// A Redis user without the permission `+bitfield` always
    /// counts in keys, by default for 24 hours, or ten TTLs if that is longer.
    ///
    /// After a counter key has expired, the next token comes from the nodes' clocks. Tokens then rise only if those clocks agree to within
    /// this time.
    pub fn counter_retention(mut self, retention: Duration) -> Self {
        self.options.retention = Some(retention);
        self
    }
}
