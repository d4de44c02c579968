//! The address map: its spellings and its errors. `tls/forwarded.rs` takes it through fail-overs.

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::{Cluster, SLOTS, id};
use common::forwarder::{Forwarder, unchanged};
use common::{PATIENCE, acquire_on_all, eventually, info, keys, tell};
use quorlock::cli::BuilderExt;
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;
use quorlock::{AddressMap, NodeConfig, Redlock};
use tokio::net::TcpSocket;

#[test]
fn spellings_give_same_map() {
    let mut wanted = AddressMap::new();
    wanted.insert("redis_1:6379", "localhost:7001").unwrap();
    wanted.insert("[fd00::2]:6379", "127.0.0.1:7002").unwrap();
    for list in [
        "redis_1:6379=localhost:7001,[fd00::2]:6379=127.0.0.1:7002",
        " Redis_1:6379 = localhost:7001\r\n[FD00:0::2]:6379=127.0.0.1:7002, ",
        "redis_1:6379=localhost:7001 redis_1:6379=localhost:7001 [fd00::2]:6379=127.0.0.1:7002",
    ] {
        assert_eq!(list.parse(), Ok(wanted.clone()), "{list}");
    }
}

#[test]
fn mistakes_are_named() {
    for (list, words) in [
        ("a:1", "write ANNOUNCED=REACHABLE"),
        ("a:1->b:2", "write ANNOUNCED=REACHABLE"),
        ("a:1=b:2;c:3=d:4", "commas between entries"),
        (
            "a:1=b:2,s3cret=b:2",
            "entry number 2: the announced address: it has no port",
        ),
        ("s3cret", "entry number 1"),
        ("a:1=[fe80::1%lo]:2", "zone"),
        ("a:1=", "has no port"),
        ("[::1]=b:2", "has no port"),
        ("a:0=b:2", "1 to 65535"),
        ("a:1=b:65536", "1 to 65535"),
        (":1=b:2", "neither a name nor an IP address"),
        ("10.0.0.256:1=b:2", "neither a name nor an IP address"),
        ("*:1=b:2", "neither a name nor an IP address"),
        ("::1:6379=b:2", "needs brackets"),
        ("a:1=b:2,A:1=b:3", "a:1 is mapped to both b:2 and b:3"),
        ("a:1=redis://:s3cret,s3cret@b:2", "without a scheme"),
    ] {
        let error = list.parse::<AddressMap>().unwrap_err().to_string();
        assert!(
            error.contains(words) && !error.contains("s3cret"),
            "{list}: {error}"
        );
    }
}

#[tokio::test]
async fn error_names_entry_that_leads_nowhere() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let announced = testbed.nodes()[0].addr();
    let reachable = closed.local_addr().unwrap();
    let map = format!("{announced}={reachable}").parse().unwrap();
    let node = NodeConfig::from_url(&testbed.urls()[0])
        .unwrap()
        .with_address_map(map);
    let builder = Redlock::builder()
        .node(node)
        .connect_timeout(Duration::from_secs(3));
    let error = builder.connect().await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("{announced} is mapped to {reachable}")),
        "{error}"
    );
}

/// The foreign server accepts every slot, as a former master does that is cut off from its cluster.
#[tokio::test]
async fn server_with_another_id_does_not_vote() {
    let (cluster, foreign) = tokio::join!(Cluster::start(3, 0), Cluster::start(1, 0));
    let misled = cluster.owner(SLOTS[0].0, 0).await.unwrap();
    let announced = cluster.0.nodes()[misled].addr();
    let map = format!("{announced}={}", foreign.0.nodes()[0].addr());
    let node = NodeConfig::from_url(&cluster.url_of((misled + 1) % 3))
        .unwrap()
        .with_address_map(map.parse().unwrap());
    let builder = Redlock::builder().node(node).restart_guard(false);
    let redlock = builder.connect_timeout(PATIENCE).connect().await.unwrap();
    let cause = format!("leads to the server {}", id(&foreign.0.nodes()[0]).await);
    eventually(&cause, async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(fault) if fault.to_string().contains(&cause))
    })
    .await;
    let lease = redlock.lock("job").within(PATIENCE).acquire().await.unwrap();
    assert_eq!(lease.votes().yes(), 2);
    let keys = tell(&foreign.0.nodes()[0], &["KEYS", "*job*"]).await;
    assert!(keys.as_array().unwrap().is_empty(), "{keys:?}");
}

/// The wrong map stands for a group that announces 127.0.0.1 to a client with a Redis of its own.
#[tokio::test]
async fn server_that_the_sentinels_do_not_monitor_is_refused() {
    let foreign = Testbed::builder().nodes(1).start().await.unwrap();
    let group = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let (master, foreign) = (&group.nodes()[0], &foreign.nodes()[0]);
    eventually(
        "the server is older than the sentinel's last INFO can be",
        async || info(foreign, "uptime_in_seconds").await.parse::<u64>().unwrap() > 14,
    )
    .await;
    let builder = |reachable: SocketAddr| {
        let map = format!("{}={reachable}", master.addr()).parse().unwrap();
        let node = NodeConfig::from_url(&group.urls()[0]).unwrap();
        Redlock::builder()
            .node(node.with_address_map(map))
            .restart_guard(false)
    };
    let (misled, _) = builder(foreign.addr()).connect_without_quorum().await.unwrap();
    eventually("the server is refused", async || {
        matches!(&misled.nodes()[0].state, NodeState::Down(fault) if fault.to_string().contains("the sentinels monitor"))
    })
    .await;
    assert_eq!(keys(foreign).await, 0);

    // A proxy before the master passes on the master's run ID.
    let proxy = Forwarder::start(master.addr(), || (unchanged, unchanged)).await;
    let redlock = builder(proxy.addr())
        .connect_timeout(PATIENCE)
        .connect()
        .await
        .unwrap();
    assert!(acquire_on_all(&redlock, "job").await.is_held());
}
