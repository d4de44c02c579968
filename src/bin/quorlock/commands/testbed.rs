//! `quorlock testbed`: starts local masters, to try things out.

use std::future::pending;
use std::time::Duration;

use quorlock::testbed::Testbed;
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

/// The time between TERM and KILL if this process is killed.
const GRACE: Duration = Duration::from_secs(5);
const SENTINELS: usize = 3;

pub(crate) async fn testbed(mut arguments: args::Testbed, report: &Report) -> Result<End, Failure> {
    let mut signals = Signals::for_command()?;
    let shards = arguments.cluster.map(usize::from);
    arguments.nodes = shards.map_or(arguments.nodes, |shards| 2 * shards);
    let masters = shards.unwrap_or(arguments.nodes);
    if arguments.dead > masters {
        return Err(Failure::usage(format!(
            "--dead {} of {masters} nodes: there are too few",
            arguments.dead
        )));
    }
    let work =
        async |testbed: &Testbed, signals: &mut Signals| on(testbed, &arguments, signals, report).await;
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
    nodes::with_testbed(builder, &mut signals, work).await
}

async fn on(
    testbed: &Testbed,
    arguments: &args::Testbed,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    // A cluster's replicas come after its masters.
    let masters = arguments.cluster.map_or(usize::MAX, usize::from);
    for node in testbed.nodes().iter().take(masters).rev().take(arguments.dead) {
        node.kill()
            .await
            .map_err(|error| Failure::system("kill a node of the testbed", &error))?;
    }
    let urls = testbed.urls();
    if !arguments.command.is_empty() {
        return command(arguments, &urls, signals).await;
    }
    let listed = || listed(&urls, arguments.export);
    if !out::print_one(report, || json!({ "urls": urls }), listed)? {
        return Ok(End::Code(exit::OK));
    }
    let _ = signals.or(pending::<()>()).await;
    Ok(End::Code(exit::OK))
}

fn listed(urls: &[String], export: bool) -> String {
    match export {
        true => format!("export {}='{}'\n", NODES, urls.join(",")),
        false => format!("{}\n", urls.join("\n")),
    }
}

async fn command(arguments: &args::Testbed, urls: &[String], signals: &mut Signals) -> Result<End, Failure> {
    let reaper = Reaper::start(GRACE)?;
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
