//! `quorlock members copy-marks`: gives each node the completion marks and the jobs' records that it lacks.

use std::fmt::Write as _;

use quorlock::change::CopiedMarks;
use quorlock::cli::{CopiedJobs, FaultExt, RedlockExt};
use quorlock::node::Fault;
use serde_json::{Value, json};

use super::job_records;
use crate::args::Members;
use crate::connect::nodes;
use crate::exit::{self, Failure};
use crate::output::format::counted;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{out, scanning};

pub(super) async fn copy_marks(arguments: &Members, report: &Report) -> Result<u8, Failure> {
    if has_options_of_a_change(arguments) {
        return Err(Failure::usage(
            "`members copy-marks` does not accept --to, --add, --remove, --replace, --pin, --no-pin, --dry-run, --no-finish or --force",
        ));
    }
    let existing = &arguments.existing;
    let redlock = nodes::connect_to_all(existing, None, existing.nodes.connect_timeout).await?;
    let outcomes = scanning::show(report, redlock.copy_marks()).await;
    // A node that has failed is reported already, and may belong to another set.
    let working = outcomes.iter().filter(|outcome| outcome.fault.is_none());
    let working = Vec::from_iter(working.map(|outcome| outcome.node.clone()));
    let jobs = scanning::show(report, redlock.copy_job_records(&working)).await;
    job_records::warn_of_uncopied(&jobs, report);
    out::print(report, || document(&outcomes, &jobs), || text(&outcomes, &jobs))?;
    if !is_complete(&outcomes) {
        return Err(Failure::new(
            exit::NO_QUORUM,
            "completion marks may still be missing: fix the nodes that failed, and run this command again before you replace another node",
        ));
    }
    Ok(exit::OK)
}

fn has_options_of_a_change(arguments: &Members) -> bool {
    let lists = [
        &arguments.to,
        &arguments.add,
        &arguments.remove,
        &arguments.replace,
    ];
    let flags = [
        arguments.pin,
        arguments.no_pin,
        arguments.dry_run,
        arguments.no_finish,
        arguments.force,
    ];
    lists.iter().any(|list| !list.is_empty()) || flags.contains(&true)
}

fn is_complete(outcomes: &[CopiedMarks]) -> bool {
    outcomes.iter().all(|outcome| outcome.fault.is_none())
}

fn copied_records(node: &str, jobs: &[CopiedJobs]) -> usize {
    let own = jobs.iter().find(|outcome| *outcome.node == *node);
    own.map_or(0, |outcome| outcome.copied)
}

fn document(outcomes: &[CopiedMarks], jobs: &[CopiedJobs]) -> Value {
    let nodes: Vec<_> = outcomes
        .iter()
        .map(|outcome| node_document(outcome, jobs))
        .collect();
    json!({"complete": is_complete(outcomes), "nodes": nodes})
}

fn node_document(outcome: &CopiedMarks, jobs: &[CopiedJobs]) -> Value {
    let fault = outcome.fault.as_ref();
    json!({
        "node": &*outcome.node, "copied": outcome.copied, "copied_job_records": copied_records(&outcome.node, jobs),
        "reason": fault.map(Fault::kind), "trouble": fault.map(Fault::to_string),
    })
}

fn text(outcomes: &[CopiedMarks], jobs: &[CopiedJobs]) -> String {
    let mut text = String::new();
    for outcome in outcomes {
        let counts = [
            (outcome.copied, "completion mark"),
            (copied_records(&outcome.node, jobs), "job record"),
        ];
        for (count, noun) in counts.into_iter().filter(|(count, _)| *count > 0) {
            let node = escape_control_characters(&outcome.node);
            let _ = writeln!(text, "copied {} to {node}", counted(count, noun));
        }
        if let Some(fault) = &outcome.fault {
            let line = format!("{} failed: {fault}", outcome.node);
            let _ = writeln!(text, "{}", escape_control_characters(&line));
        }
    }
    if !is_complete(outcomes) {
        return text;
    }
    let nodes = counted(outcomes.len(), "node");
    if outcomes.iter().all(|outcome| outcome.found == 0) {
        let _ = writeln!(
            text,
            "found no completion marks on {nodes}: if you expect some, check the nodes and the key prefix"
        );
    } else {
        let _ = writeln!(text, "compared {nodes}: each has all completion marks");
    }
    text
}
