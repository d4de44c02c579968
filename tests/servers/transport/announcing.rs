//! Wake-ups, over connections of their own (W5, T5).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::select_all;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Lease, Redlock, ReleaseOutcome};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::transport::{PATIENCE, connect, eventually, testbed};
use common::forwarder::{Chunk, Forwarder, unchanged};
use common::log::Log;
use common::{MOMENT, ask, inboxes, unguarded};

async fn listeners(node: &TestNode) -> usize {
    inboxes(node).await.len()
}

async fn all_listen(testbed: &Testbed, listeners_each: usize) {
    for node in testbed.nodes() {
        eventually("the expected number of clients has subscribed", async || {
            listeners(node).await == listeners_each
        })
        .await;
    }
}

/// Returns a number that rises whenever a node runs the lock script.
async fn asked(testbed: &Testbed) -> u64 {
    let mut asked = 0;
    for node in testbed.nodes() {
        asked += common::lock_calls(node).await;
    }
    asked
}

/// Waits until a new waiter is quiet. It asks once more after each subscription (W4, W8).
async fn stops_asking(testbed: &Testbed) {
    for node in testbed.nodes() {
        eventually("the waiter listens on the lock's channel", async || {
            let channels = node
                .command(&["PUBSUB", "CHANNELS", "quorlock:job#free"])
                .await
                .unwrap();
            !channels.as_array().unwrap().is_empty()
        })
        .await;
    }
    requests_end(testbed).await;
}

/// Waits until the nodes have executed the attempts that are on their way, and no others follow.
async fn requests_end(testbed: &Testbed) {
    eventually("the waiter stops asking", async || {
        let before = asked(testbed).await;
        sleep(5 * MOMENT).await;
        asked(testbed).await == before
    })
    .await;
}

/// Returns how many connections only subscribe.
async fn ears(node: &TestNode) -> usize {
    let list = node.command(&["CLIENT", "LIST", "TYPE", "PUBSUB"]).await.unwrap();
    list.as_str()
        .unwrap()
        .lines()
        .filter(|line| !line.is_empty())
        .count()
}

#[tokio::test]
async fn remote_waiter_retries_only_when_notified() {
    let testbed = testbed(3, false).await;
    let (holder, waiter) = (connect(&testbed).await, connect(&testbed).await);
    let lease = holder.lock("job").watchdog(false).acquire().await.unwrap();
    assert_eq!(
        ears(&testbed.nodes()[0]).await,
        0,
        "a process subscribes although none waits"
    );
    let waiting = tokio::spawn(
        waiter
            .lock("job")
            .ttl(2 * PATIENCE)
            .watchdog(false)
            .forever()
            .acquire(),
    );
    all_listen(&testbed, 1).await;
    stops_asking(&testbed).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let lease = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
    // Without waiters, the subscriptions end, and their connections a while later.
    all_listen(&testbed, 0).await;
    for node in testbed.nodes() {
        eventually("the connection is closed", async || ears(node).await == 0).await;
    }
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

#[tokio::test]
async fn notifications_survive_hung_and_dead_nodes() {
    let testbed = testbed(5, false).await;
    let (holder, waiter) = (connect(&testbed).await, connect(&testbed).await);
    testbed.nodes()[0].stop().unwrap();
    testbed.nodes()[1].kill().await.unwrap();
    for _ in 0..10 {
        let lease = holder.lock("job").forever().acquire().await.unwrap();
        let waiting = tokio::spawn(waiter.lock("job").forever().acquire());
        for node in &testbed.nodes()[2..] {
            eventually("the waiter has subscribed", async || listeners(node).await >= 1).await;
        }
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        let lease = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

fn turns() -> usize {
    if common::is_thorough() { 50 } else { 15 }
}

/// Lets each client take the lock this many times. Panics if two hold it at once, or one waits in vain.
async fn contend(clients: Vec<Redlock>, times: usize) {
    let held = Arc::new(AtomicBool::new(false));
    let mut lives = JoinSet::new();
    for client in clients {
        let held = held.clone();
        lives.spawn(async move {
            for _ in 0..times {
                let lease = timeout(PATIENCE, client.lock("job").forever().acquire())
                    .await
                    .unwrap()
                    .unwrap();
                assert!(!held.swap(true, SeqCst), "two holders at once");
                tokio::task::yield_now().await;
                held.store(false, SeqCst);
                assert_eq!(lease.release().await, ReleaseOutcome::Released);
            }
        });
    }
    lives.join_all().await;
}

/// Frozen processes have their entries. `tests/simulated/scripted/waiting/turns.rs` measures what they cost.
#[tokio::test]
async fn stopped_waiters_do_not_block_others() {
    let testbed = testbed(3, false).await;
    let holder = connect(&testbed).await;
    let lease = hold(&testbed).await;
    let mut frozen = Vec::new();
    for _ in 0..20 {
        frozen.push(Box::pin(connect(&testbed).await.lock("job").forever().acquire()));
    }
    let all_wait = async {
        all_listen(&testbed, 20).await;
        stops_asking(&testbed).await;
    };
    tokio::select! {
        (outcome, ..) = select_all(&mut frozen) => panic!("a wait has ended: {outcome:?}"),
        () = all_wait => {}
    }
    // An attempt that reached the nodes after the release would turn its frozen waiter into a frozen holder.
    requests_end(&testbed).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let live = vec![holder, connect(&testbed).await, connect(&testbed).await];
    contend(live, turns()).await;
}

/// Cut connections are opened again, and waiters ask about missed releases.
#[tokio::test]
async fn pubsub_connections_may_be_cut_at_any_time() {
    let testbed = testbed(3, false).await;
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(connect(&testbed).await);
    }
    let cut = async {
        loop {
            for node in testbed.nodes() {
                node.command(&["CLIENT", "KILL", "TYPE", "PUBSUB"]).await.unwrap();
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    // How many connections are cut during one grant depends on the machine.
    let granted = async {
        contend(clients.clone(), turns()).await;
        eventually("waiters subscribe again and again", async || {
            contend(clients.clone(), 5).await;
            common::calls(&testbed.nodes()[0], "subscribe").await > 10
        })
        .await;
    };
    tokio::select! {
        () = granted => {}
        () = cut => {}
    }
}

/// A refused subscription must not be taken for another command's reply. Locks pass at the back-off rate.
#[tokio::test]
async fn locks_work_without_pubsub_rights() {
    for missing in ["-subscribe", "-publish", "resetchannels", "-pubsub"] {
        let testbed = testbed(3, false).await;
        let mut urls = Vec::new();
        for node in testbed.nodes() {
            let rights = ["ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all", missing];
            assert_eq!(node.command(&rights).await.unwrap().as_str(), Some("OK"));
            urls.push(format!("redis://app:pw@{}", node.addr()));
        }
        let mut clients = Vec::new();
        for _ in 0..2 {
            clients.push(unguarded(&urls).connect().await.unwrap());
        }
        let warned = clients[0].nodes().iter().any(
            |node| matches!(&node.state, quorlock::node::NodeState::Up { warnings } if warnings.iter().any(|warning| warning.text.contains("+publish"))),
        );
        assert_eq!(
            warned,
            ["-publish", "resetchannels"].contains(&missing),
            "{missing}"
        );
        if missing == "-publish" {
            // A waiter elsewhere would find the lock only with its next poll, after up to 16 s.
            let lease = clients[0].lock("job").acquire().await.unwrap();
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
        } else {
            contend(clients, 5).await;
        }
        for node in testbed.nodes() {
            assert!(common::calls(node, "subscribe").await < 20, "{missing}");
        }
    }
}

/// Any client may publish in an inbox.
#[tokio::test]
async fn other_messages_in_the_channel_are_ignored() {
    let testbed = testbed(3, false).await;
    let (holder, waiter) = (connect(&testbed).await, connect(&testbed).await);
    // No watchdog: its renewals would be counted.
    let lease = holder.lock("job").watchdog(false).acquire().await.unwrap();
    let waiting = tokio::spawn(waiter.lock("job").forever().acquire());
    all_listen(&testbed, 1).await;
    stops_asking(&testbed).await;
    let before = asked(&testbed).await;
    let inbox = inboxes(&testbed.nodes()[0]).await.remove(0);
    let token = "6b0f3c5e-6a0e-4f0b-9d55-2f0c1d5f2a11";
    let long = "x".repeat(100_000);
    for said in [
        "",
        "f",
        "hello",
        "n000000",
        "n00000ü000",
        "n000001000",
        "b000000-1",
        &format!("f{token}"),
        token,
        &format!("x{token}"),
        &format!("f{token}0"),
        &long,
        "ü",
        "\u{0}",
    ] {
        for node in testbed.nodes() {
            node.command(&["PUBLISH", &inbox, said]).await.unwrap();
        }
    }
    sleep(3 * MOMENT).await;
    assert_eq!(asked(&testbed).await, before);
    // A forged wake-up makes the waiter ask once. The failed attempt may send deletions.
    let forged = ["PUBLISH", &inbox, "n000000000"];
    testbed.nodes()[0].command(&forged).await.unwrap();
    eventually("the waiter asks", async || asked(&testbed).await >= before + 3).await;
    sleep(3 * MOMENT).await;
    assert!(asked(&testbed).await <= before + 2 * 3);
    assert!(lease.is_held());
    assert!(!waiting.is_finished());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let _ = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
}

/// More wake-ups than the buffer holds, and each one is valid.
#[tokio::test]
async fn announcement_flood_loses_no_wake_up() {
    let flood = "for i = 1, 20000 do redis.call('PUBLISH', KEYS[1], 'n000000000') end";
    let testbed = testbed(3, false).await;
    // Reading the flood keeps the one thread of this test busy for seconds.
    let patient = || unguarded(testbed.urls()).ttl(10 * PATIENCE).connect();
    let (holder, waiter) = (patient().await.unwrap(), patient().await.unwrap());
    for flooded in [1, 3] {
        // A lease that is renewed subscribes, too.
        let lease = holder.lock("job").watchdog(false).acquire().await.unwrap();
        let waiting = tokio::spawn(waiter.lock("job").forever().acquire());
        all_listen(&testbed, 1).await;
        let before = asked(&testbed).await;
        for node in &testbed.nodes()[..flooded] {
            let inbox = inboxes(node).await.remove(0);
            let flood = ["EVAL", flood, "1", &inbox].map(str::as_bytes);
            ask::<()>(&node.url(), &flood).await.unwrap();
        }
        assert!(lease.is_held() && !waiting.is_finished());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        let lease = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
        let asked = asked(&testbed).await - before;
        println!("{flooded} of 3 nodes flooded: {asked} requests");
        // Far fewer than announcements: the waiter makes one attempt at a time.
        assert!(asked < 2_000, "{asked}");
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

/// Takes the lock for longer than a test lasts. Without renewals, the holder does not subscribe.
async fn hold(testbed: &Testbed) -> Lease {
    let holder = connect(testbed).await;
    let lock = holder.lock("job").ttl(Duration::from_secs(600)).watchdog(false);
    lock.acquire().await.unwrap()
}

#[tokio::test]
async fn any_user_name_and_password_can_subscribe() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let _held = hold(&testbed).await;
    for (user, password) in [
        ("app", "two words"),
        ("o'neil", "it's"),
        ("app", "\"\\x41ü\r\nPING"),
        ("app", "a\\b"),
    ] {
        let rights = [
            "ACL",
            "SETUSER",
            user,
            "on",
            "resetpass",
            &format!(">{password}"),
            "~*",
            "&*",
            "+@all",
        ];
        assert_eq!(node.command(&rights).await.unwrap().as_str(), Some("OK"));
        let encoded = Vec::from_iter(password.bytes().map(|byte| format!("%{byte:02X}"))).concat();
        let url = [format!("redis://{user}:{encoded}@{}", node.addr())];
        let waiter = unguarded(&url).connect().await.unwrap();
        let waiting = tokio::spawn(waiter.lock("job").forever().acquire());
        all_listen(&testbed, 1).await;
        waiting.abort();
        waiter.shutdown_within(Duration::MAX).await;
        all_listen(&testbed, 0).await;
    }
}

#[tokio::test]
async fn a_lasting_failure_to_subscribe_is_a_warning() {
    let (log, _guard) = Log::start();
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let rights = ["ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all"];
    node.command(&rights).await.unwrap();
    let url = [format!("redis://app:pw@{}", node.addr())];
    let waiter = unguarded(&url).connect().await.unwrap();
    // The connection for locks stays, and no new one comes about.
    node.command(&["ACL", "SETUSER", "app", "resetpass"])
        .await
        .unwrap();
    let _held = hold(&testbed).await;
    let _waiting = tokio::spawn(waiter.lock("job").forever().acquire());
    let is_warning = |line: &str| {
        ["WARN", "cannot subscribe", "WRONGPASS"]
            .iter()
            .all(|part| line.contains(part))
    };
    eventually("it is a warning", async || log.text().lines().any(is_warning)).await;
}

/// A parser without a limit would overflow the stack, which aborts the process.
#[tokio::test]
async fn a_deeply_nested_reply_ends_only_its_connection() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let held = hold(&testbed).await;
    let is_forged = Arc::new(AtomicBool::new(false));
    let forge = move |arrived: &mut Vec<u8>| {
        let is_confirmation = String::from_utf8_lossy(arrived).contains("\r\nsubscribe\r\n");
        if is_confirmation && !is_forged.swap(true, SeqCst) {
            arrived.clear();
            return Some(Chunk::new(("*1\r\n".repeat(20_000) + ":1\r\n").into()));
        }
        unchanged(arrived)
    };
    let connections = Arc::new(AtomicUsize::new(0));
    let count = connections.clone();
    let filters = move || {
        count.fetch_add(1, SeqCst);
        (unchanged, forge.clone())
    };
    let forwarder = Forwarder::start(node.addr(), filters).await;
    let waiter = unguarded([forwarder.url()]).through_fred(false);
    let waiter = waiter.connect().await.unwrap();
    let waiting = tokio::spawn(waiter.lock("job").forever().acquire());
    eventually("the waiter has subscribed on a second connection", async || {
        connections.load(SeqCst) > 2 && listeners(node).await == 1
    })
    .await;
    assert_eq!(held.release().await, ReleaseOutcome::Released);
    let _ = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
}
