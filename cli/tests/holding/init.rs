//! `quorlock init` on nodes that look new, but are not.

use common::{PATIENCE, acquire_on_all, tell};
use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, RedlockBuilder};
use rustix::process::Signal;

use crate::one_node;
use crate::support::{Running, ends, finish, on_all, text, with};

fn client(testbed: &Testbed) -> RedlockBuilder {
    Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE)
}

/// Returns the exit code and the messages.
async fn init(testbed: &Testbed) -> (Option<i32>, String) {
    let output = finish(with(&testbed.urls(), &["init", "--yes"])).await;
    (output.status.code(), text(&output.stderr))
}

/// One node, because a client that finds several emptied one after the other also leaves their earlier ids behind.
#[tokio::test]
async fn init_detects_anonymous_holder_after_flush() {
    let check = async |is_anonymous| {
        let testbed = one_node().await;
        let mut builder = client(&testbed);
        if is_anonymous {
            builder = builder.anonymous();
        }
        let redlock = builder.connect().await.unwrap();
        let _lease = acquire_on_all(&redlock, "job").await;
        on_all(&testbed, &["FLUSHALL"]).await;
        let (code, said) = init(&testbed).await;
        assert_eq!(code, Some(75), "{said}");
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn init_detects_client_with_detached_lease() {
    let testbed = one_node().await;
    let redlock = client(&testbed).connect().await.unwrap();
    let _handle = acquire_on_all(&redlock, "job")
        .await
        .try_detach()
        .unwrap()
        .unwrap();
    on_all(&testbed, &["FLUSHALL"]).await;
    let (code, said) = init(&testbed).await;
    assert!(
        code == Some(75) && said.contains("a client that has held a lock"),
        "{code:?}: {said}"
    );
}

#[tokio::test]
async fn init_detects_past_use_without_keys() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    let job = finish(with(
        &testbed.urls(),
        &["run", "--no-fencing", "job", "--", "true"],
    ))
    .await;
    assert!(job.status.success(), "{}", text(&job.stderr));
    // The job's registration would expire by itself.
    let clients = tell(node, &["KEYS", "*#client"]).await;
    for key in clients.as_array().unwrap() {
        tell(node, &["DEL", key.as_str().unwrap()]).await;
    }
    node.restart(Data::Keep).await.unwrap();
    let (code, said) = init(&testbed).await;
    assert!(
        code == Some(75) && said.contains("was used before"),
        "{code:?}: {said}"
    );
}

#[tokio::test]
async fn init_ignores_client_that_only_waited() {
    let testbed = Testbed::start(3).await.unwrap();
    on_all(&testbed, &["FLUSHALL"]).await;
    let waiting = client(&testbed).connect().await.unwrap();
    waiting.lock("job").try_acquire().await.unwrap_err();
    assert_eq!(init(&testbed).await, (Some(0), String::new()));
}

#[tokio::test]
async fn init_is_not_advised_after_a_restart_from_a_snapshot() {
    // Only the first client after the restart finds the old membership record. Later ones find the counters.
    for (options, clients) in [("", 2), ("--no-fencing", 1)] {
        let testbed = one_node().await;
        // A server that is not durable gets a new incarnation in each restart.
        on_all(&testbed, &["CONFIG", "SET", "appendfsync", "everysec"]).await;
        let (node, urls) = (&testbed.nodes()[0], &testbed.urls());
        ends(urls, &format!("run {options} --once-per day job -- true"), 0).await;
        // The job's registration would expire by itself.
        tell(node, &["DEL", "quorlock:#views"]).await;
        for key in tell(node, &["KEYS", "*#client"]).await.as_array().unwrap() {
            tell(node, &["DEL", key.as_str().unwrap()]).await;
        }
        tell(node, &["CONFIG", "SET", "appendfsync", "always"]).await;
        tell(node, &["SET", "written", "with the earlier writes"]).await;
        node.restart(Data::Keep).await.unwrap();
        for _ in 0..clients {
            let output = ends(urls, "status --guard-window 5m", 69).await;
            assert!(
                output.contains("restart guard") && !output.contains("quorlock init"),
                "{output}"
            );
        }
        assert_eq!(init(&testbed).await.0, Some(75));
    }
}

const SHORT_BENCH: &str = "bench --duration 50ms --tasks 2 --waiters 2";

#[tokio::test]
async fn bench_leaves_new_nodes_new() {
    let testbed = Testbed::start(3).await.unwrap();
    on_all(&testbed, &["FLUSHALL"]).await;
    ends(&testbed.urls(), SHORT_BENCH, 0).await;
    // Only `init` can end so long a guard within the test.
    let output = ends(&testbed.urls(), "status --guard-window 5m", 69).await;
    assert!(output.contains("quorlock init"), "{output}");
    assert_eq!(init(&testbed).await, (Some(0), String::new()));
}

#[tokio::test]
async fn bench_keeps_the_counters_of_other_clients() {
    let testbed = one_node().await;
    let (node, urls) = (&testbed.nodes()[0], &testbed.urls());
    let has_table = async || {
        tell(node, &["EXISTS", "quorlock:#counters:1#views"])
            .await
            .as_int()
            == Some(1)
    };
    // The first client arrives during the benchmark.
    let mut bench = Running::start(with(urls, &["bench", "--duration=1h", "--tasks=1"]));
    bench.said().await;
    ends(urls, "run job -- true", 0).await;
    tell(node, &["DEL", "quorlock:#views"]).await;
    bench.signal(Signal::TERM);
    bench.end().await;
    assert!(has_table().await);

    // After a restart from a snapshot, the table may be the only sign of use.
    tell(node, &["DEL", "quorlock:#set#views"]).await;
    ends(urls, SHORT_BENCH, 0).await;
    assert!(has_table().await);
}
