//! Starts servers, and connects a fleet of clients.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorlock::testbed::{Testbed, TestbedBuilder};
use quorlock::{Redlock, RedlockBuilder};
use tokio::time::sleep;

use crate::common::Outcome;

/// How many clients connect at once.
const STEP: usize = 20;
/// Spreads a thousand clients over a heartbeat period.
const PAUSE: Duration = Duration::from_millis(70);
const LIMIT_OF_CLIENT: Duration = Duration::from_secs(15);
const LIMIT_OF_FLEET: Duration = Duration::from_secs(60);

/// Starts servers that grant locks at once, and have no persistence. A server that starts without persistence is in its restart guard.
pub(crate) async fn start_servers(servers: TestbedBuilder) -> Outcome<Testbed> {
    let testbed = servers.start().await?;
    for node in testbed.nodes() {
        node.command(&["CONFIG", "SET", "appendonly", "no"]).await?;
    }
    Ok(testbed)
}

pub(crate) fn builder(urls: &[String]) -> RedlockBuilder {
    Redlock::builder().urls(urls)
}

pub(crate) struct Fleet {
    pub(crate) clients: Vec<Redlock>,
    /// Why not all clients have connected. An overloaded server still has a cost to measure.
    pub(crate) failure: Option<String>,
}

/// Connects `count` clients, and passes each to `start` as soon as it has connected.
pub(crate) async fn connect(
    count: usize,
    builder: impl Fn() -> RedlockBuilder,
    mut start: impl FnMut(&Redlock),
) -> Fleet {
    let (mut clients, began) = (Vec::new(), Instant::now());
    let mut cause = format!("within {LIMIT_OF_FLEET:?}");
    while clients.len() < count && began.elapsed() < LIMIT_OF_FLEET {
        let step = STEP.min(count - clients.len());
        match try_join_all((0..step).map(|_| builder().connect_within(LIMIT_OF_CLIENT).connect())).await {
            Ok(connected) => {
                connected.iter().for_each(&mut start);
                clients.extend(connected);
            }
            Err(error) => {
                cause = format!("before this error: {error}");
                break;
            }
        }
        sleep(PAUSE).await;
    }
    let failure =
        (clients.len() < count).then(|| format!("only {} clients connected {cause}", clients.len()));
    Fleet { clients, failure }
}
