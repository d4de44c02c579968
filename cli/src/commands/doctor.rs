//! `quorlock doctor`: runs the library's diagnostic checks on the nodes, and prints each finding with advice.

use std::fmt::Write as _;

use quorlock::cli::{self, CheckUp, CheckedNode, Finding, Severity};
use serde_json::{Value, json};

use crate::args::Doctor;
use crate::connect::{credentials, hints, locking, nodes};
use crate::exit::{self, Failure};
use crate::output::format::counted;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{out, scanning};
use crate::survey::findings::sections;

pub(crate) async fn doctor(arguments: Doctor, report: &Report) -> Result<u8, Failure> {
    let builder = nodes::builder_for(&arguments.existing)?;
    let mut check_up = scanning::show(
        report,
        cli::check_up(locking::with_times(builder, &arguments.times)),
    )
    .await
    .map_err(|error| nodes::not_connected(&error))?;
    for hint in credentials::line_feed_hints(&arguments.existing.nodes) {
        for finding in check_up
            .findings
            .iter_mut()
            .filter(|finding| finding.code == "auth")
        {
            let _ = write!(finding.advice, ". {hint}");
        }
    }
    out::print(report, || document(&check_up), || text(&check_up))?;
    let code = exit_code(&check_up, arguments.strict);
    if code == exit::FINDINGS {
        hints::print_hidden(report);
    }
    Ok(code)
}

fn count(check_up: &CheckUp, severity: Severity) -> usize {
    let findings = check_up.findings.iter();
    findings.filter(|finding| finding.severity == severity).count()
}

fn exit_code(check_up: &CheckUp, is_strict: bool) -> u8 {
    let needs_remedy = check_up.findings.iter().any(|finding| !finding.is_optional);
    if !check_up.has_quorum_in_reach() {
        exit::NO_QUORUM
    } else if count(check_up, Severity::Error) > 0 || (is_strict && needs_remedy) {
        exit::FINDINGS
    } else {
        exit::OK
    }
}

fn document(check_up: &CheckUp) -> Value {
    let nodes: Vec<_> = check_up.nodes.iter().map(node_document).collect();
    let findings: Vec<_> = check_up.findings.iter().map(finding_document).collect();
    let deployment = check_up
        .deployment
        .as_ref()
        .map(|deployment| json!({"kind": deployment.kind, "promise": deployment.promise}));
    json!({
        "deployment": deployment,
        "nodes": nodes, "findings": findings, "quorum": check_up.quorum(), "partitions": check_up.partitions,
        "quorum_in_reach": check_up.has_quorum_in_reach(), "errors": count(check_up, Severity::Error),
        "warnings": count(check_up, Severity::Warning), "unknown": count(check_up, Severity::Unknown),
    })
}

fn node_document(node: &CheckedNode) -> Value {
    json!({"node": &*node.name, "version": node.version, "master": node.master, "in_reach": node.is_in_reach})
}

fn finding_document(finding: &Finding) -> Value {
    json!({
        "code": finding.code, "severity": finding.severity.name(), "node": finding.node.as_deref(),
        "seen": finding.seen, "advice": finding.advice,
    })
}

fn text(check_up: &CheckUp) -> String {
    let mut text = String::new();
    let mut shown = Vec::new();
    for (heading, findings) in sections(check_up) {
        write_section(&mut text, &heading, &findings);
        shown.extend(findings);
    }
    if let Some(deployment) = &check_up.deployment {
        let _ = writeln!(text, "{}", deployment.promise);
    }
    let _ = writeln!(text, "{}", summary_line(check_up, &shown));
    text
}

/// Writes findings under a heading. Writes nothing if there are none.
fn write_section(text: &mut String, heading: &str, findings: &[&Finding]) {
    if !findings.is_empty() {
        let _ = writeln!(text, "{}", escape_control_characters(heading));
    }
    for finding in findings {
        let seen = escape_control_characters(&finding.seen);
        let advice = escape_control_characters(&finding.advice);
        let _ = writeln!(text, "  {}: {seen} [{}]", finding.severity.name(), finding.code);
        let _ = writeln!(text, "    {advice}");
    }
}

/// Returns the final line, which counts the `shown` findings by severity.
fn summary_line(check_up: &CheckUp, shown: &[&Finding]) -> String {
    let mut counts = Vec::new();
    counts.extend(count_text(shown, Severity::Error, "error"));
    counts.extend(count_text(shown, Severity::Warning, "warning"));
    if counts.is_empty() {
        counts.push("nothing found".to_owned());
    }
    let nodes = counted(check_up.nodes.len(), "node");
    let unchecked = count_text(shown, Severity::Unknown, "thing")
        .map(|things| format!("; {things} could not be checked"));
    let quorum_warning = if check_up.has_quorum_in_reach() {
        ""
    } else {
        "; NO QUORUM IS REACHABLE"
    };
    let summary = counts.join(", ");
    format!(
        "{summary} on {nodes}{}{quorum_warning}",
        unchecked.unwrap_or_default()
    )
}

/// Formats the number of findings with this severity, such as "2 errors". Returns `None` if there are none.
fn count_text(findings: &[&Finding], severity: Severity, noun: &str) -> Option<String> {
    let count = findings
        .iter()
        .filter(|finding| finding.severity == severity)
        .count();
    (count > 0).then(|| counted(count, noun))
}
