//! Formats the benchmark results as one JSON document. `docs/schema/bench.json` is its schema.

use serde_json::{Map, Value, json};

use super::Results;
use super::findings::findings;
use super::load::Load;
use super::tally::{Failures, Latencies, PERCENTILES};
use crate::output::format::millis;

pub(crate) fn document(results: &Results) -> Value {
    let plan = &results.plan;
    let nodes = results.nodes.iter().map(|node| {
        json!({
            "node": &*node.name,
            "up": node.state.is_ok(),
            "trouble": node.state.as_ref().err().map(ToString::to_string),
            "warnings": Vec::from_iter(node.state.iter().flatten().map(ToString::to_string)),
            "round_trip": latencies(&node.unfenced),
            "round_trip_with_token": latencies(&node.fenced),
            "failures": failures(&node.failures),
            "heard": node.votes.received,
            "not_waited_for": node.votes.not_waited_for,
            "faults": fault_counts(&node.votes.faults),
        })
    });
    let (uncontended, contended): (Vec<_>, Vec<_>) =
        results.loads.iter().partition(|load| !load.is_contended);
    let throughput: Vec<_> = uncontended.into_iter().map(throughput_document).collect();
    let findings = findings(results).into_iter().map(|finding| {
        let kind = if finding.is_advice { "advice" } else { "note" };
        json!({"kind": kind, "code": finding.code, "text": finding.text})
    });
    json!({
        "keys": plan.keys(),
        "ttl_ms": millis(plan.args.ttl),
        "node_budget_ms": millis(quorlock::cli::default_request_timeout(plan.lease_ttl)),
        "lock_ttl_ms": millis(plan.lock_ttl),
        "counter_retention_ms": millis(plan.retention),
        "fencing": !plan.args.no_fencing,
        "duration_ms": millis(plan.args.duration),
        "hold_ms": plan.args.hold.as_secs_f64() * 1e3,
        "quorum": results.quorum(),
        "partitions": results.partitions,
        "nodes": nodes.collect::<Vec<_>>(),
        "throughput": throughput,
        "hand_over": contended.first().copied().map(hand_over_document),
        "findings": findings.collect::<Vec<_>>(),
        "partial": results.interrupted.is_some(),
    })
}

fn throughput_document(load: &Load) -> Value {
    let failed: u64 = load.failures.iter().map(|(_, _, count, _)| count).sum();
    let fields = json!({
        "begun": load.release.count() + failed,
        "pairs": load.release.count(),
    });
    with_common_fields(load, fields)
}

fn hand_over_document(load: &Load) -> Value {
    let mean = load.acquire.count() as f64 / load.tasks as f64;
    let max_grants = load.grants.iter().max().filter(|max_grants| **max_grants > 0);
    let fields = json!({
        "grants": load.grants,
        "most_by_mean": max_grants.map(|max_grants| (*max_grants as f64 / mean * 1e3).round() / 1e3),
        "held": latencies(&load.held),
    });
    with_common_fields(load, fields)
}

/// Adds the fields that uncontended and contended measurements have in common.
fn with_common_fields(load: &Load, mut fields: Value) -> Value {
    let shared = json!({
        "tasks": load.tasks,
        "locks_per_second": rounded(load.per_second),
        "client_cpu_percent": rounded(load.cpu_percent),
        "acquire": latencies(&load.acquire),
        "release": latencies(&load.release),
        "released_to_next_grant": latencies(&load.gap),
        "failures": failures(&load.failures),
    });
    for (name, value) in shared.as_object().into_iter().flatten() {
        fields[name] = value.clone();
    }
    fields
}

/// Returns the sample count and the percentiles in microseconds. The percentiles are null if there are no samples.
fn latencies(all: &Latencies) -> Value {
    let mut fields = json!({"count": all.count()});
    for (name, percent) in PERCENTILES {
        let micros = all
            .percentile(percent)
            .map(|took| rounded(took.as_secs_f64() * 1e6));
        fields[name.replace('.', "_") + "_us"] = json!(micros);
    }
    fields
}

fn failures(all: &Failures) -> Value {
    all.iter().map(|(operation, kind, count, first)| json!({"operation": operation, "kind": kind, "count": count, "first": first})).collect()
}

fn fault_counts(faults: &Failures) -> Map<String, Value> {
    faults
        .iter()
        .map(|(_, kind, count, _)| (kind.into(), count.into()))
        .collect()
}

/// Rounds to one decimal place.
fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}
