//! Collects the rounds of each figure, and reports their medians.

use serde_json::json;

use super::Peer;
use crate::common::report::{Report, Row, number};
use crate::common::stats::median;
use crate::measure::Failures;

/// The figures of one server and one kind of runtime. All columns have the same figures, in the same order.
pub(super) struct Column {
    name: String,
    figures: Vec<Figure>,
    failed: Vec<String>,
}

/// A value for each round. Only quorlock has the figures that are no ratios.
#[derive(Default)]
struct Figure {
    name: String,
    quorlock: Vec<f64>,
    rslock: Vec<f64>,
}

impl Column {
    pub(super) fn new(name: String) -> Column {
        Column {
            name,
            figures: Vec::new(),
            failed: Vec::new(),
        }
    }

    /// Adds the next round's value of a figure.
    pub(super) fn add(&mut self, name: &str, peer: Peer, value: f64) {
        let known = self.figures.iter().position(|figure| figure.name == name);
        let index = known.unwrap_or(self.figures.len());
        if known.is_none() {
            self.figures.push(Figure {
                name: name.to_owned(),
                ..Figure::default()
            });
        }
        match peer {
            Peer::Quorlock => self.figures[index].quorlock.push(value),
            Peer::Rslock => self.figures[index].rslock.push(value),
        }
    }

    pub(super) fn append(&mut self, below: Column) {
        self.figures.extend(below.figures);
        self.failed.extend(below.failed);
    }

    pub(super) fn add_failures(&mut self, peer: Peer, failures: &Failures) {
        if let Some(first) = &failures.first {
            let (name, count) = (&self.name, failures.count);
            self.failed
                .push(format!("{name}, {peer:?}: {count} failed; the first: {first}"));
        }
    }
}

pub(super) fn report(columns: &[Column], report: &mut Report) {
    let Some(first) = columns.first() else { return };
    let mut ratios = Vec::new();
    let mut values = Vec::new();
    for (index, figure) in first.figures.iter().enumerate() {
        if !figure.rslock.is_empty() {
            ratios.push(ratio_row(figure.name.trim_end_matches(", us"), columns, index));
        }
        values.push(value_row(&figure.name, columns, index));
    }
    report.table("quorlock beside rslock", "x rslock", ratios);
    report.table("the figures themselves", "quorlock (rslock)", values);
    for failure in columns.iter().flat_map(|column| &column.failed) {
        report.failed(failure.clone());
    }
}

fn ratio_row(name: &str, columns: &[Column], index: usize) -> Row {
    let mut row = Row::new(name);
    for column in columns {
        let figure = &column.figures[index];
        let rounds = figure.quorlock.iter().zip(&figure.rslock);
        let ratio = median(rounds.map(|(quorlock, rslock)| quorlock / rslock));
        row.show(&column.name, &column.name, ratio, 2);
    }
    row
}

fn value_row(name: &str, columns: &[Column], index: usize) -> Row {
    let mut row = Row::new(name);
    for column in columns {
        let Figure { quorlock, rslock, .. } = &column.figures[index];
        let mut cell = printed_median(quorlock);
        if !rslock.is_empty() {
            cell = format!("{cell} ({})", printed_median(rslock));
        }
        row.cell(&column.name, cell);
        row.keep(&column.name, json!({"quorlock": quorlock, "rslock": rslock}));
    }
    row
}

fn printed_median(rounds: &[f64]) -> String {
    let value = median(rounds.iter().copied());
    number(value, usize::from(value < 100.0))
}
