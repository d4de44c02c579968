//! Speed without contention: quorlock beside a raw floor and `rslock`, on five local masters.
//!
//! `cargo bench -p quorlock-benches --bench uncontended -- [--quick] [--only PART] [--server PROGRAM]... [--json FILE]`
//!
//! `docs/reference/benchmarks/README.md` describes the method.
//!
//! The feature `metrics` is off. `--quick` only shows that the benchmark runs, and a wrong name after `--only` lists the parts.

mod all_contenders;
#[path = "../common/mod.rs"]
mod common;
mod contender;
mod floor;
mod measure;
mod peer;
mod plan;
mod servers;
mod tables;

use std::error::Error;
use std::time::Instant;
use std::{env, fs, io, thread};

use quorlock::testbed::Testbed;
use tokio::runtime::{Builder, Runtime};

use all_contenders::{AllContenders, FLOOR};
use common::report::{self, RSLOCK_VERSION, Report};
use plan::{Arguments, Plan};
use servers::{addresses, in_memory};
use tables::RSLOCK;

/// The contenders with which latencies are compared.
const BASES: &[&str] = &[FLOOR, RSLOCK];

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    if let [_, first, job] = &env::args_os().collect::<Vec<_>>()[..]
        && first == peer::processes::WORKER
    {
        return peer::processes::worker(&job.to_string_lossy());
    }
    let arguments = Arguments::parse()?;
    let plan = if arguments.quick { Plan::QUICK } else { Plan::FULL };
    let started = Instant::now();
    let mut report = Report::default();
    if arguments.wants("peer") {
        peer::run(&arguments, &plan, &mut report)?;
    }
    if !arguments.wants_only("peer") {
        runtime(false)?.block_on(other_parts(&arguments, &plan, &mut report))?;
    }

    println!();
    report.note_load("load at the end");
    report.note("took", &format!("{:.0} s", started.elapsed().as_secs_f64()));
    let json = report.finish();
    if let Some(file) = &arguments.json {
        fs::write(file, serde_json::to_string_pretty(&json)?)?;
    }
    Ok(())
}

fn runtime(multi_thread: bool) -> io::Result<Runtime> {
    if multi_thread {
        Builder::new_multi_thread().enable_all().build()
    } else {
        Builder::new_current_thread().enable_all().build()
    }
}

async fn other_parts(arguments: &Arguments, plan: &Plan, report: &mut Report) -> Outcome<()> {
    let testbed = servers::start(in_memory()).await?;
    describe(report, arguments, plan, &testbed).await?;
    report.note_load("load at the start");
    let all_contenders = AllContenders::connect(&addresses(&testbed)).await?;
    if arguments.wants("latency") {
        let latency = all_contenders.latency(plan.rounds, plan.pairs).await;
        report.latency("latency", &latency, BASES);
    }
    if arguments.wants("stopped") {
        all_contenders.stopped(&testbed, plan, report).await?;
    }
    drop(all_contenders);
    testbed.shutdown().await;
    Ok(())
}

async fn describe(report: &mut Report, arguments: &Arguments, plan: &Plan, testbed: &Testbed) -> Outcome<()> {
    let version = servers::version(testbed).await?;
    let cores = thread::available_parallelism()?;
    let quick = report::caveat(arguments.quick);
    report.note(
        "method",
        &format!(
            "5 masters ({version}) and the client on one machine with {cores} cores; tokio current_thread; quorlock {}, \
             rslock {}; every name is new; TTL {:?}. Contenders take turns in {} rounds of {} pairs \
             ({} rounds with stopped nodes); medians over the rounds, ratios are medians of the \
             rounds' ratios.{quick}",
            env!("CARGO_PKG_VERSION"),
            RSLOCK_VERSION,
            contender::TTL,
            plan.rounds,
            plan.pairs,
            plan.stop_rounds,
        ),
    );
    Ok(())
}
