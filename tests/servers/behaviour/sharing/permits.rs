//! Semaphores.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::{AcquireError, ConfigError, MAX_PERMITS};
use tokio::time::sleep;

use super::{joined, left};
use crate::behaviour::suite::{behaviours, in_one_world};
use crate::behaviour::world::{World, short};

behaviours![
    permits_are_exclusive_and_reused,
    tasks_of_two_clients_never_exceed_the_permits,
    a_dead_holders_permit_passes_on,
];

in_one_world![
    a_name_is_a_lock_or_a_semaphore,
    wrong_limits_send_nothing,
    largest_of_different_limits_applies,
    a_scope_has_one_permit,
];

async fn permits_are_exclusive_and_reused(world: &World) {
    let (name, one, other) = (
        &world.resource("exports"),
        world.redlock().await,
        world.redlock().await,
    );
    let mut leases = Vec::new();
    for redlock in [&one, &other, &one, &other] {
        leases.push(joined(world, redlock.semaphore(name, 4)).await);
    }
    assert!(
        leases
            .iter()
            .map(|lease| lease.permit().unwrap())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .eq(0..4)
    );
    for pair in leases.windows(2) {
        world.assert_token_rises(pair[0].fencing_token(), pair[1].fencing_token());
    }
    let refusal = one.semaphore(name, 4).try_acquire().await.unwrap_err();
    assert!(
        refusal.is_held() && refusal.to_string().contains("no permit is free"),
        "{refusal}"
    );
    let freed = leases[0].permit();
    left(world, leases.remove(0)).await;
    let found = world
        .redlock()
        .await
        .semaphore(name, 4)
        .try_acquire()
        .await
        .unwrap();
    assert_eq!(found.permit(), freed);
    drop((leases, found));
    world.gone(name).await;
}

async fn tasks_of_two_clients_never_exceed_the_permits(world: &World) {
    let (name, clients) = (
        &world.resource("exports"),
        [world.redlock().await, world.redlock().await],
    );
    // The last lease of each permit.
    let last = Mutex::new([const { None::<quorlock::LeaseHandle> }; 3]);
    let task = async |number: usize| {
        for _ in 0..3 {
            let request = clients[number % 2].semaphore(name, 3).ttl(world.ttl());
            let lease = request.forever().acquire().await.unwrap();
            let before = last.lock().unwrap()[lease.permit().unwrap()].replace(lease.handle());
            if let Some(before) = before {
                assert!(!before.is_held(), "two holders of {:?}", lease.permit());
                world.assert_token_rises(before.fencing_token(), lease.fencing_token());
            }
            sleep(Duration::from_millis(2)).await;
            let _ = lease.release().await;
        }
    };
    join_all((0..8).map(task)).await;
    world.gone(name).await;
}

async fn a_dead_holders_permit_passes_on(world: &World) {
    let (name, redlock) = (&world.resource("exports"), world.redlock().await);
    let living = joined(world, redlock.semaphore(name, 2)).await;
    let dead = short(redlock.semaphore(name, 2))
        .watchdog(false)
        .acquire()
        .await
        .unwrap();
    let (permit, deadline) = (dead.permit(), dead.deadline());
    dead.try_detach().unwrap();
    let next = joined(world, world.redlock().await.semaphore(name, 2)).await;
    assert!(std::time::Instant::now() >= deadline);
    assert!(next.permit() == permit || !living.is_held());
    drop((living, next));
    world.gone(name).await;
}

async fn a_name_is_a_lock_or_a_semaphore(world: &World) {
    let (name, redlock) = (&world.resource("exports"), world.redlock().await);
    let (writer, reader, permit) = (
        redlock.lock(name),
        redlock.lock(name).shared(),
        redlock.semaphore(name, 2),
    );
    for (held, wanted) in [
        (&permit, &writer),
        (&permit, &reader),
        (&writer, &permit),
        (&reader, &permit),
    ] {
        // A renewal would change the values.
        let unchanging = held.clone().watchdog(false).ttl(Duration::from_secs(600));
        let lease = joined(world, unchanging).await;
        let before = world.values(name).await;
        let error = wanted.clone().forever().acquire().await.unwrap_err();
        let AcquireError::OtherKind { is_semaphore, .. } = error else {
            panic!("{error}");
        };
        assert_eq!(
            (is_semaphore, error.is_retryable()),
            (lease.permit().is_some(), false)
        );
        assert_eq!(world.values(name).await, before);
        left(world, lease).await;
    }
}

async fn wrong_limits_send_nothing(world: &World) {
    let (name, redlock) = (
        &world.resource_with_own_counter("exports").await,
        world.redlock().await,
    );
    for limit in [0, MAX_PERMITS + 1, usize::MAX] {
        let error = redlock.semaphore(name, limit).acquire().await.unwrap_err();
        assert!(
            matches!(error, AcquireError::Config(ConfigError::Permits { .. })),
            "{error}"
        );
        assert!(error.to_string().contains("1 to 256"), "{error}");
    }
    let error = redlock.semaphore(name, 2).shared().acquire().await.unwrap_err();
    assert!(
        matches!(error, AcquireError::Config(ConfigError::SharedPermit)),
        "{error}"
    );
    assert!(world.counters(name).await.iter().all(Option::is_none));
    assert_eq!(world.copies(name).await, 0);
}

async fn largest_of_different_limits_applies(world: &World) {
    let (name, redlock) = (&world.resource("exports"), world.redlock().await);
    let small = joined(world, redlock.semaphore(name, 1)).await;
    let large = joined(world, redlock.semaphore(name, 2)).await;
    assert_eq!((small.permit(), large.permit()), (Some(0), Some(1)));
    for limit in [1, 2] {
        assert!(
            redlock
                .semaphore(name, limit)
                .try_acquire()
                .await
                .unwrap_err()
                .is_held()
        );
    }
    drop((small, large));
    world.gone(name).await;
}

async fn a_scope_has_one_permit(world: &World) {
    let (name, redlock) = (&world.resource("exports"), world.redlock().await);
    let mut others = Vec::new();
    for _ in 0..7 {
        others.push(joined(world, world.redlock().await.semaphore(name, 8)).await);
    }
    let scope = redlock.scope();
    let outer = scope.semaphore(name, 8).try_acquire().await.unwrap();
    let inner = scope
        .enter(async { redlock.semaphore(name, 8).try_acquire().await })
        .await
        .unwrap();
    assert_eq!((inner.owner(), inner.permit()), (outer.owner(), outer.permit()));
    let error = scope.lock(name).forever().acquire().await.unwrap_err();
    assert!(matches!(error, AcquireError::OtherKind { .. }), "{error}");
    drop((others, outer, inner));
    world.gone(name).await;
}
