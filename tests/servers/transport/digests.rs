//! A script that is called repeatedly is sent by its digest (T13).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use common::forwarder::Forwarder;
use common::{PATIENCE, eventually, tell, unguarded};
use quorlock::Redlock;
use quorlock::testbed::{TestNode, Testbed};

/// Less than the text of the shortest of these scripts.
const MOST_BYTES: usize = 600;

/// Runs the scripts for notes, inspections, queues and marks.
async fn call_each_script(redlock: &Redlock, node: &TestNode) {
    let lease = redlock.lock("job").note("step 1").await.unwrap();
    let lock = redlock.inspect("job").await.unwrap();
    assert_eq!(lock.owner(), Some(lease.owner()));
    assert_eq!(lock.note.as_deref(), Some("step 1"));
    assert!(redlock.marks("job").await.unwrap()[0].marks.is_ok());
    drop(lease);
    eventually("the lock and its note are removed", async || {
        tell(node, &["EXISTS", "quorlock:job", "quorlock:job#notes#views"])
            .await
            .as_int()
            == Some(0)
    })
    .await;
}

#[tokio::test]
async fn repeated_calls_carry_no_text_also_after_a_flush() {
    let testbed = Testbed::builder().nodes(1).start().await.unwrap();
    let node = &testbed.nodes()[0];
    let longest = Arc::new(AtomicUsize::new(0));
    let counter = longest.clone();
    let count_bytes = move |words: &[String]| {
        if words.iter().any(|word| word.starts_with("quorlock:job")) {
            counter.fetch_max(words.concat().len(), SeqCst);
        }
        None
    };
    let forwarder = Forwarder::rewriting(node.addr(), count_bytes).await;
    let redlock = unguarded([forwarder.url()])
        .ttl(4 * PATIENCE)
        .connect()
        .await
        .unwrap();
    for _ in 0..2 {
        call_each_script(&redlock, node).await;
        assert!(longest.swap(0, SeqCst) > MOST_BYTES);
        call_each_script(&redlock, node).await;
        let bytes = longest.swap(0, SeqCst);
        assert!((1..=MOST_BYTES).contains(&bytes), "{bytes}");
        tell(node, &["SCRIPT", "FLUSH"]).await;
    }
}

#[tokio::test]
async fn repeated_calls_work_with_eval_alone() {
    let testbed = Testbed::builder().nodes(1).start().await.unwrap();
    let node = &testbed.nodes()[0];
    for right in ["-script", "-evalsha"] {
        tell(node, &["ACL", "SETUSER", "default", right]).await;
        let redlock = unguarded(testbed.urls())
            .ttl(4 * PATIENCE)
            .connect()
            .await
            .unwrap();
        for _ in 0..2 {
            call_each_script(&redlock, node).await;
        }
    }
}
