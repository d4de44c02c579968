//! Connections that hang, leak, or end.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorlock::node::Fault;
use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, ReleaseOutcome};
use tokio::time::timeout;

use crate::transport::{PATIENCE, connect, eventually, grants, is_up, keys, only_fault, testbed};
use common::forwarder::{Forwarder, unchanged};
use common::log::Log;
use common::unguarded;

#[tokio::test]
async fn killed_node_fails_fast() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let redlock = connect(&testbed).await;
    node.kill().await.unwrap();
    eventually("the loss is noticed", async || !is_up(&redlock, 0)).await;
    for _ in 0..200 {
        let error = redlock.lock("dead").try_acquire().await.unwrap_err();
        assert!(
            matches!(only_fault(&error), Fault::Disconnected { .. }),
            "{error}"
        );
    }
    node.restart(Data::Keep).await.unwrap();
    eventually("the node is back", async || is_up(&redlock, 0)).await;
    assert_eq!(
        grants(node).await,
        0,
        "an attempt was queued until the node came back"
    );
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!(keys(node).await, 0);
}

/// Without a recent heartbeat, requests are refused unsent (M3), so the heartbeat itself must notice the dead connection.
#[tokio::test]
async fn dead_idle_connection_is_closed() {
    let testbed = testbed(1, true).await;
    let builder = unguarded(testbed.urls()).guard_window(Duration::from_secs(3));
    let redlock = builder.connect().await.unwrap();
    let proxy = testbed.nodes()[0].proxy().unwrap();
    proxy.blackhole();
    eventually("the connection is given up", async || !is_up(&redlock, 0)).await;
    proxy.heal();
    eventually("locks are given again", async || {
        redlock.lock("x").try_acquire().await.is_ok()
    })
    .await;
}

/// The connect timeout does not delay noticing a hang.
#[tokio::test]
async fn long_connect_timeout_does_not_hide_hang() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let builder = unguarded(testbed.urls()).connect_timeout(Duration::from_secs(60));
    let redlock = builder.connect().await.unwrap();
    node.stop().unwrap();
    let lock = redlock.lock("x").node_budget(Duration::from_millis(100));
    lock.try_acquire().await.unwrap_err();
    eventually("the connection is given up", async || !is_up(&redlock, 0)).await;
    node.resume().unwrap();
}

#[tokio::test]
async fn node_warning_is_not_repeated_on_reconnect() {
    let (log, _guard) = Log::start();
    let testbed = Testbed::builder()
        .nodes(1)
        .arg("appendonly", "no")
        .arg("maxmemory-policy", "allkeys-lru")
        .start()
        .await
        .unwrap();
    let redlock = connect(&testbed).await;
    for _ in 0..3 {
        let cut = ["CLIENT", "KILL", "TYPE", "normal"];
        testbed.nodes()[0].command(&cut).await.unwrap();
        eventually("the client is connected again", async || {
            redlock.lock("x").try_acquire().await.is_ok()
        })
        .await;
    }
    let text = log.text();
    assert!(text.matches("node connected").count() > 3, "{text}");
    assert_eq!(text.matches("allkeys-lru").count(), 1, "{text}");
    // Exclusion needs no persistence.
    assert!(!text.contains("appendonly"), "{text}");
}

/// One line for each change, however often the nodes are tried meanwhile.
#[tokio::test]
async fn outage_is_logged_once() {
    const LEASES: usize = 20;
    let (log, _guard) = Log::start();
    let testbed = testbed(3, false).await;
    let redlock = connect(&testbed).await;
    let mut leases = Vec::new();
    for number in 0..LEASES {
        let lock = redlock.lock(format!("job{number}")).ttl(Duration::from_secs(6));
        leases.push(lock.node_budget(Duration::from_secs(2)).acquire().await.unwrap());
    }
    for node in &testbed.nodes()[1..] {
        node.kill().await.unwrap();
    }
    for lease in &leases {
        lease.lost().await;
    }
    for node in &testbed.nodes()[1..] {
        node.restart(Data::Keep).await.unwrap();
    }
    let told = |words: &str| log.text().matches(words).count();
    eventually("both nodes are back", async || told("node in reach again") == 2).await;
    let text = log.text();
    assert_eq!(
        (told("node out of reach"), told("lease lost")),
        (2, LEASES),
        "{text}"
    );
    assert_eq!(told("renewal failed resource"), LEASES, "{text}");
    // Beside these: three lines a lease until it is held, and what the nodes are found to be when they are back.
    assert!(text.lines().count() < 6 * LEASES, "{text}");
}

/// A connection that was of use is opened again at once. Two clients want the lock. `QUORLOCK_GRANTS` sets the number of grants.
#[tokio::test]
async fn locks_work_on_connections_killed_again_and_again() {
    const SERVED: usize = 30;
    const EVERY: Duration = Duration::from_millis(50);
    let testbed = testbed(3, false).await;
    let clients = [connect(&testbed).await, connect(&testbed).await];
    // The last token, and the client that holds the lock.
    let state = Mutex::new((None, None));
    let killing = async {
        let mut pause = EVERY;
        loop {
            let before = state.lock().unwrap().0;
            for (number, node) in testbed.nodes().iter().enumerate() {
                if clients.iter().all(|redlock| is_up(redlock, number)) {
                    node.command(&["CLIENT", "KILL", "TYPE", "normal"]).await.unwrap();
                }
            }
            tokio::time::sleep(pause).await;
            // A busy machine needs longer to connect and acquire. Connections still live for less than half a second.
            let was_granted = state.lock().unwrap().0 != before;
            pause = if was_granted {
                EVERY
            } else {
                (pause + EVERY).min(8 * EVERY)
            };
        }
    };
    let wanted = std::env::var("QUORLOCK_GRANTS").map_or(SERVED, |text| text.parse().unwrap());
    let start = Instant::now();
    let granting = async |number: usize| {
        for _ in 0..wanted / 2 {
            let lease = clients[number]
                .lock("x")
                .within(PATIENCE)
                .acquire()
                .await
                .unwrap();
            let token = lease.fencing_token();
            {
                let (last, holder) = &mut *state.lock().unwrap();
                assert!(*last < token, "{last:?}, then {token:?}");
                assert_eq!(*holder, None, "two holders");
                (*last, *holder) = (token, Some(number));
            }
            tokio::task::yield_now().await;
            assert!(lease.is_held(), "lost after a moment");
            state.lock().unwrap().1 = None;
            let _ = lease.release().await;
        }
    };
    tokio::select! {
        _ = async { tokio::join!(granting(0), granting(1)) } => {}
        () = killing => unreachable!(),
    }
    println!("{wanted} grants in {:?}", start.elapsed());
    for redlock in clients {
        redlock.shutdown_within(Duration::MAX).await;
    }
    for node in testbed.nodes() {
        assert_eq!(keys(node).await, 0);
    }
}

/// The client library keeps its task and socket when its client is dropped, so quorlock ends them.
#[tokio::test]
async fn dropping_the_client_closes_every_connection() {
    let testbed = testbed(3, false).await;
    // Without the connection that asks.
    async fn clients(testbed: &Testbed) -> usize {
        let mut count = 0;
        for node in testbed.nodes() {
            let list = node.command(&["CLIENT", "LIST"]).await.unwrap();
            count += list
                .as_str()
                .unwrap()
                .lines()
                .filter(|line| !line.contains("cmd=client"))
                .count();
        }
        count
    }
    for round in 0..3 {
        let redlock = connect(&testbed).await;
        // A lease that is renewed subscribes, too.
        let lease = redlock.lock("x").watchdog(false).acquire().await.unwrap();
        let one_each = format!("there is one connection per node in round {round}");
        eventually(&one_each, async || clients(&testbed).await == 3).await;
        // The lock is held, so a waiter subscribes.
        let other = connect(&testbed).await;
        let waiter = tokio::spawn(other.lock("x").forever().acquire());
        eventually("the waiter has two connections per node", async || {
            clients(&testbed).await == 9
        })
        .await;
        waiter.abort();
        drop(other);
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        drop(redlock);
        eventually("all connections are closed", async || {
            clients(&testbed).await == 0
        })
        .await;
    }
    // A connect that is dropped half way closes its connections.
    testbed.nodes()[0].stop().unwrap();
    testbed.nodes()[1].stop().unwrap();
    let connecting = Redlock::connect(testbed.urls());
    assert!(
        tokio::time::timeout(Duration::from_millis(50), connecting)
            .await
            .is_err()
    );
    testbed.nodes()[0].resume().unwrap();
    testbed.nodes()[1].resume().unwrap();
    eventually("all connections are closed", async || {
        clients(&testbed).await == 0
    })
    .await;
}

/// The flood fills the socket's buffer.
#[tokio::test]
async fn flood_into_stopped_node_is_cleaned_up() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let redlock = connect(&testbed).await;
    node.stop().unwrap();
    let name = "n".repeat(quorlock::MAX_RESOURCE_BYTES);
    let mut attempts = tokio::task::JoinSet::new();
    for number in 0..5_000 {
        let resource = format!("{number}{}", &name[..name.len() - 5]);
        let lock = redlock
            .lock(resource)
            .ttl(Duration::from_secs(60))
            .node_budget(Duration::from_millis(200));
        attempts.spawn(lock.try_acquire());
    }
    let mut failed = 0;
    while let Some(outcome) = attempts.join_next().await {
        outcome.unwrap().unwrap_err();
        failed += 1;
    }
    assert_eq!(failed, 5_000);
    eventually("the flooded connection is given up", async || !is_up(&redlock, 0)).await;
    node.resume().unwrap();
    eventually("the node is back", async || is_up(&redlock, 0)).await;
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!(keys(node).await, 0);
    let lease = connect(&testbed).await.lock("after").try_acquire().await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

/// One short request timeout is enough to notice a hang, whatever the other request timeouts are (T4).
#[tokio::test]
async fn one_short_timeout_detects_hung_connection() {
    let testbed = testbed(1, true).await;
    let redlock = connect(&testbed).await;
    testbed.nodes()[0].proxy().unwrap().blackhole();
    let mut patient = tokio::task::JoinSet::new();
    for number in 0..3 {
        let lock = redlock
            .lock(format!("patient{number}"))
            .ttl(Duration::from_secs(3_600));
        patient.spawn(lock.try_acquire());
    }
    eventually("the hung connection is given up", async || {
        let lock = redlock.lock("hasty").node_budget(Duration::from_millis(50));
        lock.try_acquire().await.unwrap_err();
        !is_up(&redlock, 0)
    })
    .await;
}

/// A hang is noticed even if all request timeouts are long (T4).
#[tokio::test]
async fn hung_connection_is_detected_with_long_timeouts() {
    let testbed = testbed(3, false).await;
    let redlock = connect(&testbed).await;
    testbed.nodes()[2].stop().unwrap();
    eventually("the hung connection is given up", async || {
        let lease = redlock.lock("patient").try_acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        !is_up(&redlock, 2)
    })
    .await;
    testbed.nodes()[2].resume().unwrap();
}

/// Whatever has been answered by then. Otherwise the node would be out for as long as connecting may take.
#[tokio::test]
async fn connection_closed_in_handshake_is_retried() {
    let testbed = testbed(1, false).await;
    let server = testbed.nodes()[0].direct_addr();
    for round in 0..3 {
        // The first connection ends after one answer, the next after two. The client waits for each, so bytes that arrive
        // together are one answer.
        let mut connections = 0;
        let filters = move || {
            connections += 1;
            let mut left = connections;
            (unchanged, move |arrived: &mut Vec<u8>| {
                left -= 1;
                Some(unchanged(arrived)?.last(left == 0))
            })
        };
        let url = Forwarder::start(server, filters).await.url();
        let builder = unguarded([url]).connect_timeout(Duration::from_secs(60));
        let connected = timeout(PATIENCE, builder.connect()).await;
        connected
            .unwrap_or_else(|_| panic!("not connected, round {round}"))
            .unwrap();
    }
}

/// One call waits for the new connections.
#[tokio::test]
async fn lease_renews_right_after_connections_are_killed() {
    let testbed = testbed(5, false).await;
    let builder = Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE);
    let redlock = builder.node_budget(PATIENCE / 2).connect().await.unwrap();
    let lease = redlock.lock("x").acquire().await.unwrap();
    for _ in 0..20 {
        for node in testbed.nodes() {
            node.command(&["CLIENT", "KILL", "TYPE", "normal"]).await.unwrap();
        }
        lease.extend().await.unwrap();
    }
}

/// One round trip for each client would take a minute.
#[tokio::test]
async fn a_distant_node_lists_many_clients() {
    const CLIENTS: usize = 600;
    let testbed = testbed(1, true).await;
    let node = &testbed.nodes()[0];
    let register = "for i = 1, ARGV[1] do redis.call('SET', ('quorlock:%010x#client'):format(i), '1 worker' .. i .. ' ?@a:1') end";
    node.command(&["EVAL", register, "0", &CLIENTS.to_string()])
        .await
        .unwrap();
    node.proxy().unwrap().delay(Duration::from_millis(50));
    let builder = Redlock::builder()
        .urls(testbed.urls())
        .connect_timeout(Duration::from_secs(30));
    let found = builder.registrations().await.unwrap();
    assert_eq!((found.faults, found.unlisted), (vec![], vec![]));
    assert_eq!(found.lists[0].clients.len(), CLIENTS);
}
