//! The latency of a lone acquire and of its release, on each network. `make latency` runs this part.
//!
//! * The calls come from a spawned task, which sleeps for 1 ms before each. tokio's timer rounds each sleep up
//!   by as much as 1 ms. On a single-threaded runtime, quorlock's ratio after a pause is somewhat higher.
//! * In zones and regions, the client is at the first site, beside two masters. A quorum is 4 or 20 ms away,
//!   and the farthest master 4 or 40 ms. The timer adds 2 to 3 ms to each of those round trips.
//! * The masters of the row with fsync share the disk of the temporary directory.
//! * The hung node has got `SIGSTOP`. rslock waits for every node, for up to 500 ms, and quorlock only for a quorum.
//! * The percentiles are those of all rounds' calls together. A contender makes around a hundred calls across
//!   regions, and rslock four beside a hung node.

use std::net::SocketAddr;
use std::time::Duration;

use quorlock::testbed::Testbed;
use tokio::runtime::Handle;

use crate::Outcome;
use crate::all_contenders::AllContenders;
use crate::common::network::{Addresses, Network};
use crate::common::report::Report;
use crate::measure::Pace;
use crate::plan::Plan;
use crate::servers::{self, addresses};

/// From the middle of the list: no contender may profit from its order.
const ODD_NODE: usize = 2;

#[derive(Clone, Copy, PartialEq)]
enum Nodes {
    On(Network),
    /// On loopback, with `appendfsync always`.
    Syncing,
    OneHung,
}

/// Each row, with its rounds and the milliseconds of a turn. On loopback the machine's noise decides, so turns are short and many.
const ROWS: [(&str, Nodes, usize, u64); 5] = [
    ("loopback", Nodes::On(Network::Loopback), 25, 120),
    ("loopback, fsync", Nodes::Syncing, 10, 250),
    ("zones", Nodes::On(Network::Zones), 5, 600),
    ("regions", Nodes::On(Network::Regions), 5, 1_400),
    ("one node hung", Nodes::OneHung, 4, 400),
];

pub(crate) async fn run(
    in_memory: &Testbed,
    plan: &Plan,
    forwarders: &Handle,
    report: &mut Report,
) -> Outcome<()> {
    let mut rows = Vec::new();
    for (name, nodes, rounds, turn) in ROWS {
        eprintln!("measuring: {name}");
        // Started only for their row, because their syncs would disturb the other rows.
        let syncing = match nodes {
            Nodes::Syncing => Some(servers::start(servers::syncing()).await?),
            _ => None,
        };
        let testbed = syncing.as_ref().unwrap_or(in_memory);
        let addresses = forwarders.spawn(reach(addresses(testbed), nodes)).await??;
        let contenders = AllContenders::connect(&addresses).await?;
        // Between two calls, the floor would otherwise wait for that node's answer.
        contenders.floor.set_awake(ODD_NODE, nodes != Nodes::OneHung);
        if nodes == Nodes::OneHung {
            testbed.nodes()[ODD_NODE].stop()?;
        }
        let rounds = rounds.min(plan.most_latency_rounds);
        rows.push((
            name,
            contenders
                .latency(rounds, Pace::Paused, Duration::from_millis(turn))
                .await?,
        ));
        testbed.nodes()[ODD_NODE].resume()?;
        if let Some(testbed) = syncing {
            testbed.shutdown().await;
        }
    }
    report.latency(&rows);
    Ok(())
}

/// Returns the addresses at which a client of the first site finds the masters.
async fn reach(mut masters: Vec<SocketAddr>, nodes: Nodes) -> std::io::Result<Vec<SocketAddr>> {
    if let Nodes::On(network) = nodes {
        let servers = Addresses {
            masters,
            postgres: None,
        };
        masters = network.sites(&servers).await?.swap_remove(0).masters;
    }
    Ok(masters)
}
