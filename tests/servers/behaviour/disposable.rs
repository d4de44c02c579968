//! Disposable servers: with `?restart_guard=off`, locks work at once.

use quorlock::node::NodeState;
use quorlock::testbed::{Data, Testbed};
use quorlock::{NodeStatus, Redlock, ReleaseOutcome};

use common::eventually;

fn list(testbed: &Testbed) -> String {
    let urls = testbed
        .urls()
        .into_iter()
        .map(|url| format!("{url}?restart_guard=off"));
    Vec::from_iter(urls).join(",")
}

/// Takes a lock with a single attempt, so that any wait is a failure.
async fn assert_locks(redlock: &Redlock, case: &str) {
    let lease = redlock.lock("job").try_acquire().await;
    let lease = lease.unwrap_or_else(|error| panic!("{case}: {error}"));
    assert!(lease.extend().await.is_ok(), "{case}");
    assert_eq!(lease.release().await, ReleaseOutcome::Released, "{case}");
}

async fn flush(testbed: &Testbed) {
    for node in testbed.nodes() {
        node.command(&["FLUSHALL"]).await.unwrap();
    }
}

async fn restart(testbed: &Testbed) {
    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
    }
}

#[tokio::test]
async fn a_new_client_locks_at_once() {
    for nodes in [1, 3] {
        let testbed = Testbed::start(nodes).await.unwrap();
        let list = list(&testbed);
        // Earlier clients stay connected, so that their registrations dispute the emptied servers.
        let mut clients = Vec::new();
        for case in ["flush", "restart", "flush"] {
            if case == "flush" {
                flush(&testbed).await;
            } else {
                restart(&testbed).await;
            }
            let redlock = Redlock::connect_url(&list).await.unwrap();
            assert!(!redlock.has_restart_guard());
            assert_locks(&redlock, case).await;
            clients.push(redlock);
        }
        let builder = Redlock::builder().urls(list.split(',')).key_prefix("new:");
        assert_locks(&builder.connect().await.unwrap(), "new prefix").await;
    }
}

#[tokio::test]
async fn a_running_client_locks_at_once() {
    for nodes in [1, 3] {
        let testbed = Testbed::start(nodes).await.unwrap();
        let redlock = Redlock::connect_url(&list(&testbed)).await.unwrap();
        assert_locks(&redlock, "start").await;
        for _ in 0..3 {
            flush(&testbed).await;
            assert_locks(&redlock, "flush").await;
        }
        restart(&testbed).await;
        // The time without a server is an outage like any other.
        let is_up = |node: &NodeStatus| matches!(node.state, NodeState::Up { .. });
        eventually("connected again", || async { redlock.nodes().iter().all(is_up) }).await;
        assert_locks(&redlock, "restart").await;
    }
}
