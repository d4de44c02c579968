//! Speed of sets of resources, elections, readers and permits, on five local masters.
//!
//! `cargo bench -p quorlock-benches --bench composite -- [--json FILE] [--charts FOLDER]`
//!
//! The masters run with `appendfsync no`, and the restart guard is off. *Busy* is the share of the time in which the permits are
//! held.
//!
//! * Readers and permits cost more as their number grows, because each update rewrites all entries.
//! * The 50 philosophers keep all cores busy. They start together, and so form chains in which each waits for a neighbour's meal.
//!   The longest wait follows the longest chain, and varies by a factor of two to three between runs.
//! * The clients of the permits share one thread.
//! * A resignation takes two round trips: the release, and the successor's acquire.

#[path = "../common/mod.rs"]
mod common;
mod fail_over;
mod long_lists;
mod sets;
mod sharing;

use std::path::PathBuf;
use std::time::Duration;

use common::Outcome;
use common::report::Report;
use quorlock::testbed::Testbed;
use quorlock::{Redlock, RedlockBuilder};

struct Bench {
    urls: Vec<String>,
    /// Each figure is the median of so many rounds. The contenders take turns.
    rounds: usize,
    round_length: Duration,
}

fn builder(urls: &[String]) -> RedlockBuilder {
    Redlock::builder().urls(urls).restart_guard(false)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [first, urls @ ..] = &words[..]
        && first == fail_over::AS_LEADER
    {
        return fail_over::lead(urls).await;
    }
    let path = |option: &str| {
        words
            .iter()
            .skip_while(|word| *word != option)
            .nth(1)
            .map(PathBuf::from)
    };
    // `cargo test` only shows that it runs.
    let (rounds, length) = if words.iter().any(|word| word == "--bench") {
        (3, 1_000)
    } else {
        (1, 100)
    };
    let testbed = Testbed::builder()
        .nodes(5)
        .arg("appendfsync", "no")
        .start()
        .await?;
    let bench = Bench {
        urls: testbed.urls(),
        rounds,
        round_length: Duration::from_millis(length),
    };
    let mut report = Report::default();
    let server = common::info::version(&testbed.nodes()[0]).await?;
    let version = env!("CARGO_PKG_VERSION");
    report.note(
        "method",
        &format!("5 masters ({server}) and all clients on one machine; quorlock {version}."),
    );
    report.note_load("load average before");
    sharing::free(&bench, &mut report).await?;
    sharing::busy(&bench, &mut report).await?;
    sets::free(&bench, &mut report, path("--charts")).await?;
    sets::philosophers(&bench, &mut report).await?;
    long_lists::contended(&bench, &mut report).await?;
    fail_over::measure(&bench, &mut report).await?;
    let json = report.finish();
    if let Some(file) = path("--json") {
        std::fs::write(file, format!("{json:#}\n"))?;
    }
    Ok(())
}
