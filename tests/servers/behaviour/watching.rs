//! Waiting for a lock's release without taking the lock, and waiting with a head start.

use std::pin::pin;
use std::time::Duration;

use quorlock::{Redlock, WaitError, WaitOutcome};

use crate::behaviour::suite::behaviours;
use crate::behaviour::world::{World, short};
use common::{PATIENCE, eventually};

behaviours![
    watcher_tells_free_from_held,
    release_and_expiry_end_the_wait,
    urgent_task_goes_before_a_hundred,
];

async fn test(redlock: &Redlock, resource: &str) -> Result<WaitOutcome, WaitError> {
    redlock
        .lock(resource)
        .within(Duration::ZERO)
        .wait_for_release()
        .await
}

/// Tests the lock until a quorum answers: on a busy machine, a node may be silent for too long.
async fn is_held(redlock: &Redlock, resource: &str) -> bool {
    loop {
        match test(redlock, resource).await {
            Err(WaitError::NoQuorum { .. }) => {}
            outcome => return outcome.is_err_and(|error| error.is_held()),
        }
    }
}

async fn watcher_tells_free_from_held(world: &World) {
    let (resource, redlock) = (world.resource("cache"), world.redlock().await);
    let request = redlock.lock(&resource).within(PATIENCE);
    assert_eq!(request.wait_for_release().await.unwrap(), WaitOutcome::Free);
    assert_eq!(world.copies(&resource).await, 0);
    let lease = world.hold(&resource, world.ttl()).await;
    assert!(is_held(&redlock, &resource).await);
    let _ = lease.release().await;
    assert!(!is_held(&redlock, &resource).await);
}

async fn release_and_expiry_end_the_wait(world: &World) {
    let (resource, redlock) = (world.resource("cache"), world.redlock().await);
    let request = redlock.lock(&resource).forever();
    let lease = world.hold(&resource, world.ttl()).await;
    let mut waiting = pin!(request.clone().wait_for_release());
    tokio::select! {
        biased;
        outcome = &mut waiting => panic!("{outcome:?}"),
        is_held = is_held(&redlock, &resource) => assert!(is_held),
    }
    let _ = lease.release().await;
    let outcome = tokio::time::timeout(PATIENCE / 2, waiting).await;
    assert_eq!(outcome.unwrap().unwrap(), WaitOutcome::Free);

    let lease = short(redlock.lock(&resource)).watchdog(false).await.unwrap();
    assert_eq!(request.wait_for_release().await.unwrap(), WaitOutcome::Free);
    assert!(lease.remaining().is_zero());
}

async fn urgent_task_goes_before_a_hundred(world: &World) {
    let (resource, redlock) = (world.resource("job"), world.redlock().await);
    let request = redlock.lock(&resource).ttl(world.ttl()).forever();
    let holder = world.hold(&resource, world.ttl()).await;
    let has_first_waiter = async |has_head_start: bool| {
        let lock = redlock.inspect(&resource).await.unwrap();
        lock.waiters
            .first()
            .is_some_and(|waiter| waiter.has_head_start == has_head_start)
    };
    let others = Vec::from_iter((0..100).map(|_| tokio::spawn(request.clone().acquire())));
    eventually("the client waits", async || has_first_waiter(false).await).await;
    let urgent = tokio::spawn(request.head_start(Duration::from_secs(3_600)).acquire());
    eventually("the urgent task is first", async || has_first_waiter(true).await).await;
    assert!(holder.is_held() && !urgent.is_finished());

    let _ = holder.release().await;
    let _lease = urgent.await.unwrap().unwrap();
    for other in others {
        assert!(!other.is_finished());
        other.abort();
    }
}
