//! `Scope`: re-entrant locks.

use quorlock::ReleaseOutcome;

use crate::behaviour::suite::in_one_world;
use crate::behaviour::world::World;

in_one_world![
    a_scope_nests_in_functions_and_tasks,
    lock_outside_scope_is_held_by_this_process,
];

async fn a_scope_nests_in_functions_and_tasks(world: &World) {
    let (order, item) = (&world.resource("order"), &world.resource("item"));
    let redlock = world.redlock().await;
    let scope = redlock.scope();
    let outer = scope.lock(order).acquire().await.unwrap();
    let deep = async { tokio::spawn(redlock.current_scope().unwrap().lock(order).try_acquire()).await };
    assert_eq!(scope.enter(deep).await.unwrap().unwrap().owner(), outer.owner());
    let both = tokio::spawn(scope.enter(redlock.lock_all([order, item]).acquire()))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(outer.release().await, ReleaseOutcome::StillHeld);
    both.extend().await.unwrap();
    assert_eq!(both.release().await, ReleaseOutcome::Released);
    world.gone(order).await;
    world.gone(item).await;
}

async fn lock_outside_scope_is_held_by_this_process(world: &World) {
    let order = &world.resource("order");
    let redlock = world.redlock().await;
    let (_lease, line) = (redlock.scope().lock(order).acquire().await.unwrap(), line!());
    world.spread(order).await;
    for request in [redlock.lock(order), redlock.scope().lock(order)] {
        let refusal = request.try_acquire().await.unwrap_err().to_string();
        assert!(refusal.contains("held by this process"), "{refusal}");
        assert_eq!(
            refusal.contains(&format!("taken at {}:{line}:", file!())),
            cfg!(debug_assertions),
            "{refusal}"
        );
    }
}
