//! A holder's note: who sees it, and for how long.

use quorlock::{AcquireError, ConfigError, MAX_NOTE_BYTES, Redlock};

use crate::behaviour::suite::{behaviours, in_one_world};
use crate::behaviour::world::World;
use common::eventually;

behaviours![
    followers_find_the_address_of_ten_leaders,
    note_ends_with_its_lease,
    each_reader_has_its_own_note,
];

in_one_world![
    renewal_and_attach_restore_the_note,
    note_of_a_broken_lock_is_not_the_next_holders,
    unreadable_notes_fail_no_lock,
    multi_locks_and_scopes_have_notes,
];

async fn note(redlock: &Redlock, resource: &str) -> Option<String> {
    let lock = redlock.inspect(resource).await.unwrap();
    lock.note.as_deref().map(str::to_owned)
}

async fn is_shown(redlock: &Redlock, resource: &str, text: &str) {
    eventually("the note is shown", async || {
        note(redlock, resource).await.as_deref() == Some(text)
    })
    .await;
}

fn key_of_notes(resource: &str) -> String {
    format!("{resource}#notes#views")
}

async fn followers_find_the_address_of_ten_leaders(world: &World) {
    let name = world.resource("scheduler");
    let (candidates, follower) = (
        [world.redlock().await, world.redlock().await],
        world.redlock().await,
    );
    let mut states = follower.election(&name).observe().unwrap();
    for round in 0..10 {
        let address = format!("host-{round}:8080");
        let election = candidates[round % 2]
            .election(&name)
            .ttl(world.ttl())
            .note(&address);
        let leadership = election.campaign().await.unwrap();
        let state = states.wait_for(|state| {
            state
                .leader()
                .is_some_and(|leader| leader.term == leadership.term())
        });
        let note = state.await.unwrap().leader().unwrap().note.clone();
        assert_eq!(note.as_deref(), Some(&*address));
        let _ = leadership.resign().await;
    }
}

async fn note_ends_with_its_lease(world: &World) {
    let (resource, redlock) = (world.resource("job"), world.redlock().await);
    let request = redlock.lock(&resource).ttl(world.ttl());
    let longest = "é\n\0".repeat(MAX_NOTE_BYTES / 4);
    let error = request.clone().note(longest.clone() + "x").await.unwrap_err();
    assert!(
        matches!(
            error,
            AcquireError::Config(ConfigError::LongNote { bytes: 1_025, .. })
        ),
        "{error}"
    );

    let lease = request.clone().note(&longest).await.unwrap();
    is_shown(&redlock, &resource, &longest).await;
    let _ = lease.release().await;
    world.gone(&key_of_notes(&resource)).await;
    let _next = request.await.unwrap();
    assert_eq!(note(&redlock, &resource).await, None);
}

async fn each_reader_has_its_own_note(world: &World) {
    let (resource, redlock) = (world.resource("catalog"), world.redlock().await);
    let reader = redlock.lock(&resource).ttl(world.ttl()).shared();
    let mut leases = Vec::new();
    for text in ["one", "", "three"] {
        leases.push((reader.clone().note(text).await.unwrap(), text));
    }
    while !leases.is_empty() {
        eventually("each reader is shown with its note", async || {
            let lock = redlock.inspect(&resource).await.unwrap();
            let mut shown = Vec::from_iter(
                lock.sharers
                    .iter()
                    .map(|it| (it.owner, it.note.as_deref().unwrap_or(""))),
            );
            let mut expected = Vec::from_iter(leases.iter().map(|(lease, text)| (lease.owner(), *text)));
            shown.sort();
            expected.sort();
            shown == expected && lock.note.is_none()
        })
        .await;
        let _ = leases.remove(0).0.release().await;
    }
    world.gone(&key_of_notes(&resource)).await;
}

async fn renewal_and_attach_restore_the_note(world: &World) {
    let (resource, redlock) = (world.resource("job"), world.redlock().await);
    let notes = key_of_notes(&resource);
    let lease = redlock
        .lock(&resource)
        .ttl(world.ttl())
        .note("job 7")
        .await
        .unwrap();
    world.spread(&notes).await;
    world.delete(&notes).await;
    lease.extend().await.unwrap();
    world.spread(&notes).await;

    let handle = lease.try_detach().unwrap().unwrap();
    world.tell::<i64>("PEXPIRE", &notes, &["100000"]).await;
    let other = world.redlock().await;
    let attached = other.attach(&handle).await.unwrap();
    eventually("the note outlasts the lock", async || {
        world
            .pttls(&notes)
            .await
            .iter()
            .all(|left| *left > world.ttl().as_millis() as i64)
    })
    .await;
    is_shown(&redlock, &resource, "job 7").await;
    let _ = attached.release().await;
    world.gone(&notes).await;
}

async fn note_of_a_broken_lock_is_not_the_next_holders(world: &World) {
    let (resource, redlock) = (world.resource("job"), world.redlock().await);
    let request = redlock.lock(&resource).ttl(world.ttl()).watchdog(false);
    let first = request.clone().note("first").await.unwrap();
    world.spread(&resource).await;
    world.spread(&key_of_notes(&resource)).await;
    redlock.break_lock(&resource, first.owner()).await.unwrap();
    let second = world.hold(&resource, world.ttl()).await;
    let lock = redlock.inspect(&resource).await.unwrap();
    assert_eq!((lock.owner(), &lock.note), (Some(second.owner()), &None));
    assert!(!format!("{lock:?}").contains("first"));
}

async fn unreadable_notes_fail_no_lock(world: &World) {
    let (resource, redlock) = (world.resource("job"), world.redlock().await);
    let notes = key_of_notes(&resource);
    for foreign in ["2 a later format", "1 cut off"] {
        world.tell::<String>("SET", &notes, &[foreign]).await;
        let lease = redlock
            .lock(&resource)
            .ttl(world.ttl())
            .note("lost")
            .await
            .unwrap();
        lease.extend().await.unwrap();
        assert_eq!(note(&redlock, &resource).await, None);
        let _ = lease.release().await;
        assert!(
            world
                .values(&notes)
                .await
                .iter()
                .all(|value| value.as_deref() == Some(foreign))
        );
    }
    world.delete(&notes).await;
}

async fn multi_locks_and_scopes_have_notes(world: &World) {
    let (names, redlock) = ([world.resource("a"), world.resource("b")], world.redlock().await);
    let scope = redlock.scope();
    let _both = scope.lock_all(&names).note("transfer").await.unwrap();
    let _nested = scope.lock(&names[0]).note("inner").await.unwrap();
    for name in &names {
        is_shown(&redlock, name, "transfer").await;
    }
}
