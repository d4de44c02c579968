//! Many clients on loopback, across zones and across regions: quorlock beside `rslock` and PostgreSQL's advisory lock.
//!
//! `cargo bench -p quorlock-benches --bench fleet -- [--rows ROWS]... [--only NAME]... [--seconds N] [--rounds N]`
//!
//! `docs/reference/benchmarks/README.md` has the results. The output is Markdown; progress goes to the error output.
//!
//! Each task takes a random name, holds it for a 5 ms sleep, and asks again at once. The sleep takes about 6 ms on tokio's timer.
//! Two simultaneous holders of a name fail the benchmark.
//!
//! `benches/README.md` lists the contenders' settings. Only the row `durable` waits for a disk: that of the
//! temporary folder.
//!
//! | argument | meaning |
//! |---|---|
//! | `--rows ROWS` | `published` (the default), `contended`, `one-thread`, `one-server`, `durable`, `uncontended`, `one-name`, or one row such as `zones:16,2,64`; may be repeated |
//! | `--only NAME` | `quorlock`, `rslock` or `postgres`; may be repeated |
//! | `--seconds N`, `--warm-up N` | the seconds of a turn's measurement, and of its warm-up |
//! | `--rounds N` | the rounds of every row |
//! | `--hold MS` | how long a task holds its lock; with 0, the task only yields |
//! | `--retry-delay MS` | rslock's retry delay in every row, instead of the best for each |
//! | `--json FILE` | where to write all figures |
//! | `--quick` | shows that the benchmark runs; the figures mean nothing |
//!
//! One row is `NETWORK:CLIENTS,TASKS,NAMES`, on the network `loopback`, `zones` or `regions`. The benchmark raises its limit of
//! open files as far as the rows need, and refuses to start if `ulimit -Hn` is lower.

mod arguments;
mod clients;
#[path = "../common/mod.rs"]
mod common;
mod contender;
mod figures;
mod ledger;
mod load;
mod meter;
mod plan;
#[path = "../../tests/common/postgres.rs"]
#[allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::expect_used)]
mod postgres;
mod rounds;
mod servers;
mod tables;
mod turn;

use std::fs;
use std::process::ExitCode;
use std::time::Instant;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::sleep;

use arguments::Arguments;
use common::Outcome;
use common::report::{self, RSLOCK_VERSION, Report};
use contender::ContenderKind;
use plan::Plan;
use servers::Servers;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<ExitCode> {
    let started = Instant::now();
    let Arguments { mut plan, json } = Arguments::parse()?;
    let mut report = Report::default();
    if plan.contenders.contains(&ContenderKind::Postgres) && !postgres::is_installed() {
        plan.contenders.retain(|who| who.is_redis());
        report.note("PostgreSQL", "MISSING: install postgresql");
    }
    // Before the servers start, because they inherit the limit.
    allow_open_files(plan.open_files())?;
    let servers = Servers::start(&plan).await?;
    report.note("method", &describe(&plan, &servers).await?);
    report.note(
        "rounds",
        &format!("{}, with holds of {:?}", plan.rounds(), plan.hold),
    );
    report.note(
        "persistence",
        "none; rows with *fsync* have `appendonly yes` and `appendfsync always`",
    );
    report.note_load("load at the start");
    sleep(plan.up_for()).await;

    let all = rounds::measure(&plan, &servers, &mut report).await?;
    tables::add(&plan, &all, &mut report);
    servers.shutdown().await;

    println!();
    report.note_load("load at the end");
    report.note("took", &format!("{:.0} s", started.elapsed().as_secs_f64()));
    let violated = report.is_violated();
    let figures = report.finish();
    if let Some(file) = json {
        fs::write(file, format!("{figures:#}\n"))?;
    }
    Ok(ExitCode::from(u8::from(violated)))
}

fn allow_open_files(needed: u64) -> Outcome {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(needed);
        setrlimit(Resource::Nofile, limit).map_err(|error| {
            format!("cannot allow {needed} open files: {error}; raise `ulimit -Hn`, or choose smaller --rows")
        })?;
    }
    Ok(())
}

async fn describe(plan: &Plan, servers: &Servers) -> Outcome<String> {
    Ok(format!(
        "{}, quorlock {}, rslock {RSLOCK_VERSION}.{}",
        servers.describe().await?,
        env!("CARGO_PKG_VERSION"),
        report::caveat(plan.quick),
    ))
}
