//! Measures the round trip time to each node, by acquiring locks on that node alone, one request at a time.
//!
//! The nodes take turns, so that other load on this machine affects all of them equally.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::node::{Fault, Warning};
use quorlock::{NodeStatus, Redlock, RedlockBuilder};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::plan::{MeasurementPeriod, Plan};
use super::tally::{Failures, Latencies, VoteCounts};
use crate::connect::nodes;

/// A node is no longer measured after this many consecutive failures, because each further request could take the full
/// timeout.
const MAX_CONSECUTIVE_FAILURES: u32 = 3;
/// The nodes are measured in turns. This is the maximum number of requests of each kind in one turn. A single request would skew
/// the results, because the first request to an idle node is slower.
const MAX_REQUESTS_PER_TURN: u32 = 10;
/// The benchmark moves on to the next node once one node's turn has taken this long.
const MAX_TURN_DURATION: Duration = Duration::from_millis(10);
/// The maximum request timeout after a failure, so that an unresponsive node does not use up the measurement.
const MAX_TIMEOUT_AFTER_FAILURE: Duration = Duration::from_millis(500);

/// The benchmark results for one node.
#[derive(Debug)]
pub(crate) struct MeasuredNode {
    pub(crate) name: Arc<str>,
    /// Warnings about the server's settings if the node is up, or else the reason why it is unavailable.
    pub(crate) state: Result<Vec<Warning>, Fault>,
    /// The latency of the warm-up acquire, which is excluded from the histograms because it also creates the fencing
    /// counter.
    pub(crate) warm_up_latency: Option<Duration>,
    /// Acquire latencies without a fencing token, where the node only sets the lock key.
    pub(crate) unfenced: Latencies,
    /// Acquire latencies with a fencing token, where the node also increments the fencing counter.
    pub(crate) fenced: Latencies,
    pub(crate) failures: Failures,
    /// How the node voted in the load measurements, which use all nodes.
    pub(crate) votes: VoteCounts,
}

impl MeasuredNode {
    pub(crate) fn new(status: NodeStatus) -> MeasuredNode {
        MeasuredNode {
            name: status.name,
            state: nodes::warnings(status.state),
            warm_up_latency: None,
            unfenced: Latencies::default(),
            fenced: Latencies::default(),
            failures: Failures::default(),
            votes: VoteCounts::default(),
        }
    }
}

/// Measures the available nodes in `measured` for a total of `length`. `builders` has a single-node client builder for
/// each node, in the same order.
pub(crate) async fn measure(
    plan: &Plan,
    measured: &mut [MeasuredNode],
    builders: Vec<RedlockBuilder>,
    length: Duration,
    stop: &CancellationToken,
) {
    let connecting = builders.into_iter().zip(measured).enumerate();
    let connecting = connecting.map(async |(index, (builder, node))| {
        if node.state.is_err() {
            return None;
        }
        match builder.connect().await {
            Ok(redlock) => Some(Probe {
                redlock,
                node,
                index,
                consecutive_failures: 0,
                warm_up_time: Duration::ZERO,
                time_used: Duration::ZERO,
            }),
            Err(error) => {
                node.failures.add("connect", "other", &error);
                None
            }
        }
    });
    let Some(probes) = stop.run_until_cancelled(join_all(connecting)).await else {
        return;
    };
    let mut probes: Vec<Probe<'_>> = probes.into_iter().flatten().collect();
    take_turns(plan, &mut probes, length, stop).await;
    let redlocks = probes.iter().map(|probe| &probe.redlock);
    join_all(redlocks.map(|redlock| nodes::clean_up(redlock, nodes::CLEAN_UP_TIMEOUT))).await;
}

/// Repeatedly gives a turn to the node that has used the least time so far. All nodes thus get a similar share of time,
/// and a nearby node serves many requests for each request to a distant node.
async fn take_turns(plan: &Plan, probes: &mut [Probe<'_>], length: Duration, stop: &CancellationToken) {
    let warming = probes.iter_mut().map(|probe| probe.warm_up(plan));
    if stop.run_until_cancelled(join_all(warming)).await.is_none() {
        return;
    }
    let period = MeasurementPeriod::open(length, stop);
    // Start with the fastest nodes, because the first turn of a distant node may use up the whole measurement.
    probes.sort_by_key(|probe| probe.warm_up_time);
    while !period.is_over()
        && let Some(next) = probes
            .iter_mut()
            .filter(|probe| probe.consecutive_failures < MAX_CONSECUTIVE_FAILURES)
            .min_by_key(|probe| probe.time_used)
    {
        let started = Instant::now();
        next.turn(plan, &period).await;
        next.time_used += started.elapsed();
    }
}

/// A client that is connected to a single node, and the progress of measuring that node.
struct Probe<'a> {
    redlock: Redlock,
    node: &'a mut MeasuredNode,
    index: usize,
    consecutive_failures: u32,
    /// How long the warm-up took, as a first estimate of the node's latency.
    warm_up_time: Duration,
    /// The total duration of this node's turns so far.
    time_used: Duration,
}

impl Probe<'_> {
    /// Acquires each kind of lock once, so that loading the Lua script and creating the fencing counter are not
    /// measured.
    async fn warm_up(&mut self, plan: &Plan) {
        let started = Instant::now();
        for &is_fenced in fencing_modes(plan) {
            self.node.warm_up_latency = self.time_acquire(plan, is_fenced).await;
        }
        self.warm_up_time = started.elapsed();
    }

    /// Measures each kind of lock up to [`MAX_REQUESTS_PER_TURN`] times, or until [`MAX_TURN_DURATION`] has passed.
    async fn turn(&mut self, plan: &Plan, period: &MeasurementPeriod) {
        let started = Instant::now();
        for _ in 0..MAX_REQUESTS_PER_TURN {
            for &is_fenced in fencing_modes(plan) {
                if self.consecutive_failures >= MAX_CONSECUTIVE_FAILURES || period.is_over() {
                    return;
                }
                if let Some(took) = self.time_acquire(plan, is_fenced).await {
                    if is_fenced {
                        self.node.fenced.record(took);
                    } else {
                        self.node.unfenced.record(took);
                    }
                }
            }
            if started.elapsed() >= MAX_TURN_DURATION {
                return;
            }
        }
    }

    /// Acquires and releases a lock, and returns the latency of the acquire. If the acquire fails, records the failure
    /// and returns `None`.
    async fn time_acquire(&mut self, plan: &Plan, is_fenced: bool) -> Option<Duration> {
        let name = plan.round_trip_name(self.index, is_fenced);
        let request = plan.lock(&self.redlock, &name).fencing(is_fenced);
        let request = request.node_budget(match self.consecutive_failures {
            0 => plan.round_trip_timeout(),
            _ => plan.round_trip_timeout().min(MAX_TIMEOUT_AFTER_FAILURE),
        });
        let started = Instant::now();
        match request.try_acquire().await {
            Ok(lease) => {
                let took = started.elapsed();
                self.consecutive_failures = 0;
                self.node.failures.release(&lease.release().await);
                Some(took)
            }
            Err(error) => {
                self.node.failures.acquire(&error);
                self.consecutive_failures += 1;
                None
            }
        }
    }
}

/// Returns the kinds of lock to measure: without a fencing token, and also with a token unless `--no-fencing` is set.
fn fencing_modes(plan: &Plan) -> &'static [bool] {
    if plan.args.no_fencing {
        &[false]
    } else {
        &[false, true]
    }
}
