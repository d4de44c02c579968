//! A listing reads plain locks in bulk, and must agree with the inspection of each.

use common::{PATIENCE, tell, unguarded};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use quorlock::Inspection;
use quorlock::testbed::Testbed;

fn summary(lock: &Inspection) -> String {
    let keys = lock.nodes.iter().map(|node| node.key.as_ref().unwrap());
    let keys = keys.map(|key| {
        (
            key.remaining.is_some(),
            key.counter.as_ref().map(|counter| counter.value),
            &key.unknown_format,
        )
    });
    format!(
        "{:?} {:?} {} {:?}",
        lock.status,
        lock.owner(),
        lock.sharers.len(),
        Vec::from_iter(keys)
    )
}

#[tokio::test]
async fn listing_agrees_with_inspections_whatever_the_rights() {
    let testbed = common::route::plain(Testbed::builder().nodes(2).arg("appendfsync", "no")).await;
    // No key may expire or be repaired between the two readings.
    let builder = unguarded(testbed.urls()).ttl(20 * PATIENCE).watchdog(false);
    let redlock = builder.connect().await.unwrap();
    let _leases = try_join_all((0..400).map(|number| redlock.lock(number.to_string()).acquire()))
        .await
        .unwrap();
    let _reader = redlock.lock("3 readers").shared().await.unwrap();
    for command in [
        &["SET", "quorlock:100#fence", "9000000000000000"][..],
        &["LPUSH", "quorlock:150#done", "x"],
        &["PERSIST", "quorlock:200"],
        &["APPEND", "quorlock:250", "x"],
        &["DEL", "quorlock:300"],
        &["LPUSH", "quorlock:list", "x"],
    ] {
        tell(&testbed.nodes()[0], command).await;
    }
    for right in ["+exists", "-getrange", "-exists"] {
        tell(&testbed.nodes()[0], &["ACL", "SETUSER", "default", right]).await;
        let (mut locks, mut count) = (redlock.locks("*"), 0);
        while let Some(lock) = locks.next().await {
            let inspected = redlock.inspect(&*lock.resource).await.unwrap();
            assert_eq!(
                summary(&lock),
                summary(&inspected),
                "{} with {right}",
                lock.resource
            );
            count += 1;
        }
        assert_eq!((count, locks.faults().count()), (402, 0));
    }
}

#[tokio::test]
async fn stream_yields_each_matching_lock_once() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = unguarded(testbed.urls()).connect().await.unwrap();
    let _leases = redlock.lock_all(["job:1", "job:2", "other"]).await.unwrap();
    let names = redlock
        .locks("job:*")
        .into_stream()
        .map(|lock| lock.resource.to_string());
    let mut names: Vec<_> = names.collect().await;
    names.sort();
    assert_eq!(names, ["job:1", "job:2"]);
    assert_eq!(redlock.locks("none:*").into_stream().count().await, 0);
}
