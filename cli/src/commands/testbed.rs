//! `quorlock testbed`: starts temporary local Redis servers for experiments and tests.
//!
//! Without a child command, it prints the servers' URLs and waits for a signal. With a child command, it runs that
//! command with `QUORLOCK_NODES` set. The servers are removed afterwards.

use std::future::pending;
use std::time::Duration;

use quorlock::testbed::Testbed;
use quorlock::{ConfigError, MAX_PREFIX_BYTES};
use serde_json::json;

use crate::args::variables::NODES;
use crate::args::{self, Recipient};
use crate::connect::nodes;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::out;
use crate::output::report::Report;
use crate::process::job::{Change, Job};
use crate::process::reaper::Reaper;
use crate::process::signals::Signals;

/// If this process is killed, a reaper sends SIGTERM to the child command, and SIGKILL this much later.
const KILL_AFTER: Duration = Duration::from_secs(5);
/// The number of sentinels that `--sentinel` starts.
const SENTINELS: usize = 3;

pub(crate) async fn testbed(mut arguments: args::Testbed, report: &Report) -> Result<End, Failure> {
    let mut signals = Signals::for_command()?;
    let shards = arguments.cluster.map(usize::from);
    // Each shard of a cluster has a master and a replica.
    arguments.nodes = shards.map_or(arguments.nodes, |shards| 2 * shards);
    let masters = shards.unwrap_or(arguments.nodes);
    if arguments.dead > masters {
        return Err(Failure::usage(format!(
            "--dead {} of {masters} nodes: cannot kill more nodes than the testbed has",
            arguments.dead
        )));
    }

    let mut builder = Testbed::builder().nodes(arguments.nodes);
    if arguments.sentinel {
        builder = builder.sentinels(SENTINELS);
    }
    if let Some(shards) = shards {
        builder = builder.cluster(shards);
    }
    if let Some(server) = &arguments.server {
        builder = builder.server(server);
    }
    for prefix in &arguments.prepared_prefixes {
        if prefix.len() > MAX_PREFIX_BYTES {
            return Err(Failure::usage(ConfigError::LongPrefix { bytes: prefix.len() }));
        }
        builder = builder.key_prefix(prefix);
    }
    // The command inherits the variable, so the option does not override it. As everywhere, an empty variable counts as unset.
    if let Ok(prefix) = std::env::var("QUORLOCK_KEY_PREFIX")
        && !prefix.is_empty()
    {
        builder = builder.key_prefix(prefix);
    }
    nodes::with_testbed(
        builder,
        &mut signals,
        async |testbed: &Testbed, signals: &mut Signals| {
            use_testbed(testbed, &arguments, signals, report).await
        },
    )
    .await
}

/// Kills the `--dead` nodes. Then runs the child command, or prints the URLs and waits for a signal.
async fn use_testbed(
    testbed: &Testbed,
    arguments: &args::Testbed,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    // `--dead` kills only masters. In a cluster testbed, the masters are listed first, followed by the replicas.
    let masters = arguments.cluster.map_or(usize::MAX, usize::from);
    for node in testbed.nodes().iter().take(masters).rev().take(arguments.dead) {
        node.kill()
            .await
            .map_err(|error| Failure::system("kill a node of the testbed", &error))?;
    }
    let urls = testbed.urls();
    if !arguments.command.is_empty() {
        return run_command(arguments, &urls, signals).await;
    }
    if !out::print_one(
        report,
        || json!({ "urls": urls }),
        || format_urls(&urls, arguments.export),
    )? {
        return Ok(End::Code(exit::OK));
    }
    let _ = signals.or(pending::<()>()).await;
    Ok(End::Code(exit::OK))
}

fn format_urls(urls: &[String], is_export: bool) -> String {
    if is_export {
        format!("export {}='{}'\n", NODES, urls.join(","))
    } else {
        format!("{}\n", urls.join("\n"))
    }
}

/// Runs the child command against the testbed, and forwards signals to it until it exits.
async fn run_command(
    arguments: &args::Testbed,
    urls: &[String],
    signals: &mut Signals,
) -> Result<End, Failure> {
    let reaper = Reaper::start(KILL_AFTER)?;
    let urls = urls.join(",");
    let environment = nodes::testbed_variables(&urls);
    let mut job = Job::start(&arguments.command, &environment, Recipient::Group, reaper).await?;
    loop {
        tokio::select! {
            change = job.change() => match change {
                Change::Ended(ended) => return Ok(job.finish(ended)),
                Change::Resumed => job.resume(),
                Change::Gone => {}
            },
            signal = signals.next() => job.forward(signal),
        }
    }
}
