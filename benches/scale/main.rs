//! How the cost of one node grows with a fleet: with its idle clients, and with the waiters for one name.
//! Also whether a distant semaphore keeps up with its calls, and how quickly finished work is skipped.
//!
//! `cargo bench -p quorlock-benches --bench scale -- [--only idle|waiters|permits|finished] [--json FILE]`.
//! It needs Linux, and takes about five minutes. `docs/reference/benchmarks/README.md` has the results.
//!
//! Each row has servers of its own. Light rows run at the same time, and a row that can saturate a core runs alone.
//! All clients share one thread. The servers' work without those clients is subtracted. A `lead` is an election
//! with a TTL of 15 s. Each waiter holds the lock for 5 ms, and then waits again.

#[path = "../common/mod.rs"]
mod common;

mod clients;
mod finished_work;
mod idle;
mod meter;
mod permits;
mod waiters;

use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::process::{Resource, getrlimit, setrlimit};

use common::report::{Report, Row, caveat};
use common::{Outcome, info};
use idle::Setup;

const PARTS: [&str; 4] = ["idle", "waiters", "permits", "finished"];
/// The numbers of clients, in groups that run at the same time.
const IDLE: &[&[(Setup, usize)]] = &[
    &[(Setup::Defaults, 1_000)],
    &[(Setup::LongWindow, 1_000)],
    &[
        (Setup::Leaders, 100),
        (Setup::Standbys, 100),
        (Setup::Sentinel, 40),
        (Setup::Cluster { partitions: 1 }, 40),
        (Setup::Cluster { partitions: 16 }, 10),
    ],
];
const WAITERS: &[&[usize]] = &[&[8, 64, 256], &[1_000]];
const CLIENTS_OF_SEMAPHORE: [usize; 2] = [1, 4];
/// The round trip in milliseconds, and the number of clients.
const CALLERS_OF_FINISHED_WORK: [(u64, usize); 4] = [(2, 1), (2, 8), (20, 1), (20, 8)];

#[derive(Clone, Copy)]
struct Times {
    /// From the last connection to the measurement. A queued waiter first asks again after 8 s.
    settle: Duration,
    /// The length of a measurement: four heartbeats of an idle client.
    window: Duration,
}

struct Measured {
    row: Row,
    failure: Option<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().collect();
    let value_of = |flag: &str| arguments.iter().skip_while(|word| *word != flag).nth(1);
    let only = value_of("--only");
    if let Some(part) = only.filter(|part| !PARTS.contains(&part.as_str())) {
        return Err(format!("no part is called `{part}`; known: {}", PARTS.join(", ")).into());
    }
    let runs = |part: &str| only.is_none_or(|only| only == part);
    // `cargo test` only checks that the benchmark runs.
    let is_quick = !arguments.iter().any(|word| word == "--bench");
    let scaled = |count: usize| if is_quick { count.min(4) } else { count };
    let (settle, window) = if is_quick { (200, 400) } else { (8_000, 15_000) };
    let times = Times {
        settle: Duration::from_millis(settle),
        window: Duration::from_millis(window),
    };
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;

    let mut report = Report::default();
    report.note("method", &format!("{}{}", describe().await?, caveat(is_quick)));
    report.note_load("load at the start");
    if runs("idle") {
        let mut rows = Vec::new();
        for group in IDLE {
            let measurements = group
                .iter()
                .map(|&(setup, count)| idle::measure(setup, scaled(count), times));
            for measured in try_join_all(measurements).await? {
                rows.push(measured.into_row(&mut report));
            }
        }
        report.table("an idle client", "setup: clients", rows);
    }
    if runs("waiters") {
        let (mut waiting, mut granted) = (Vec::new(), Vec::new());
        for group in WAITERS {
            let measurements = group.iter().map(|&count| waiters::measure(scaled(count), times));
            for (row, grants) in try_join_all(measurements).await? {
                waiting.push(row);
                granted.push(grants.into_row(&mut report));
            }
        }
        report.table("a waiter behind a long hold", "waiters", waiting);
        report.table("a grant among waiters", "waiters", granted);
    }
    if runs("permits") {
        let measurements = CLIENTS_OF_SEMAPHORE.map(|count| permits::measure(count, times));
        let rows = try_join_all(measurements).await?.into_iter();
        let rows = rows.map(|measured| measured.into_row(&mut report)).collect();
        report.table("a distant semaphore after a burst", "clients", rows);
    }
    if runs("finished") {
        let measurements = CALLERS_OF_FINISHED_WORK.map(|(round_trip, count)| {
            finished_work::measure(Duration::from_millis(round_trip), scaled(count), times)
        });
        let rows = try_join_all(measurements).await?.into_iter();
        let rows = rows.map(|measured| measured.into_row(&mut report)).collect();
        report.table(
            "a call for finished work, at 50 calls a second",
            "round trip: clients",
            rows,
        );
    }
    let figures = report.finish();
    if let Some(file) = value_of("--json") {
        std::fs::write(file, format!("{figures:#}\n"))?;
    }
    Ok(())
}

impl Measured {
    fn into_row(self, report: &mut Report) -> Row {
        if let Some(failure) = self.failure {
            report.failed(failure);
        }
        self.row
    }
}

async fn describe() -> Outcome<String> {
    let testbed = quorlock::testbed::Testbed::start(1).await?;
    let server = info::version(&testbed.nodes()[0]).await?;
    testbed.shutdown().await;
    let version = env!("CARGO_PKG_VERSION");
    Ok(format!("{server}, quorlock {version}."))
}
