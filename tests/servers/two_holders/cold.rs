//! The lease is detached, and each client lives for one attempt: none remembers how the nodes were.

use std::time::{Duration, SystemTime};

use quorlock::node::Fault;
use quorlock::testbed::{Data, TestNode, Testbed};
use quorlock::{AcquireError, Lease, NodeStatus, Period, Redlock, RedlockBuilder};
use tokio::time::sleep;

use crate::two_holders::disks::{back_up, put_back};
use crate::two_holders::{all_up, flush, short, wide};
use common::{PATIENCE, eventually, tell};

/// A window that the tests can wait out.
const BRIEF: Duration = Duration::from_secs(3);

fn brief(urls: &[String]) -> RedlockBuilder {
    let builder = short(urls).ttl(BRIEF).guard_window(BRIEF);
    builder.node_budget(BRIEF / 2).within(PATIENCE)
}

async fn attempt(builder: RedlockBuilder) -> Result<Lease, AcquireError> {
    let redlock = builder.connect().await.unwrap();
    redlock.lock("job").try_acquire().await
}

/// Asserts that the attempt has failed, and that this node has refused it for such a reason.
fn assert_refused(outcome: Result<Lease, AcquireError>, node: usize, is_reason: fn(&Fault) -> bool) {
    let Err(AcquireError::NoQuorum { votes, .. }) = &outcome else {
        panic!("{outcome:?}");
    };
    let answer = &votes.iter().nth(node).unwrap().answer;
    assert!(matches!(answer, Some(Err(fault)) if is_reason(fault)), "{votes}");
}

fn is_guard(fault: &Fault) -> bool {
    matches!(fault, Fault::Restarted { .. })
}

#[tokio::test]
async fn old_image_with_live_registration_is_guarded() {
    let testbed = Testbed::start(1).await.unwrap();
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let before = attempt(wide(&urls)).await.unwrap().try_detach().unwrap().unwrap();
    back_up(node);
    put_back(node).await.unwrap();
    let redlock = wide(&urls).connect().await.unwrap();
    let lease = redlock.attach(&before).await.expect("renewals count at once");
    drop(lease.release().await);
    // Longer than any client's pause between two heartbeats.
    sleep(Duration::from_millis(5_500)).await;
    assert_refused(attempt(wide(&urls)).await, 0, is_guard);
}

#[tokio::test]
async fn address_moved_to_inspected_server_is_guarded() {
    let testbed = Testbed::builder().nodes(2).proxies(true).start().await.unwrap();
    let [old, new] = testbed.nodes() else {
        unreachable!()
    };
    flush(new).await;
    let checking = short(&[new.url()]).observe().connect().await.unwrap();
    let is_ready = |node: &NodeStatus| node.left_out.is_none();
    eventually("its own guard is over", async || {
        checking.nodes().iter().all(is_ready)
    })
    .await;
    drop(checking);
    let client = || short(&[old.url()]);
    attempt(client()).await.unwrap().try_detach().unwrap().unwrap();
    old.proxy().unwrap().lead_to(new.direct_addr());
    assert_refused(attempt(client()).await, 0, is_guard);
    let later = client().connect().await.unwrap();
    drop(later.lock("job").within(PATIENCE).acquire().await.unwrap());
}

#[tokio::test]
async fn reused_node_does_not_vote_for_earlier_set() {
    let testbed = Testbed::start(4).await.unwrap();
    let [first, second, reused, last] = testbed.nodes() else {
        unreachable!()
    };
    let change = async |from: &TestNode, to: &TestNode| {
        let builder = brief(&[from.url()]).follow_changes(true);
        let mut proposer = builder.proposer().unwrap();
        let plan = proposer.plan([to.addr().to_string()]).await.unwrap();
        proposer.carry_out(&plan).await.unwrap().version()
    };
    change(first, second).await;
    assert_eq!(change(second, reused).await, 4);
    flush(reused).await;
    assert_eq!(change(reused, last).await, 2);
    let stale = brief(&[first.url()])
        .follow_changes(true)
        .connect()
        .await
        .unwrap();
    eventually("the node's guard is over", async || {
        let nodes = stale.nodes();
        *nodes[0].name == reused.addr().to_string() && nodes[0].left_out.is_none()
    })
    .await;
    let outcome = stale.lock("job").try_acquire().await;
    assert_refused(outcome, 0, |fault| matches!(fault, Fault::OtherView(_)));
}

#[tokio::test]
async fn mark_is_read_from_node_without_the_lock() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock: Redlock = wide(&testbed.urls()).connect().await.unwrap();
    let period = Period::containing(SystemTime::now(), Duration::from_secs(365 * 24 * 3_600)).unwrap();
    let lease = common::acquire_on_all(&redlock, "job").await;
    lease.mark_done(period).await.unwrap();
    let [keeper, others @ ..] = testbed.nodes() else {
        unreachable!()
    };
    assert_eq!(tell(keeper, &["DEL", "quorlock:job"]).await.as_int(), Some(1));
    for node in others {
        tell(node, &["DEL", "quorlock:job#done"]).await;
    }
    assert!(lease.is_done(period).await.unwrap());
}

#[tokio::test]
async fn one_node_becomes_three_while_nothing_is_held() {
    let testbed = Testbed::start(3).await.unwrap();
    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
    }
    let mut last = None;
    for nodes in [1, 3] {
        let builder = brief(&testbed.urls()[..nodes]);
        let redlock = builder.connect().await.unwrap();
        let lease = redlock.lock("job").acquire().await.unwrap();
        assert!(std::mem::replace(&mut last, lease.fencing_token()) < last);
        all_up(&redlock).await;
        drop(lease.release().await);
        redlock.shutdown_within(Duration::MAX).await;
    }
}
