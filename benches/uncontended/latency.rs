//! The latency of a lone acquire and of its release, on each network. `make latency` runs this part.

use std::net::SocketAddr;
use std::time::Duration;

use quorlock::testbed::Testbed;
use tokio::runtime::Handle;

use crate::Outcome;
use crate::all_contenders::AllContenders;
use crate::common::network::{Addresses, Endpoint, Network, forward};
use crate::common::report::Report;
use crate::measure::Pace;
use crate::plan::Plan;
use crate::servers::{self, addresses};

/// From the middle of the list: no contender may profit from its order.
const ODD_NODE: usize = 2;
const SLOWER_BY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq)]
enum Nodes {
    On(Network),
    /// On loopback, with `appendfsync always`.
    Syncing,
    OneSlower,
    OneHung,
}

/// Each row, with its rounds and the milliseconds of a turn. On loopback the machine's noise decides, so turns are short and many.
const ROWS: [(&str, Nodes, Pace, usize, u64); 7] = [
    ("loopback", Nodes::On(Network::Loopback), Pace::Paused, 25, 120),
    (
        "loopback, back to back",
        Nodes::On(Network::Loopback),
        Pace::BackToBack,
        25,
        40,
    ),
    ("loopback, fsync", Nodes::Syncing, Pace::Paused, 10, 250),
    ("zones", Nodes::On(Network::Zones), Pace::Paused, 5, 600),
    ("regions", Nodes::On(Network::Regions), Pace::Paused, 5, 1_400),
    ("one node 20 ms slower", Nodes::OneSlower, Pace::Paused, 5, 600),
    ("one node hung", Nodes::OneHung, Pace::Paused, 4, 400),
];

pub(crate) async fn run(
    in_memory: &Testbed,
    plan: &Plan,
    forwarders: &Handle,
    report: &mut Report,
) -> Outcome<()> {
    let mut rows = Vec::new();
    for (name, nodes, pace, rounds, turn) in ROWS {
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
        contenders
            .floor
            .set_awake(ODD_NODE, matches!(nodes, Nodes::On(_) | Nodes::Syncing));
        if nodes == Nodes::OneHung {
            testbed.nodes()[ODD_NODE].stop()?;
        }
        let rounds = rounds.min(plan.most_latency_rounds);
        rows.push((
            name,
            contenders
                .latency(rounds, pace, Duration::from_millis(turn))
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
    match nodes {
        Nodes::On(network) => {
            let servers = Addresses {
                masters,
                postgres: None,
            };
            masters = network.sites(&servers).await?.swap_remove(0).masters;
        }
        Nodes::OneSlower => {
            masters[ODD_NODE] = forward(Endpoint::Tcp(masters[ODD_NODE]), SLOWER_BY / 2).await?
        }
        Nodes::Syncing | Nodes::OneHung => {}
    }
    Ok(masters)
}
