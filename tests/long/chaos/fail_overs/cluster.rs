//! The faults of a cluster of four shards, each with a replica. One shard has a single slot, which no client uses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::cluster::{Cluster, SLOTS, id, partition_of, slot_numbers};
use common::group::SENTINELS_TAKE;
use common::{info, open, tell, within};
use quorlock::testbed::{Data, TestNode};
use tokio::time::sleep;

use super::{Deployment, LASTS, LOCK, builder};

const SHARDS: usize = 4;
/// The slots that the second shard has at first. It keeps the first one.
const SPARE: std::ops::Range<i64> = 4_096..8_192;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chaos) enum Fault {
    /// A replica that has missed a second of writes takes over, without asking anybody.
    TakeOver,
    FailOver,
    /// The old master restarts at once, as in a rolling upgrade.
    FailOverAndRestart,
    /// The old master takes over again, as soon as it is a replica, and without asking anybody.
    FailOverAndTakeOver,
    MasterKilled,
    MasterStopped,
    SlotMoved,
    ShardRemovedAndAdded,
}

/// The cluster, with so many partitions.
pub(in crate::chaos) struct Sharded<const PARTITIONS: usize>(Cluster);

impl<const PARTITIONS: usize> Deployment for Sharded<PARTITIONS> {
    type Fault = Fault;

    const FAULTS: [Fault; 8] = [
        Fault::FailOverAndRestart,
        Fault::FailOverAndTakeOver,
        Fault::TakeOver,
        Fault::FailOver,
        Fault::MasterKilled,
        Fault::MasterStopped,
        Fault::SlotMoved,
        Fault::ShardRemovedAndAdded,
    ];
    const PLAIN: (&str, Duration) = ("{21418}plain", Duration::from_secs(1));

    async fn start() -> Self {
        let cluster = Cluster::start(SHARDS, SHARDS).await;
        let (first, second) = (&cluster.0.nodes()[0], &cluster.0.nodes()[1]);
        let (to, from, mut moves) = (id(first).await, id(second).await, redis::pipe());
        for slot in SPARE.skip(1) {
            moves.cmd("CLUSTER").arg(("SETSLOT", slot, "IMPORTING", &from));
            moves.cmd("CLUSTER").arg(("SETSLOT", slot, "NODE", &to));
        }
        moves
            .exec_async(&mut open(&first.url()).await.unwrap())
            .await
            .unwrap();
        cluster.watch().await;
        Sharded(cluster)
    }

    fn urls(&self) -> [String; 2] {
        [format!("{}?", self.0.url_of(0)), format!("{}&", self.0.url())]
            .map(|url| format!("{url}partitions={PARTITIONS}"))
    }

    async fn plain_master(&self, client: usize) -> Option<String> {
        Some(self.0.0.nodes()[self.0.owner(SLOTS[0].0, client).await?].url())
    }

    async fn strike(&self, fault: Fault, random: &mut fastrand::Rng) {
        let cluster = &self.0;
        // The lock's slots, and the home slots. With one partition, they are the same.
        let of_lock = slot_numbers(partition_of(LOCK, PARTITIONS), PARTITIONS);
        let slots = random.choice([of_lock, SLOTS.map(|(slot, _)| slot)]).unwrap();
        let slot = if fault == Fault::TakeOver {
            SLOTS[0].0
        } else {
            random.choice(slots).unwrap()
        };
        let (old, heir) = settled(cluster, slot).await;
        let (master, replica) = (&cluster.0.nodes()[old], &cluster.0.nodes()[heir]);
        let replaces = format!("{fault:?}: server {heir} replaces {old}");
        let replaced = || {
            within(SENTINELS_TAKE, &replaces, async || {
                cluster.owner(slot, heir).await == Some(heir)
            })
        };
        match fault {
            Fault::TakeOver => {
                tell(replica, &["CONFIG", "SET", "masterauth", "wrong"]).await;
                tell(master, &["CLIENT", "KILL", "TYPE", "replica"]).await;
                sleep(Duration::from_millis(2_500)).await;
                tell(replica, &["CLUSTER", "FAILOVER", "TAKEOVER"]).await;
                tell(replica, &["CONFIG", "SET", "masterauth", ""]).await;
            }
            Fault::FailOver => {
                cluster.promote(slot, heir).await;
            }
            Fault::FailOverAndRestart => {
                cluster.promote(slot, heir).await;
                master.kill().await.unwrap();
                master
                    .restart(if random.bool() { Data::Keep } else { Data::Wipe })
                    .await
                    .unwrap();
                cluster.watch().await;
            }
            Fault::FailOverAndTakeOver => {
                cluster.promote(slot, heir).await;
                within(SENTINELS_TAKE, "the old master is a replica", async || {
                    follows(master, replica).await
                })
                .await;
                sleep(Duration::from_millis(random.u64(..300))).await;
                tell(master, &["CLUSTER", "FAILOVER", "TAKEOVER"]).await;
            }
            Fault::MasterKilled => {
                master.kill().await.unwrap();
                replaced().await;
                master
                    .restart(if random.bool() { Data::Keep } else { Data::Wipe })
                    .await
                    .unwrap();
                cluster.watch().await;
            }
            Fault::MasterStopped => {
                master.stop().unwrap();
                replaced().await;
                sleep(LASTS.mul_f64(random.f64())).await;
                master.resume().unwrap();
            }
            Fault::SlotMoved => {
                // There and back, so that it shares a shard for a while.
                let others = Vec::from_iter(slots.into_iter().filter(|other| *other != slot));
                let (other, _) = settled(cluster, random.choice(others).unwrap()).await;
                for (from, to) in [(old, other), (other, old)] {
                    cluster
                        .move_slot(slot, from, to, Duration::from_millis(random.u64(..10)))
                        .await;
                    sleep(LASTS.mul_f64(random.f64())).await;
                }
            }
            Fault::ShardRemovedAndAdded => {
                let (spare, _) = settled(cluster, SPARE.start).await;
                for (from, to) in [(spare, old), (old, spare)] {
                    cluster.move_slot(SPARE.start, from, to, Duration::ZERO).await;
                    sleep(LASTS / 2).await;
                }
            }
        }
    }
}

/// Waits until all servers agree on the slot's master, and each replica follows. Returns that master and its replica.
async fn settled(cluster: &Cluster, slot: i64) -> (usize, usize) {
    let servers = cluster.0.nodes();
    let agreed = async || {
        let (master, mut heir, mut replicas) = (cluster.owner(slot, 0).await?, None, 0);
        let mut agreed_epochs = None;
        for (number, server) in servers.iter().enumerate() {
            cluster
                .owner(slot, number)
                .await
                .filter(|named| *named == master)?;
            let nodes = tell(server, &["CLUSTER", "NODES"]).await;
            let known = epochs(nodes.as_str().filter(|nodes| !nodes.contains("fail"))?);
            // A replica that has missed its master's epoch gets no votes.
            (*agreed_epochs.get_or_insert(known.clone()) == known && known.len() == SHARDS).then_some(())?;
            if info(server, "master_link_status").await == "up" {
                replicas += 1;
                heir = heir.or(follows(server, &servers[master]).await.then_some(number));
            }
        }
        Some((master, heir.filter(|_| replicas == SHARDS)?))
    };
    let found = std::cell::Cell::new(None);
    within(SENTINELS_TAKE, "the cluster has settled", async || {
        found.set(agreed().await);
        found.get().is_some()
    })
    .await;
    found.get().unwrap()
}

/// Returns the masters' ids by their epochs, from the text of `CLUSTER NODES`.
fn epochs(nodes: &str) -> BTreeMap<String, String> {
    let masters = nodes.lines().map(|line| Vec::from_iter(line.split(' ')));
    let masters = masters.filter(|fields| fields[2].contains("master"));
    masters
        .map(|fields| (fields[6].to_owned(), fields[0].to_owned()))
        .collect()
}

async fn follows(replica: &TestNode, master: &TestNode) -> bool {
    info(replica, "master_port").await == master.addr().port().to_string()
}

/// Kills one of three masters under a client that holds a lease and takes locks in a loop. Prints the longest pause between grants.
pub(in crate::chaos) async fn pause() {
    for lost in 0..3 {
        let cluster = Cluster::start(3, 0).await;
        cluster.watch().await;
        let redlock = builder(&cluster.url(), super::LOCK).connect().await.unwrap();
        let held = redlock.lock("held").acquire().await.unwrap();
        let (mut last, mut longest, mut grants) = (Instant::now(), Duration::ZERO, 0);
        let locking = async {
            loop {
                let _ = redlock.lock("job").acquire().await.unwrap().release().await;
                (longest, last, grants) = (longest.max(last.elapsed()), Instant::now(), grants + 1);
            }
        };
        let killing = async {
            sleep(Duration::from_secs(1)).await;
            cluster.0.nodes()[lost].kill().await.unwrap();
            sleep(2 * LASTS).await;
        };
        tokio::select! {
            () = killing => {}
            _ = locking => {}
        }
        println!(
            "master {lost} killed: {grants} grants, longest pause {:?}",
            longest.max(last.elapsed())
        );
        assert!(held.is_held());
    }
}
