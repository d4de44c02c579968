use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::measure::{Failures, Sample};

/// The name of the series that the ratios refer to.
pub(crate) const RSLOCK: &str = "rslock";

/// One contender's rounds, in the same order as the others'.
pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(crate) rounds: Vec<Sample>,
}

type Latency = (&'static str, fn(&Sample, f64) -> f64, f64);

const LATENCIES: [Latency; 4] = [
    ("acquire p50", Sample::acquire_us, 50.0),
    ("acquire p99", Sample::acquire_us, 99.0),
    ("release p50", Sample::release_us, 50.0),
    ("release p99", Sample::release_us, 99.0),
];

impl Series {
    pub(crate) fn new(name: &'static str) -> Self {
        Series {
            name,
            rounds: Vec::new(),
        }
    }

    pub(crate) fn median(&self, value: impl Fn(&Sample) -> f64) -> f64 {
        median(self.rounds.iter().map(value))
    }

    /// Returns the median of the rounds' ratios: a slow round does not matter. NaN without a base.
    fn ratio(&self, base: Option<&Series>, value: impl Fn(&Sample) -> f64) -> f64 {
        let rounds = base.map_or(&[][..], |base| &base.rounds);
        let pairs = self.rounds.iter().zip(rounds);
        median(pairs.map(|(mine, theirs)| value(mine) / value(theirs)))
    }

    /// Adds the latencies, and their ratios to the bases. Most are printed: all latencies but the release's p99; ratios of the
    /// acquire's p50, and to the first base its p99; and to the floor the release's p50.
    fn latencies(&self, bases: &[(&str, Option<&Series>)], row: &mut Row) {
        for (number, (head, value, p)) in LATENCIES.into_iter().enumerate() {
            let key = head.replace(' ', "_");
            let value = |sample: &Sample| value(sample, p);
            let micros = self.median(value);
            row.show_if(number < 3, head, format!("{key}_us"), micros, 0);
            for (position, (against, base)) in bases.iter().enumerate() {
                let key = format!("{key}_x_{}", against.replace(' ', "_"));
                let ratio = self.ratio(*base, value);
                let shown = match number {
                    0 => true,
                    1 => position == 0,
                    2 => *against == "floor",
                    _ => false,
                };
                row.show_if(shown, &format!("x {against}"), key, ratio, 2);
            }
        }
    }
}

fn find<'a>(all: &'a [Series], name: &str) -> Option<&'a Series> {
    all.iter().find(|series| series.name == name)
}

impl Report {
    /// Adds the latencies with one task, and their ratios to the contenders that `bases` names.
    pub(crate) fn latency(&mut self, title: &str, all: &[Series], bases: &[&str]) {
        let bases: Vec<_> = bases.iter().map(|&name| (name, find(all, name))).collect();
        let mut rows = Vec::new();
        for series in all {
            let mut row = Row::new(series.name);
            series.latencies(&bases, &mut row);
            self.counts(title, series, &mut row);
            rows.push(row);
        }
        self.table(title, "1 task, us", rows);
    }

    /// Adds contenders under several conditions, of which the first is the healthy one.
    pub(crate) fn worlds(&mut self, title: &str, all: &[(&str, &[Series])]) {
        let mut rows = Vec::new();
        for (name, worlds) in all {
            for series in *worlds {
                let mut row = Row::new(format!("{name}, {}", series.name));
                series.latencies(&[("healthy", worlds.first())], &mut row);
                self.counts(&format!("{title}, {name}"), series, &mut row);
                if *name == "floor" {
                    row.hide();
                }
                rows.push(row);
            }
        }
        self.table(title, "1 task, us", rows);
    }

    fn counts(&mut self, title: &str, series: &Series, row: &mut Row) {
        let mut failures = Failures::default();
        series
            .rounds
            .iter()
            .for_each(|round| failures.merge(&round.failures));
        let pairs: usize = series.rounds.iter().map(Sample::pairs).sum();
        row.keep("pairs", pairs);
        row.keep("failed", failures.count);
        if let Some(first) = failures.first {
            self.failed(format!(
                "{title}, {}: {} failed; the first: {first}",
                series.name, failures.count
            ));
        }
    }
}
