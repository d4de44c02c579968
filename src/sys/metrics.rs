//! The library's metrics. `docs/reference/metrics.md` describes them for users.
//!
//! All metric names are defined here. Without the feature `metrics` or `metrics-0_25`, every function is a no-op.

use std::sync::Arc;
#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
use std::sync::OnceLock;
use std::time::Duration;

// With both features, 0.24 gets no figures, and cargo would warn of an unused dependency.
#[cfg(all(feature = "metrics", feature = "metrics-0_25"))]
use ::metrics as _;
#[cfg(feature = "metrics-0_25")]
use metrics_0_25 as metrics;
use tokio::time::Instant;

use super::reports;

/// The label that the user gave a lock request, reported as `lock_label`.
pub(crate) type Label = Option<&'static str>;
/// Without either feature, no clock is read for a metric.
const IS_ENABLED: bool = cfg!(any(feature = "metrics", feature = "metrics-0_25"));

type Labels<'a> = &'a [(&'static str, &'static str)];

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
mod recorder {
    // A glob import cannot shadow the crate of that name.
    #[cfg(feature = "metrics-0_25")]
    use super::metrics;
    use super::*;

    const _: () = assert!(IS_ENABLED);

    pub(super) fn count(name: &'static str, labels: Labels<'_>) {
        report(labels, move |labels| metrics::counter!(name, labels).increment(1));
    }

    pub(super) fn measure(name: &'static str, took: Duration, labels: Labels<'_>) {
        report(labels, move |labels| {
            metrics::histogram!(name, labels).record(took)
        });
    }

    pub(super) fn set(name: &'static str, value: u64) {
        report(&[], move |_| metrics::gauge!(name).set(value as f64));
    }

    pub(super) fn count_of_node(name: &'static str, node: &Arc<str>, reason: &'static str) {
        let node = node.clone();
        report(&[], move |_| {
            metrics::counter!(name, "node" => node, "reason" => reason).increment(1)
        });
    }

    fn report(labels: Labels<'_>, record: impl FnOnce(Labels<'_>) + Send + 'static) {
        if reports::may_wait() {
            return record(labels);
        }
        let labels = labels.to_vec();
        reports::later(move || record(&labels));
    }
}

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
mod recorder {
    use super::*;

    pub(super) fn count(_: &'static str, _: Labels<'_>) {}
    pub(super) fn measure(_: &'static str, _: Duration, _: Labels<'_>) {}
    pub(super) fn set(_: &'static str, _: u64) {}
    pub(super) fn count_of_node(_: &'static str, _: &Arc<str>, _: &'static str) {}
}

use recorder::{count, count_of_node, measure, set};

fn label_pair(label: Label) -> (&'static str, &'static str) {
    ("lock_label", label.unwrap_or_default())
}

/// Records an operation's outcome when dropped, so that a cancelled future is counted too.
#[derive(Debug)]
pub(crate) struct OutcomeGuard {
    label: Label,
    /// `None` if the duration is not recorded.
    began: Option<Instant>,
    outcome: &'static str,
    report: fn(Label, &'static str, Duration),
}

impl OutcomeGuard {
    /// Starts timing an acquire. The outcome is "cancelled" unless [`ended`](Self::ended) is called.
    pub(crate) fn acquire(label: Label) -> OutcomeGuard {
        OutcomeGuard {
            label,
            began: IS_ENABLED.then(Instant::now),
            outcome: "cancelled",
            report: |label, outcome, took| {
                let labels = [("outcome", outcome), label_pair(label)];
                count("quorlock_acquires_total", &labels);
                measure("quorlock_acquire_seconds", took, &labels);
            },
        }
    }

    /// Tracks an explicit release. If the caller stops waiting, the outcome is "dropped", and the release continues in the background.
    pub(crate) fn release(label: Label) -> OutcomeGuard {
        OutcomeGuard {
            label,
            began: None,
            outcome: "dropped",
            report: |label, outcome, _| released(label, outcome),
        }
    }

    /// Records `outcome` instead of the default.
    pub(crate) fn ended(mut self, outcome: &'static str) {
        self.outcome = outcome;
    }
}

impl Drop for OutcomeGuard {
    fn drop(&mut self) {
        if IS_ENABLED {
            let took = self.began.map_or(Duration::ZERO, |began| began.elapsed());
            let (report, label, outcome) = (self.report, self.label, self.outcome);
            reports::safely(move || report(label, outcome, took));
        }
    }
}

/// Increments a gauge when created, and decrements the gauge when dropped.
#[derive(Debug)]
pub(crate) struct GaugeGuard {
    #[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
    gauge: Increment,
}

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
#[derive(Debug)]
enum Increment {
    Made(metrics::Gauge),
    /// The background thread makes the increment, and leaves its guard here.
    Queued {
        _guard: Arc<OnceLock<GaugeGuard>>,
    },
}

impl GaugeGuard {
    /// Counts an acquire that is waiting for another holder to release the lock, or for nodes to become available.
    pub(crate) fn waiter(label: Label) -> GaugeGuard {
        GaugeGuard::new("quorlock_waiters", &[label_pair(label)])
    }

    /// Counts a call that waits for admission.
    pub(crate) fn awaiting_admission() -> GaugeGuard {
        GaugeGuard::new("quorlock_calls_awaiting_admission", &[])
    }

    /// Counts a lease that is held.
    pub(crate) fn lease(label: Label) -> GaugeGuard {
        GaugeGuard::new("quorlock_leases_held", &[label_pair(label)])
    }

    /// Counts a key that a failed attempt or an ended lease has left on a node, until the node confirms the deletion.
    pub(crate) fn leftover() -> GaugeGuard {
        GaugeGuard::new("quorlock_leftover_keys", &[])
    }
}

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
impl GaugeGuard {
    /// Keeps the gauge's handle, so that a recorder installed later sees no decrement without its increment.
    fn new(name: &'static str, labels: Labels<'_>) -> GaugeGuard {
        let gauge = if reports::may_wait() {
            let gauge = metrics::gauge!(name, labels);
            gauge.increment(1.0);
            Increment::Made(gauge)
        } else {
            let (guard, labels) = (Arc::new(OnceLock::new()), labels.to_vec());
            let _guard = guard.clone();
            reports::later(move || drop(guard.set(GaugeGuard::new(name, &labels))));
            Increment::Queued { _guard }
        };
        GaugeGuard { gauge }
    }
}

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
impl Drop for GaugeGuard {
    fn drop(&mut self) {
        match &self.gauge {
            Increment::Made(gauge) if reports::may_wait() => gauge.decrement(1.0),
            Increment::Made(gauge) => {
                let gauge = gauge.clone();
                reports::hand_over(Box::new(move || gauge.decrement(1.0)));
            }
            Increment::Queued { .. } => {}
        }
    }
}

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
impl GaugeGuard {
    fn new(_: &'static str, _: Labels<'_>) -> GaugeGuard {
        GaugeGuard {}
    }
}

/// Counts an acquire that found the lock held, by this process or another. Call at most once per acquire.
pub(crate) fn contended(label: Label) {
    count("quorlock_contended_acquires_total", &[label_pair(label)]);
}

/// Records the outcome and duration of one attempt to acquire a lock.
pub(crate) fn attempt(label: Label, outcome: &'static str, took: Duration) {
    let labels = [("outcome", outcome), label_pair(label)];
    count("quorlock_attempts_total", &labels);
    measure("quorlock_attempt_seconds", took, &labels);
}

/// Counts an attempt that needed a second round of requests because the nodes' fencing counters differed.
pub(crate) fn token_raised(label: Label) {
    count("quorlock_token_second_rounds_total", &[label_pair(label)]);
}

pub(crate) fn renewal(label: Label, outcome: &'static str) {
    count(
        "quorlock_renewals_total",
        &[("outcome", outcome), label_pair(label)],
    );
}

/// Counts a repair.
pub(crate) fn repair(outcome: &'static str) {
    count("quorlock_heals_total", &[("outcome", outcome)]);
}

/// Counts a lost lease. Call at most once per lease.
pub(crate) fn lost(label: Label, reason: &'static str) {
    count(
        "quorlock_leases_lost_total",
        &[("reason", reason), label_pair(label)],
    );
}

/// A lost lease counts as `already_gone` if it is released, and as no release if it is dropped.
pub(crate) fn released(label: Label, outcome: &'static str) {
    count(
        "quorlock_releases_total",
        &[("outcome", outcome), label_pair(label)],
    );
}

/// Records how long a lease was held, whether it was released, dropped or lost.
pub(crate) fn hold_ended(label: Label, time: impl FnOnce() -> Duration) {
    if IS_ENABLED {
        let time = time();
        reports::safely(move || measure("quorlock_hold_seconds", time, &[label_pair(label)]));
    }
}

/// Records the version of the node set that the client uses. `is_joint` is true while a membership change is in progress.
pub(crate) fn view(version: u64, is_joint: bool) {
    set("quorlock_set_version", version);
    set("quorlock_set_changing", is_joint.into());
}

/// Counts a failed request to a node.
pub(crate) fn fault(node: &Arc<str>, reason: &'static str) {
    count_of_node("quorlock_node_faults_total", node, reason);
}

/// Counts a refused write: its fencing token was smaller than one that the store had seen. Call it if your store checks tokens
/// itself; [`FenceGate`](crate::FenceGate) counts its own refusals.
///
/// Does nothing without the feature `metrics` or `metrics-0_25`.
pub fn count_stale_write() {
    count("quorlock_stale_writes_refused_total", &[]);
}

/// The metrics of one node. A second client (L10) records none, because the series belong to the first client.
#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
#[derive(Debug)]
pub(crate) struct NodeMeter {
    node: Arc<str>,
    series: OnceLock<NodeSeries>,
}

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
#[derive(Debug)]
struct NodeSeries {
    up: metrics::Gauge,
    gives_locks: metrics::Gauge,
    left_out: metrics::Gauge,
    clock_offset: metrics::Gauge,
    request: metrics::Histogram,
}

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
impl NodeMeter {
    /// Does not call the recorder, because nodes are created under the node set's mutex.
    pub(crate) fn new(node: &Arc<str>) -> NodeMeter {
        NodeMeter {
            node: node.clone(),
            series: OnceLock::new(),
        }
    }

    /// Shows the node as down, until it has connected.
    pub(crate) fn register(&self) {
        self.series();
    }

    fn series(&self) -> Option<&NodeSeries> {
        let gauge = |name: &'static str| metrics::gauge!(name, "node" => self.node.clone());
        let register = || {
            let up = gauge("quorlock_node_up");
            up.set(0.0);
            NodeSeries {
                up,
                gives_locks: gauge("quorlock_node_gives_locks"),
                left_out: gauge("quorlock_node_left_out_seconds"),
                clock_offset: gauge("quorlock_node_clock_offset_seconds"),
                request: metrics::histogram!("quorlock_node_request_seconds", "node" => self.node.clone()),
            }
        };
        reports::may_wait().then(|| self.series.get_or_init(register))
    }

    pub(crate) fn up(&self, is_up: bool) {
        let Some(series) = self.series() else { return };
        series.up.set(f64::from(u8::from(is_up)));
        if !is_up {
            series.gives_locks.set(0.0);
        }
    }

    /// Records the result of a heartbeat: whether the node grants locks, how much longer it is excluded after a restart
    /// (`left_out`), and the server's clock in microseconds since 1970.
    pub(crate) fn record_heartbeat(&self, gives_locks: bool, left_out: Duration, clock: Option<u64>) {
        let Some(series) = self.series() else { return };
        series.gives_locks.set(f64::from(u8::from(gives_locks)));
        series.left_out.set(left_out);
        let local = super::host::wall_time().duration_since(std::time::UNIX_EPOCH);
        if let (Some(server), Ok(local)) = (clock, local) {
            series.clock_offset.set(server as f64 / 1e6 - local.as_secs_f64());
        }
    }

    /// Marks a node that has left the node set. Its gauges become NaN, because a series cannot be removed and zero would trigger alerts.
    pub(crate) fn left(&self) {
        let Some(series) = self.series() else { return };
        series.up.set(f64::NAN);
        series.gives_locks.set(f64::NAN);
    }

    /// Records the round-trip time of a request.
    pub(crate) fn answered(&self, took: Duration) {
        let Some(series) = self.series() else { return };
        series.request.record(took);
    }
}

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
#[derive(Debug)]
pub(crate) struct NodeMeter {}

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
impl NodeMeter {
    pub(crate) fn new(_: &Arc<str>) -> NodeMeter {
        NodeMeter {}
    }

    pub(crate) fn register(&self) {}
    pub(crate) fn up(&self, _: bool) {}
    pub(crate) fn left(&self) {}
    pub(crate) fn record_heartbeat(&self, _: bool, _: Duration, _: Option<u64>) {}
    pub(crate) fn answered(&self, _: Duration) {}
}

/// Registers the unit and description of each metric. Also initialises the counters for the given loss reasons and acquire failures,
/// and for stale writes, to zero. Otherwise an alert on a counter's increase would miss the first event.
#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
pub(crate) fn describe(losses: &[&'static str], failures: &[&'static str]) {
    use metrics::Unit::{Count, Seconds};

    // This is a second client (L10), so the first one has done all of this.
    if !reports::may_wait() {
        return;
    }
    for reason in losses {
        metrics::counter!(
            "quorlock_leases_lost_total",
            &[("reason", *reason), label_pair(None)]
        )
        .increment(0);
    }
    for outcome in failures {
        let labels = [("outcome", *outcome), label_pair(None)];
        metrics::counter!("quorlock_acquires_total", &labels).increment(0);
    }
    metrics::counter!("quorlock_stale_writes_refused_total").increment(0);
    // This counts acquires that need a second round of requests to agree on a fencing token. Most processes never have one, so
    // export a zero: a dashboard panel without a series looks broken.
    metrics::counter!("quorlock_token_second_rounds_total", &[label_pair(None)]).increment(0);
    metrics::gauge!("quorlock_calls_awaiting_admission").increment(0);
    metrics::gauge!("quorlock_set_version").increment(0);
    metrics::gauge!("quorlock_set_changing").increment(0);

    for (name, text) in [
        ("quorlock_acquires_total", "Acquires that have ended, by outcome."),
        (
            "quorlock_contended_acquires_total",
            "Acquires that found the lock held, by another client or another task.",
        ),
        (
            "quorlock_attempts_total",
            "Attempts to acquire, by outcome. An acquire that waits makes several.",
        ),
        (
            "quorlock_token_second_rounds_total",
            "Attempts in which the nodes' counters differed, so that the token took a second round of requests.",
        ),
        ("quorlock_renewals_total", "Renewals of leases, by outcome."),
        (
            "quorlock_heals_total",
            "Attempts to set the key of a lease on a node that lacked it.",
        ),
        (
            "quorlock_leases_lost_total",
            "Leases that were lost, by reason. Each counts once.",
        ),
        ("quorlock_releases_total", "Releases, by outcome."),
        (
            "quorlock_stale_writes_refused_total",
            "Writes that were refused because of an old fencing token.",
        ),
        (
            "quorlock_node_faults_total",
            "Requests that ended with a fault while they were waited for.",
        ),
    ] {
        metrics::describe_counter!(name, Count, text);
    }
    for (name, unit, text) in [
        (
            "quorlock_set_version",
            Count,
            "The version of the set of nodes; 0 if it was never changed.",
        ),
        (
            "quorlock_set_changing",
            Count,
            "1 while a change of the set of nodes is under way.",
        ),
        ("quorlock_waiters", Count, "Acquires that wait."),
        (
            "quorlock_calls_awaiting_admission",
            Count,
            "Calls that wait because the nodes have no room for their requests.",
        ),
        ("quorlock_leases_held", Count, "Leases held by this process."),
        (
            "quorlock_leftover_keys",
            Count,
            "Keys of lost attempts and ended leases that nodes have not confirmed to be gone.",
        ),
        (
            "quorlock_node_up",
            Count,
            "1 if the node is connected and knows this client.",
        ),
        (
            "quorlock_node_gives_locks",
            Count,
            "1 if an acquire can have this node's vote now.",
        ),
        (
            "quorlock_node_left_out_seconds",
            Seconds,
            "Time until the node gives locks, if only time is missing; otherwise 0.",
        ),
        (
            "quorlock_node_clock_offset_seconds",
            Seconds,
            "The node's clock less this machine's.",
        ),
    ] {
        metrics::describe_gauge!(name, unit, text);
    }
    for (name, text) in [
        (
            "quorlock_acquire_seconds",
            "From the first poll until the lock was acquired, or not: waiting included.",
        ),
        (
            "quorlock_attempt_seconds",
            "One attempt: the time that the nodes took.",
        ),
        ("quorlock_hold_seconds", "How long leases were held."),
        (
            "quorlock_node_request_seconds",
            "From sending a call, of one or several requests, to its answer.",
        ),
    ] {
        metrics::describe_histogram!(name, Seconds, text);
    }
}

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
pub(crate) fn describe(_: &[&'static str], _: &[&'static str]) {}

#[cfg(test)]
mod tests {
    #[cfg(not(feature = "metrics-0_25"))]
    use {metrics::with_local_recorder, metrics_exporter_prometheus_0_18::PrometheusBuilder};
    #[cfg(feature = "metrics-0_25")]
    use {metrics_0_25::with_local_recorder, metrics_exporter_prometheus::PrometheusBuilder};

    #[tokio::test]
    async fn the_newest_enabled_version_gets_the_figures() {
        let recorder = PrometheusBuilder::new().build_recorder();
        with_local_recorder(&recorder, || super::OutcomeGuard::acquire(None).ended("held"));
        let page = recorder.handle().render();
        assert!(
            page.contains(r#"quorlock_acquires_total{outcome="held",lock_label=""} 1"#),
            "{page}"
        );
    }
}
