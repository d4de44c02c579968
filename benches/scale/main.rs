//! Costs that grow with a fleet: listing many locks, and the heartbeats of many idle clients.
//!
//! `cargo bench -p quorlock-benches --bench scale -- [--json FILE]`. `docs/reference/benchmarks/fleet.md` has the results.
//!
//! The benchmark lists 100,000 held locks on five masters, beside a bare `SCAN` of all five. It then connects 1,000 clients that
//! take no lock, and reads one server's processor time and traffic for 10 s.

#[path = "../common/mod.rs"]
mod common;

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{LockStatus, Redlock, RedlockBuilder};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::sleep;

use common::report::{Report, Row};
use common::{Outcome, info};

/// How many clients connect, or locks are acquired, at once.
const STEP: usize = 20;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().collect();
    // `cargo test` only checks that the benchmark runs.
    let is_measured = arguments.iter().any(|word| word == "--bench");
    let (locks, clients, seconds) = if is_measured {
        (100_000, 1_000, 10)
    } else {
        (STEP, STEP, 1)
    };
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;

    let mut report = Report::default();
    report.note_load("load at the start");
    report.table("Listing", "locks", vec![list(locks).await?]);
    report.table(
        "Idle clients, on each server",
        "clients",
        vec![idle(clients, Duration::from_secs(seconds)).await?],
    );
    let figures = report.finish();
    if let Some(file) = arguments.iter().skip_while(|word| *word != "--json").nth(1) {
        std::fs::write(file, format!("{figures:#}\n"))?;
    }
    Ok(())
}

async fn start() -> Outcome<Testbed> {
    Ok(Testbed::builder()
        .nodes(5)
        .arg("appendonly", "no")
        .start()
        .await?)
}

fn client(testbed: &Testbed) -> RedlockBuilder {
    Redlock::builder().urls(testbed.urls()).restart_guard(false)
}

async fn list(count: usize) -> Outcome<Row> {
    let testbed = start().await?;
    let holder = client(&testbed).ttl(Duration::from_secs(3_600)).connect().await?;
    // A node's first second leaves counter keys.
    sleep(Duration::from_secs(2)).await;
    for first in (0..count).step_by(STEP) {
        let acquires = (first..first + STEP).map(|number| holder.lock(format!("order:{number}")).acquire());
        for lease in try_join_all(acquires).await? {
            lease.try_detach()?;
        }
    }
    let mut locks = client(&testbed).observe().connect().await?.locks("*");
    let (started, mut held) = (Instant::now(), 0);
    while let Some(lock) = locks.next().await {
        held += usize::from(lock.status == LockStatus::Held);
    }
    let listing = started.elapsed().as_secs_f64();
    if held != count {
        return Err(format!("{held} of {count} locks were listed").into());
    }
    let started = Instant::now();
    for node in testbed.nodes() {
        scan(node).await?;
    }
    let mut row = Row::new(count.to_string());
    row.show("seconds", "seconds", listing, 1);
    row.show(
        "x a bare SCAN",
        "times_scan",
        listing / started.elapsed().as_secs_f64(),
        1,
    );
    testbed.shutdown().await;
    Ok(row)
}

async fn scan(node: &TestNode) -> Outcome {
    let mut connection = redis::Client::open(node.url())?
        .get_multiplexed_async_connection()
        .await?;
    let mut cursor = 0_u64;
    loop {
        let mut command = redis::cmd("SCAN");
        (cursor, _) = command
            .arg((cursor, "COUNT", 250))
            .query_async::<(u64, Vec<String>)>(&mut connection)
            .await?;
        if cursor == 0 {
            return Ok(());
        }
    }
}

async fn idle(count: usize, time: Duration) -> Outcome<Row> {
    let testbed = start().await?;
    let mut clients = Vec::new();
    while clients.len() < count {
        clients.extend(try_join_all((0..STEP).map(|_| client(&testbed).connect())).await?);
        // Spreads the clients over a heartbeat period.
        sleep(Duration::from_millis(70)).await;
    }
    sleep(time / 2).await;
    let before = spent(&testbed.nodes()[0]).await?;
    sleep(time).await;
    let after = spent(&testbed.nodes()[0]).await?;
    let mut row = Row::new(count.to_string());
    row.show(
        "% of a core",
        "cpu_percent",
        100.0 * (after.0 - before.0) / time.as_secs_f64(),
        1,
    );
    row.show(
        "MB a second",
        "megabytes_per_s",
        (after.1 - before.1) / 1e6 / time.as_secs_f64(),
        2,
    );
    testbed.shutdown().await;
    Ok(row)
}

/// Returns the server's seconds of processor time, and its bytes in both directions.
async fn spent(node: &TestNode) -> Outcome<(f64, f64)> {
    let read = |name| info::number(node, "default", name);
    Ok((
        read("used_cpu_sys").await? + read("used_cpu_user").await?,
        read("total_net_input_bytes").await? + read("total_net_output_bytes").await?,
    ))
}
