//! What a lock costs the busiest server of a cluster, and a client, as shards and partitions grow.
//!
//! `cargo bench -p quorlock-benches --bench partitions -- [--json FILE]`
//!
//! One machine cannot show the rate of twelve servers, so the benchmark divides each server's CPU time by the number of locks.
//! One client runs 64 tasks per shard, with its defaults, after `quorlock init`, and every name is new. The servers have no
//! replicas and no append-only file. An idle client's memory is the growth of its anonymous pages while it connects.

mod client;
#[path = "../common/mod.rs"]
mod common;
mod servers;

use std::time::Duration;

use common::Outcome;
use common::report::Report;
use futures_util::future::try_join_all;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Redlock, RedlockBuilder};

/// The numbers of shards and of partitions that are measured. The first is the base of the ratios.
const CASES: [(usize, usize); 6] = [(3, 1), (6, 2), (12, 4), (12, 1), (12, 16), (12, 64)];

struct Bench {
    cases: Vec<Case>,
    /// Each figure is the median of so many rounds. The cases take turns.
    rounds: usize,
    round_length: Duration,
}

struct Case {
    cluster: Testbed,
    partitions: usize,
}

impl Case {
    fn name(&self) -> String {
        format!("{} shards, partitions={}", self.servers().len(), self.partitions)
    }

    fn servers(&self) -> &[TestNode] {
        self.cluster.nodes()
    }

    fn url(&self) -> String {
        format!("{}&partitions={}", self.cluster.urls().concat(), self.partitions)
    }

    /// Returns a number from each server's `INFO`.
    async fn info(&self, field: &str) -> Outcome<Vec<f64>> {
        let mut numbers = Vec::new();
        for server in self.servers() {
            let info = server.command(&["INFO"]).await?;
            let mut lines = info.as_str().unwrap_or_default().lines();
            let value = lines.find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
            numbers.push(value.ok_or_else(|| format!("no {field} in INFO"))?.parse()?);
        }
        Ok(numbers)
    }
}

fn builder(url: &str) -> RedlockBuilder {
    Redlock::builder()
        .url(url)
        .connect_timeout(Duration::from_secs(60))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [first, url, resources @ ..] = &words[..]
        && first == client::AS_CLIENT
    {
        return client::idle(url, resources).await;
    }
    // `cargo test` only shows that it runs.
    let (cases, rounds, length) = match words.iter().any(|word| word == "--bench") {
        true => (&CASES[..], 3, 1_500),
        false => (&CASES[..2], 1, 100),
    };
    let mut bench = Bench {
        cases: Vec::new(),
        rounds,
        round_length: Duration::from_millis(length),
    };
    for &(shards, partitions) in cases {
        let builder = Testbed::builder()
            .nodes(shards)
            .cluster(shards)
            .arg("appendonly", "no");
        // No master counts as down, however busy the machine is.
        let cluster = builder.arg("cluster-node-timeout", "600000").start().await?;
        bench.cases.push(Case { cluster, partitions });
    }
    try_join_all(bench.cases.iter().map(|case| common::init(builder(&case.url())))).await?;
    let mut report = Report::default();
    report.note_load("load average before");
    servers::cpu(&bench, &mut report).await?;
    servers::counters(&bench, &mut report).await?;
    client::measure(&bench, &mut report).await?;
    let json = report.finish();
    if let Some(file) = words.iter().skip_while(|word| *word != "--json").nth(1) {
        std::fs::write(file, format!("{json:#}\n"))?;
    }
    Ok(())
}
