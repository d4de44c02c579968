//! Derives findings from the benchmark results: unavailable or slow nodes, how many nodes may fail, and whether the TTL
//! is long enough.

use std::collections::BTreeMap;
use std::time::Duration;

use humantime::format_duration;

use super::Results;
use super::plan::Plan;
use super::round_trips::MeasuredNode;
use super::tally::{Failures, ms};
use crate::connect::nodes::merge_slot_warnings;

/// A node is reported as slow only if its latency is at least this many times the median node's latency.
const SLOW_NODE_FACTOR: u32 = 3;
/// A node is reported as slow only if its latency also exceeds the median node's by this much. A smaller difference
/// could be caused by CPU load on this machine.
const SLOW_NODE_MIN_EXTRA: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(crate) struct BenchFinding {
    /// Whether the user should act on the finding. Otherwise it is only informational.
    pub(crate) is_advice: bool,
    /// A stable identifier for the kind of finding, for the JSON output.
    pub(crate) code: &'static str,
    pub(crate) text: String,
}

fn note(code: &'static str, text: impl Into<String>) -> BenchFinding {
    BenchFinding {
        is_advice: false,
        code,
        text: text.into(),
    }
}

fn advice(code: &'static str, text: impl Into<String>) -> BenchFinding {
    BenchFinding {
        is_advice: true,
        code,
        text: text.into(),
    }
}

pub(crate) fn findings(results: &Results) -> Vec<BenchFinding> {
    let mut all = Vec::new();
    if cfg!(debug_assertions) {
        let text = "This build is not optimised and several times slower: build quorlock with --release.";
        all.push(advice("unoptimised_build", text));
    }
    let mut voting_by_partition = Vec::new();
    for nodes in results.nodes.chunks(results.nodes_per_lock()) {
        let mut voting = Vec::new();
        for node in nodes {
            match voting_problem(results, node) {
                Some(problem) => all.push(problem),
                None => voting.push(node),
            }
        }
        voting_by_partition.push(voting);
    }
    all.push(fault_tolerance(
        results,
        voting_by_partition.iter().map(Vec::len).min().unwrap_or(0),
    ));
    all.extend(
        voting_by_partition
            .iter()
            .flat_map(|voting| slow_nodes(results, voting)),
    );
    let voting = voting_by_partition.concat();
    all.extend(ttl_finding(results, &voting));
    let of_loads = results.loads.iter().map(|load| (load.name(), &load.failures));
    let of_nodes = voting.iter().map(|node| (node.name.to_string(), &node.failures));
    for (source, failures) in of_loads.chain(of_nodes) {
        all.extend(failure_findings(&source, failures));
    }
    if results.partitions > 1 {
        let warnings = results.nodes.iter().flat_map(|node| node.state.iter().flatten());
        all.extend(
            merge_slot_warnings(warnings)
                .into_iter()
                .map(|warning| advice("node_settings", warning)),
        );
        return all;
    }
    let mut nodes_by_warning = BTreeMap::<_, Vec<&str>>::new();
    for node in &results.nodes {
        for warning in node.state.iter().flatten() {
            nodes_by_warning
                .entry(&warning.text)
                .or_default()
                .push(&node.name);
        }
    }
    for (warning, nodes) in nodes_by_warning {
        all.push(advice(
            "node_settings",
            format!("{}: {warning}", nodes.join(", ")),
        ));
    }
    all
}

/// Returns a finding if the node is down, too slow to vote, or could not be measured. Returns `None` if locks can rely
/// on the node's vote.
fn voting_problem(results: &Results, node: &MeasuredNode) -> Option<BenchFinding> {
    let name = &node.name;
    let plan = &results.plan;
    if let Err(fault) = &node.state {
        let text = format!("{name} is missing ({fault}).");
        return Some(advice("node_missing", text));
    }
    let latencies = if plan.args.no_fencing {
        &node.unfenced
    } else {
        &node.fenced
    };
    // Prefer the last entry: "vote" failures sort after the other operations, and their messages concern only this
    // node.
    let failed = node.failures.iter().last();
    match latencies.median().or(node.warm_up_latency) {
        Some(median) if median >= quorlock::cli::default_request_timeout(plan.lease_ttl) => {
            let facts = format!("{name} is too slow to vote: it usually takes {} ms", ms(median));
            Some(advice("node_late", with_ttl_advice(plan, &facts, median)))
        }
        None if results.interrupted.is_none() || failed.is_some() => {
            let no_time = "the measurement ended before its turn, use a longer --duration";
            let why = failed.map_or(no_time, |(_, _, _, message)| message);
            let text = format!("{name} is up, but was not measured: {why}");
            Some(advice("node_unmeasured", text))
        }
        _ => None,
    }
}

/// Returns a finding about how many of the `voting` nodes may fail before the quorum is lost.
fn fault_tolerance(results: &Results, voting: usize) -> BenchFinding {
    let all = results.nodes_per_lock();
    let quorum = results.quorum();
    let place = if results.partitions > 1 {
        " in the weakest partition"
    } else {
        ""
    };
    let counted = format!("{voting} of {all} nodes vote in time{place}, and a lock needs {quorum}");
    match voting.checked_sub(quorum) {
        None => advice("no_quorum", format!("{counted}: that is no quorum.")),
        Some(0) => advice("spare_nodes", format!("{counted}: none of them may fail.")),
        Some(spare) => note("spare_nodes", format!("{counted}: {spare} of them may fail.")),
    }
}

/// Returns a finding for each voting node that is much slower than the median node. The finding states whether the slow
/// node delays locks, which it does if the faster nodes are not a quorum.
fn slow_nodes(results: &Results, voting: &[&MeasuredNode]) -> Vec<BenchFinding> {
    let measured = voting
        .iter()
        .filter_map(|node| Some((node.unfenced.median()?, &node.name)));
    let mut measured: Vec<_> = measured.collect();
    measured.sort_unstable();
    let Some(&(median, _)) = measured.get(measured.len().saturating_sub(1) / 2) else {
        return Vec::new();
    };
    let fast = measured
        .partition_point(|(took, _)| *took < (median * SLOW_NODE_FACTOR).max(median + SLOW_NODE_MIN_EXTRA));
    let quorum = results.quorum();
    let effect = if fast >= quorum {
        format!("Locks do not wait for it while {quorum} others are up.")
    } else {
        format!("Locks wait for it: only {fast} nodes are faster, and {quorum} are needed.")
    };
    let median = ms(median);
    let mut findings = Vec::new();
    for (took, name) in &measured[fast..] {
        let took = ms(*took);
        findings.push(advice(
            "slow_node",
            format!("{name} is slow: {took} ms; the median node takes {median} ms. {effect}"),
        ));
    }
    findings
}

/// Returns a finding about whether the TTL is long enough for the worst p99 latency, or `None` if there are no samples.
fn ttl_finding(results: &Results, voting: &[&MeasuredNode]) -> Option<BenchFinding> {
    let plan = &results.plan;
    let nodes = voting.iter().map(|node| (node.name.to_string(), &node.unfenced));
    let loads = results.loads.iter().filter(|load| !load.is_contended);
    let loads = loads.map(|load| (format!("acquire, {}", load.name()), &load.acquire));
    let (took, what) = nodes
        .chain(loads)
        .filter_map(|(what, latencies)| Some((latencies.percentile(99.0)?, what)))
        .max()?;
    let facts = format!("1 % of requests take {} ms or more ({what})", ms(took));
    if took * quorlock::cli::ROUND_TRIPS_IN_A_TTL > plan.lease_ttl {
        return Some(advice("node_budget", with_ttl_advice(plan, &facts, took)));
    }
    Some(note(
        "node_budget",
        format!(
            "{facts}. A {} of {} is long enough.",
            plan.limit_of_leases(),
            format_duration(plan.lease_ttl)
        ),
    ))
}

/// Appends to `facts` the request timeout that the user's locks get, and the settings that would be enough for a
/// latency of `took`.
fn with_ttl_advice(plan: &Plan, facts: &str, took: Duration) -> String {
    let enough = quorlock::cli::setting_for_round_trip(took, plan.longest_lease_ttl);
    let timeout = format_duration(quorlock::cli::default_request_timeout(plan.lease_ttl));
    let limit = plan.limit_of_leases();
    let length = format_duration(plan.lease_ttl);
    format!(
        "{facts}, and with a {limit} of {length} the request timeout is {timeout} (a tenth of the {limit}). Use {enough}."
    )
}

/// Returns a finding for each kind of failure. `source` names the measurement or the node.
fn failure_findings(source: &str, failures: &Failures) -> Vec<BenchFinding> {
    failures
        .iter()
        .map(|(operation, kind, count, first_message)| {
            advice(
                "failures",
                format!("{source}: {operation} failed, {count} x {kind}. First error: {first_message}"),
            )
        })
        .collect()
}
