//! Each failure of a node is reported under its own name, and never as "held" (R5).

use std::time::Duration;

use quorlock::node::Fault;
use quorlock::testbed::Testbed;
use quorlock::{AcquireError, LockStatus, Redlock, ReleaseOutcome, Votes};

use crate::behaviour::in_memory::ask;
use crate::behaviour::suite::{behaviours, on_own_nodes};
use crate::behaviour::world::World;
use common::PATIENCE;

behaviours![
    name_colliding_with_data_is_not_held,
    a_collision_on_a_minority_does_not_matter,
    release_of_overwritten_lock_is_a_fault,
];

on_own_nodes![
    out_of_memory_is_reported_and_release_works,
    flushed_script_is_resent,
];

/// Checks that every live node that answered reported this fault, and that at least one did.
fn assert_all(error: &AcquireError, fault: &Fault, world: &World) {
    let AcquireError::NoQuorum { votes, .. } = error else {
        panic!("{error:?}")
    };
    let named = count(votes, fault);
    assert!(named >= 1, "{error}");
    for vote in votes.iter().take(world.live().len()) {
        assert!(
            vote.answer.is_none() || vote.answer == Some(Err(fault.clone())),
            "{error}"
        );
    }
    assert!(error.to_string().contains(&fault.to_string()), "{error}");
}

fn count(votes: &Votes, fault: &Fault) -> usize {
    votes
        .iter()
        .filter(|vote| vote.answer == Some(Err(fault.clone())))
        .count()
}

/// Longer than any test.
const TTL: Duration = Duration::from_secs(3_600);

/// Checks that the clean-up ends before the TTL: a node whose key holds other data is not asked again. Worlds with missing nodes
/// are not checked, because the clean-up asks these until the TTL has passed.
async fn nothing_is_left(redlock: &Redlock, world: &World) {
    if world.all_live() {
        redlock.shutdown_within(Duration::MAX).await;
    }
}

async fn name_colliding_with_data_is_not_held(world: &World) {
    let redlock = world.redlock().await;
    let resource = world.resource("list");
    world.tell::<i64>("RPUSH", &resource, &["data"]).await;
    for fencing in [true, false] {
        let request = redlock.lock(resource.as_str()).fencing(fencing);
        let request = request.ttl(TTL).node_budget(PATIENCE);
        let error = request.try_acquire().await.unwrap_err();
        assert_all(&error, &Fault::WrongType, world);
        assert!(error.to_string().contains("WRONGTYPE"), "{error}");
    }
    nothing_is_left(&redlock, world).await;
    assert!(
        world
            .tell::<i64>("LLEN", &resource, &[])
            .await
            .iter()
            .all(|length| *length == 1)
    );
}

/// Some libraries keep a lock as a hash. The mock has no hashes, so this test runs in no world.
#[tokio::test]
async fn hash_with_expiry_counts_as_held() {
    let testbed = Testbed::start(1).await.unwrap();
    let (node, key) = (&testbed.nodes()[0], "quorlock:job");
    let redlock = common::connect(&testbed).await;
    let lock = redlock.lock("job").ttl(TTL);
    let lease = lock.clone().acquire().await.unwrap();
    node.command(&["DEL", key]).await.unwrap();
    node.command(&["HSET", key, "client:1", "1"]).await.unwrap();
    node.command(&["EXPIRE", key, "3600"]).await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::AlreadyGone);
    for request in [lock.clone(), lock.shared(), redlock.semaphore("job", 2)] {
        let error = request.try_acquire().await.unwrap_err();
        assert!(matches!(error, AcquireError::Held { .. }), "{error}");
    }
    let inspection = redlock.inspect("job").await.unwrap();
    assert_eq!(
        (inspection.status, inspection.leaks(false)),
        (LockStatus::Held, vec![])
    );
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!(node.command(&["HLEN", key]).await.unwrap().as_int(), Some(1));
}

async fn a_collision_on_a_minority_does_not_matter(world: &World) {
    let resource = world.resource("list");
    let key = |url: &String| world.key(url, &resource);
    let others = &world.live()[world.quorum()..];
    for url in others {
        let _: i64 = ask(url, &[b"RPUSH", key(url).as_bytes(), b"data"]).await.unwrap();
    }
    let redlock = world.redlock().await;
    for fencing in [true, false] {
        let request = redlock.lock(resource.as_str()).fencing(fencing);
        let request = request.ttl(TTL).node_budget(PATIENCE);
        let lease = request.acquire().await.unwrap();
        assert!(lease.extend().await.is_ok());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
    nothing_is_left(&redlock, world).await;
    for url in others {
        let length: i64 = ask(url, &[b"LLEN", key(url).as_bytes()]).await.unwrap();
        assert_eq!(length, 1);
    }
}

async fn everywhere(world: &World, args: &[&[u8]]) {
    for url in world.live() {
        let _: redis::Value = ask(url, args).await.unwrap();
    }
}

async fn out_of_memory_is_reported_and_release_works(world: &World) {
    let redlock = world.redlock().await;
    let lease = redlock.lock(world.resource("held")).acquire().await.unwrap();
    everywhere(world, &[b"CONFIG", b"SET", b"maxmemory", b"1"]).await;
    let error = redlock
        .lock(world.resource("job"))
        .try_acquire()
        .await
        .unwrap_err();
    assert_all(&error, &Fault::OutOfMemory, world);
    assert!(lease.extend().await.is_ok());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

async fn flushed_script_is_resent(world: &World) {
    let redlock = world.redlock().await;
    let resource = world.resource("job");
    for _ in 0..2 {
        everywhere(world, &[b"SCRIPT", b"FLUSH"]).await;
        let lease = redlock
            .lock(resource.as_str())
            .ttl(Duration::from_secs(30))
            .acquire()
            .await
            .unwrap();
        // Acquire returns at a quorum, so the other nodes may not have the key yet.
        assert!(world.copies(&resource).await >= world.quorum());
        everywhere(world, &[b"SCRIPT", b"FLUSH"]).await;
        assert!(lease.extend().await.is_ok());
        everywhere(world, &[b"SCRIPT", b"FLUSH"]).await;
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        world.gone(&resource).await;
    }
}

/// The release reports WRONGTYPE (R5).
async fn release_of_overwritten_lock_is_a_fault(world: &World) {
    let redlock = world.redlock().await;
    let resource = world.resource("overwritten");
    let request = redlock.lock(resource.as_str()).ttl(TTL).node_budget(PATIENCE);
    // A renewal between the deletion and the new data would end the lease.
    let lease = request.watchdog(false).acquire().await.unwrap();
    world.spread(&resource).await;
    world.delete(&resource).await;
    world.tell::<i64>("RPUSH", &resource, &["data"]).await;
    match lease.release().await {
        ReleaseOutcome::Uncertain(votes) => {
            assert!(
                votes.no() == 0 && count(&votes, &Fault::WrongType) >= 1,
                "{votes}"
            );
        }
        other => panic!("{other:?}"),
    }
    world.delete(&resource).await;
    nothing_is_left(&redlock, world).await;
}
