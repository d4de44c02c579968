//! Deletions kept for a node that is away.

use std::time::{Duration, Instant};

use quorlock::testbed::TestNode;
use tokio::time::{sleep, timeout};

use crate::resources::measure::Usage;
use crate::resources::{acquire, nothing_is_left, testbed};
use common::ask;
use common::connect;

/// Deletions are kept until then.
const TTL: Duration = Duration::from_secs(600);
/// As in `src/request/cleanup/worker.rs`.
const MOST_KEPT: usize = 100_000;
/// Deletions that may be in flight besides.
const ON_ITS_WAY: usize = 1_000;

pub(crate) async fn leftovers(leases: usize) {
    // More than are kept, in a run of full size.
    let count = leases * 13 / 10;
    let testbed = testbed(3).await;
    let before = Usage::now(&testbed).await;
    let redlock = connect(&testbed).await;
    let leases = acquire(&redlock, count, TTL).await;
    let held = Usage::now(&testbed).await;
    println!("before     {before}\nheld       {held}: {count} leases");

    let away = &testbed.nodes()[2];
    away.stop().unwrap();
    let started = Instant::now();
    drop(leases);
    // The other nodes confirm, and the watchdogs end.
    let gone = async {
        while locks(&testbed.nodes()[0]).await + locks(&testbed.nodes()[1]).await > 0 {
            sleep(Duration::from_millis(500)).await;
        }
    };
    timeout(TTL, gone)
        .await
        .expect("the other nodes did not confirm the deletions in time");
    let dropped = Usage::now(&testbed).await;
    println!(
        "dropped    {dropped}: in {:.1?}, with a node that is away",
        started.elapsed()
    );
    // Long enough for several requests to that node.
    sleep(Duration::from_secs(3)).await;
    let kept = Usage::now(&testbed).await;
    println!(
        "kept       {kept}: at most {} bytes for each",
        kept.each(&before, count.min(MOST_KEPT))
    );

    away.resume().unwrap();
    redlock.shutdown_within(Duration::MAX).await;
    let left = locks(away).await;
    println!("cleaned up: {left} were left to their TTL");
    drop(redlock);
    nothing_is_left(&testbed, &before).await;
    assert!(
        left <= count.saturating_sub(MOST_KEPT),
        "{left} of {count} locks were not deleted"
    );
    assert!(
        count - left <= MOST_KEPT + ON_ITS_WAY,
        "{} deletions were kept",
        count - left
    );
    // All leases are dropped at once: deletions are kept before the leases' tasks have ended.
    assert!(
        kept.memory <= held.memory + held.memory / 8 + (16 << 20),
        "dropping the leases took too much memory"
    );
}

/// Counts locks: all other keys have a `#`. A slow node may have missed some acquires, so the number of counters is not known.
async fn locks(node: &TestNode) -> usize {
    // `DBSIZE` would include counters that have expired, but that the server has not removed yet.
    let count = b"return #redis.call('KEYS', '*') - #redis.call('KEYS', '*#*')";
    ask(&node.url(), &[b"EVAL", count, b"0"]).await.unwrap()
}
