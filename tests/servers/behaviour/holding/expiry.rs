//! A lease ends at its deadline, unless it is renewed.

use std::time::{Duration, Instant};

use quorlock::{AcquireError, LossReason, ReleaseOutcome};
use tokio::time::{sleep, timeout};

use crate::behaviour::suite::behaviours;
use crate::behaviour::world::{RENEWED, SHORT, World, short};

behaviours![
    unrenewed_lease_is_lost_exactly_at_deadline,
    an_expired_lock_is_free_for_others,
    watchdog_keeps_lease_beyond_three_ttls,
    a_watchdog_notices_that_the_keys_are_gone,
    max_hold_ends_lease_despite_watchdog,
    max_hold_may_be_shorter_than_the_ttl,
    cancellation_token_fires_when_lease_ends,
];

async fn unrenewed_lease_is_lost_exactly_at_deadline(world: &World) {
    let request = short(world.lock("job").await).watchdog(false);
    let lease = request.acquire().await.unwrap();
    let deadline = lease.deadline();
    let mut announced = std::pin::pin!(lease.lost());
    loop {
        let before = Instant::now();
        let held = lease.is_held();
        let after = Instant::now();
        assert!(
            if held {
                before < deadline
            } else {
                after >= deadline
            },
            "is_held() was {held} on the wrong side of the deadline"
        );
        if !held {
            break;
        }
        if let Ok(lost) = timeout(Duration::from_millis(1), announced.as_mut()).await {
            assert!(
                Instant::now() >= deadline,
                "the loss was announced before the deadline"
            );
            assert_eq!(lost.reason, LossReason::Expired { last_failure: None });
            assert!(!lease.is_held());
            assert_eq!(lease.remaining(), Duration::ZERO);
            return;
        }
    }
    let lost = announced.await;
    assert_eq!(lost.reason, LossReason::Expired { last_failure: None });
}

async fn cancellation_token_fires_when_lease_ends(world: &World) {
    let short_lived = short(world.lock("job").await).watchdog(false);
    let lost = short_lived.acquire().await.unwrap();
    let token = lost.cancellation_token();
    assert!(!token.is_cancelled());
    token.cancelled().await;
    assert!(!lost.is_held());

    let released = world.lock("another").await.acquire().await.unwrap();
    let token = released.cancellation_token();
    tokio::task::yield_now().await;
    assert!(!token.is_cancelled());
    let _ = released.release().await;
    token.cancelled().await;
}

async fn an_expired_lock_is_free_for_others(world: &World) {
    let resource = world.resource("job");
    let other = world.redlock().await.lock(resource.as_str()).forever();
    let request = short(world.redlock().await.lock(resource.as_str()));
    let lease = request.watchdog(false).acquire().await.unwrap();
    let next = other.acquire().await.unwrap();
    assert!(!lease.is_held(), "two leases are held at once");
    drop(lease);
    assert!(next.is_held());
    assert_eq!(next.release().await, ReleaseOutcome::Released);
}

async fn watchdog_keeps_lease_beyond_three_ttls(world: &World) {
    let ttl = RENEWED;
    let other = world.redlock().await;
    let resource = world.resource("job");
    let lease = world
        .redlock()
        .await
        .lock(resource.as_str())
        .ttl(ttl)
        .node_budget(ttl / 2)
        .acquire()
        .await
        .unwrap();
    let first_deadline = lease.deadline();
    tokio::select! {
        lost = lease.lost() => panic!("{lost}"),
        () = sleep(ttl * 13 / 4) => {}
    }
    assert!(lease.is_held() && lease.deadline() > first_deadline + 2 * ttl);
    let refused = other.lock(resource.as_str()).try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::Held { .. })), "{refused:?}");
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    world.gone(&resource).await;
}

async fn a_watchdog_notices_that_the_keys_are_gone(world: &World) {
    let resource = world.resource("job");
    // The watchdog renews after a third of the TTL.
    let ttl = Duration::from_secs(6);
    let lease = world
        .redlock()
        .await
        .lock(resource.as_str())
        .ttl(ttl)
        .node_budget(ttl / 2)
        .acquire()
        .await
        .unwrap();
    world.spread(&resource).await;
    world.delete(&resource).await;
    let lost = lease.lost().await;
    assert!(matches!(lost.reason, LossReason::Gone(_)), "{lost}");
    assert!(
        Instant::now() < lease.deadline(),
        "the loss was not announced before the deadline"
    );
    assert!(!lease.is_held());
    assert_eq!(world.copies(&resource).await, 0);
}

async fn max_hold_ends_lease_despite_watchdog(world: &World) {
    let resource = world.resource("job");
    let most = RENEWED * 3 / 2;
    let before = Instant::now();
    let request = short(world.redlock().await.lock(resource.as_str()));
    let lease = request.ttl(RENEWED).max_hold(most).acquire().await.unwrap();
    let acquired = Instant::now();
    let lost = lease.lost().await;
    assert_eq!(lost.reason, LossReason::MaxHold);
    assert!(before.elapsed() >= most);
    assert!(lease.deadline() <= acquired + most);
    world.gone(&resource).await;
}

async fn max_hold_may_be_shorter_than_the_ttl(world: &World) {
    let resource = world.resource("job");
    let lease = world
        .redlock()
        .await
        .lock(resource.as_str())
        .ttl(Duration::from_secs(30))
        .max_hold(SHORT)
        .acquire()
        .await
        .unwrap();
    assert!(lease.remaining() <= SHORT);
    assert_eq!(lease.lost().await.reason, LossReason::MaxHold);
    // The key does not stay for the rest of its TTL.
    world.gone(&resource).await;
}
