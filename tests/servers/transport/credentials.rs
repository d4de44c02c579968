//! Passwords that rotate and credentials that expire, under a lease.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorlock::node::{Fault, NodeState};
use quorlock::testbed::{SERVICE_NAME, TestNode, Testbed};
use quorlock::{Credentials, CredentialsProvider, Lease, NodeConfig, Redlock, ReleaseOutcome};
use tokio::time::timeout;

use crate::transport::{eventually, testbed};
use common::cluster::Cluster;
use common::{PATIENCE, calls, tell};

const USER: &str = "locker";

async fn set_password(testbed: &Testbed, password: &str) {
    for node in testbed.nodes().iter().chain(testbed.sentinels()) {
        let password = format!(">{password}");
        let rule = [
            "ACL",
            "SETUSER",
            USER,
            "on",
            "resetpass",
            &password,
            "~*",
            "&*",
            "+@all",
        ];
        node.command(&rule).await.unwrap();
    }
}

async fn connect(testbed: &Testbed, provider: CredentialsProvider) -> Redlock {
    let ttl = Duration::from_secs(6);
    let mut builder = common::builder()
        .ttl(ttl)
        .node_budget(ttl / 2)
        .restart_guard(false);
    for node in testbed.nodes() {
        let url = format!("redis://{USER}@{}", node.addr());
        let node = NodeConfig::from_url(&url).unwrap();
        builder = builder.node(node.with_credentials(provider.clone()));
    }
    builder.connect().await.unwrap()
}

async fn renewed(lease: &Lease) {
    let deadline = lease.deadline();
    eventually("the lease is renewed", async || lease.deadline() > deadline).await;
}

/// Returns the ids of lock connections.
async fn connections(node: &TestNode) -> Vec<String> {
    let list = node.command(&["CLIENT", "LIST"]).await.unwrap();
    let list = list.as_str().unwrap();
    let is_for_locks = |line: &&str| line.contains(" name=quorlock/") && !line.contains("/announcements ");
    let ours = list.lines().filter(is_for_locks);
    ours.map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

/// `QUORLOCK_ROTATIONS` sets the number of passwords. Each lasts for one renewal: two seconds.
#[tokio::test]
async fn a_password_file_is_read_again_for_each_connection() {
    let testbed = testbed(3, false).await;
    let file = testbed.folder().join("password");
    let rotate = async |password: &str| {
        set_password(&testbed, password).await;
        fs::write(&file, format!("{password}\n")).unwrap();
    };
    rotate("first").await;
    let redlock = connect(&testbed, CredentialsProvider::file(&file)).await;
    let leases = [
        redlock.lock("a").acquire().await.unwrap(),
        redlock.lock("b").acquire().await.unwrap(),
    ];
    let rotations = std::env::var("QUORLOCK_ROTATIONS").map_or(2, |text| text.parse().unwrap());
    for number in 0..rotations {
        rotate(&format!("password{number}")).await;
        for node in testbed.nodes() {
            node.command(&["CLIENT", "KILL", "USER", USER]).await.unwrap();
        }
        for lease in &leases {
            renewed(lease).await;
        }
    }
    for lease in leases {
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

#[tokio::test]
async fn a_lease_outlasts_a_source_that_fails_or_hangs() {
    let testbed = testbed(3, false).await;
    set_password(&testbed, "0").await;
    for hangs in [false, true] {
        let calls = Arc::new(AtomicU32::new(0));
        // Only one node gets an answer of its own.
        let provider = CredentialsProvider::from_fn(move || {
            let call = calls.fetch_add(1, SeqCst);
            async move {
                match call {
                    0 => Ok(Credentials::password("0")),
                    3.. if hangs => std::future::pending().await,
                    _ => Err("sealed"),
                }
            }
        });
        let redlock = connect(&testbed, provider).await;
        let lease = redlock.lock("a").acquire().await.unwrap();
        for node in testbed.nodes() {
            node.command(&["CLIENT", "KILL", "USER", USER]).await.unwrap();
        }
        renewed(&lease).await;
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

#[tokio::test]
async fn a_rejection_of_the_kept_password_names_the_failed_read_and_ends_no_wait() {
    let testbed = testbed(1, false).await;
    let file = testbed.folder().join("password");
    set_password(&testbed, "old").await;
    fs::write(&file, "old").unwrap();
    let provider = CredentialsProvider::file(&file);
    let redlock = connect(&testbed, provider.clone()).await;
    fs::remove_file(&file).unwrap();
    set_password(&testbed, "new").await;
    testbed.nodes()[0]
        .command(&["CLIENT", "KILL", "USER", USER])
        .await
        .unwrap();
    eventually("the failed read is the fault", async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(Fault::Disconnected { reason })
            if reason.contains("No such file") && reason.contains("WRONGPASS"))
    })
    .await;
    let mut connecting = std::pin::pin!(connect(&testbed, provider));
    let early = tokio::time::timeout(Duration::from_millis(300), &mut connecting).await;
    assert!(early.is_err());
    fs::write(&file, "new").unwrap();
    drop(connecting.await.lock("a").acquire().await.unwrap());
}

/// A template agent writes such a text while its vault is sealed. Each kind of connection logs in anew.
async fn locks_outlast_a_wrong_answer(testbed: &Testbed, url: &str) {
    let file = testbed.folder().join("password");
    set_password(testbed, "right").await;
    fs::write(&file, "right").unwrap();
    let node = NodeConfig::from_url(url).unwrap();
    let node = node
        .with_credentials(CredentialsProvider::file(&file))
        .with_sentinel_credentials(CredentialsProvider::file(&file));
    let builder = || {
        common::builder()
            .node(node.clone())
            .restart_guard(false)
            .connect_timeout(PATIENCE)
    };
    let holder = builder().connect().await.unwrap();
    let lease = holder.lock("a").within(PATIENCE).await.unwrap();

    fs::write(&file, "<no value>").unwrap();
    for server in testbed.nodes().iter().chain(testbed.sentinels()) {
        tell(server, &["CLIENT", "KILL", "USER", USER]).await;
    }
    eventually("the lease is extended", async || lease.extend().await.is_ok()).await;
    let waiter = builder().connect().await.unwrap();
    let waiting = tokio::spawn(waiter.lock("a").forever().acquire());
    eventually("the waiter has subscribed", async || {
        let clients = tell(&testbed.nodes()[0], &["CLIENT", "LIST", "TYPE", "PUBSUB"]).await;
        clients.as_str().unwrap().contains(&format!(" user={USER} "))
    })
    .await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    drop(timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap());
}

#[tokio::test]
async fn a_server_gets_the_last_accepted_password_after_a_wrong_one() {
    let testbed = testbed(1, false).await;
    let url = format!("redis://{USER}@{}", testbed.nodes()[0].addr());
    locks_outlast_a_wrong_answer(&testbed, &url).await;
}

#[tokio::test]
async fn a_group_gets_the_last_accepted_password_after_a_wrong_one() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let url = format!(
        "redis-sentinel://{USER}@{}?sentinelServiceName={SERVICE_NAME}&sentinelUsername={USER}",
        testbed.sentinels()[0].addr()
    );
    locks_outlast_a_wrong_answer(&testbed, &url).await;
}

#[tokio::test]
async fn a_cluster_gets_the_last_accepted_password_after_a_wrong_one() {
    let cluster = Cluster::start(1, 0).await;
    let url = cluster.url().replace("://", &format!("://{USER}@"));
    locks_outlast_a_wrong_answer(&cluster.0, &url).await;
}

#[tokio::test]
async fn a_token_that_only_an_open_connection_has_used_counts_as_accepted() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    set_password(&testbed, "first").await;
    let answer = Arc::new(Mutex::new(
        Credentials::password("first").valid_for(Duration::from_secs(1)),
    ));
    let current = answer.clone();
    let provider = CredentialsProvider::from_fn(move || {
        std::future::ready(Ok::<_, String>(current.lock().unwrap().clone()))
    });
    let redlock = connect(&testbed, provider).await;
    // Another user's name shows in the list of clients once the connection has logged in again.
    tell(
        node,
        &["ACL", "SETUSER", "next", "on", ">second", "~*", "&*", "+@all"],
    )
    .await;
    *answer.lock().unwrap() = Credentials::user("next", "second");
    let is_logged_in = async || {
        let clients = tell(node, &["CLIENT", "LIST", "TYPE", "NORMAL"]).await;
        clients.as_str().unwrap().contains(" user=next ")
    };
    eventually("the connection logs in again", is_logged_in).await;
    // This call's reply follows that of the login.
    drop(redlock.lock("a").within(PATIENCE).await.unwrap());
    *answer.lock().unwrap() = Credentials::password("null");
    tell(node, &["CLIENT", "KILL", "USER", "next"]).await;
    eventually("a new connection logs in", is_logged_in).await;
}

#[tokio::test]
async fn connections_reauthenticate_before_expiry() {
    let testbed = testbed(3, false).await;
    set_password(&testbed, "0").await;
    let provider = CredentialsProvider::from_fn(|| {
        std::future::ready(Ok::<_, String>(
            Credentials::password("0").valid_for(Duration::from_secs(1)),
        ))
    });
    let redlock = connect(&testbed, provider).await;
    let lease = redlock.lock("a").acquire().await.unwrap();
    let before = connections(&testbed.nodes()[0]).await;
    assert_eq!(before.len(), 1);
    let node = &testbed.nodes()[0];
    let at_first = calls(node, "auth").await;
    eventually("the connection authenticates again", async || {
        calls(node, "auth").await > at_first + 1
    })
    .await;
    renewed(&lease).await;
    assert_eq!(connections(&testbed.nodes()[0]).await, before);
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

#[tokio::test]
async fn subscriber_moves_to_new_credentials_without_a_gap() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    set_password(&testbed, "old").await;
    let answer = Arc::new(Mutex::new(Ok("old")));
    let asked = Arc::new(AtomicU32::new(0));
    let (current, count) = (answer.clone(), asked.clone());
    let provider = CredentialsProvider::from_fn(move || {
        count.fetch_add(1, SeqCst);
        let password: Result<&str, &str> = *current.lock().unwrap();
        std::future::ready(password.map(|text| Credentials::password(text).valid_for(Duration::from_secs(1))))
    });
    let holder = common::unguarded(testbed.urls()).connect().await.unwrap();
    let lease = holder.lock("a").acquire().await.unwrap();
    let waiter = connect(&testbed, provider).await;
    let waiting = tokio::spawn(waiter.lock("a").forever().acquire());
    eventually("the waiter has subscribed", async || {
        !common::inboxes(node).await.is_empty()
    })
    .await;
    let subscribers = async || {
        let list = common::tell(node, &["CLIENT", "LIST", "TYPE", "PUBSUB"]).await;
        let lines = list.as_str().unwrap().lines();
        let own = lines.filter(|line| line.contains(&format!(" user={USER} ")));
        let ids = Vec::from_iter(own.map(|line| line.split(' ').next().unwrap().to_owned()));
        assert!(!ids.is_empty(), "the waiter is not subscribed");
        ids
    };
    let first = subscribers().await;

    // The last password is one that the server does not accept yet.
    for useless in [Ok("old"), Err("the provider is down"), Ok("new")] {
        *answer.lock().unwrap() = useless;
        let before = asked.load(SeqCst);
        eventually("the provider is asked again", async || {
            assert_eq!(subscribers().await, first, "{useless:?}");
            asked.load(SeqCst) >= before + 3
        })
        .await;
    }
    set_password(&testbed, "new").await;
    eventually("only a new connection is left", async || {
        !subscribers().await.contains(&first[0])
    })
    .await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    drop(timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap());
}

/// Setting a variable here would race with other threads. `PATH` is set also when the tests run without cargo.
#[tokio::test]
async fn a_password_comes_from_a_variable() {
    let testbed = testbed(1, false).await;
    set_password(&testbed, &std::env::var("PATH").unwrap()).await;
    let redlock = connect(&testbed, CredentialsProvider::env("PATH")).await;
    drop(redlock.lock("a").acquire().await.unwrap());
}

#[tokio::test]
async fn a_node_without_credentials_says_why() {
    let testbed = testbed(1, false).await;
    let missing = testbed.folder().join("missing");
    let node = NodeConfig::from_url(&testbed.urls()[0]).unwrap();
    let node = node.with_credentials(CredentialsProvider::file(&missing));
    let builder = Redlock::builder()
        .node(node)
        .connect_timeout(Duration::from_secs(2));
    let error = builder.connect().await.unwrap_err().to_string();
    assert!(
        error.contains("no credentials: the password file: No such file") && !error.contains("missing"),
        "{error}"
    );
}
