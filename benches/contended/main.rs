//! How fast and how fairly a contended lock is handed over: quorlock beside its peers.
//!
//! `cargo bench -p quorlock-benches --bench contended -- [--quick] [--multi-thread] [--json FILE] [--charts FOLDER] [--only NAME]...
//! [--part PART]... [--processes N]... [--waiters N]...`
//!
//! `docs/reference/benchmarks/README.md` describes the method. The output is Markdown; progress goes to the error output.
//!
//! Waiters take the same lock repeatedly. Each holds it for a 1 ms sleep, which takes about 2 ms on tokio's timer, and asks again
//! immediately or 5 ms later. Two simultaneous holders fail the benchmark. No server waits for a disk, and the restart guard is
//! off.
//!
//! * *Wait* is capped by the length of a round. *Grants of one* counts a single waiter's grants, so 0 means starvation.
//! * rslock tries three times by default, and *tuned* 10,000 times, up to 10 ms apart.
//! * Commands are counted with `MONITOR`, which slows the servers, and so lowers the rate of a contender that polls.
//! * PostgreSQL is one server. *Blocking* is `pg_advisory_lock`, and *polling* is `pg_try_advisory_lock` every 10 ms.
//! * Single hand-overs are timed between two waiters: of four locks at once between processes, and of one lock within a process.
//!   Between processes, quorlock and the floor need two round trips.

mod arguments;
mod bench;
mod commands;
#[path = "../common/mod.rs"]
mod common;
#[path = "../contender/mod.rs"]
mod contender;
mod floor;
mod plan;
#[path = "../../tests/common/postgres.rs"]
#[allow(dead_code, unreachable_pub, clippy::unwrap_used, clippy::expect_used)]
mod postgres;
mod process_group;
mod record;
mod results;
mod round;
mod scenarios;
mod worker;

use std::process::ExitCode;
use std::time::Instant;
use std::{fs, thread};

use tokio::time::sleep;

use arguments::{Arguments, Part};
use bench::{Bench, Progress};
use common::Outcome;
use common::report::{self, RSLOCK_VERSION, Report};
use contender::TTL;
use contender::servers::{Server, Servers};
use plan::Plan;

fn main() -> Outcome<ExitCode> {
    if let Some(job) = worker::job()? {
        return worker::main(&job).map(|()| ExitCode::SUCCESS);
    }
    let arguments = Arguments::parse()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(run(&arguments))
}

async fn run(arguments: &Arguments) -> Outcome<ExitCode> {
    let started = Instant::now();
    let mut plan = if arguments.quick {
        Plan::quick()
    } else {
        Plan::full()
    };
    if let Some(worlds) = arguments.worlds() {
        plan.worlds = worlds;
    }
    let mut everybody = arguments.contenders();
    let mut report = Report::default();
    for who in everybody.extract_if(.., |who| who.server().missing().is_some()) {
        let package = who.server().missing().unwrap_or_default();
        report.note(
            who.name(),
            &format!("MISSING, for there is no server here: install {package}"),
        );
    }
    let wanted: Vec<Server> = everybody.iter().map(|who| who.server()).collect();
    let bench = Bench {
        everybody,
        plan,
        servers: Servers::start(&wanted).await?,
        multi_thread: arguments.multi_thread,
        progress: Progress::new(),
    };
    describe(&bench, arguments, &mut report).await?;
    report.note_load("load at the start");
    sleep(bench.plan.up_for.saturating_sub(started.elapsed())).await;

    let parts = arguments.parts();
    for part in &parts {
        part.plan(&bench);
    }
    let mut worlds = Vec::new();
    for part in parts {
        match part {
            Part::Contention => worlds = scenarios::contention::measure(&bench, &mut report).await?,
            Part::Faults => scenarios::faults::measure(&bench, &mut report).await?,
            Part::Idle => scenarios::idle::measure(&bench, &mut report).await?,
            Part::Blocked => scenarios::blocked::measure(&bench, &mut report).await?,
            Part::WakeUps => scenarios::wake_ups::measure(&bench, &mut report).await?,
        }
    }
    bench.servers.shutdown().await;
    if let Some(folder) = &arguments.charts {
        results::charts::draw(folder, &worlds)?;
    }

    println!();
    report.note_load("load at the end");
    report.note("took", &format!("{:.0} s", started.elapsed().as_secs_f64()));
    let violated = report.is_violated();
    let json = report.finish();
    if let Some(file) = &arguments.json {
        fs::write(file, serde_json::to_string_pretty(&json)?)?;
    }
    Ok(if violated {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

async fn describe(bench: &Bench, arguments: &Arguments, report: &mut Report) -> Outcome<()> {
    let cores = thread::available_parallelism()?;
    let (runtime, quick) = (
        report::runtime(bench.multi_thread),
        report::caveat(arguments.quick),
    );
    let servers = bench.servers.describe().await?;
    let version = env!("CARGO_PKG_VERSION");
    let Plan {
        hold,
        window,
        rounds,
        fault_rounds,
        ..
    } = bench.plan;
    report.note(
        "method",
        &format!(
            "{servers} and all clients on one machine with {cores} cores; tokio {runtime}; quorlock {version}, rslock {RSLOCK_VERSION}; \
             one name, TTL {TTL:?}, held for {hold:?} by tokio's clock. Contenders take turns in {rounds} rounds of {window:?} \
             ({fault_rounds} while nodes fail); medians over the rounds, ratios are medians of the rounds' ratios.{quick}"
        ),
    );
    Ok(())
}
