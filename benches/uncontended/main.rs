//! Speed without contention: quorlock beside a raw floor and `rslock`, on five local masters.
//!
//! `cargo bench -p quorlock-benches --bench uncontended -- [--quick] [--only PART] [--server PROGRAM]... [--json FILE] [--charts FOLDER]`
//!
//! `docs/reference/benchmarks/README.md` describes the method.
//!
//! The feature `metrics` is off. *x first* is the ratio to 3 nodes, or to 1 lock held. `--quick` only shows that the benchmark
//! runs, and a wrong name after `--only` lists the parts.

mod all_contenders;
mod charts;
#[path = "../common/mod.rs"]
mod common;
mod contender;
mod distance;
mod floor;
mod growth;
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
use distance::ONE_WAY;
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
    if arguments.wants("latency") || arguments.wants("stopped") {
        let all_contenders = AllContenders::connect(&addresses(&testbed)).await?;
        if arguments.wants("latency") {
            let latency = all_contenders.latency(plan.rounds, plan.pairs).await;
            report.latency("latency", &latency, BASES);
        }
        if arguments.wants("stopped") {
            all_contenders.stopped(&testbed, plan, report).await?;
        }
    }
    testbed.shutdown().await;
    if arguments.wants("disk") {
        on_disk(plan, report).await?;
    }
    if arguments.wants("network") {
        over_a_network(plan, report).await?;
    }
    if arguments.wants("spread") {
        growth::spread(plan.fsync_rounds, plan.far_pairs, report).await?;
    }
    let (mut nodes, mut held) = (Vec::new(), Vec::new());
    if arguments.wants("nodes") {
        nodes = growth::nodes(plan.rounds, plan.fsync_pairs).await?;
    }
    if arguments.wants("held") {
        held = growth::held(plan.rounds, plan.fsync_pairs, plan.most_held, report).await?;
    }
    report.growth(
        "more nodes, more locks held",
        &[("nodes", &nodes), ("held", &held)],
    );
    if let Some(folder) = &arguments.charts {
        charts::draw(folder, &nodes, &held)?;
    }
    Ok(())
}

/// Measures with the recommended durability: writes reach the disk before the answer.
async fn on_disk(plan: &Plan, report: &mut Report) -> Outcome<()> {
    let testbed = servers::start(Testbed::builder().nodes(5)).await?;
    let all_contenders = AllContenders::connect(&addresses(&testbed)).await?;
    let latency = all_contenders.latency(plan.fsync_rounds, plan.fsync_pairs).await;
    report.latency("latency with appendfsync always", &latency, BASES);
    let throughput = all_contenders
        .throughput(64, plan.fsync_rounds, plan.window)
        .await;
    report.throughput("throughput with appendfsync always", 64, &throughput);
    drop(all_contenders);
    testbed.shutdown().await;
    Ok(())
}

/// Measures with a delay of half a millisecond each way.
async fn over_a_network(plan: &Plan, report: &mut Report) -> Outcome<()> {
    let (testbed, distances) = servers::start_distant(in_memory()).await?;
    let all_contenders = AllContenders::connect(&distances.addresses).await?;
    distances.set(&[ONE_WAY; 5]);
    let latency = all_contenders.latency(plan.fsync_rounds, plan.fsync_pairs).await;
    report.latency("latency over a network", &latency, BASES);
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
             rslock {}; every name is new; TTL {:?}. Contenders take turns in {} rounds of {} pairs or \
             {:?} each ({} with appendfsync always, {} with stopped nodes); medians over the rounds, ratios are medians of the \
             rounds' ratios.{quick}",
            env!("CARGO_PKG_VERSION"),
            RSLOCK_VERSION,
            contender::TTL,
            plan.rounds,
            plan.pairs,
            plan.window,
            plan.fsync_rounds,
            plan.stop_rounds,
        ),
    );
    Ok(())
}
