//! `quorlock bench`: measures what a lock costs on these nodes.
//!
//! [`bench`] runs the measurements (`round_trips`, `load`) one after the other, derives advice (`findings`), and shows the
//! results for people, for programs, and as a chart (`text`, `json`, `chart`).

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

use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{NodeStatus, Redlock, RedlockBuilder};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::args::Bench;
use crate::connect::nodes;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::Event;
use crate::output::out;
use crate::output::report::Report;
use crate::process::signals::{self, Signals};
use chart::Chart;
use load::Load;
use plan::Plan;
use round_trips::Node;
use tally::Parts;

/// How long a measurement may take to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for a turn of each of its slots.
const SHORTEST_FOR_A_PARTITION: Duration = Duration::from_millis(50);
/// How often the nodes' states are read while some are unknown. Reading them sends nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Results {
    pub(crate) plan: Arc<Plan>,
    /// One partition after the other.
    pub(crate) nodes: Vec<Node>,
    pub(crate) partitions: usize,
    /// One task first, then more tasks, then the hand-over.
    pub(crate) loads: Vec<Load>,
    /// The signal that ended the benchmark early.
    pub(crate) interrupted: Option<Signal>,
}

impl Results {
    pub(crate) fn quorum(&self) -> usize {
        nodes::quorum(self.nodes_of_a_lock())
    }

    pub(crate) fn nodes_of_a_lock(&self) -> usize {
        self.nodes.len() / self.partitions
    }

    /// Returns why no lock could be acquired. `None` if one was, or if none was tried.
    fn no_lock_reason(&self) -> Option<&str> {
        let one = self.loads.first()?;
        one.failures.first().filter(|_| one.acquire.count() == 0)
    }
}

pub(crate) async fn bench(arguments: Bench, report: &Report) -> Result<End, Failure> {
    let plan = Plan::new(arguments)?;
    let mut signals = Signals::listen(&signals::END)?;
    // First, so that a missing folder is reported before half a minute of measuring.
    let chart = plan.args.chart.as_deref().map(Chart::open).transpose()?;
    match plan.args.testbed {
        Some(size) => {
            let work = async |testbed: &Testbed, signals: &mut Signals| {
                with_nodes(plan, &testbed.urls(), chart, signals, report).await
            };
            nodes::with_testbed(Testbed::builder().nodes(size), &mut signals, work).await
        }
        None => {
            let urls = nodes::urls(&plan.args.nodes)?;
            with_nodes(plan, &urls, chart, &mut signals, report).await
        }
    }
}

async fn with_nodes(
    mut plan: Plan,
    urls: &[String],
    chart: Option<Chart>,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    let args = &plan.args;
    // No other client locks these names, so a node can have forgotten none of these locks.
    let settings = |builder: RedlockBuilder| {
        builder
            .restart_guard(false)
            .unregistered()
            .fencing(!args.no_fencing)
            .key_prefix(&args.key_prefix)
    };
    let redlock = match signals
        .or(settings(nodes::builder(&args.nodes, urls)?).connect())
        .await
    {
        Ok(redlock) => redlock.map_err(|error| nodes::not_connected(&error))?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let alone = nodes::each(&args.nodes, urls)?.into_iter();
    let alone = Vec::from_iter(alone.map(|node| settings(nodes::builder_of(&args.nodes, vec![node]))));
    let answered = wait_for_answers(&redlock, args.nodes.connect_timeout);
    if let Err(signal) = signals.or(answered).await {
        return Ok(End::by(signal));
    }
    plan.fit(redlock.guard_window());
    let mut results = Results {
        nodes: redlock.nodes().into_iter().map(Node::new).collect(),
        partitions: redlock.partitions().len(),
        loads: Vec::new(),
        interrupted: None,
        plan: Arc::new(plan),
    };
    report.event(&Event::Plan {
        keys: &results.plan.keys(),
        nodes: results.nodes.len(),
        parts: results.plan.parts(),
        length: results.plan.length(),
        counters_expire_after: (!results.plan.args.no_fencing).then_some(results.plan.retention),
    });
    let (votes, stop) = (Parts::default(), CancellationToken::new());
    results.interrupted = {
        let mut work = pin!(measure(&mut results, &redlock, alone, &votes, &stop, report));
        tokio::select! {
            () = &mut work => None,
            signal = signals.next() => {
                stop.cancel();
                // Requests in flight end, and count. A second signal ends the wait for them.
                tokio::select! {
                    _ = timeout(STOP_TIMEOUT, work) => {}
                    _ = signals.next() => {}
                }
                Some(signal)
            }
        }
    };
    report.progress(None);
    // The results may go to the same terminal, after the last event.
    report.flush();
    // A node may have come or gone meanwhile.
    for (node, now) in results.nodes.iter_mut().zip(redlock.nodes()) {
        node.state = nodes::warnings(now.state);
        node.part = votes.take(&node.name);
        node.failures.append(node.part.faults.clone());
    }
    nodes::clean_up(&redlock, nodes::CLEAN_UP).await;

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

/// Waits until every node is known to be up or down, `limit` at most. A connected quorum is not enough to measure far nodes.
async fn wait_for_answers(redlock: &Redlock, limit: Duration) {
    let give_up = Instant::now() + limit;
    let has_not_answered = |node: &NodeStatus| matches!(node.state, NodeState::Connecting);
    while redlock.nodes().iter().any(has_not_answered) && Instant::now() < give_up {
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs all measurements, until `stop`.
async fn measure(
    results: &mut Results,
    redlock: &Redlock,
    alone: Vec<RedlockBuilder>,
    votes: &Parts,
    stop: &CancellationToken,
    report: &Report,
) {
    let plan = results.plan.clone();
    let parts = plan.parts();
    let begin = |part: usize, what: &str| {
        report.event(&Event::Measuring { what, part, parts });
        report.progress(Some((part, parts, what)));
    };

    begin(1, "round trips");
    // One partition at a time: each node has a manager of its own here, with connections to all masters.
    let (size, length) = (
        results.nodes_of_a_lock(),
        plan.args.duration / results.partitions as u32,
    );
    let length = length.max(SHORTEST_FOR_A_PARTITION.min(plan.args.duration));
    let mut alone = alone.into_iter();
    for nodes in results.nodes.chunks_mut(size) {
        round_trips::round_trips(&plan, nodes, alone.by_ref().take(size).collect(), length, stop).await;
    }
    for (number, load) in Load::planned(&plan).enumerate() {
        // If one task acquires no lock, more tasks do not either.
        if stop.is_cancelled() || results.no_lock_reason().is_some() {
            return;
        }
        begin(number + 2, &load.name());
        let load = load::load(&plan, redlock, votes, load, stop).await;
        results.loads.push(load);
    }
}
