use serde_json::json;

use crate::common::report::{Report, Row, number};
use crate::common::stats::median;
use crate::measure::{Failures, Sample};

/// One contender's rounds, in the same order as the others'.
pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(crate) rounds: Vec<Sample>,
}

/// Returns a percentile in microseconds.
type Percentile = fn(&Sample, f64) -> f64;

const CALLS: [(&str, Percentile); 2] = [("acquire", Sample::acquire_us), ("release", Sample::release_us)];

impl Series {
    pub(crate) fn new(name: &'static str) -> Self {
        Series {
            name,
            rounds: Vec::new(),
        }
    }

    /// Returns the median of the rounds' ratios: a slow round does not matter.
    pub(crate) fn ratio(&self, base: &Series, value: impl Fn(&Sample) -> f64) -> f64 {
        let pairs = self.rounds.iter().zip(&base.rounds);
        median(pairs.map(|(mine, theirs)| value(mine) / value(theirs)))
    }
}

fn millis(micros: f64) -> String {
    number(micros / 1e3, if micros < 1e3 { 2 } else { 1 })
}

impl Report {
    /// Adds a table for each call. A row has the series of quorlock, of rslock, of quorlock through fred and of the floor.
    pub(crate) fn latency(&mut self, all: &[(&str, [Series; 4])]) {
        for (call, percentile) in CALLS {
            let mut rows = Vec::new();
            for (name, contenders) in all {
                let mut row = Row::new(*name);
                for series in contenders {
                    // One turn on a network has too few calls for a p99.
                    let sample = Sample::pooled(&series.rounds);
                    let [p50, p99] = [50.0, 99.0].map(|p| percentile(&sample, p));
                    row.cell(series.name, format!("{} ({})", millis(p50), millis(p99)));
                    row.keep(
                        series.name,
                        json!({ "p50_us": p50, "p99_us": p99, "calls": sample.pairs() }),
                    );
                }
                let [quorlock, rslock, ..] = contenders;
                let ratio = quorlock.ratio(rslock, |sample| percentile(sample, 50.0));
                row.show(
                    "p50 x rslock",
                    "p50_x_rslock",
                    ratio,
                    if ratio < 0.1 { 4 } else { 2 },
                );
                rows.push(row);
            }
            self.table(call, "ms: p50 (p99)", rows);
        }
        for (name, contenders) in all {
            contenders.iter().for_each(|series| self.failures(name, series));
        }
    }

    /// Adds a row for each number of tasks. A row has the series of quorlock, of rslock and of quorlock through fred.
    pub(crate) fn throughput(&mut self, all: &[(usize, [Series; 3])]) {
        let mut rows = Vec::new();
        for (tasks, contenders) in all {
            let mut row = Row::new(tasks.to_string());
            for series in contenders {
                let rate = median(series.rounds.iter().map(Sample::pairs_per_second));
                row.show(series.name, series.name, rate, 0);
                self.failures(&format!("{tasks} tasks"), series);
            }
            let [quorlock, rslock, through_fred] = contenders;
            for (head, key, base) in [
                ("x rslock", "x_rslock", rslock),
                ("x through fred", "x_through_fred", through_fred),
            ] {
                row.show(head, key, quorlock.ratio(base, Sample::pairs_per_second), 2);
            }
            rows.push(row);
        }
        self.table("pairs a second", "tasks", rows);
    }

    pub(crate) fn failures(&mut self, title: &str, series: &Series) {
        let mut failures = Failures::default();
        series
            .rounds
            .iter()
            .for_each(|round| failures.merge(&round.failures));
        if let Some(first) = failures.first {
            self.failed(format!(
                "{title}, {}: {} failed; the first: {first}",
                series.name, failures.count
            ));
        }
    }
}
