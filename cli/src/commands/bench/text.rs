//! Formats the benchmark results as text: latency tables, followed by the findings.

use std::fmt::Write as _;

use indicatif::HumanCount;

use super::Results;
use super::findings::findings;
use super::tally::{Latencies, PERCENTILES, ms};
use crate::output::format::counted;
use crate::output::report::escape_control_characters;

/// The width of the first table column. A longer node name widens the column.
const MIN_NAME_WIDTH: usize = 24;

pub(crate) fn text(results: &Results) -> String {
    let mut text = format!("{}; times in milliseconds\n", title(results));
    write_tables(results, &mut text);
    text.push('\n');
    for finding in findings(results) {
        let marker = if finding.is_advice { '!' } else { ' ' };
        let _ = writeln!(text, "{marker} {}", escape_control_characters(&finding.text));
    }
    text
}

/// Returns a title that describes the nodes and settings of the run.
pub(crate) fn title(results: &Results) -> String {
    let args = &results.plan.args;
    let partitions = match results.partitions {
        1 => String::new(),
        partitions => format!(" in {partitions} partitions"),
    };
    format!(
        "{}{}{partitions}, {} needed for a lock; {} fencing tokens; TTL {}",
        if results.interrupted.is_some() {
            "PARTIAL (interrupted): "
        } else {
            ""
        },
        counted(results.nodes.len(), "node"),
        results.quorum(),
        if args.no_fencing { "without" } else { "with" },
        humantime::format_duration(args.ttl)
    )
}

fn write_tables(results: &Results, text: &mut String) {
    let names = results.nodes.iter().map(|node| node.name.chars().count());
    let width = names.fold(MIN_NAME_WIDTH, usize::max);
    write_heading(text, width, "round trip", &[]);
    for node in &results.nodes {
        write_row(text, width, &node.name, &percentile_cells(&node.unfenced), &[]);
        if node.fenced.count() > 0 {
            write_row(text, width, "  with token", &percentile_cells(&node.fenced), &[]);
        }
    }
    for load in &results.loads {
        write_heading(text, width, &load.name(), &["a second", "own CPU"]);
        let rate = format_rate(load.per_second);
        let cpu = format!("{:.0} %", load.cpu_percent);
        write_row(
            text,
            width,
            "acquire",
            &percentile_cells(&load.acquire),
            &[&rate, &cpu],
        );
        write_row(text, width, "release", &percentile_cells(&load.release), &[]);
        if load.is_contended {
            write_row(
                text,
                width,
                "released to next grant",
                &percentile_cells(&load.gap),
                &[],
            );
        }
    }
}

/// Starts a new table: writes a blank line, and a row with the names of the percentiles and of the `extra` columns.
fn write_heading(text: &mut String, width: usize, title: &str, extra: &[&str]) {
    text.push('\n');
    write_row(
        text,
        width,
        title,
        &PERCENTILES.map(|(name, _)| name.to_owned()),
        extra,
    );
}

/// Writes `name` padded to `width`, followed by `cells` and `extra` in right-aligned columns.
fn write_row(text: &mut String, width: usize, name: &str, cells: &[String], extra: &[&str]) {
    let _ = write!(text, "{name:width$}");
    for cell in cells.iter().map(String::as_str).chain(extra.iter().copied()) {
        let _ = write!(text, "{cell:>10}");
    }
    text.push('\n');
}

fn percentile_cells(latencies: &Latencies) -> [String; 5] {
    PERCENTILES.map(|(_, percent)| latencies.percentile(percent).map_or("-".to_owned(), ms))
}

pub(super) fn format_rate(rate: f64) -> String {
    HumanCount(rate.round() as u64).to_string()
}
