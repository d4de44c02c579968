//! `Redlock::lock_all`: several resources, all or nothing.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures_util::future::join_all;
use quorlock::{AcquireError, ConfigError, ExtendError, MAX_RESOURCES, ReleaseOutcome, RunError};

use crate::behaviour::suite::behaviours;
use crate::behaviour::world::World;

behaviours![
    each_resource_is_the_lock_of_its_name,
    one_held_resource_leaves_the_others_free,
    losing_one_lock_loses_the_multi_lock,
    overlapping_multi_locks_exclude_each_other,
];

async fn each_resource_is_the_lock_of_its_name(world: &World) {
    let (a, b) = (&world.resource("a"), &world.resource("b"));
    let redlock = world.redlock().await;
    for count in [0, MAX_RESOURCES + 1] {
        let refused = redlock
            .lock_all((0..count).map(|number| format!("{a}{number}")))
            .acquire()
            .await;
        assert!(matches!(
            refused,
            Err(AcquireError::Config(ConfigError::ResourceCount { .. }))
        ));
    }
    let set = redlock.lock_all([b, a, b]).fencing(true).acquire().await.unwrap();
    assert_eq!((set.leases().len(), set.fencing_token("another")), (2, None));
    assert!(redlock.lock(b).try_acquire().await.unwrap_err().is_held());
    let (handle, ended) = (set.handle(), set.cancellation_token());
    assert_eq!(set.release().await, ReleaseOutcome::Released);
    ended.cancelled().await;
    for name in [a, b] {
        let next = redlock.lock(name).fencing(true).acquire().await.unwrap();
        assert!(next.fencing_token().unwrap() > handle.fencing_token(name).unwrap());
    }
}

async fn one_held_resource_leaves_the_others_free(world: &World) {
    let (free, held) = (&world.resource("free"), &world.resource("held"));
    let holder = world.hold(held, std::time::Duration::from_secs(600)).await;
    let set = world.redlock().await.lock_all([free, held]);
    let refused = set.clone().try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::Held { resource, .. }) if *resource == **held));
    world.gone(free).await;
    let (lease, _) = tokio::join!(set.forever().acquire(), holder.release());
    assert!(lease.unwrap().is_held());
}

async fn losing_one_lock_loses_the_multi_lock(world: &World) {
    let (kept, deleted) = (&world.resource("kept"), &world.resource("deleted"));
    let run = world
        .redlock()
        .await
        .lock_all([kept, deleted])
        .run(async |lease| {
            world.spread(deleted).await;
            world.delete(deleted).await;
            assert!(matches!(lease.extend().await, Err(ExtendError::Lost(_))) && !lease.is_held());
            std::future::pending::<()>().await;
        });
    assert!(matches!(run.await, Err(RunError::Lost(lost)) if *lost.resource == **deleted));
    world.gone(kept).await;
}

async fn overlapping_multi_locks_exclude_each_other(world: &World) {
    let forks = [(); 3].map(|()| (world.resource("fork"), AtomicBool::new(false)));
    let dine = async |seat: usize| {
        let own = [&forks[seat], &forks[(seat + 1) % 3]];
        let set = world
            .redlock()
            .await
            .lock_all(own.map(|(name, _)| name))
            .forever();
        for _ in 0..5 {
            let _lease = set.clone().acquire().await.unwrap();
            assert!(
                own.iter().all(|(_, is_used)| !is_used.swap(true, SeqCst)),
                "two holders"
            );
            world.copies(&own[0].0).await;
            own.iter().for_each(|(_, is_used)| is_used.store(false, SeqCst));
        }
    };
    join_all((0..3).map(dine)).await;
}
