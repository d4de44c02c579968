//! Many readers, or one writer.

use std::time::Duration;

use common::eventually;
use quorlock::{
    AcquireError, ConfigError, LockStatus, LossReason, MAX_READERS, ReleaseOutcome, RunError, Share,
};

use super::{entries, joined, left};
use crate::behaviour::in_memory::ask;
use crate::behaviour::suite::{behaviours, in_one_world, in_worlds};
use crate::behaviour::world::{World, short};

behaviours![
    readers_hold_together_and_a_writer_alone,
    waiting_writer_blocks_new_readers_until_cancelled,
    dead_reader_expires_while_another_renews,
];

in_one_world![
    scope_reenters_read_lock_but_does_not_upgrade,
    an_operator_sees_each_reader_and_breaks_one,
    readers_cannot_run_once,
];

// A quorum must keep the entry, and external nodes may have none to spare.
in_worlds!(run_shared detached_reader_is_repaired_as_reader; n3, n3_mock;);

// Each change rewrites the group, so a full one would hold up the tests that share its servers.
in_worlds!(run_alone reader_limit_rejects_without_side_effects; n1;);

async fn readers_hold_together_and_a_writer_alone(world: &World) {
    let (name, one, other) = (
        &world.resource("catalog"),
        world.redlock().await,
        world.redlock().await,
    );
    let writer = joined(world, one.lock(name)).await;
    let written = writer.fencing_token().map(u64::from);
    assert!(
        other
            .lock(name)
            .shared()
            .try_acquire()
            .await
            .unwrap_err()
            .is_held()
    );
    left(world, writer).await;

    let first = joined(world, one.lock(name).shared()).await;
    let second = joined(world, other.lock(name).shared()).await;
    assert!(first.is_shared() && first.fencing_token().is_none() && first.permit().is_none());
    let read = [&first, &second].map(|lease| lease.read_token().map(|token| token.get()));
    let refusal = one.lock(name).try_acquire().await.unwrap_err();
    assert!(
        refusal.is_held() && refusal.to_string().contains("readers have it"),
        "{refusal}"
    );
    left(world, first).await;
    assert!(one.lock(name).try_acquire().await.unwrap_err().is_held());

    let (held, waiting) = (second.handle(), tokio::spawn(one.lock(name).forever().acquire()));
    assert_eq!(second.release().await, ReleaseOutcome::Released);
    let writer = waiting.await.unwrap().unwrap();
    assert!(!held.is_held());
    let later = writer.fencing_token().map(u64::from);
    assert!(
        read.iter()
            .all(|read| written.is_none() || written < *read && *read < later)
    );
    drop(writer);
    world.gone(name).await;
}

async fn waiting_writer_blocks_new_readers_until_cancelled(world: &World) {
    let (name, redlock) = (&world.resource("catalog"), world.redlock().await);
    let reader = joined(world, redlock.lock(name).shared()).await;
    let writer = tokio::spawn(world.redlock().await.lock(name).forever().acquire());
    eventually("a new reader is kept out", async || {
        let refusal = redlock.lock(name).shared().try_acquire().await.err();
        refusal.is_some_and(|refusal| refusal.is_held() && refusal.to_string().contains("a writer waits"))
    })
    .await;
    reader.extend().await.unwrap();
    writer.abort();
    let second = joined(world, redlock.lock(name).shared()).await;
    drop((reader, second));
    world.gone(name).await;
}

async fn dead_reader_expires_while_another_renews(world: &World) {
    let (name, redlock) = (&world.resource("catalog"), world.redlock().await);
    let living = joined(world, redlock.lock(name).shared()).await;
    let dead = short(redlock.lock(name).shared())
        .watchdog(false)
        .acquire()
        .await
        .unwrap();
    let handle = dead.handle();
    dead.try_detach().unwrap();
    eventually("the dead reader's entry is dropped", async || {
        living.extend().await.is_ok() && entries(world, &handle).await == 0
    })
    .await;
    assert!(redlock.lock(name).try_acquire().await.unwrap_err().is_held());
    drop(living);
    world.gone(name).await;
}

async fn scope_reenters_read_lock_but_does_not_upgrade(world: &World) {
    let (name, redlock) = (&world.resource("catalog"), world.redlock().await);
    let scope = redlock.scope();
    let outer = joined(world, scope.lock(name).shared()).await;
    let writer = tokio::spawn(redlock.lock(name).forever().acquire());
    eventually("the writer waits", async || {
        let sharers = redlock.inspect(name).await.unwrap().sharers;
        sharers.iter().any(|sharer| sharer.share == Share::WaitingWriter)
    })
    .await;
    let inner = scope.lock(name).shared().try_acquire().await.unwrap();
    assert_eq!(inner.owner(), outer.owner());
    let alone = scope.lock(name).forever().acquire().await.unwrap_err();
    let in_a_set = scope
        .lock_all([name, &world.resource("other")])
        .forever()
        .acquire()
        .await
        .unwrap_err();
    for error in [alone, in_a_set] {
        assert!(
            matches!(error, AcquireError::Config(ConfigError::Upgrade { .. })),
            "{error}"
        );
    }
    drop((outer, inner));
    left(world, writer.await.unwrap().unwrap()).await;

    let writer = joined(world, scope.lock(name)).await;
    let reader = scope.lock(name).shared().try_acquire().await.unwrap();
    assert_eq!(
        reader.read_token().map(|token| token.get()),
        writer.fencing_token().map(u64::from)
    );
    drop((writer, reader));
    world.gone(name).await;
}

async fn an_operator_sees_each_reader_and_breaks_one(world: &World) {
    let (name, operator) = (&world.resource("catalog"), world.redlock().await);
    let named = async |client: &str| {
        world
            .connect(world.builder().name(client))
            .await
            .lock(name)
            .shared()
    };
    let (kept, broken) = (
        joined(world, named("kept").await).await,
        joined(world, named("broken").await).await,
    );
    let lock = operator.inspect(name).await.unwrap();
    assert_eq!(
        (lock.status, lock.owner(), lock.leaks(false)),
        (LockStatus::Held, None, vec![])
    );
    for lease in [&kept, &broken] {
        let sharer = lock
            .sharers
            .iter()
            .find(|sharer| sharer.owner == lease.owner())
            .unwrap();
        assert_eq!((sharer.share, sharer.nodes), (Share::Reader, world.live().len()));
        assert_eq!(
            sharer.holder.as_ref().map(|holder| holder.client),
            lease.owner().client()
        );
        assert!(!sharer.remaining.is_zero() && sharer.remaining <= world.ttl());
    }
    assert_eq!(operator.locks(name).next().await.unwrap().sharers.len(), 2);
    assert_eq!(
        operator.break_lock(name, broken.owner()).await.unwrap().yes(),
        world.live().len()
    );
    assert!(matches!(
        broken.lost().await.reason,
        LossReason::Gone(_) | LossReason::Expired { .. }
    ));
    kept.extend().await.unwrap();
    drop(kept);
    world.gone(name).await;
}

async fn detached_reader_is_repaired_as_reader(world: &World) {
    let (name, redlock) = (&world.resource("catalog"), world.redlock().await);
    let lease = joined(world, redlock.lock(name).shared()).await;
    let (token, handle) = (
        lease.read_token(),
        lease.try_detach().unwrap().unwrap().to_string(),
    );
    let url = world.live().last().unwrap();
    let _: i64 = ask(url, &[b"DEL", world.key(url, name).as_bytes()])
        .await
        .unwrap();
    let lease = world
        .redlock()
        .await
        .attach(&handle.parse().unwrap())
        .await
        .unwrap();
    assert_eq!((lease.read_token(), lease.fencing_token()), (token, None));
    eventually("the entry is back", async || {
        entries(world, &lease).await == world.live().len()
    })
    .await;
    drop((joined(world, redlock.lock(name).shared()).await, lease));
    world.gone(name).await;
}

async fn reader_limit_rejects_without_side_effects(world: &World) {
    let (name, redlock) = (&world.resource("catalog"), world.redlock().await);
    let request = redlock
        .lock(name)
        .shared()
        .watchdog(false)
        .ttl(Duration::from_secs(600))
        .forever();
    let mut readers = Vec::new();
    for _ in 0..MAX_READERS {
        readers.push(request.clone().acquire().await.unwrap());
    }
    assert_eq!(redlock.inspect(name).await.unwrap().sharers.len(), MAX_READERS);
    let before = world.values(name).await;
    let error = request.acquire().await.unwrap_err();
    assert!(matches!(error, AcquireError::TooManyReaders { .. }), "{error}");
    assert_eq!(world.values(name).await, before);
    for reader in readers {
        let _ = reader.release().await;
    }
    world.gone(name).await;
}

async fn readers_cannot_run_once(world: &World) {
    let (name, redlock) = (&world.resource("job"), world.redlock().await);
    for request in [redlock.lock(name).shared(), redlock.semaphore(name, 2)] {
        let once = request.run_once_per(Duration::from_secs(60), async |_| Ok::<_, RunError>(()));
        let error = once.await.unwrap_err();
        assert!(
            matches!(
                error,
                RunError::Acquire(AcquireError::Config(ConfigError::OnceTogether))
            ),
            "{error}"
        );
    }
    assert_eq!(world.copies(name).await, 0);
}
