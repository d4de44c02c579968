//! A TTL above the guard window on real servers (E11): through fred, with the blocking client, and in a failover.

use std::time::Duration;

use common::group::Group;
use common::{PATIENCE, eventually, tell};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{LeaseHandle, RedlockBuilder, ReleaseOutcome};

const WINDOW: Duration = Duration::from_secs(6);
const LONG: Duration = Duration::from_secs(3_600);

fn builder(urls: Vec<String>) -> RedlockBuilder {
    common::builder()
        .urls(urls)
        .guard_window(WINDOW)
        .node_budget(WINDOW / 2)
        .within(2 * PATIENCE)
}

async fn has_long_key(node: &TestNode) -> bool {
    let millis = tell(node, &["PTTL", "quorlock:job"]).await.as_int().unwrap();
    millis > LONG.as_millis() as i64 / 2
}

async fn has_quorum_of_long_keys(testbed: &Testbed) -> bool {
    let mut keys = 0;
    for node in testbed.nodes() {
        keys += usize::from(has_long_key(node).await);
    }
    keys > testbed.nodes().len() / 2
}

async fn behind_proxies() -> Testbed {
    Testbed::builder().nodes(3).proxies(true).start().await.unwrap()
}

fn cut(testbed: &Testbed) {
    testbed
        .nodes()
        .iter()
        .for_each(|node| node.proxy().unwrap().cut());
}

fn heal(testbed: &Testbed) {
    testbed
        .nodes()
        .iter()
        .for_each(|node| node.proxy().unwrap().heal());
}

#[tokio::test]
async fn long_keys_outlast_a_cut_until_a_drain_with_and_without_fred() {
    let check = async |is_through_fred| {
        let testbed = behind_proxies().await;
        let redlock = builder(testbed.urls()).through_fred(is_through_fred);
        let redlock = redlock.connect().await.unwrap();
        let lease = redlock.lock("job").ttl(LONG).await.unwrap();
        cut(&testbed);
        lease.lost().await;
        let outcome = lease.release().await;
        assert!(matches!(outcome, ReleaseOutcome::Uncertain(_)), "{outcome}");
        redlock.drain(WINDOW).await.unwrap_err();
        assert!(has_quorum_of_long_keys(&testbed).await);
        heal(&testbed);
        redlock.drain(PATIENCE).await.unwrap();
        assert!(!has_quorum_of_long_keys(&testbed).await);
    };
    tokio::join!(check(true), check(false));
}

#[test]
fn long_keys_of_a_blocking_client_outlast_a_cut_until_a_drain() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let testbed = runtime.block_on(behind_proxies());
    let redlock = builder(testbed.urls()).connect_blocking().unwrap();
    let lease = redlock.lock("job").ttl(LONG).acquire().unwrap();
    cut(&testbed);
    runtime.block_on(LeaseHandle::lost(&lease));
    let outcome = lease.release().unwrap();
    assert!(matches!(outcome, ReleaseOutcome::Uncertain(_)), "{outcome}");
    assert!(runtime.block_on(has_quorum_of_long_keys(&testbed)));
    heal(&testbed);
    redlock.drain(PATIENCE).unwrap().unwrap();
    assert!(!runtime.block_on(has_quorum_of_long_keys(&testbed)));
}

/// Nothing deletes the keys of a lost lease once its runtime has ended.
#[test]
fn a_drain_names_long_keys_that_a_lost_lease_leaves_with_its_runtime() {
    let [observer, program] = [(); 2].map(|()| tokio::runtime::Runtime::new().unwrap());
    let testbed = observer.block_on(behind_proxies());
    let (redlock, outliving) = program.block_on(async {
        let redlock = builder(testbed.urls()).connect().await.unwrap();
        let in_task = redlock.lock("job").ttl(LONG).await.unwrap();
        let outliving = redlock.lock("other").ttl(LONG).await.unwrap();
        cut(&testbed);
        tokio::join!(in_task.lost(), outliving.lost());
        tokio::spawn(async move {
            let _lease = in_task;
            std::future::pending::<()>().await
        });
        (redlock, outliving)
    });
    drop(program);
    drop(outliving);
    let error = observer.block_on(redlock.drain(Duration::ZERO)).unwrap_err();
    assert_eq!(error.resources.join(" "), "job other");
}

#[tokio::test]
async fn a_long_key_outlasts_the_guard_of_a_failover_until_its_release() {
    let group = Group::start(2).await;
    let replica = &group.0.nodes()[1];
    let near = builder(vec![group.near_url()]).connect().await.unwrap();
    let lease = near.lock("job").ttl(LONG).await.unwrap();
    eventually("the replica has the key", async || has_long_key(replica).await).await;
    group.partition(0, true).await;
    group.fail_over(0).await;
    lease.lost().await;
    let far = builder(vec![group.url()]).connect().await.unwrap();
    // The guard is over once another lock is granted.
    let _other = far.lock("other").await.unwrap();
    assert!(far.lock("job").try_acquire().await.unwrap_err().is_held());

    let (token, outcome) = (lease.fencing_token(), lease.release().await);
    assert!(matches!(outcome, ReleaseOutcome::Uncertain(_)), "{outcome}");
    group.partition(0, false).await;
    near.drain(2 * PATIENCE).await.unwrap();
    assert!(!has_long_key(replica).await);
    assert!(far.lock("job").await.unwrap().fencing_token() > token);
}
