//! One holder at a time.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use quorlock::node::Reply;
use quorlock::{AcquireError, ReleaseOutcome};

use super::calls::{take_calls, undisturbed};
use crate::behaviour::suite::{basic_behaviours, behaviours, on_own_nodes};
use crate::behaviour::world::{SHORT, World};

basic_behaviours![
    all_nodes_store_one_token_until_release,
    second_client_is_refused_with_all_votes,
];

behaviours![
    settings_of_a_call_override_those_of_the_client,
    clients_that_collide_never_both_win,
];

on_own_nodes![try_acquire_is_one_attempt_per_node,];

const TTL: Duration = Duration::from_secs(30);

async fn all_nodes_store_one_token_until_release(world: &World) {
    let redlock = world.redlock().await;
    let resource = world.resource("job");
    let before = Instant::now();
    let lease = redlock.lock(resource.as_str()).ttl(TTL).acquire().await.unwrap();
    assert_eq!(lease.resource(), resource);
    assert!(lease.is_held());
    assert!(lease.deadline() > before && lease.deadline() < Instant::now() + TTL);
    assert!(lease.remaining() < TTL);
    assert!(lease.votes().yes() >= world.quorum());

    world.spread(&resource).await;
    let tokens: HashSet<_> = world.values(&resource).await.into_iter().flatten().collect();
    assert_eq!(tokens.len(), 1);
    assert!(tokens.iter().all(|token| token.len() == 36));
    for pttl in world.pttls(&resource).await {
        assert!(pttl > 0 && pttl <= TTL.as_millis() as i64, "{pttl} ms left");
    }

    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    world.gone(&resource).await;
}

async fn second_client_is_refused_with_all_votes(world: &World) {
    let (first, second) = (world.redlock().await, world.redlock().await);
    let resource = world.resource("job");
    let lease = first.lock(resource.as_str()).acquire().await.unwrap();
    world.spread(&resource).await;

    let trying = second.lock(resource.as_str()).forever().try_acquire();
    let error = trying.await.unwrap_err();
    let AcquireError::Held {
        resource: named,
        attempts: 1,
        votes,
        ..
    } = &error
    else {
        panic!("{error:?}")
    };
    assert_eq!(**named, *resource);
    assert_eq!((votes.iter().count(), votes.yes()), (world.nodes(), 0));
    assert_eq!(votes.quorum(), world.quorum());
    assert!(votes.no() >= 1);
    assert!(votes.iter().any(|vote| matches!(
        vote.answer,
        Some(Ok(Reply::Held {
            remaining: Some(_),
            ..
        }))
    )));
    assert!(votes.longest_remaining().unwrap() <= lease.ttl());
    let text = error.to_string();
    assert!(
        text.contains(&resource) && text.contains("already held"),
        "{text}"
    );

    // The lock is not re-entrant: the holder's own client is refused, too.
    let again = first.lock(resource.as_str()).try_acquire().await;
    assert!(matches!(again, Err(AcquireError::Held { .. })), "{again:?}");
    assert!(lease.is_held());
    assert_eq!(world.copies(&resource).await, world.live().len());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

async fn settings_of_a_call_override_those_of_the_client(world: &World) {
    let redlock = world
        .builder()
        .ttl(Duration::from_secs(50))
        .within(Duration::ZERO)
        .max_hold(Duration::from_secs(40))
        .watchdog(false)
        .connect()
        .await
        .unwrap();
    world.all_up(&redlock).await;
    let resource = world.resource("job");
    let hour = Duration::from_secs(3_600);

    let lease = redlock.lock(resource.as_str()).acquire().await.unwrap();
    assert_eq!(lease.ttl(), Duration::from_secs(50));
    assert!(lease.remaining() <= Duration::from_secs(40), "max_hold");
    // With another TTL, the waiter is not in the holder's queue, where it would not ask until its time is up.
    let waiting = redlock.lock(resource.as_str()).ttl(Duration::from_secs(49));
    match waiting.within(SHORT).acquire().await {
        Err(AcquireError::Held { attempts, waited, .. }) => assert!(attempts > 1 && waited >= SHORT),
        other => panic!("{other:?}"),
    }
    match redlock.lock(resource.as_str()).acquire().await {
        Err(AcquireError::Held { attempts, .. }) => assert_eq!(attempts, 1),
        other => panic!("{other:?}"),
    }
    assert_eq!(lease.release().await, ReleaseOutcome::Released);

    let lease = world
        .redlock()
        .await
        .lock(resource.as_str())
        .ttl(hour)
        .max_hold(hour)
        .within(Duration::from_secs(10))
        .acquire()
        .await
        .unwrap();
    assert_eq!(lease.ttl(), hour);
    assert!(lease.remaining() > Duration::from_secs(50));
    world.spread(&resource).await;
    assert!(world.pttls(&resource).await.iter().all(|pttl| *pttl > 50_000));
    let _ = lease.release().await;
}

async fn clients_that_collide_never_both_win(world: &World) {
    let resource = world.resource("job");
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(world.redlock().await);
    }
    for _ in 0..5 {
        let tries = clients
            .iter()
            .map(|client| client.lock(resource.as_str()).try_acquire());
        let outcomes = futures_util::future::join_all(tries).await;
        let won: Vec<_> = outcomes
            .into_iter()
            .filter_map(|outcome| match outcome {
                Ok(lease) => Some(lease),
                Err(AcquireError::Held { .. }) => None,
                Err(other) => panic!("{other}"),
            })
            .collect();
        assert!(won.len() <= 1, "{won:?}");
        for lease in won {
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
        }
        world.gone(&resource).await;
    }
    // Split votes settle: every client gets the lock in the end.
    let waits = clients.iter().map(|client| async {
        let lease = client.lock(resource.as_str()).forever().acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    });
    futures_util::future::join_all(waits).await;
}

async fn try_acquire_is_one_attempt_per_node(world: &World) {
    let (made, error) = undisturbed(world, async |redlock| {
        let resource = world.resource("job");
        let stranger = world.tell::<String>("SET", &resource, &["stranger"]).await;
        assert_eq!(stranger.len(), world.live().len());

        let error = redlock.lock(resource.as_str()).try_acquire().await.unwrap_err();
        redlock.shutdown_within(Duration::MAX).await;
        (take_calls(world).await, error)
    })
    .await;
    assert!(
        matches!(error, AcquireError::Held { attempts: 1, .. }),
        "{error:?}"
    );
    // One request to each node, and a deletion if the verdict fell before its answer. A refused `SET` precedes that request (A10).
    for (calls, vote) in made.iter().zip(error.votes().unwrap().iter()) {
        let calls = calls.strip_prefix(&['P']).unwrap_or(calls);
        assert!(
            calls.len() == 1 || calls.len() == 2 && vote.answer.is_none(),
            "{made:?}: {error}"
        );
    }
}
