//! Many clients, on names that sometimes collide and on one name: quorlock beside `rslock` and PostgreSQL's advisory lock.
//!
//! `cargo bench -p quorlock-benches --bench fleet -- [--load LOAD]... [--only NAME]... [--seconds N] [--rounds N]`
//!
//! `docs/reference/benchmarks/fleet.md` has the results. The output is Markdown; progress goes to the error output.
//!
//! Each task takes a random name, holds it for a 5 ms sleep, and asks again at once. The sleep takes about 6 ms on tokio's timer.
//! Two simultaneous holders of a name fail the benchmark.
//!
//! quorlock has its defaults, except for no restart guard and a time limit of 60 s. rslock makes 10,000 attempts, up to 10 ms
//! apart. PostgreSQL is one server on a Unix socket, with a session for each task. No server waits for a disk.
//!
//! | argument | meaning |
//! |---|---|
//! | `--load LOAD` | `colliding`, `one-name`, a number of clients on one name, or `CLIENTS,TASKS,NAMES`; may be repeated |
//! | `--only NAME` | `quorlock`, `rslock` or `postgres`; may be repeated |
//! | `--seconds N`, `--warm-up N` | the seconds of a turn's measurement, and of its warm-up |
//! | `--rounds N` | the rounds of every load |
//! | `--hold MS` | how long a task holds its lock; with 0, the task only yields |
//! | `--acquires N` | one turn of N acquires without a warm-up, so that two builds do the same work |
//! | `--json FILE`, `--charts FOLDER` | where to write all figures, and the chart |
//! | `--quick` | shows that the benchmark runs; the figures mean nothing |
//!
//! For 1,000 clients, the benchmark raises its limit of open files to 15,500. It refuses to start if `ulimit -Hn` is lower.

mod arguments;
mod chart;
mod clients;
#[path = "../common/mod.rs"]
mod common;
#[path = "../contender/mod.rs"]
#[allow(dead_code)] // Only three of the contenders take part.
mod contender;
mod figures;
mod ledger;
mod meter;
mod plan;
#[path = "../../tests/common/postgres.rs"]
#[allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::expect_used)]
mod postgres;
mod tables;
mod turn;

use std::process::ExitCode;
use std::time::Instant;
use std::{fs, thread};

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::sleep;

use arguments::Arguments;
use common::Outcome;
use common::report::{self, RSLOCK_VERSION, Report};
use contender::TTL;
use contender::servers::{Server, Servers};
use figures::Series;
use meter::Meter;
use plan::Plan;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<ExitCode> {
    let started = Instant::now();
    let Arguments {
        mut plan,
        json,
        charts,
    } = Arguments::parse()?;
    let mut report = Report::default();
    for who in plan
        .contenders
        .extract_if(.., |who| who.server().missing().is_some())
    {
        let package = who.server().missing().unwrap_or_default();
        report.note(who.name(), &format!("MISSING: install {package}"));
    }
    // Before the servers start, because they inherit the limit.
    allow_open_files(plan.open_files())?;
    let wanted: Vec<Server> = plan.contenders.iter().map(|who| who.server()).collect();
    let servers = Servers::start(&wanted).await?;
    report.note("method", &describe(&plan, &servers).await?);
    report.note_load("load at the start");
    sleep(plan.up_for()).await;

    let all = measure(&plan, &servers, &mut report).await?;
    servers.shutdown().await;
    tables::add(&all, &mut report);
    if let Some(folder) = charts {
        chart::draw(&folder, &plan.contenders, &all)?;
    }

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

async fn measure(plan: &Plan, servers: &Servers, report: &mut Report) -> Outcome<Vec<Series>> {
    let meter = Meter::attach(servers).await?;
    let mut loads = Vec::new();
    for &load in &plan.loads {
        let mut all: Vec<Series> = plan
            .contenders
            .iter()
            .map(|&who| Series::new(load, who))
            .collect();
        for series in all.extract_if(.., |series| !meter.has_room(series.who, load.all_tasks())) {
            report.note(
                &series.label(),
                "MISSING: the server's `max_connections` is too low",
            );
        }
        loads.push((plan.rounds(load), all));
    }
    // A round covers all loads, because the tables compare loads as well as contenders.
    for round in 0..loads.iter().map(|(rounds, _)| *rounds).max().unwrap_or(0) {
        for (_, all) in loads.iter_mut().filter(|(rounds, _)| round < *rounds) {
            let count = all.len();
            for number in 0..count {
                let series = &mut all[(round + number) % count];
                let label = format!("{}, round {}", series.label(), round + 1);
                let turn = turn::run(series.who, series.load, plan, servers.addresses(), &meter).await;
                let Some((figures, faults)) = turn.map_err(|error| format!("{label}: {error}"))? else {
                    report.failed(format!("{label}: not connected within {:?}", clients::TIMEOUT));
                    continue;
                };
                eprintln!("{label}: {:.0} grants/s", figures.grants_per_s);
                faults.report(&label, report);
                series.rounds.push(figures);
            }
        }
    }
    // A ratio pairs the rounds of two series, so none may be missing.
    let complete = loads.into_iter().flat_map(|(rounds, all)| {
        all.into_iter()
            .filter(move |series| series.rounds.len() == rounds)
    });
    Ok(complete.collect())
}

fn allow_open_files(needed: u64) -> Outcome {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(needed);
        setrlimit(Resource::Nofile, limit).map_err(|error| {
            format!(
                "cannot allow {needed} open files: {error}; raise `ulimit -Hn`, or choose a smaller --load"
            )
        })?;
    }
    Ok(())
}

async fn describe(plan: &Plan, servers: &Servers) -> Outcome<String> {
    Ok(format!(
        "{} and all clients on one machine with {} cores; tokio current_thread; quorlock {}, rslock {RSLOCK_VERSION}; \
         TTL {TTL:?}, held for {:?} by tokio's clock.{}",
        servers.describe().await?,
        thread::available_parallelism()?,
        env!("CARGO_PKG_VERSION"),
        plan.hold,
        report::caveat(plan.quick),
    ))
}
