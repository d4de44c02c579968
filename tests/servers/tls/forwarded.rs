//! A cluster and a Sentinel group behind forwarded ports, through a fail-over.
//!
//! The servers need their announced addresses for each other, so those are open. `CLIENT LIST` shows that no client uses
//! them. The certificate has only the name in the URL.

use std::collections::BTreeSet;
use std::time::Duration;

use common::forwarder::{Forwarder, unchanged};
use common::group::SENTINELS_TAKE;
use common::{PATIENCE, eventually, info, tell, unique, within};
use quorlock::testbed::{SERVICE_NAME, TestNode, Testbed};
use quorlock::{AddressMap, NodeConfig, Redlock, ReleaseOutcome, TlsOptions};

use super::{Encrypted, server};

pub(super) fn tls_port(node: &TestNode) -> u16 {
    let url = node.tls_url().unwrap();
    url.rsplit(':').next().unwrap().parse().unwrap()
}

/// Servers with a forwarded port in front of each.
struct Forwarded {
    servers: Encrypted,
    map: AddressMap,
    /// First those of the nodes, then those of the sentinels.
    forwarders: Vec<Forwarder>,
}

impl Forwarded {
    async fn new(servers: Encrypted) -> Forwarded {
        let mut map = AddressMap::new();
        let mut forwarders = Vec::new();
        for node in servers.testbed.nodes().iter().chain(servers.testbed.sentinels()) {
            let server = (node.direct_addr().ip(), tls_port(node)).into();
            let forwarder = Forwarder::start(server, || (unchanged, unchanged)).await;
            // A cluster announces its plain ports before Redis 7.2, and its TLS ports from then on.
            for port in [node.direct_addr().port(), tls_port(node)] {
                map.insert(&format!("127.0.0.1:{port}"), &forwarder.addr().to_string())
                    .unwrap();
            }
            forwarders.push(forwarder);
        }
        Forwarded {
            servers,
            map,
            forwarders,
        }
    }

    fn node(&self, url: &str) -> NodeConfig {
        let tls = TlsOptions::new().ca_pem(self.servers.authority.pem());
        let node = NodeConfig::from_url(url).unwrap().with_tls(&tls).unwrap();
        node.with_address_map(self.map.clone())
    }

    /// Returns the lines of `CLIENT LIST` about the library's connections, from all servers that answer.
    async fn connections(&self) -> Vec<String> {
        let testbed = &self.servers.testbed;
        let mut lines = Vec::new();
        for node in testbed.nodes().iter().chain(testbed.sentinels()) {
            if let Ok(list) = node.command(&["CLIENT", "LIST"]).await {
                let own = list
                    .as_str()
                    .unwrap()
                    .lines()
                    .filter(|line| line.contains(" name=quorlock"));
                lines.extend(own.map(str::to_owned));
            }
        }
        lines
    }

    /// Hands a lock over to a waiter, and asserts that all connections come through the forwarded ports.
    async fn assert_hands_over(&self, redlock: &Redlock) {
        let name = unique("job");
        let lease = redlock
            .lock(name.clone())
            .within(PATIENCE)
            .acquire()
            .await
            .unwrap();
        let release = async {
            eventually("the waiter has subscribed", async || {
                self.connections()
                    .await
                    .iter()
                    .any(|line| line.contains("/announcements "))
            })
            .await;
            for line in self.connections().await {
                let source = line
                    .split(' ')
                    .find_map(|field| field.strip_prefix("addr="))
                    .unwrap();
                let is_source = |forwarder: &Forwarder| forwarder.has_connected_from(source.parse().unwrap());
                assert!(self.forwarders.iter().any(is_source), "{line}");
            }
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
        };
        let (next, ()) = tokio::join!(redlock.lock(name).within(PATIENCE).acquire(), release);
        assert_eq!(next.unwrap().release().await, ReleaseOutcome::Released);
    }

    /// Locks with a client that waits for the replicas, which takes connections of its own.
    async fn assert_replicas_acknowledge(&self, url: &str) {
        let redlock = connect(self.node(url).acknowledged_by(1, Duration::from_secs(2))).await;
        self.assert_hands_over(&redlock).await;
        redlock.shutdown_within(Duration::MAX).await;
    }
}

async fn connect(node: NodeConfig) -> Redlock {
    let builder = common::builder().node(node).restart_guard(false);
    builder.connect_timeout(PATIENCE).connect().await.unwrap()
}

/// Promotes a cluster's replica. A lost election is repeated only after several node timeouts, so first waits until all
/// servers know the replica's role, and agree on the epoch.
async fn promote(replica: &TestNode, servers: &[TestNode]) {
    let id = common::cluster::id(replica).await;
    eventually("all servers know the replica", async || {
        let mut epochs = BTreeSet::new();
        for server in servers {
            let known = tell(server, &["CLUSTER", "NODES"]).await;
            let mut lines = known.as_str().unwrap().lines();
            if !lines.any(|line| line.starts_with(&id) && line.contains("slave")) {
                return false;
            }
            let state = tell(server, &["CLUSTER", "INFO"]).await;
            let mut lines = state.as_str().unwrap().lines();
            epochs.extend(
                lines
                    .find(|line| line.starts_with("cluster_current_epoch:"))
                    .map(str::to_owned),
            );
        }
        epochs.len() == 1
    })
    .await;
    tell(replica, &["CLUSTER", "FAILOVER"]).await;
    eventually("the replica is promoted", async || {
        info(replica, "role").await == "master"
    })
    .await;
}

#[tokio::test]
async fn cluster_locks_through_fail_over() {
    let builder = Testbed::builder()
        .nodes(6)
        .cluster(3)
        .arg("cluster-node-timeout", "600000");
    let forwarded = Forwarded::new(Encrypted::start_on(builder, &server("localhost"), false).await).await;
    // The seed is a replica, which stays.
    let url = format!(
        "rediss-cluster://:s3cret@localhost:{}",
        forwarded.forwarders[5].addr().port()
    );
    forwarded.assert_replicas_acknowledge(&url).await;
    let redlock = connect(forwarded.node(&url)).await;
    forwarded.assert_hands_over(&redlock).await;

    // With two old masters gone, a quorum needs a promoted replica.
    let nodes = forwarded.servers.testbed.nodes();
    for replica in &nodes[3..5] {
        promote(replica, nodes).await;
    }
    for old in &nodes[..2] {
        old.kill().await.unwrap();
    }
    forwarded.assert_hands_over(&redlock).await;
}

#[tokio::test]
async fn group_locks_through_fail_over() {
    let builder = Testbed::builder().nodes(2).sentinels(3);
    let forwarded = Forwarded::new(Encrypted::start_on(builder, &server("localhost"), false).await).await;
    let testbed = &forwarded.servers.testbed;
    for sentinel in testbed.sentinels() {
        tell(
            sentinel,
            &[
                "SENTINEL",
                "SET",
                SERVICE_NAME,
                "down-after-milliseconds",
                "3600000",
            ],
        )
        .await;
    }
    // The client learns of the other sentinels by their announced addresses.
    let url = format!(
        "rediss-sentinel://:s3cret@localhost:{}?sentinelServiceName={SERVICE_NAME}&sentinelPassword=s3cret",
        forwarded.forwarders[2].addr().port()
    );
    forwarded.assert_replicas_acknowledge(&url).await;
    let redlock = connect(forwarded.node(&url)).await;
    forwarded.assert_hands_over(&redlock).await;

    let new_port = tls_port(&testbed.nodes()[1]).to_string();
    let sentinel = &testbed.sentinels()[2];
    within(SENTINELS_TAKE, "the replica is promoted", async || {
        let named = tell(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE_NAME]).await;
        if named.as_array().unwrap()[1].as_str() == Some(&new_port) {
            return true;
        }
        // Refused while the sentinel knows no good replica, or a fail-over is in progress.
        let _ = sentinel.command(&["SENTINEL", "FAILOVER", SERVICE_NAME]).await;
        false
    })
    .await;
    testbed.nodes()[0].kill().await.unwrap();
    forwarded.assert_hands_over(&redlock).await;
}
