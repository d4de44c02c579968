//! A release deletes this lease's keys only, and reports what it found.

use std::time::Duration;

use futures_util::poll;
use quorlock::{AcquireError, ReleaseOutcome};
use tokio::time::timeout;

use crate::behaviour::suite::behaviours;
use crate::behaviour::world::{SHORT, World, short};

/// Longer than any test.
const LONG: Duration = Duration::from_secs(3_600);

behaviours![
    release_of_deleted_key_is_already_gone,
    release_after_takeover_keeps_new_key,
    a_minority_without_the_key_does_not_matter,
    a_release_is_not_a_loss,
    a_release_goes_on_when_nobody_waits_for_it,
    shutdown_awaits_cleanup_then_refuses_locks,
    shutdown_does_not_wait_for_unpolled_futures,
];

async fn release_of_deleted_key_is_already_gone(world: &World) {
    let resource = world.resource("job");
    let lease = world.hold(&resource, LONG).await;
    world.delete(&resource).await;
    assert_eq!(lease.release().await, ReleaseOutcome::AlreadyGone);
    assert_eq!(world.copies(&resource).await, 0);
}

async fn release_after_takeover_keeps_new_key(world: &World) {
    let (resource, other) = (world.resource("job"), world.resource("job"));
    let (first, second) = (world.redlock().await, world.redlock().await);
    let mut leases = Vec::new();
    for (redlock, name) in [(&first, &resource), (&second, &other)] {
        let request = redlock.lock(name.as_str()).ttl(world.ttl());
        let request = request.node_budget(world.generous_timeout());
        let lease = request.watchdog(false).acquire().await.unwrap();
        world.spread(name).await;
        world
            .tell::<String>("SET", name, &["stranger", "PX", "60000"])
            .await;
        leases.push(lease);
    }
    drop(leases.pop());
    let released = leases.pop().unwrap();
    assert_eq!(released.release().await, ReleaseOutcome::AlreadyGone);
    first.shutdown_within(Duration::MAX).await;
    second.shutdown_within(Duration::MAX).await;
    for name in [&resource, &other] {
        for value in world.values(name).await {
            assert_eq!(value.as_deref(), Some("stranger"));
        }
    }
}

async fn a_minority_without_the_key_does_not_matter(world: &World) {
    let resource = world.resource("job");
    let lease = world.hold(&resource, LONG).await;
    let key = |url: &String| world.key(url, &resource);
    for url in &world.live()[world.quorum()..] {
        let _: i64 = crate::behaviour::in_memory::ask(url, &[b"DEL", key(url).as_bytes()])
            .await
            .unwrap();
    }
    assert!(lease.extend().await.is_ok());
    let second = world.redlock().await.lock(resource.as_str()).try_acquire().await;
    assert!(matches!(second, Err(AcquireError::Held { .. })), "{second:?}");
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    world.gone(&resource).await;
}

async fn a_release_is_not_a_loss(world: &World) {
    let redlock = world.redlock().await;
    let lock = |what| short(redlock.lock(world.resource(what))).acquire();
    let released = lock("released").await.unwrap();
    let first = released.handle();
    let _ = released.release().await;
    let second = lock("dropped").await.unwrap().handle();
    let announced = async {
        tokio::select! { lost = first.lost() => lost, lost = second.lost() => lost }
    };
    assert!(
        timeout(SHORT, announced).await.is_err(),
        "a release was announced as a loss"
    );
    for handle in [first, second] {
        assert!(!handle.is_held());
        assert_eq!(handle.remaining(), Duration::ZERO);
        let extension = handle.extend().await;
        assert!(matches!(extension, Err(quorlock::ExtendError::Released)));
    }
}

async fn a_release_goes_on_when_nobody_waits_for_it(world: &World) {
    let resource = world.resource("job");
    let lease = world.hold(&resource, LONG).await;
    // One poll sends the deletions. Then the release is dropped.
    let _ = timeout(Duration::ZERO, lease.release()).await;
    world.gone(&resource).await;
}

async fn shutdown_awaits_cleanup_then_refuses_locks(world: &World) {
    let redlock = world.redlock().await;
    let resources: Vec<String> = (0..5).map(|_| world.resource("job")).collect();
    for resource in &resources {
        let lease = redlock
            .lock(resource.as_str())
            .ttl(world.ttl())
            .node_budget(world.generous_timeout())
            .acquire()
            .await
            .unwrap();
        drop(lease);
    }
    redlock.shutdown_within(Duration::MAX).await;
    for resource in &resources {
        assert_eq!(world.copies(resource).await, 0);
    }
    let refused = redlock.lock(world.resource("job")).acquire().await;
    assert!(matches!(refused, Err(AcquireError::ShutDown)), "{refused:?}");
}

/// `select!` on `&mut future` may leave such a future behind.
async fn shutdown_does_not_wait_for_unpolled_futures(world: &World) {
    let redlock = world.redlock().await;
    let lock = |resource: &str| {
        let lock = redlock.lock(resource).ttl(world.ttl());
        Box::pin(lock.node_budget(world.generous_timeout()).acquire())
    };
    let untouched = lock(&world.resource("job"));
    // One poll sends the requests. Where other threads read the answers, it may already return the lease.
    let (resource, acquiring) = common::set_up("the acquire is still under way", async || {
        let resource = world.resource("job");
        let mut acquiring = lock(&resource);
        poll!(&mut acquiring)
            .is_pending()
            .then_some((resource, acquiring))
    })
    .await;
    world.spread(&resource).await;
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!(world.copies(&resource).await, 0);
    for kept in [acquiring.await, untouched.await] {
        assert!(matches!(kept, Err(AcquireError::ShutDown)), "{kept:?}");
    }
}
