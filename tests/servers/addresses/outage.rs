//! DNS fails or hangs, while the servers stay at their addresses (T8).

use std::time::Duration;

use quorlock::node::NodeState;
use quorlock::testbed::{Data, TestNode, Testbed, TestbedBuilder};
use quorlock::{AddressMap, NodeConfig, Redlock, ReleaseOutcome};

use crate::addresses::network::{hang_look_ups, lead};
use crate::addresses::with_own_hosts;
use common::{PATIENCE, eventually, inboxes, keys, tell, unguarded};

const NAME: &str = "node.test";

with_own_hosts![
    closed_connections_are_opened_again,
    silent_connection_is_replaced_while_look_ups_hang,
    restarted_server_is_recognised_by_its_data,
    other_server_at_last_address_is_refused,
    group_is_reached_at_last_addresses,
    cluster_is_reached_at_last_addresses,
    other_sentinel_at_last_address_is_refused,
    timeout_names_the_look_up,
];

/// Connects to a server by its name.
async fn connect(node: &TestNode) -> Redlock {
    lead(NAME, &[node.addr()]);
    let builder = unguarded([format!("redis://{NAME}:{}", node.addr().port())]);
    builder.connect_timeout(PATIENCE).connect().await.unwrap()
}

/// Connects to a group or a cluster, and reaches each of its servers by name.
async fn connect_to_all(testbed: &Testbed) -> Redlock {
    let mut map = AddressMap::new();
    for node in testbed.nodes().iter().chain(testbed.sentinels()) {
        lead(NAME, &[node.addr()]);
        map.insert(
            &node.addr().to_string(),
            &format!("{NAME}:{}", node.addr().port()),
        )
        .unwrap();
    }
    let node = NodeConfig::from_url(&testbed.urls()[0])
        .unwrap()
        .with_address_map(map);
    let builder = Redlock::builder().node(node).restart_guard(false);
    builder.connect_timeout(PATIENCE).connect().await.unwrap()
}

async fn close_connections(node: &TestNode) {
    for kind in ["NORMAL", "PUBSUB"] {
        tell(node, &["CLIENT", "KILL", "TYPE", kind]).await;
    }
}

async fn assert_locks(redlock: &Redlock) {
    assert!(redlock.lock("other").within(PATIENCE).await.unwrap().is_held());
}

async fn is_refused(redlock: &Redlock) {
    eventually("the node is down for lack of DNS", async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(fault) if fault.to_string().contains("cannot resolve"))
    })
    .await;
}

async fn closed_connections_are_opened_again() {
    let testbed = Testbed::start(1).await.unwrap();
    let node = &testbed.nodes()[0];
    let holder = common::connect(&testbed).await;
    let held = holder.lock("job").watchdog(false).acquire().await.unwrap();
    let redlock = connect(node).await;
    let waiting = tokio::spawn(redlock.lock("job").forever().acquire());
    eventually("the waiter has subscribed", async || {
        inboxes(node).await.len() == 1
    })
    .await;

    lead(NAME, &[]);
    close_connections(node).await;
    assert_locks(&redlock).await;
    eventually("the waiter has subscribed again", async || {
        inboxes(node).await.len() == 1
    })
    .await;
    assert_locks(&holder).await;
    assert_eq!(held.release().await, ReleaseOutcome::Released);
    assert!(waiting.await.unwrap().unwrap().is_held());
}

async fn silent_connection_is_replaced_while_look_ups_hang() {
    let testbed = Testbed::builder().nodes(1).proxies(true).start().await.unwrap();
    let node = &testbed.nodes()[0];
    let redlock = connect(node).await;
    let _hanging = hang_look_ups();
    node.proxy().unwrap().strand();
    assert_locks(&redlock).await;
}

async fn restarted_server_is_recognised_by_its_data() {
    let builder = Testbed::builder().nodes(1).arg("appendonly", "yes");
    let testbed = builder.arg("appendfsync", "always").start().await.unwrap();
    let node = &testbed.nodes()[0];
    let redlock = connect(node).await;
    lead(NAME, &[]);
    node.restart(Data::Keep).await.unwrap();
    assert_locks(&redlock).await;
}

async fn other_server_at_last_address_is_refused() {
    let testbed = Testbed::builder().nodes(2).proxies(true).start().await.unwrap();
    let [node, other] = testbed.nodes() else {
        unreachable!()
    };
    common::flush(other).await;
    let redlock = connect(node).await;
    lead(NAME, &[]);
    let proxy = node.proxy().unwrap();
    proxy.lead_to(other.direct_addr());
    proxy.drop_connections();
    is_refused(&redlock).await;
    assert_eq!(tell(other, &["DBSIZE"]).await.as_int(), Some(0));

    lead(NAME, &[node.addr()]);
    let _lease = redlock.lock("job").within(PATIENCE).await.unwrap();
    assert!(keys(other).await > 0);
}

async fn all_are_reached_at_last_addresses(builder: TestbedBuilder) {
    let testbed = builder.start().await.unwrap();
    let redlock = connect_to_all(&testbed).await;
    common::all_up(&redlock).await;
    lead(NAME, &[]);
    for node in testbed.sentinels().iter().chain(testbed.nodes()) {
        close_connections(node).await;
    }
    assert_locks(&redlock).await;
}

async fn group_is_reached_at_last_addresses() {
    all_are_reached_at_last_addresses(Testbed::builder().nodes(1).sentinels(1)).await;
}

async fn cluster_is_reached_at_last_addresses() {
    all_are_reached_at_last_addresses(Testbed::builder().cluster(1).nodes(1)).await;
}

async fn other_sentinel_at_last_address_is_refused() {
    let start = || Testbed::builder().nodes(1).sentinels(1).start();
    let (own, other) = tokio::try_join!(start(), start()).unwrap();
    let front = Testbed::builder().nodes(1).proxies(true).start().await.unwrap();
    let proxy = front.nodes()[0].proxy().unwrap();
    proxy.lead_to(own.sentinels()[0].direct_addr());
    lead(NAME, &[proxy.addr()]);
    let seed = own.sentinels()[0].addr().to_string();
    let url = own.urls()[0].replace(&seed, &format!("{NAME}:{}", proxy.addr().port()));
    let redlock = unguarded([url]).connect().await.unwrap();

    lead(NAME, &[]);
    proxy.lead_to(other.sentinels()[0].direct_addr());
    proxy.drop_connections();
    close_connections(&own.nodes()[0]).await;
    is_refused(&redlock).await;
}

async fn timeout_names_the_look_up() {
    let _hanging = hang_look_ups();
    let builder = unguarded([format!("redis://{NAME}")]).connect_timeout(Duration::from_millis(300));
    let error = builder.connect().await.unwrap_err().to_string();
    assert!(error.contains("timed out while resolving"), "{error}");
}
