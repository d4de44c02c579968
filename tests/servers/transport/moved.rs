//! A node's address moves while the client connects (R1), while its connection is silent (T12), or to a promoted standby (M9).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::forwarder::listen_apart;
use common::{PATIENCE, calls, eventually, master_with_replica, tell, unguarded};
use quorlock::node::{Fault, NodeState, Unfit};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{ConnectError, Credentials, CredentialsProvider, NodeConfig, Redlock};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{is_up, testbed};

const REPLICA: NodeState = NodeState::Down(Fault::Unfit(Unfit::Replica));

async fn until_down(redlock: &Redlock) {
    eventually("the node is down", async || !is_up(redlock, 0)).await;
}

/// Waits until a client has named its connection to the server, and has left again.
async fn until_visited(node: &TestNode) {
    eventually("the client has met the server", async || {
        let stats = tell(node, &["INFO", "commandstats"]).await;
        stats.as_str().unwrap().contains("cmdstat_client") && !has_client(node).await
    })
    .await;
}

async fn has_client(node: &TestNode) -> bool {
    let list = tell(node, &["CLIENT", "LIST"]).await;
    list.as_str().unwrap().contains("name=quorlock")
}

/// Asserts that a client leaves a silent master, whose address meanwhile leads to `replica`.
async fn assert_client_leaves(master: &TestNode, replica: &TestNode) {
    let redlock = unguarded([master.url()]).connect().await.unwrap();
    assert!(has_client(master).await);
    master.proxy().unwrap().lead_to(replica.direct_addr());
    master.stop().unwrap();
    until_down(&redlock).await;
    master.resume().unwrap();
    eventually("the client has left the old master", async || {
        !has_client(master).await
    })
    .await;
    assert!(!is_up(&redlock, 0));
}

#[tokio::test]
async fn silent_connection_is_closed_once_the_address_leads_to_a_replica() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    assert_client_leaves(master, replica).await;
}

#[tokio::test]
async fn a_working_connection_is_closed_once_the_address_leads_to_a_promoted_standby() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, standby] = testbed.nodes() else {
        unreachable!()
    };
    let redlock = unguarded([master.url()]).connect().await.unwrap();
    master.proxy().unwrap().lead_to(standby.direct_addr());
    tell(standby, &["REPLICAOF", "NO", "ONE"]).await;
    eventually("the client has moved to the standby", async || {
        !has_client(master).await && has_client(standby).await && is_up(&redlock, 0)
    })
    .await;
}

#[tokio::test]
async fn a_client_that_connects_between_the_promotion_and_the_move_follows_the_address() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, standby] = testbed.nodes() else {
        unreachable!()
    };
    tell(standby, &["REPLICAOF", "NO", "ONE"]).await;
    eventually("the master has lost its replica", async || {
        common::info(master, "connected_slaves").await == "0"
    })
    .await;
    let redlock = unguarded([master.url()]).connect().await.unwrap();
    master.proxy().unwrap().lead_to(standby.direct_addr());
    eventually("the client has moved to the standby", async || {
        !has_client(master).await && has_client(standby).await && is_up(&redlock, 0)
    })
    .await;
}

/// The password of the user `locker`, and how often a client has asked for it.
#[derive(Default)]
struct Vault {
    password: &'static str,
    calls: usize,
}

async fn rotate(testbed: &Testbed, vault: &Mutex<Vault>, password: &'static str) {
    vault.lock().unwrap().password = password;
    let rules = format!("ACL SETUSER locker on resetpass >{password} ~* &* +@all");
    for node in testbed.nodes() {
        tell(node, &Vec::from_iter(rules.split(' '))).await;
    }
}

#[tokio::test]
async fn dialling_again_asks_for_credentials_only_after_a_rotation_which_hides_no_move() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, standby] = testbed.nodes() else {
        unreachable!()
    };
    let vault = Arc::new(Mutex::new(Vault::default()));
    rotate(&testbed, &vault, "old").await;
    let shared = vault.clone();
    let provider = CredentialsProvider::from_fn(move || {
        let mut vault = shared.lock().unwrap();
        vault.calls += 1;
        std::future::ready(Ok::<_, &str>(Credentials::user("locker", vault.password)))
    });
    let node = NodeConfig::from_url(&master.url()).unwrap();
    let builder = unguarded::<&str>([]).node(node.with_credentials(provider));
    let redlock = builder.connect().await.unwrap();

    // Each dial names its connection. Redis 6 does not count subcommands.
    let dials = async || calls(master, "client|setname").await + calls(master, "client").await;
    let asked = vault.lock().unwrap().calls;
    let before = dials().await;
    tell(standby, &["REPLICAOF", "NO", "ONE"]).await;
    eventually("the client has dialled again", async || dials().await > before).await;
    assert_eq!(vault.lock().unwrap().calls, asked);

    rotate(&testbed, &vault, "new").await;
    master.proxy().unwrap().lead_to(standby.direct_addr());
    eventually("the client has moved to the standby", async || {
        !has_client(master).await && has_client(standby).await && is_up(&redlock, 0)
    })
    .await;
}

/// Such a replica answers `INFO`, but few other commands.
#[tokio::test]
async fn silent_connection_is_closed_once_the_address_leads_to_a_stale_replica() {
    let testbed = testbed(2, true).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let silent_master = listen_apart().await;
    let address = silent_master.local_addr().unwrap();
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    tell(replica, &["CONFIG", "SET", "replica-serve-stale-data", "no"]).await;
    tell(replica, &["REPLICAOF", &host, &port]).await;
    assert_client_leaves(master, replica).await;
}

#[tokio::test]
async fn silent_connection_is_closed_once_the_address_refuses_connections() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let listener = listen_apart().await;
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let mut server = TcpStream::connect(node.addr()).await.unwrap();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        drop(listener);
        copy_bidirectional(&mut client, &mut server).await
    });
    let redlock = unguarded([url]).connect().await.unwrap();
    assert!(has_client(node).await);
    node.stop().unwrap();
    until_down(&redlock).await;
    node.resume().unwrap();
    eventually("the client has left the server", async || !has_client(node).await).await;
    assert!(!is_up(&redlock, 0));
}

#[tokio::test]
async fn silent_connection_is_resumed_at_maxclients() {
    let testbed = testbed(1, false).await;
    let redlock = common::connect(&testbed).await;
    assert_resumes_at_maxclients(&redlock, &testbed.nodes()[0]).await;
}

#[tokio::test]
async fn a_replica_during_an_earlier_silence_closes_no_connection() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let redlock = unguarded([master.url()]).connect().await.unwrap();
    master.proxy().unwrap().lead_to(replica.direct_addr());
    master.stop().unwrap();
    let acquiring = tokio::spawn(redlock.lock("job").watchdog(false).acquire());
    until_visited(replica).await;
    master.resume().unwrap();
    master.proxy().unwrap().lead_to(master.direct_addr());
    drop(acquiring.await.unwrap().unwrap());
    assert_resumes_at_maxclients(&redlock, master).await;
}

async fn assert_resumes_at_maxclients(redlock: &Redlock, node: &TestNode) {
    let mut operator = common::open(&node.direct_url()).await.unwrap();
    let mut send = async |words: &[&str]| {
        redis::Cmd::new()
            .arg(words)
            .exec_async(&mut operator)
            .await
            .unwrap()
    };
    send(&["CONFIG", "SET", "maxclients", "1"]).await;
    // The server still rejects new connections during the pause.
    send(&["CLIENT", "PAUSE", "600000", "WRITE"]).await;
    until_down(redlock).await;
    send(&["CLIENT", "UNPAUSE"]).await;
    eventually("the node is up again", async || is_up(redlock, 0)).await;
}

#[tokio::test]
async fn connect_waits_until_the_address_leads_to_the_master() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let address = master.proxy().unwrap();
    address.lead_to(replica.direct_addr());
    let connecting = tokio::spawn(unguarded([master.url()]).connect());
    until_visited(replica).await;
    address.lead_to(master.direct_addr());
    let redlock = connecting.await.unwrap().unwrap();
    let _lease = redlock.lock("job").await.unwrap();
}

#[tokio::test]
async fn a_lasting_replica_is_an_error_at_the_limit_and_delays_no_lazy_client() {
    let testbed = master_with_replica(Testbed::builder()).await;
    let builder = || unguarded([testbed.nodes()[1].url()]);
    let error = builder()
        .connect_timeout(Duration::from_secs(5))
        .connect()
        .await
        .unwrap_err();
    assert!(matches!(error, ConnectError::Misconfigured(_)), "{error}");

    let lazy = builder().connect_timeout(10 * PATIENCE).connect_lazy().unwrap();
    let attempt = timeout(PATIENCE, lazy.lock("job").try_acquire()).await;
    assert_eq!(attempt.unwrap().unwrap_err().kind(), "no_quorum");
    assert_eq!(lazy.nodes()[0].state, REPLICA);
}
