//! Calls arrive at a multiple of the capacity for a while, and the client holds older leases.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::arrivals::{Sample, offer, rate_of};
use crate::client::{Client, Failures, SHED};
use crate::common::Outcome;
use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::measurement::{Library, Measurement, Setting, Spike};

/// Rates, as multiples of quorlock's capacity.
const LOADS: [f64; 2] = [2.0, 8.0];
const SPIKE: Duration = Duration::from_secs(8);
const OLDER_LEASES: usize = 10;

#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    samples: Vec<Sample>,
    leases_lost: usize,
    failures: Failures,
}

impl Figures {
    /// Returns the completed locks a second, in the spike's second half.
    fn rate(&self) -> f64 {
        rate_of(&self.samples[self.samples.len() / 2..], |sample| sample.completed)
    }

    /// Returns the calls that were started in a second.
    fn offered(&self) -> f64 {
        rate_of(&self.samples, |sample| sample.started)
    }

    fn bytes_per_call(&self) -> f64 {
        let samples = || self.samples.iter();
        let peak_calls = samples().map(|sample| sample.unfinished).max().unwrap_or(0);
        let peak_kib = samples().map(|sample| sample.memory_kib).fold(0.0, f64::max);
        1024.0 * peak_kib / peak_calls as f64
    }
}

impl Spike {
    pub(crate) async fn measure(self, client: &Arc<Client>, setting: &Setting) -> Outcome<Figures> {
        let leases = match self.library {
            Library::Quorlock => try_join_all((0..OLDER_LEASES).map(|_| client.lease())).await?,
            Library::Rslock => Vec::new(),
        };
        let samples = offer(client, self.load * self.capacity, setting.time(SPIKE))?;
        let mut failures = client.failures();
        failures.remove(SHED);
        Ok(Figures {
            samples,
            leases_lost: leases.iter().filter(|lease| !lease.is_held()).count(),
            failures,
        })
    }

    async fn run(self, setting: &Setting, report: &mut Report) -> Option<Figures> {
        let figures: Figures = Measurement::Spike(self).run(setting, report).await?;
        if !figures.failures.is_empty() || figures.leases_lost > 0 {
            let (name, failures, lost) = (setting.name(), &figures.failures, figures.leases_lost);
            report.failed(format!("{name}: {self:?}: {failures:?}, {lost} leases lost"));
        }
        Some(figures)
    }
}

pub(crate) async fn add_table(settings: &[Setting], rounds: usize, report: &mut Report) {
    let mut rows = Vec::new();
    for setting in settings {
        let Some(capacity) = setting.capacity(report).await else {
            continue;
        };
        for load in LOADS {
            if let Some(turns) = take_turns(setting, capacity, load, rounds, report).await {
                rows.push(row(format!("{}: {load}", setting.name()), capacity, &turns));
            }
        }
    }
    report.table("completed locks a second", "setting: x capacity", rows);
}

/// The figures of both libraries in one round.
struct Round {
    own: Figures,
    peer: Figures,
}

/// Returns `None` if a spike did not end: the other rounds alone would flatter.
async fn take_turns(
    setting: &Setting,
    capacity: f64,
    load: f64,
    rounds: usize,
    report: &mut Report,
) -> Option<Vec<Round>> {
    let spike = |library| Spike {
        library,
        capacity,
        load,
    };
    let mut turns = Vec::new();
    for _ in 0..rounds {
        turns.push(Round {
            own: spike(Library::Quorlock).run(setting, report).await?,
            peer: spike(Library::Rslock).run(setting, report).await?,
        });
    }
    Some(turns)
}

fn row(name: String, capacity: f64, rounds: &[Round]) -> Row {
    let median_of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure));
    let mut row = Row::new(name);
    row.show("capacity", "capacity", capacity, 0);
    row.show("offered", "offered", median_of(|round| round.own.offered()), 0);
    row.show("quorlock", "quorlock", median_of(|round| round.own.rate()), 0);
    row.show("rslock", "rslock", median_of(|round| round.peer.rate()), 0);
    row.show(
        "x rslock",
        "ratio",
        median_of(|round| round.own.rate() / round.peer.rate()),
        2,
    );
    row.show(
        "bytes a call",
        "bytes_per_call",
        median_of(|round| round.own.bytes_per_call()),
        0,
    );
    show_harm(&mut row, &Vec::from_iter(rounds.iter().map(|round| &round.own)));
    row.keep("offered_to_rslock", median_of(|round| round.peer.offered()));
    row
}

/// Shows the sums of all `spikes`.
fn show_harm(row: &mut Row, spikes: &[&Figures]) {
    let failed: u64 = spikes.iter().flat_map(|spike| spike.failures.values()).sum();
    let lost: usize = spikes.iter().map(|spike| spike.leases_lost).sum();
    row.show("failed", "failed", failed as f64, 0);
    row.show("leases lost", "leases_lost", lost as f64, 0);
}
