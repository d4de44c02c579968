//! Requests that arrive late, are lost, or could be sent twice.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use quorlock::node::{Fault, Reply};
use quorlock::testbed::{TestNode, Testbed, Value};
use quorlock::{AcquireError, NodeVote, ReleaseOutcome};
use tokio::task::JoinSet;

use crate::transport::{PATIENCE, connect, eventually, grants, is_up, keys, only_fault, testbed};

/// A plain `SET` has no deadline, so its deletion must wait behind it (A12).
#[tokio::test]
async fn deletion_follows_plain_acquire_on_abandoned_connection() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    // No plain acquire is sent through fred.
    let builder = common::unguarded(testbed.urls()).through_fred(false);
    let redlock = builder.connect().await.unwrap();
    node.stop().unwrap();
    let lock = redlock.lock("late").ttl(Duration::from_secs(600));
    let error = lock.node_budget(PATIENCE).try_acquire().await.unwrap_err();
    assert!(!matches!(only_fault(&error), Fault::Timeout { .. }), "{error}");
    node.resume().unwrap();
    eventually("the acquire was executed", async || grants(node).await == 1).await;
    assert_eq!(keys(node).await, 0);
}

/// The other nodes decide the attempt. The stopped server then grants it within the request timeout (A6).
#[tokio::test]
async fn late_grant_of_resumed_server_is_deleted() {
    for fencing in [true, false] {
        let testbed = testbed(3, false).await;
        let redlock = connect(&testbed).await;
        for node in &testbed.nodes()[1..] {
            node.command(&["SET", "quorlock:late", "somebody"]).await.unwrap();
        }
        let stopped = &testbed.nodes()[0];
        stopped.stop().unwrap();
        let lock = redlock.lock("late").fencing(fencing).ttl(Duration::from_secs(60));
        let error = lock.node_budget(PATIENCE).try_acquire().await.unwrap_err();
        assert!(matches!(error, AcquireError::Held { .. }), "{error}");
        stopped.resume().unwrap();
        redlock.shutdown_within(Duration::MAX).await;
        assert_eq!(keys(stopped).await, 0);
        assert_eq!(grants(stopped).await, u64::from(fencing), "this shows nothing");
    }
}

/// A late extension would keep a key alive after its clean-up has ended (A9).
#[tokio::test]
async fn stale_extension_is_rejected_by_resumed_server() {
    for fencing in [true, false] {
        // A client that is still recovering from an earlier stop may send no extension.
        let testbed = testbed(1, false).await;
        let node = &testbed.nodes()[0];
        let redlock = connect(&testbed).await;
        let lock = redlock.lock("late").ttl(Duration::from_secs(60)).watchdog(false);
        let lock = lock.node_budget(Duration::from_secs(1)).fencing(fencing);
        let lease = lock.acquire().await.unwrap();
        log_every_command(node).await;
        node.stop().unwrap();
        lease.extend().await.unwrap_err();
        tokio::time::sleep(Duration::from_millis(200)).await;
        node.resume().unwrap();
        eventually("extension read", async || logged(node, b"e").await > 0).await;
        let left = node.command(&["PTTL", "quorlock:late"]).await.unwrap();
        assert!(left.as_int().unwrap() < 59_000, "{left:?}");
        // An extension in time takes effect.
        eventually("the node is back", async || is_up(&redlock, 0)).await;
        lease.extend().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}

pub(super) async fn log_every_command(node: &TestNode) {
    for (setting, value) in [("slowlog-log-slower-than", "0"), ("slowlog-max-len", "10000")] {
        node.command(&["CONFIG", "SET", setting, value]).await.unwrap();
    }
}

/// Returns how many acquires the server's slow log has.
pub(super) async fn asked_for(node: &TestNode) -> usize {
    let log = node.command(&["SLOWLOG", "GET", "-1"]).await.unwrap();
    let is_plain = |entry: &&Value| {
        let fields = entry.as_array().unwrap();
        let command = fields[3].as_array().unwrap();
        // Commands inside a script have no client's name.
        command[0].as_str() == Some("SET") && command.len() == 6 && fields[5].as_str() != Some("")
    };
    log.as_array().unwrap().iter().filter(is_plain).count() + logged(node, b"as").await
}

/// Returns how many requests with one of these letters the server's slow log has.
async fn logged(node: &TestNode, operations: &[u8]) -> usize {
    let log = node.command(&["SLOWLOG", "GET", "-1"]).await.unwrap();
    let is_wanted = |entry: &&Value| {
        let command = entry.as_array().unwrap()[3].as_array().unwrap();
        if command[0].as_str() != Some("EVALSHA") {
            return false;
        }
        let keys: usize = command[2].as_str().unwrap().parse().unwrap();
        matches!(command.get(3 + keys..), Some([Value::Bulk(Some(item)), _]) if operations.contains(&item[0]))
    };
    log.as_array().unwrap().iter().filter(is_wanted).count()
}

/// An attempt sends its acquire once, whatever happens to its connection (A8).
#[tokio::test]
async fn connection_cut_mid_attempt_resends_nothing() {
    for fencing in [true, false] {
        let testbed = testbed(1, true).await;
        let node = &testbed.nodes()[0];
        let proxy = node.proxy().unwrap();
        let redlock = connect(&testbed).await;
        log_every_command(node).await;
        // The server gets the request, and its answer is lost.
        proxy.blackhole_from_server();
        let lock = redlock.lock("cut").fencing(fencing).ttl(Duration::from_secs(60));
        let attempt = tokio::spawn(lock.node_budget(Duration::from_secs(30)).try_acquire());
        eventually("the request has arrived", async || keys(node).await == 1).await;
        let asked = asked_for(node).await;
        assert_eq!(asked, 1);
        proxy.cut();
        let error = attempt.await.unwrap().unwrap_err();
        assert!(
            matches!(only_fault(&error), Fault::ConnectionLost { .. }),
            "{error}"
        );
        proxy.heal();
        redlock.shutdown_within(Duration::MAX).await;
        assert_eq!(asked_for(node).await, asked, "the acquire was sent again");
        assert_eq!(keys(node).await, 0, "the key was left behind");
    }
}

/// Spends tokio's cooperative budget, and then polls `future`, which must stay pending.
async fn poll_once_without_budget(mut future: Pin<&mut impl Future>) {
    poll_fn(|cx| {
        while pin!(tokio::task::coop::consume_budget()).poll(cx).is_ready() {}
        assert!(future.as_mut().poll(cx).is_pending());
        Poll::Ready(())
    })
    .await;
}

/// A request goes out in its first poll, even without cooperative budget (T1).
#[tokio::test]
async fn attempt_is_sent_on_first_poll_despite_coop_limit() {
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let redlock = connect(&testbed).await;
    for fencing in [true, false] {
        let mut acquire = Box::pin(redlock.lock("turn").fencing(fencing).acquire());
        poll_once_without_budget(acquire.as_mut()).await;
        eventually("the key is there", async || keys(node).await == 1).await;
        drop(acquire);
        eventually("the key is gone", async || keys(node).await == 0).await;
    }
}

/// All requests of a multi-lock go out in its first poll (C1). The test needs this flavour: only outside a worker thread does a
/// future without budget wake itself at once, which makes `FuturesUnordered` yield.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn multi_lock_is_sent_on_first_poll_despite_coop_limit() {
    // `join_all` uses a `FuturesUnordered` only for more than 30 futures.
    const PARTS: i64 = 32;
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let redlock = connect(&testbed).await;
    let request = redlock.lock_all((0..PARTS).map(|part| part.to_string()));
    let request = request.ttl(Duration::from_secs(600)).node_budget(PATIENCE);

    let mut acquire = Box::pin(request.try_acquire());
    poll_once_without_budget(acquire.as_mut()).await;
    eventually("all keys are there", async || keys(node).await == PARTS).await;

    let mut release = Box::pin(acquire.await.unwrap().release());
    poll_once_without_budget(release.as_mut()).await;
    eventually("all keys are gone", async || keys(node).await == 0).await;
}

/// Requests that queue up together go out together (T2).
#[tokio::test]
async fn requests_that_queue_up_go_out_in_one_call() {
    const EACH: usize = 10;
    let testbed = testbed(1, false).await;
    let node = &testbed.nodes()[0];
    let redlock = connect(&testbed).await;
    let lock = |number: usize, fencing: bool| {
        let request = redlock.lock(format!("{number} {fencing}")).fencing(fencing);
        request.watchdog(false).node_budget(PATIENCE)
    };
    let mut leases = VecDeque::new();
    for number in 0..EACH {
        for fencing in [true, false] {
            leases.push_back(lock(number, fencing).acquire().await.unwrap());
        }
    }
    let before = common::lock_calls(node).await;
    node.stop().unwrap();
    let mut others = JoinSet::new();
    for number in EACH..2 * EACH {
        for fencing in [true, false] {
            let lease = leases.pop_front().unwrap();
            others.spawn(async move {
                assert_eq!(lease.release().await, ReleaseOutcome::Released);
                None
            });
            let acquire = lock(number, fencing).acquire();
            others.spawn(async move { Some(acquire.await.unwrap()) });
        }
    }
    // All tasks have sent their requests by then.
    tokio::task::yield_now().await;
    node.resume().unwrap();
    let leases: Vec<_> = others.join_all().await.into_iter().flatten().collect();
    assert_eq!(leases.len(), 2 * EACH);
    assert!(leases.iter().all(|lease| lease.is_held()));
    assert_eq!(keys(node).await, 2 * EACH as i64);
    // The first requests found the pipeline idle.
    let sent = common::lock_calls(node).await - before;
    assert!(sent <= 4, "{} requests in {sent} calls", 4 * EACH);
}

/// A server that has forgotten the script is sent its text, also in the second round (F3).
#[tokio::test]
async fn a_second_round_survives_scripts_being_flushed() {
    let testbed = common::route::plain(Testbed::builder().nodes(3).arg("appendfsync", "no")).await;
    let redlock = connect(&testbed).await;
    let (mut latest, mut raised) = (None, 0);
    let rounds = if common::is_thorough() { 200 } else { 40 };
    for round in 0..rounds {
        let lease = redlock.lock("job").acquire().await.unwrap();
        assert!(latest < lease.fencing_token(), "{latest:?}, then {lease:?}");
        latest = lease.fencing_token();
        let is_raised = |vote: &NodeVote| matches!(vote.answer, Some(Ok(Reply::Raised { .. })));
        raised += lease.votes().iter().filter(|vote| is_raised(vote)).count();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        // All counters differ from here on, so any quorum needs a raise, whichever nodes reply first. And all nodes forget.
        let mut highest = 0;
        for node in testbed.nodes() {
            highest = highest.max(common::cells::get(node, "job").await);
        }
        for (number, node) in testbed.nodes().iter().enumerate() {
            let lead = [0, 30_000_000, 60_000_000][(number + round) % 3];
            common::cells::set(node, "job", highest + lead).await;
            node.command(&["SCRIPT", "FLUSH"]).await.unwrap();
        }
    }
    assert!(raised > rounds / 4, "{raised} raises: this shows little");
    redlock.shutdown_within(Duration::MAX).await;
    for node in testbed.nodes() {
        assert_eq!(keys(node).await, 0);
    }
}

/// The client has had no heartbeat since, so only a request can show that the nodes' incarnations are gone.
#[tokio::test]
async fn flushed_nodes_do_not_report_vacant_election() {
    let testbed = testbed(3, false).await;
    let builder = common::builder().urls(testbed.urls());
    let election = builder
        .connect_timeout(PATIENCE)
        .connect()
        .await
        .unwrap()
        .election("cron");
    let _leadership = election.campaign().await.unwrap();
    for node in testbed.nodes() {
        node.command(&["FLUSHALL"]).await.unwrap();
    }
    assert_eq!(election.state().await, Ok(quorlock::ElectionState::Unknown));
}
