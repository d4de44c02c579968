//! Speed without contention: quorlock, also through fred, beside a raw floor and `rslock`, on five local masters.
//!
//! `cargo bench -p quorlock-benches --bench uncontended -- [--quick] [--only PART] [--server PROGRAM]... [--json FILE]`
//!
//! `docs/reference/benchmarks/README.md` has the results, and `benches/README.md` the contenders' settings.
//! Every name is new. The parts are `latency`, `throughput` and `peer`, and their modules describe them.
//!
//! The feature `metrics` is off. `--quick` only shows that the benchmark runs.

mod all_contenders;
#[path = "../common/mod.rs"]
mod common;
mod contender;
mod floor;
mod latency;
mod measure;
mod peer;
mod plan;
mod servers;
mod tables;
mod throughput;

use std::error::Error;
use std::fs;
use std::time::Instant;

use quorlock::testbed::Testbed;
use tokio::runtime::Handle;

use common::report::{self, RSLOCK_VERSION, Report};
use common::runtime;
use plan::{Arguments, Plan};
use servers::{addresses, in_memory};

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let arguments = Arguments::parse()?;
    let plan = if arguments.quick { Plan::QUICK } else { Plan::FULL };
    let started = Instant::now();
    let mut report = Report::default();
    if arguments.wants("peer") {
        peer::run(&arguments, &plan, &mut report)?;
    }
    if !arguments.wants_only("peer") {
        // The simulated networks have their own runtime, because the floor blocks its thread.
        let forwarders = runtime(true)?;
        runtime(true)?.block_on(other_parts(&arguments, &plan, forwarders.handle(), &mut report))?;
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

async fn other_parts(
    arguments: &Arguments,
    plan: &Plan,
    forwarders: &Handle,
    report: &mut Report,
) -> Outcome<()> {
    let testbed = servers::start(in_memory()).await?;
    describe(report, arguments, &testbed).await?;
    report.note_load("load at the start");
    if arguments.wants("latency") {
        if servers::is_disk_in_memory() {
            report.note(
                "persistence",
                "the temporary directory is in memory, so the row with *fsync* shows no disk: set TMPDIR",
            );
        }
        latency::run(&testbed, plan, forwarders, report).await?;
    }
    if arguments.wants("throughput") {
        throughput::run(&addresses(&testbed), plan, report).await?;
    }
    testbed.shutdown().await;
    Ok(())
}

async fn describe(report: &mut Report, arguments: &Arguments, testbed: &Testbed) -> Outcome<()> {
    let version = servers::version(testbed).await?;
    let quick = report::caveat(arguments.quick);
    report.note(
        "method",
        &format!(
            "{version}, quorlock {}, rslock {RSLOCK_VERSION}.{quick}",
            env!("CARGO_PKG_VERSION"),
        ),
    );
    Ok(())
}
