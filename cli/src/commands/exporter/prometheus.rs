//! Formats a snapshot of the nodes and locks in the Prometheus text format. `docs/reference/metrics.md` documents the metrics for
//! users.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::iter;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorlock::cli::CheckedNode;

use crate::survey::jobs::Job;
use crate::survey::node_states::{Line, Verdict};
use crate::survey::surveyor::{Findings, Survey};

/// The values of the `kind` label of `leaked_locks`. Each is exported even with a count of 0, so that its time series
/// always exists.
const LEAK_KINDS: [&str; 3] = ["no_expiry", "wrong_type", "partial"];

pub(super) fn text(survey: &Survey) -> String {
    let mut text = MetricsText::default();

    text.gauge(
        "gives_locks",
        "1 if a quorum gives locks, in every partition: the verdict of /healthz.",
        unlabelled(flag(Verdict::of(&survey.nodes).is_quorum())),
    );
    text.gauge(
        "node_up",
        "1 if the node is connected.",
        per_node(survey, |line| Some(flag(line.up))),
    );
    text.gauge(
        "node_gives_locks",
        "1 if the node gives locks.",
        per_node(survey, |line| Some(flag(line.ready_in() == Some(Duration::ZERO)))),
    );
    text.gauge(
        "node_left_out_seconds",
        "How long to wait until the node gives locks; 0 if it does, or if waiting does not help.",
        per_node(survey, |line| {
            Some(line.ready_in().unwrap_or_default().as_secs_f64())
        }),
    );
    text.gauge(
        "node_write_seconds",
        "How long a write to the node took.",
        per_node(survey, |line| Some(line.write?.as_secs_f64())),
    );
    if let Some(findings) = &survey.findings {
        write_doctor_metrics(&mut text, findings);
    }
    write_lock_metrics(&mut text, survey);
    write_job_metrics(&mut text, survey);
    text.0
}

fn write_doctor_metrics(text: &mut MetricsText, findings: &Findings) {
    text.gauge(
        "doctor_ok",
        "1 if `quorlock doctor` could look at the nodes.",
        unlabelled(flag(findings.found.is_ok())),
    );
    let at = findings.at.duration_since(UNIX_EPOCH).unwrap_or_default();
    text.gauge(
        "doctor_timestamp_seconds",
        "When `quorlock doctor` last looked, since 1970.",
        unlabelled(at.as_secs_f64().floor()),
    );
    let Ok(check_up) = &findings.found else { return };
    let bytes = |value: fn(&CheckedNode) -> Option<u64>| {
        let nodes = check_up.nodes.iter();
        nodes.filter_map(move |node| Some((vec![("node", &*node.name)], value(node)? as f64)))
    };
    text.gauge(
        "node_memory_used_bytes",
        "The server's used_memory.",
        bytes(|node| node.used_memory),
    );
    text.gauge(
        "node_memory_max_bytes",
        "The server's maxmemory; 0 if it has no limit.",
        bytes(|node| node.max_memory),
    );
    let mut counts: BTreeMap<_, u32> = BTreeMap::new();
    for finding in &check_up.findings {
        let node = finding.node.as_deref().unwrap_or_default();
        *counts
            .entry((node, finding.code, finding.severity.name()))
            .or_default() += 1;
    }
    let counts = counts.into_iter().map(|((node, code, severity), count)| {
        let labels = vec![("node", node), ("code", code), ("severity", severity)];
        (labels, f64::from(count))
    });
    text.gauge("findings", "Findings of `quorlock doctor`.", counts);
}

fn write_lock_metrics(text: &mut MetricsText, survey: &Survey) {
    let locks = &survey.locks;
    text.gauge(
        "unread_nodes",
        "Nodes that did not list their locks to the end, or may have forgotten some.",
        unlabelled(locks.unread.len() as f64),
    );
    text.gauge(
        "list_is_cut",
        "1 if the listing of locks has not finished, and there is no earlier one to serve.",
        unlabelled(flag(locks.is_cut)),
    );
    // If too few nodes were read, omit the lock metrics: a count of 0 would falsely claim that no lock is held.
    if !survey.has_seen_all_locks() {
        return;
    }
    text.gauge(
        "list_age_seconds",
        "How long ago the served listing of locks began.",
        unlabelled(survey.age_of_locks().as_secs_f64()),
    );
    text.gauge(
        "locks_held",
        "Locks that are held.",
        unlabelled(locks.held as f64),
    );
    let shares = [
        ("reader", locks.readers),
        ("permit", locks.permits),
        ("waiting_writer", locks.waiting_writers),
    ];
    text.gauge(
        "shares",
        "Readers, permits that are held, and writers that wait for readers.",
        shares
            .into_iter()
            .map(|(share, count)| (vec![("share", share)], count as f64)),
    );
    text.gauge(
        "locks_uncertain",
        "Locks with keys of which too few nodes answered to say whether they are held.",
        unlabelled(locks.uncertain as f64),
    );
    // The age of the oldest lock is 0 only if certainly no lock is held. If locks are held but their age is unknown, the metric
    // is omitted.
    let is_none_held = locks.held == 0 && locks.uncertain == 0;
    let oldest = locks.oldest.or(is_none_held.then_some(Duration::ZERO));
    text.gauge(
        "oldest_hold_seconds",
        "How long the oldest lock is held.",
        oldest
            .into_iter()
            .flat_map(|oldest| unlabelled(oldest.as_secs_f64())),
    );
    let leaks = LEAK_KINDS.into_iter().map(|kind| {
        let count = locks.leaks.get(kind).copied().unwrap_or_default();
        (vec![("kind", kind)], count as f64)
    });
    text.gauge(
        "leaked_locks",
        "Locks with keys that do not belong there, by kind.",
        leaks,
    );
}

fn write_job_metrics(text: &mut MetricsText, survey: &Survey) {
    text.gauge(
        "job_list_is_uncertain",
        "1 if too few nodes have been read, so that jobs or their last runs may be missing.",
        unlabelled(flag(survey.are_jobs_uncertain())),
    );
    let Some(jobs) = &survey.locks.jobs else { return };
    text.gauge(
        "job_list_is_cut",
        "1 if there are more jobs than the exporter serves.",
        unlabelled(flag(jobs.count > jobs.shown.len())),
    );
    // Prometheus has its own meaning for the label `job`.
    let per_job = |value: fn(&Job) -> Option<f64>| {
        let jobs = jobs.shown.iter();
        jobs.filter_map(move |job| Some((vec![("resource", &*job.0.resource)], value(job)?)))
    };
    text.gauge(
        "job_last_success_timestamp_seconds",
        "When the job last succeeded, since 1970.",
        per_job(|job| timestamp(job.last_success()?)),
    );
    text.gauge(
        "job_first_start_timestamp_seconds",
        "When the job's first recorded run began, since 1970.",
        per_job(|job| timestamp(job.0.record.as_ref()?.first_start)),
    );
    text.gauge(
        "job_last_exit_code",
        "The exit code of the job's last run, if that run has reported its end.",
        per_job(|job| job.last_exit_code().map(f64::from)),
    );
    text.gauge(
        "job_failed",
        "1 if the job's last run has failed, was interrupted, has lost its lease or has reported no end.",
        per_job(|job| Some(flag(job.has_failed()))),
    );
    text.gauge(
        "job_overdue_after_seconds",
        "How long the job may go without a success.",
        per_job(|job| Some(job.overdue_after()?.as_secs_f64())),
    );
    text.gauge(
        "job_period_seconds",
        "The length of the job's period.",
        per_job(|job| Some(job.0.recurrence.as_ref()?.length().as_secs_f64())),
    );
}

fn timestamp(moment: SystemTime) -> Option<f64> {
    Some(moment.duration_since(UNIX_EPOCH).ok()?.as_secs_f64().floor())
}

/// Returns one sample for each node, labelled with the node's name. Skips nodes for which `value` returns `None`.
fn per_node(
    survey: &Survey,
    value: fn(&Line) -> Option<f64>,
) -> impl Iterator<Item = (Vec<(&str, &str)>, f64)> {
    survey
        .nodes
        .iter()
        .filter_map(move |line| Some((vec![("node", &*line.node)], value(line)?)))
}

/// Returns the single sample of a metric that has no labels.
fn unlabelled(value: f64) -> impl Iterator<Item = (Vec<(&'static str, &'static str)>, f64)> {
    iter::once((Vec::new(), value))
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

#[derive(Default)]
struct MetricsText(String);

impl MetricsText {
    /// Appends a gauge with one sample for each pair of labels and value. Appends nothing if there are no samples.
    fn gauge<'a>(
        &mut self,
        name: &str,
        help: &str,
        values: impl Iterator<Item = (Vec<(&'a str, &'a str)>, f64)>,
    ) {
        let mut values = values.peekable();
        if values.peek().is_none() {
            return;
        }
        let _ = writeln!(self.0, "# HELP quorlock_exporter_{name} {help}");
        let _ = writeln!(self.0, "# TYPE quorlock_exporter_{name} gauge");
        for (labels, value) in values {
            let labels: Vec<String> = labels
                .into_iter()
                .map(|(name, value)| format!("{name}=\"{}\"", escape_label(value)))
                .collect();
            let labels = if labels.is_empty() {
                String::new()
            } else {
                format!("{{{}}}", labels.join(","))
            };
            let _ = writeln!(self.0, "quorlock_exporter_{name}{labels} {value}");
        }
    }
}

/// Escapes a label's value.
fn escape_label(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
