//! Masters that are replaced, cut off and brought back, and sentinels that die.

use std::time::Duration;

use common::group::Group;
use common::{PATIENCE, eventually, tell};
use quorlock::cli::{BuilderExt, FaultExt};
use quorlock::node::Fault;
use quorlock::testbed::{Data, SERVICE_NAME, Testbed};
use quorlock::{AcquireError, Lease, Redlock, ReleaseOutcome};
use tokio::time::timeout;

use super::{WINDOW, builder, is_down};

async fn acquire(redlock: &Redlock) -> Lease {
    let request = redlock.lock("job").node_budget(WINDOW / 2).within(2 * PATIENCE);
    request.acquire().await.unwrap()
}

/// Returns why the client's only node gives no lock now.
fn left_out(redlock: &Redlock) -> Option<Fault> {
    redlock.nodes().remove(0).left_out
}

#[tokio::test]
async fn partitioned_holder_loses_lease_before_successor() {
    let group = Group::start(2).await;
    let near = builder(&group.near_url()).connect().await.unwrap();
    let first = acquire(&near).await;
    group.partition(0, true).await;
    group.fail_over(0).await;
    // As if the replica had missed the lock.
    tell(&group.0.nodes()[1], &["DEL", "quorlock:job"]).await;
    let far = builder(&group.url()).connect().await.unwrap();
    let second = acquire(&far).await;
    assert!(!first.is_held());
    assert!(second.fencing_token() > first.fencing_token());
    is_down(&near, "1 of its 3 sentinels name the master").await;
    // The near side has noticed nothing.
    assert_eq!(group.named_by(0).await, Some(0));
    tell(&group.0.nodes()[0], &["SET", "anything", "1"]).await;
}

#[tokio::test]
async fn a_lease_outlives_its_master_and_a_waiter_follows() {
    let group = Group::start(2).await;
    let ttl = 4 * PATIENCE;
    let connect = async || common::unguarded([group.url()]).ttl(ttl).connect().await.unwrap();
    let redlock = connect().await;
    let lease = redlock.lock("job").acquire().await.unwrap();
    let other = connect().await;
    let waiter = tokio::spawn(other.lock("job").forever().acquire());
    let replica = &group.0.nodes()[1];
    eventually("the replica has the key", async || {
        common::keys(replica).await == 1
    })
    .await;
    group.watch().await;
    group.0.nodes()[0].kill().await.unwrap();
    group.replaced(0).await;
    eventually("the new master confirms the lease", async || {
        lease.extend().await.is_ok()
    })
    .await;
    eventually("the waiter listens there", async || {
        let listeners = tell(replica, &["PUBSUB", "NUMSUB", "quorlock:job#free"]).await;
        listeners.as_array().unwrap()[1].as_int() > Some(0)
    })
    .await;
    assert!(!waiter.is_finished());
    let token = lease.fencing_token();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let next = timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
    assert!(next.fencing_token() > token);
}

/// Another client's entry for the old master expires long before the guard ends.
#[tokio::test]
async fn the_whole_guard_is_told_after_a_crash() {
    let group = Group::start(2).await;
    let other = builder(&group.url()).guard_window(2 * PATIENCE);
    let other = other.connect().await.unwrap();
    let _lease = acquire(&other).await;
    group.watch().await;
    group.0.nodes()[0].kill().await.unwrap();
    drop(other);
    group.replaced(0).await;
    let new = builder(&group.url()).guard_window(10 * PATIENCE);
    let new = new.connect().await.unwrap();
    let fault = left_out(&new).unwrap();
    assert!(
        matches!(fault, Fault::Replaced { remaining } if remaining > 5 * PATIENCE),
        "{fault}"
    );
}

/// The server's process and data show no change, as for an old master that is promoted before it has become a replica.
#[tokio::test]
async fn same_master_under_a_later_epoch_is_guarded() {
    let group = Group::start(1).await;
    let long_window = || builder(&group.url()).guard_window(10 * PATIENCE);
    let running = long_window().connect().await.unwrap();
    assert_eq!(left_out(&running), None);
    let (master, from) = (group.0.nodes()[0].addr(), &group.0.sentinels()[0]);
    let id = tell(from, &["SENTINEL", "MYID"]).await;
    let hello = format!(
        "127.0.0.1,{},{},2,{SERVICE_NAME},127.0.0.1,{},2",
        from.addr().port(),
        id.as_str().unwrap(),
        master.port()
    );
    for sentinel in &group.0.sentinels()[1..] {
        tell(sentinel, &["PUBLISH", "__sentinel__:hello", &hello]).await;
    }
    eventually("the running client leaves the master out", async || {
        matches!(
            left_out(&running),
            Some(Fault::Restarted { .. } | Fault::Replaced { .. })
        )
    })
    .await;
    let new = long_window().connect().await.unwrap();
    assert!(left_out(&new).unwrap().gives_locks_in() > Some(5 * PATIENCE));
    let record = tell(&group.0.nodes()[0], &["GET", "quorlock:#node"]).await;
    assert!(record.as_str().unwrap().ends_with("/2 -"), "{record:?}");
}

#[tokio::test]
async fn direct_master_client_starts_no_guard() {
    let group = Group::start(1).await;
    let master = &group.0.nodes()[0];
    let record = async || tell(master, &["GET", "quorlock:#node"]).await;
    let before = record().await;
    let direct = builder(&master.url()).observe().connect().await.unwrap();
    assert_eq!(left_out(&direct), None);
    let _ = acquire(&builder(&group.url()).connect().await.unwrap())
        .await
        .release()
        .await;
    assert_eq!(record().await, before);
}

#[tokio::test]
async fn locks_need_sentinel_majority_not_seed() {
    let group = Group::start(1).await;
    let [listed, second, _] = group.0.sentinels() else {
        unreachable!()
    };
    let redlock = builder(&group.near_url()).connect().await.unwrap();
    listed.kill().await.unwrap();
    second.stop().unwrap();
    is_down(&redlock, "1 of its 3 sentinels name the master").await;
    let refused = redlock.lock("job").try_acquire().await.unwrap_err();
    assert!(matches!(refused, AcquireError::NoQuorum { .. }), "{refused}");
    second.resume().unwrap();
    assert!(acquire(&redlock).await.is_held());
    listed.restart(Data::Keep).await.unwrap();
}

#[tokio::test]
async fn a_group_is_one_node_among_others() {
    let (group, others) = (Group::start(1).await, Testbed::start(2).await.unwrap());
    let urls = [vec![group.url()], others.urls()].concat();
    let redlock = common::unguarded(&urls)
        .ttl(Duration::from_secs(60))
        .connect()
        .await
        .unwrap();
    others.nodes()[0].kill().await.unwrap();
    let lease = redlock.lock("job").within(PATIENCE).acquire().await.unwrap();
    assert_eq!(common::keys(&group.0.nodes()[0]).await, 1);
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

#[tokio::test]
async fn released_handle_is_not_revived_by_stale_replica() {
    let group = Group::start(2).await;
    let ttl = 10 * PATIENCE;
    let connect = async || {
        builder(&group.url())
            .guard_window(ttl)
            .ttl(ttl)
            .connect()
            .await
            .unwrap()
    };
    let (redlock, replica) = (connect().await, &group.0.nodes()[1]);
    let first = redlock
        .lock("job")
        .acquire()
        .await
        .unwrap()
        .try_detach()
        .unwrap()
        .unwrap();
    let owner = tell(&group.0.nodes()[0], &["GET", "quorlock:job"]).await;
    let _ = redlock.attach(&first).await.unwrap().release().await;
    // A watchdog might look after the fail-over, and find the stale key.
    let second = redlock.lock("job").watchdog(false).acquire().await.unwrap();
    let other = redlock.lock("other").acquire().await.unwrap();
    eventually("the replica has both", async || common::keys(replica).await == 2).await;
    group.fail_over(0).await;
    let stale = ["SET", "quorlock:job", owner.as_str().unwrap(), "PX", "200000"];
    tell(replica, &stale).await;
    eventually("renewals count", async || other.extend().await.is_ok()).await;
    let refused = connect().await.attach(&first).await.unwrap_err();
    assert!(
        second.is_held() && matches!(refused, quorlock::AttachError::NoQuorum { .. }),
        "{refused}"
    );
    let left = tell(replica, &["PTTL", "quorlock:job"]).await.as_int().unwrap();
    assert!(
        left <= 200_000,
        "attempts keep the key alive through the guard: {left}"
    );
}

/// After `SENTINEL RESET`, a sentinel knows no other until it hears of them.
#[tokio::test]
async fn reset_sentinel_is_not_a_majority() {
    let group = Group::start(1).await;
    let running = builder(&group.near_url()).connect().await.unwrap();
    let [first, others @ ..] = group.0.sentinels() else {
        unreachable!()
    };
    for other in others {
        other.kill().await.unwrap();
    }
    tell(first, &["SENTINEL", "SET", SERVICE_NAME, "quorum", "1"]).await;
    tell(first, &["SENTINEL", "RESET", SERVICE_NAME]).await;
    let (new, _) = builder(&group.url())
        .connect_timeout(WINDOW / 6)
        .connect_without_quorum()
        .await
        .unwrap();
    is_down(&new, "and 2 must").await;
    is_down(&running, "and 2 must").await;
}
