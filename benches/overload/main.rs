//! More calls than one client can serve: quorlock beside rslock.
//!
//! `cargo bench -p quorlock-benches --bench overload -- [--nodes N]... [--workers N]...`
//!
//! `docs/reference/benchmarks/README.md` has the results. The output is Markdown; progress goes to the error output.
//!
//! Each call is a task that locks a name of its own, and releases it at once. Both libraries have a TTL of 30 s,
//! the nodes are on loopback, and each measurement has a new client process.
//!
//! * The *capacity* is quorlock's rate with 256 tasks that each ask again as soon as they are done, as the median
//!   of three rounds of 1.5 s.
//! * A thread outside the runtime starts calls at a multiple of the capacity for 8 s, and the locks that are
//!   completed in the last 4 s count. In the fastest rows, the thread cannot start all calls, and it starts up to
//!   a third more of rslock's, whose tasks are smaller.
//! * *Failed* counts quorlock's calls with an unconfirmed release, or with an error other than `Overloaded`.
//!   *Leases lost* is of ten leases that were acquired before each spike. Both are the sums of all rounds.
//! * *Bytes a call* is the peak of quorlock's resident memory, over the peak number of unfinished calls. It
//!   includes the call's tokio task.
//!
//! | argument | meaning |
//! |---|---|
//! | `--nodes N` | the number of nodes, instead of 5 and 1; may be repeated |
//! | `--workers N` | the runtime's workers, instead of 2 and 1, which is `current_thread`; may be repeated |
//! | `--rounds N` | the rounds of each spike |
//! | `--json FILE` | where to write all figures |
//! | `--quick` | shows that the benchmark runs; the figures mean nothing |

mod arguments;
mod arrivals;
mod child;
mod client;
#[path = "../common/mod.rs"]
mod common;
mod measurement;
mod spike;

use std::fs;
use std::time::{Duration, Instant};

use quorlock::testbed::Testbed;
use tokio::time::sleep;

use arguments::Arguments;
use common::report::{self, RSLOCK_VERSION, Report};
use common::{Outcome, info};
use measurement::Setting;

/// Servers trust no counter from before their start, whose time is known only to a few seconds.
const UP_FOR: Duration = Duration::from_secs(4);

fn main() -> Outcome {
    child::serve_if_child()?;
    run_parts()
}

#[tokio::main(worker_threads = 2)]
async fn run_parts() -> Outcome {
    let started = Instant::now();
    let arguments = Arguments::parse()?;
    let mut testbeds = Vec::new();
    for &nodes in &arguments.nodes {
        testbeds.push(
            Testbed::builder()
                .nodes(nodes)
                .arg("appendonly", "no")
                .start()
                .await?,
        );
    }
    let mut settings = Vec::new();
    for &workers in &arguments.workers {
        let setting = |testbed: &Testbed| Setting::new(testbed.urls(), workers, arguments.quick);
        settings.extend(testbeds.iter().map(setting));
    }
    let mut report = Report::default();
    report.note("method", &describe(&testbeds[0], arguments.quick).await?);
    report.note_load("load at the start");
    sleep(settings[0].time(UP_FOR)).await;

    spike::add_table(&settings, arguments.rounds, &mut report).await;
    for testbed in testbeds {
        testbed.shutdown().await;
    }

    println!();
    report.note_load("load at the end");
    report.note("took", &format!("{:.0} s", started.elapsed().as_secs_f64()));
    let figures = report.finish();
    if let Some(file) = arguments.json {
        fs::write(file, format!("{figures:#}\n"))?;
    }
    Ok(())
}

async fn describe(testbed: &Testbed, quick: bool) -> Outcome<String> {
    let server = info::version(&testbed.nodes()[0]).await?;
    Ok(format!(
        "{server}, quorlock {}, rslock {RSLOCK_VERSION}.{}",
        env!("CARGO_PKG_VERSION"),
        report::caveat(quick),
    ))
}
