//! Starts a situation's servers, and reads the job's keys behind the caller's back.

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::Cluster;
use common::group::Group;
use common::{info, tell};
use quorlock::testbed::{SERVICE_NAME, TestNode, Testbed};
use tokio::time::sleep;

use super::caller::RESOURCE;
use super::situation::{Deployment, Outage, Situation};
use crate::support::{eventually, on_all};

/// Longer than any outage, so no fail-over occurs.
const DOWN_AFTER_MS: &str = "15000";

pub(super) struct Servers {
    pub(super) testbed: Testbed,
    /// Of standalone masters.
    replicas: Option<Testbed>,
    masters: usize,
}

impl Servers {
    pub(super) async fn start(situation: &Situation) -> Servers {
        let (testbed, masters) = match situation.deployment {
            Deployment::OneServer => (Testbed::start(1).await.unwrap(), 1),
            Deployment::ThreeMasters => (Testbed::start(3).await.unwrap(), 3),
            Deployment::Sentinel => (group().await, 1),
            Deployment::Cluster => (cluster().await, 3),
        };
        let replicas = match situation.outage {
            Outage::Replica => Some(replicas_of(&testbed).await),
            _ => None,
        };
        Servers {
            testbed,
            replicas,
            masters,
        }
    }

    /// Returns the servers whose addresses a caller can learn.
    pub(super) fn all(&self) -> impl Iterator<Item = &TestNode> {
        self.testbed.nodes().iter().chain(self.testbed.sentinels())
    }

    pub(super) fn replica_of(&self, master: usize) -> Option<SocketAddr> {
        Some(self.replicas.as_ref()?.nodes()[master].addr())
    }

    pub(super) async fn have_waiter(&self) -> bool {
        self.quorum_has("#queue#views", i64::MAX).await
    }

    pub(super) async fn have_mark(&self) -> bool {
        self.quorum_has("*#done", i64::MAX).await
    }

    pub(super) async fn have_lock(&self) -> bool {
        self.quorum_has("", i64::MAX).await
    }

    /// Waits for the lock's last second. Afterwards, an expired lock would look like a released lock.
    pub(super) async fn lock_expires(&self) {
        while !self.quorum_has("", 1_000).await {
            sleep(Duration::from_millis(400)).await;
        }
    }

    /// Returns whether most masters have a key of the job with this suffix, which expires within this time.
    async fn quorum_has(&self, suffix: &str, within_ms: i64) -> bool {
        let mut count = 0;
        for master in &self.testbed.nodes()[..self.masters] {
            let keys = tell(master, &["KEYS", &format!("*{RESOURCE}{suffix}")]).await;
            if let Some(key) = keys.as_array().unwrap().first() {
                let left_ms = tell(master, &["PTTL", key.as_str().unwrap()]).await;
                count += usize::from((0..within_ms).contains(&left_ms.as_int().unwrap()));
            }
        }
        2 * count > self.masters
    }
}

async fn group() -> Testbed {
    let Group(testbed) = Group::start(2).await;
    let setting = [
        "SENTINEL",
        "SET",
        SERVICE_NAME,
        "down-after-milliseconds",
        DOWN_AFTER_MS,
    ];
    for sentinel in testbed.sentinels() {
        tell(sentinel, &setting).await;
    }
    testbed
}

async fn cluster() -> Testbed {
    let Cluster(testbed) = Cluster::start(3, 0).await;
    on_all(
        &testbed,
        &["CONFIG", "SET", "cluster-node-timeout", DOWN_AFTER_MS],
    )
    .await;
    testbed
}

async fn replicas_of(masters: &Testbed) -> Testbed {
    on_all(masters, &["CONFIG", "SET", "repl-diskless-sync-delay", "0"]).await;
    let replicas = Testbed::start(masters.nodes().len()).await.unwrap();
    for (replica, master) in replicas.nodes().iter().zip(masters.nodes()) {
        let port = master.addr().port().to_string();
        tell(replica, &["REPLICAOF", "127.0.0.1", &port]).await;
        eventually("the replica follows its master", async || {
            info(replica, "master_link_status").await == "up"
        })
        .await;
    }
    replicas
}
