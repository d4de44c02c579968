//! Calls arrive at twice the capacity for a while, and the client holds older leases.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::arrivals::{Sample, completion_rate, offer};
use crate::client::{Client, Failures};
use crate::common::Outcome;
use crate::common::memory::anonymous_kib;
use crate::common::report::{Report, Row};
use crate::measurement::{Measurement, Setting};

/// Rates, as shares of the capacity.
const CALM_LOAD: f64 = 0.3;
const SPIKE_LOAD: f64 = 2.0;
/// The phases. Together they outlast a TTL, so that a lease without renewals is lost.
const BEFORE: Duration = Duration::from_secs(2);
const SPIKE: Duration = Duration::from_secs(8);
const RECOVERY: Duration = Duration::from_secs(17);
const AFTERWARDS: Duration = Duration::from_secs(5);

const OLDER_LEASES: usize = 10;
/// Unfinished calls are a backlog if the capacity needs longer than this for them.
const BACKLOG_SECONDS: f64 = 0.1;

#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    capacity: f64,
    memory_before_kib: f64,
    /// Of the spike and the recovery.
    samples: Vec<Sample>,
    rate_afterwards: f64,
    leases_lost: usize,
    shed: u64,
    failures: Failures,
}

pub(crate) async fn measure(client: &Arc<Client>, setting: &Setting, capacity: f64) -> Outcome<Figures> {
    let leases = try_join_all((0..OLDER_LEASES).map(|_| client.lease())).await?;
    let phase = |load: f64, time| offer(client, load * capacity, setting.time(time));
    phase(CALM_LOAD, BEFORE).await?;
    let memory_before_kib = anonymous_kib()?;
    let mut samples = phase(SPIKE_LOAD, SPIKE).await?;
    samples.extend(phase(CALM_LOAD, RECOVERY).await?);
    let afterwards = phase(CALM_LOAD, AFTERWARDS).await?;
    let mut failures = client.failures();
    let shed = failures.remove("overloaded").unwrap_or(0);
    Ok(Figures {
        capacity,
        memory_before_kib,
        samples,
        rate_afterwards: completion_rate(&afterwards),
        leases_lost: leases.iter().filter(|lease| !lease.is_held()).count(),
        shed,
        failures,
    })
}

pub(crate) async fn add_table(settings: &[Setting], report: &mut Report) {
    let mut rows = Vec::new();
    for setting in settings {
        let Some(capacity) = setting.capacity(report).await else {
            continue;
        };
        let spike = Measurement::Spike { capacity };
        let Some(figures) = spike.run::<Figures>(setting, report).await else {
            continue;
        };
        if !figures.failures.is_empty() {
            report.failed(format!("{}: spike: {:?}", setting.name(), figures.failures));
        }
        if figures.leases_lost > 0 {
            report.failed(format!(
                "{}: spike: {} leases lost",
                setting.name(),
                figures.leases_lost
            ));
        }
        rows.push(row(setting, &figures));
    }
    report.table("a spike", "nodes", rows);
}

fn row(setting: &Setting, figures: &Figures) -> Row {
    let Figures {
        capacity, samples, ..
    } = figures;
    let is_backlog = |sample: &&Sample| sample.unfinished as f64 > BACKLOG_SECONDS * capacity;
    let in_backlog = completion_rate(samples.iter().filter(is_backlog)) / capacity;
    let afterwards = figures.rate_afterwards / (CALM_LOAD * capacity);
    let peak_calls = samples.iter().map(|sample| sample.unfinished).max().unwrap_or(0);
    let peak_kib = samples.iter().map(|sample| sample.memory_kib).fold(0.0, f64::max);
    let growth = 1024.0 * (peak_kib - figures.memory_before_kib);
    let failed: u64 = figures.failures.values().sum();
    let percent = |second| (100.0 * completion_rate(second) / capacity) as u64;
    let course: Vec<u64> = samples.chunks(10).map(percent).collect();
    eprintln!("% of the capacity, about each second: {course:?}");

    let mut row = Row::new(setting.name());
    row.show("capacity, locks/s", "capacity", *capacity, 0);
    row.show("in backlog", "share_in_backlog", in_backlog, 2);
    row.show("afterwards", "share_afterwards", afterwards, 2);
    row.show("leases lost", "leases_lost", figures.leases_lost as f64, 0);
    row.show("peak of calls", "peak_calls", peak_calls as f64, 0);
    row.show("bytes a call", "bytes_per_call", growth / peak_calls as f64, 0);
    row.show("shed", "shed", figures.shed as f64, 0);
    row.show("failed", "failed", failed as f64, 0);
    row.keep("peak_memory_kib", peak_kib);
    row.keep("percent_of_capacity", course);
    row
}
