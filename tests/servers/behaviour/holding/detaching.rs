//! Leases that outlive a process: another one goes on with them.

use std::time::{Duration, Instant};

use quorlock::testbed::Testbed;
use quorlock::{AttachError, DetachedLease, ExtendError, LossReason, ReleaseOutcome};

use crate::behaviour::in_memory::ask;
use crate::behaviour::suite::{behaviours, in_one_world};
use crate::behaviour::world::World;
use common::polled::polled;
use common::{acquire_on_all, connect};

behaviours![
    another_client_attaches_detached_lease,
    a_detached_lease_is_released_by_another_client,
    a_detached_lease_that_was_lost_is_not_attached,
    a_dropped_attach_deletes_nothing,
    a_lease_that_has_ended_cannot_be_detached,
    attach_repairs_nodes_missing_the_key,
];

in_one_world![
    a_detached_lease_keeps_its_maximum,
    unissued_token_is_rejected_and_raises_no_counter,
    a_lease_whose_counters_are_gone_is_attached,
    detached_release_ignores_wrong_token_and_ttl,
    an_observer_attaches_nothing,
    a_handle_may_be_followed_by_a_line_end,
    an_old_handles_name_may_end_in_a_line_end,
    a_handle_with_a_line_end_means_the_same_after_display,
];

/// Acquires a lock with a client of its own, which then ends.
async fn detached(world: &World, resource: &str) -> DetachedLease {
    detached_for(world, resource, world.ttl()).await
}

async fn detached_for(world: &World, resource: &str, ttl: Duration) -> DetachedLease {
    let redlock = world.redlock().await;
    let lock = redlock
        .lock(resource)
        .ttl(ttl)
        .node_budget(world.generous_timeout().min(ttl * 3 / 4));
    let lease = lock.acquire().await.unwrap();
    world.spread(resource).await;
    let detached = lease.try_detach().unwrap().unwrap();
    redlock.shutdown_within(Duration::MAX).await;
    drop(redlock);
    assert_eq!(world.copies(resource).await, world.live().len());
    // As it is handed to another process.
    detached.to_string().parse().unwrap()
}

async fn another_client_attaches_detached_lease(world: &World) {
    let resource = world.resource("job");
    let detached = detached(world, &resource).await;
    world.tell::<i64>("PEXPIRE", &resource, &["9000"]).await;
    let other = world.redlock().await;
    let lease = other.attach(&detached).await.unwrap();
    assert_eq!((lease.resource(), lease.owner()), (&*resource, detached.owner()));
    assert_eq!(lease.fencing_token(), detached.fencing_token());
    assert!(lease.remaining() <= world.ttl() && lease.is_held());
    assert_eq!(
        lease.votes().yes() + lease.votes().faults() + lease.votes().outstanding(),
        world.nodes()
    );
    lease.extend().await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    world.gone(&resource).await;
    // Counters agree, so the next token is larger on whichever quorum it is counted.
    let next = other.lock(&resource).ttl(world.ttl()).acquire().await.unwrap();
    world.assert_token_rises(detached.fencing_token(), next.fencing_token());
    let _ = next.release().await;
}

async fn a_detached_lease_is_released_by_another_client(world: &World) {
    let resource = world.resource("job");
    let detached = detached(world, &resource).await;
    let other = world.redlock().await;
    assert_eq!(
        other.release_detached(&detached).await.unwrap(),
        ReleaseOutcome::Released
    );
    world.gone(&resource).await;
    assert_eq!(
        other.release_detached(&detached).await.unwrap(),
        ReleaseOutcome::AlreadyGone
    );
}

async fn a_detached_lease_that_was_lost_is_not_attached(world: &World) {
    let resource = world.resource("job");
    let detached = detached(world, &resource).await;
    world.delete(&resource).await;
    let other = world.redlock().await;
    let holder = other.lock(&resource).ttl(world.ttl()).acquire().await.unwrap();
    world.spread(&resource).await;
    let error = other.attach(&detached).await.unwrap_err();
    let AttachError::Lost(lost) = &error else {
        panic!("{error}")
    };
    assert!(matches!(lost.reason, LossReason::Gone(_)), "{error}");
    assert_eq!(
        world.copies(&resource).await,
        world.live().len(),
        "the other holder's keys stay"
    );
    let _ = holder.release().await;
}

/// Dropped at any of its polls, until it is done.
async fn a_dropped_attach_deletes_nothing(world: &World) {
    let resource = world.resource("job");
    // The shutdown tries to reach missing nodes until the TTL has passed.
    let detached = detached_for(world, &resource, world.ttl() / 3).await;
    let other = world.redlock().await;
    for polls in 1.. {
        let attached = polled(other.attach(&detached), polls).await;
        let Some(attached) = attached else { continue };
        let lease = attached.unwrap();
        assert_eq!(world.copies(&resource).await, world.live().len());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        break;
    }
    other.shutdown_within(Duration::MAX).await;
    world.gone(&resource).await;
}

async fn a_lease_that_has_ended_cannot_be_detached(world: &World) {
    let resource = world.resource("job");
    let lease = world.hold(&resource, Duration::from_secs(30)).await;
    world.delete(&resource).await;
    assert!(matches!(lease.extend().await, Err(ExtendError::Lost(_))));
    assert_eq!(lease.try_detach().unwrap(), None);
}

/// Deletes the key on as many nodes as the lease survives.
async fn lose_a_minority(world: &World, resource: &str) {
    let key = |url: &String| world.key(url, resource);
    for url in &world.live()[world.quorum()..] {
        let _: i64 = ask(url, &[b"DEL", key(url).as_bytes()]).await.unwrap();
    }
}

/// Returns the lease with another number in its handle: the token is part 1, the TTL part 2.
fn mistyped(detached: &DetachedLease, part: usize, number: u64) -> DetachedLease {
    let mut parts: Vec<String> = detached.to_string().split(':').map(str::to_owned).collect();
    parts[part] = number.to_string();
    parts.join(":").parse().unwrap()
}

async fn attach_repairs_nodes_missing_the_key(world: &World) {
    let resource = world.resource("job");
    let detached = detached(world, &resource).await;
    lose_a_minority(world, &resource).await;
    let other = world.redlock().await;
    let again = other.attach(&detached).await.unwrap().try_detach().unwrap();
    assert_eq!(again, Some(detached));
    assert_eq!(world.copies(&resource).await, world.live().len());
    world.delete(&resource).await;
}

async fn a_detached_lease_keeps_its_maximum(world: &World) {
    let resource = world.resource("job");
    let began = Instant::now();
    let other = world.redlock().await;
    // A client's estimate of the nodes' clocks errs by up to half of a round trip, such as these.
    let error = began.elapsed() / 2;
    let most = error + Duration::from_secs(6);
    let lock = world.redlock().await.lock(&resource).max_hold(most);
    let handle = lock
        .acquire()
        .await
        .unwrap()
        .try_detach()
        .unwrap()
        .unwrap()
        .to_string();
    tokio::time::sleep(error).await;
    let lease = other.attach(&handle.parse().unwrap()).await.unwrap();
    assert!(lease.remaining() <= most, "{lease:?}");
    let again = lease.try_detach().unwrap().unwrap();
    tokio::time::sleep(most).await;
    for detached in [&handle.parse().unwrap(), &again] {
        let error = other.attach(detached).await.unwrap_err();
        assert!(
            matches!(&error, AttachError::Lost(lost) if lost.reason == LossReason::MaxHold),
            "{error}"
        );
    }
    assert_eq!(
        other.release_detached(&again).await.unwrap(),
        ReleaseOutcome::Released
    );
}

async fn unissued_token_is_rejected_and_raises_no_counter(world: &World) {
    let resource = world.resource_with_own_counter("job").await;
    // Only a counter key bounds the token exactly. A cell does so for a few seconds, which a busy machine may use up.
    world
        .tell::<()>("SET", &format!("{resource}#fence"), &["1"])
        .await;
    let detached = detached(world, &resource).await;
    lose_a_minority(world, &resource).await;
    let (other, counters) = (world.redlock().await, world.counters(&resource).await);
    let highest = counters.iter().flatten().max().unwrap();
    for token in [highest + 1, highest + 1_000_000_000_000_000] {
        let error = other.attach(&mistyped(&detached, 1, token)).await.unwrap_err();
        assert!(matches!(error, AttachError::NotIssued { .. }), "{error}");
        assert_eq!(world.counters(&resource).await, counters);
        assert_eq!(world.copies(&resource).await, world.quorum());
    }
    world.delete(&resource).await;
}

/// A lease may be extended for longer than counters are retained.
async fn a_lease_whose_counters_are_gone_is_attached(world: &World) {
    let resource = world.resource_with_own_counter("job").await;
    let detached = detached(world, &resource).await;
    world.lose(&resource, u32::MAX).await;
    let other = world.redlock().await;
    let an_hour_ahead = detached.fencing_token().unwrap().get() + 3_600_000_000;
    let error = other
        .attach(&mistyped(&detached, 1, an_hour_ahead))
        .await
        .unwrap_err();
    assert!(matches!(error, AttachError::NotIssued { .. }), "{error}");
    let lease = other.attach(&detached).await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

async fn detached_release_ignores_wrong_token_and_ttl(world: &World) {
    let other = world.redlock().await;
    for (part, number) in [(1, 8_000_000_000_000_000), (2, 0), (2, u64::MAX)] {
        let resource = world.resource_with_own_counter("job").await;
        let wrong = mistyped(&detached(world, &resource).await, part, number);
        let counters = world.counters(&resource).await;
        assert_eq!(other.release_detached(&wrong).await, Ok(ReleaseOutcome::Released));
        world.gone(&resource).await;
        assert_eq!(world.counters(&resource).await, counters);
    }
}

async fn an_observer_attaches_nothing(world: &World) {
    let resource = world.resource("job");
    let detached = detached(world, &resource).await;
    let observer = world.connect(world.builder().observe()).await;
    let error = observer.attach(&detached).await.unwrap_err();
    assert!(matches!(error, AttachError::Observer), "{error}");
    assert_eq!(
        observer.release_detached(&detached).await,
        Ok(ReleaseOutcome::Released)
    );
}

#[tokio::test]
async fn hung_node_does_not_delay_attach() {
    let testbed = Testbed::start(3).await.unwrap();
    let detached = acquire_on_all(&connect(&testbed).await, "job")
        .await
        .try_detach()
        .unwrap()
        .unwrap();
    let request_timeout = detached.ttl() / 2;
    let other = common::unguarded(testbed.urls())
        .node_budget(request_timeout)
        .connect()
        .await
        .unwrap();
    common::all_up(&other).await;
    testbed.nodes()[0].stop().unwrap();
    let began = Instant::now();
    let _lease = other.attach(&detached).await.unwrap();
    assert!(began.elapsed() < request_timeout / 3, "{:?}", began.elapsed());
}

async fn a_handle_may_be_followed_by_a_line_end(world: &World) {
    let redlock = world.redlock().await;
    for (name, line_end) in [
        ("a", "\n"),
        ("b", "\r\n"),
        ("c ", "\r"),
        ("d\n", "\r\n"),
        ("e\n", ""),
    ] {
        let resource = world.resource(name);
        let line = format!("{}{line_end}", detached(world, &resource).await);
        let handle: DetachedLease = line.parse().unwrap();
        let attached = redlock.attach(&handle).await.unwrap();
        assert_eq!(attached.try_detach().unwrap().unwrap().resource(), resource);
        assert_eq!(
            redlock.release_detached(&handle).await,
            Ok(ReleaseOutcome::Released)
        );
        world.gone(&resource).await;
        assert_eq!(
            redlock.release_detached(&handle).await,
            Ok(ReleaseOutcome::AlreadyGone)
        );
    }
}

async fn a_handle_with_a_line_end_means_the_same_after_display(world: &World) {
    let redlock = world.redlock().await;
    let read_from_file: fn(String) -> String = |handle| handle + "\r\n";
    let written_by_0_2_2 = |handle: String| handle.replace("v4:", "").replace("%0A", "\n");
    for (name, to_text) in [
        ("a", read_from_file),
        ("b\n", read_from_file),
        ("c\n", written_by_0_2_2),
    ] {
        let resource = world.resource(name);
        let text = to_text(detached(world, &resource).await.to_string());
        let passed_on = text.parse::<DetachedLease>().unwrap().to_string();
        assert_eq!(
            redlock.release_detached(&passed_on.parse().unwrap()).await,
            Ok(ReleaseOutcome::Released),
            "{text:?} became {passed_on:?}"
        );
        world.gone(&resource).await;
    }
}

async fn an_old_handles_name_may_end_in_a_line_end(world: &World) {
    let resource = world.resource("job\n");
    let encoded = detached(world, &resource).await;
    let raw = encoded.to_string().replace("v4:", "").replace("%0A", "\n");
    let handle: DetachedLease = raw.parse().unwrap();
    assert_eq!(handle, encoded);
    let redlock = world.redlock().await;
    let attached = redlock.attach(&handle).await.unwrap();
    assert_eq!(attached.try_detach().unwrap().unwrap().resource(), resource);
    assert_eq!(
        redlock.release_detached(&handle).await,
        Ok(ReleaseOutcome::Released)
    );
    world.gone(&resource).await;
}
