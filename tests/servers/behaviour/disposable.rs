//! Disposable servers: with `?restart_guard=off`, locks work at once.

use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, ReleaseOutcome};

use common::all_up;
use common::log::Log;

fn list(testbed: &Testbed) -> String {
    let mut urls = testbed.urls();
    for url in &mut urls {
        url.push(if url.contains('?') { '&' } else { '?' });
        url.push_str("restart_guard=off");
    }
    urls.join(",")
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
        let builder = Redlock::builder()
            .urls(list.split(','))
            .key_prefix("new:")
            .connect_timeout(common::PATIENCE);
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
        all_up(&redlock).await;
        assert_locks(&redlock, "restart").await;
    }
}

#[tokio::test]
async fn a_group_and_a_cluster_lock_at_once_after_a_flush() {
    for builder in [
        Testbed::builder().nodes(1).sentinels(1),
        Testbed::builder().nodes(1).cluster(1),
    ] {
        let testbed = builder.start().await.unwrap();
        flush(&testbed).await;
        let redlock = Redlock::connect_url(&list(&testbed)).await.unwrap();
        assert_locks(&redlock, "start").await;
        flush(&testbed).await;
        assert_locks(&redlock, "flush").await;
    }
}

#[tokio::test]
async fn warnings_are_logged_once_for_all_nodes() {
    let testbed = Testbed::builder().nodes(3).arg("maxmemory-policy", "allkeys-lru");
    let testbed = testbed.start().await.unwrap();
    let (log, _guard) = Log::start();
    let redlock = Redlock::connect_url(&list(&testbed)).await.unwrap();
    all_up(&redlock).await;
    flush(&testbed).await;
    assert_locks(&redlock, "flush").await;
    let text = log.text();
    for warning in ["quorlock::guard_off", "maxmemory-policy is allkeys-lru"] {
        assert_eq!(text.matches(warning).count(), 1, "{warning}: {text}");
    }
}
