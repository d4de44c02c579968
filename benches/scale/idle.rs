//! What clients cost a node while they take no lock, or only lead.

use std::time::Duration;

use quorlock::testbed::Testbed;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clients::{builder, connect, start_servers};
use crate::common::Outcome;
use crate::meter::Work;
use crate::{Measured, Times};

const LONG_WINDOW: Duration = Duration::from_secs(600);
const LEADER_TTL: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    Defaults,
    LongWindow,
    /// Each client leads an election of its own.
    Leaders,
    /// All clients campaign in one election.
    Standbys,
    Sentinel,
    Cluster {
        partitions: usize,
    },
}

impl Setup {
    fn name(self) -> String {
        match self {
            Setup::Defaults => "defaults".into(),
            Setup::LongWindow => "a guard window of 10 min".into(),
            Setup::Leaders => "`lead`, each a leader".into(),
            Setup::Standbys => "`lead`, standbys".into(),
            Setup::Sentinel => "a group with 3 sentinels".into(),
            Setup::Cluster { partitions } => format!("3 shards, partitions={partitions}"),
        }
    }

    /// Returns the servers, and the URLs for their clients.
    async fn start(self) -> Outcome<(Testbed, Vec<String>)> {
        let servers = Testbed::builder();
        let servers = match self {
            Setup::Sentinel => servers.nodes(1).sentinels(3),
            // No master counts as down, however busy the machine is.
            Setup::Cluster { .. } => servers.nodes(3).cluster(3).arg("cluster-node-timeout", "600000"),
            _ => servers.nodes(1),
        };
        let testbed = start_servers(servers).await?;
        let urls = match self {
            Setup::Cluster { partitions } => {
                vec![format!("{}&partitions={partitions}", testbed.urls().concat())]
            }
            _ => testbed.urls(),
        };
        Ok((testbed, urls))
    }
}

pub(crate) async fn measure(setup: Setup, count: usize, times: Times) -> Outcome<Measured> {
    let (testbed, urls) = setup.start().await?;
    // Servers work without clients too, especially sentinels and the shards of a cluster.
    let (background, ()) = Work::rates(&testbed, sleep(times.settle / 2)).await;

    let mut candidates = JoinSet::new();
    let client = || match setup {
        Setup::LongWindow => builder(&urls).ttl(LONG_WINDOW).guard_window(LONG_WINDOW),
        _ => builder(&urls),
    };
    let fleet = connect(count, client, |client| {
        let election = match setup {
            Setup::Leaders => format!("service:{}", candidates.len()),
            Setup::Standbys => "service".to_owned(),
            _ => return,
        };
        candidates.spawn(client.election(election).ttl(LEADER_TTL).campaign());
    })
    .await;
    sleep(times.settle).await;
    let (rates, ()) = Work::rates(&testbed, sleep(times.window)).await;

    let name = format!("{}: {count}", setup.name());
    let mut leaderships = Vec::new();
    while let Some(campaign) = candidates.try_join_next() {
        leaderships.push(campaign??);
    }
    let expected = match setup {
        Setup::Leaders => count,
        Setup::Standbys => 1,
        _ => 0,
    };
    let leaders = leaderships
        .iter()
        .filter(|leadership| leadership.is_leader())
        .count();
    let failure = fleet
        .failure
        .or((leaders != expected).then(|| format!("{leaders} clients lead")));
    let row = rates
        .less(background)
        .row_for_each(name.clone(), fleet.clients.len());
    candidates.shutdown().await;
    drop((leaderships, fleet.clients));
    testbed.shutdown().await;
    Ok(Measured {
        row,
        failure: failure.map(|failure| format!("{name}: {failure}")),
    })
}
