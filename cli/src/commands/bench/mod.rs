//! `quorlock bench`: measures the latency and throughput of locks on the given nodes.
//!
//! [`bench`] runs these measurements in order: the round trip to each node, uncontended locks with increasing numbers
//! of tasks, and the handover of one contended lock.
//!
//! * `plan.rs`: the lock names, TTLs and timeouts of a run.
//! * `round_trips.rs`: measures the latency of each node.
//! * `load.rs`: measures uncontended and contended locks on all nodes together.
//! * `tally.rs`: latency histograms, and counters for failures and votes.
//! * `findings.rs`: derives advice from the results.
//! * `text.rs`, `json.rs` and `chart.rs`: the output formats.

mod chart;
mod findings;
mod json;
mod load;
mod plan;
mod round_trips;
mod tally;
mod text;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorlock::cli::{BuilderExt, RedlockExt};
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{Redlock, RedlockBuilder};
use rustix::process::Signal;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::args::Bench;
use crate::connect::{late_nodes, nodes};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::Event;
use crate::output::out;
use crate::output::report::Report;
use crate::process::signals::{self, Signals};
use chart::Chart;
use load::Load;
use plan::Plan;
use round_trips::MeasuredNode;
use tally::VoteCounter;

/// How long to wait for requests in flight after a signal has interrupted a measurement.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time for measuring round trips in one partition. It is long enough to measure each of the partition's nodes once.
const MIN_DURATION_PER_PARTITION: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Results {
    pub(crate) plan: Arc<Plan>,
    /// The results for each node, grouped by partition.
    pub(crate) nodes: Vec<MeasuredNode>,
    /// The number of partitions. 1 outside a cluster.
    pub(crate) partitions: usize,
    /// The results of the load measurements: uncontended ones by increasing number of tasks, then the contended
    /// handover.
    pub(crate) loads: Vec<Load>,
    /// The signal that ended the benchmark early.
    pub(crate) interrupted: Option<Signal>,
}

impl Results {
    pub(crate) fn quorum(&self) -> usize {
        nodes::quorum(self.nodes_per_lock())
    }

    pub(crate) fn nodes_per_lock(&self) -> usize {
        self.nodes.len() / self.partitions
    }

    /// Returns the error if the first load measurement acquired no lock at all. Returns `None` if it acquired a lock or
    /// has not run.
    fn no_lock_reason(&self) -> Option<&str> {
        let single_task = self.loads.first()?;
        if single_task.acquire.count() > 0 {
            return None;
        }
        single_task.failures.first()
    }
}

pub(crate) async fn bench(arguments: Bench, report: &Report) -> Result<End, Failure> {
    let plan = Plan::new(arguments)?;
    let mut signals = Signals::listen(&signals::END)?;
    // Create the chart file before measuring, so that a bad path is reported immediately instead of after half a
    // minute.
    let chart = plan.args.chart.as_deref().map(Chart::open).transpose()?;
    match plan.args.testbed {
        Some(size) => {
            nodes::with_testbed(
                Testbed::builder().nodes(size),
                &mut signals,
                async |testbed: &Testbed, signals: &mut Signals| {
                    with_nodes(plan, &testbed.urls(), chart, signals, report).await
                },
            )
            .await
        }
        None => {
            let urls = nodes::urls(&plan.args.nodes)?;
            with_nodes(plan, &urls, chart, &mut signals, report).await
        }
    }
}

/// Connects to the nodes at `urls`, runs the measurements, and prints the results.
async fn with_nodes(
    mut plan: Plan,
    urls: &[String],
    chart: Option<Chart>,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    let args = &plan.args;

    let builder = nodes::builder(&args.nodes, urls)?;
    let has_restart_guard = builder.has_restart_guard();
    let builder = configure(builder, args);
    let redlock = match signals.or(nodes::connect(builder, late_nodes::LOCK_GRACE)).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let single_node_builders: Vec<_> = nodes::each(&args.nodes, urls)?
        .into_iter()
        .map(|node| configure(nodes::builder_of(&args.nodes, vec![node]), args))
        .collect();
    let answered = wait_for_connections(&redlock, args.nodes.connect_timeout);
    if let Err(signal) = signals.or(answered).await {
        return Ok(End::by(signal));
    }
    plan.limit_ttl(has_restart_guard, redlock.guard_window());
    let mut results = Results {
        nodes: redlock.nodes().into_iter().map(MeasuredNode::new).collect(),
        partitions: redlock.partitions().len(),
        loads: Vec::new(),
        interrupted: None,
        plan: Arc::new(plan),
    };
    report.event(&Event::Plan {
        keys: &results.plan.keys(),
        nodes: results.nodes.len(),
        parts: results.plan.measurement_count(),
        length: results.plan.total_duration(),
        counters_expire_after: (!results.plan.args.no_fencing).then_some(results.plan.retention),
    });
    let votes = VoteCounter::default();
    let stop = CancellationToken::new();
    results.interrupted = {
        let mut work = pin!(measure(
            &mut results,
            &redlock,
            single_node_builders,
            &votes,
            &stop,
            report
        ));
        tokio::select! {
            () = &mut work => None,
            signal = signals.next() => {
                stop.cancel();
                // Let requests in flight finish, so that they are included in the results. A second signal skips this
                // wait.
                tokio::select! {
                    _ = timeout(STOP_TIMEOUT, work) => {}
                    _ = signals.next() => {}
                }
                Some(signal)
            }
        }
    };
    report.progress(None);
    // Write pending events first, because the results may be printed to the same terminal.
    report.flush();
    // Refresh each node's state, because the node may have connected or failed during the measurements.
    for (node, now) in results.nodes.iter_mut().zip(redlock.nodes()) {
        node.state = nodes::warnings(now.state);
        node.votes = votes.take(&node.name);
        node.failures.append(node.votes.faults.clone());
    }
    if !results.plan.args.no_fencing {
        // On new nodes, the counters would make `quorlock init` refuse.
        let names = results.plan.fenced_names(results.nodes_per_lock());
        let _ = timeout(nodes::CLEAN_UP_TIMEOUT, redlock.remove_trial_counters(&names)).await;
    }
    nodes::clean_up(&redlock, nodes::CLEAN_UP_TIMEOUT).await;

    out::print(report, || json::document(&results), || text::text(&results))?;
    if let Some(chart) = chart {
        chart.draw(&results)?;
    }
    match (results.interrupted, results.no_lock_reason()) {
        (Some(signal), _) => Ok(End::by(signal)),
        (None, Some(why)) => Err(Failure::new(
            exit::NO_QUORUM,
            format!("no lock could be acquired: {why}"),
        )),
        (None, None) => Ok(End::Code(exit::OK)),
    }
}

/// Applies the settings that all of the benchmark's clients share.
fn configure(builder: RedlockBuilder, args: &Bench) -> RedlockBuilder {
    // The lock names are random, so no other client competes for them. There is thus no need for the restart guard or a
    // registration.
    builder
        .restart_guard(false)
        .unregistered()
        .fencing(!args.no_fencing)
        .key_prefix(&args.key_prefix)
}

/// Waits up to `limit` until every node has either connected or failed. `connect` waits only for a quorum, which would
/// leave distant nodes unmeasured.
async fn wait_for_connections(redlock: &Redlock, limit: Duration) {
    redlock
        .wait_for_nodes(limit, |nodes| {
            nodes.iter().all(|node| node.state != NodeState::Connecting)
        })
        .await;
}

/// Runs the measurements in order, and stores their outcomes in `results`. Returns early if `stop` is cancelled.
async fn measure(
    results: &mut Results,
    redlock: &Redlock,
    single_node_builders: Vec<RedlockBuilder>,
    votes: &VoteCounter,
    stop: &CancellationToken,
    report: &Report,
) {
    let plan = results.plan.clone();
    report_progress(&plan, 1, "round trips", report);
    // Measure one partition at a time, to limit open connections: each node gets its own client, and in a cluster each client
    // connects to all masters.
    let size = results.nodes_per_lock();
    let length = plan.args.duration / results.partitions as u32;
    let length = length.max(MIN_DURATION_PER_PARTITION.min(plan.args.duration));
    let mut single_node_builders = single_node_builders.into_iter();
    for nodes in results.nodes.chunks_mut(size) {
        round_trips::measure(
            &plan,
            nodes,
            single_node_builders.by_ref().take(size).collect(),
            length,
            stop,
        )
        .await;
    }
    for (number, load) in Load::planned(&plan).enumerate() {
        // If a single task could not acquire any lock, measuring with more tasks is pointless.
        if stop.is_cancelled() || results.no_lock_reason().is_some() {
            return;
        }
        report_progress(&plan, number + 2, &load.name(), report);
        let load = load::measure(&plan, redlock, votes, load, stop).await;
        results.loads.push(load);
    }
}

/// Reports the start of measurement number `part`, counted from 1.
fn report_progress(plan: &Plan, part: usize, what: &str, report: &Report) {
    let parts = plan.measurement_count();
    report.event(&Event::Measuring { what, part, parts });
    report.progress(Some((part, parts, what)));
}
