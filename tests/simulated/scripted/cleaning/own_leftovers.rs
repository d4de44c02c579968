//! Tests with keys whose deletion has failed. The same client's next attempt deletes them, and does not report the lock as held (A6).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quorlock::simulation::{Action, Fault};
use quorlock::{AcquireError, Redlock};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Answer, FaultyLine, Server, ms, redlock};

const TTL: Duration = ms(60_000);
const ROUND_TRIP: Duration = ms(2);

struct World {
    servers: Vec<Arc<Server>>,
    loses: Arc<AtomicBool>,
    redlock: Redlock,
}

/// Returns nodes of which the first `lossy` can lose deletions.
fn world(nodes: usize, lossy: usize) -> World {
    let servers = Server::several(nodes, ROUND_TRIP / 2);
    let loses = Arc::new(AtomicBool::new(false));
    let way = |(number, server): (usize, &Arc<Server>)| {
        let loses = loses.clone();
        FaultyLine::losing(server, move |action| {
            number < lossy && matches!(action, Action::Release { .. }) && loses.load(Relaxed)
        })
    };
    let lines: Vec<_> = servers.iter().enumerate().map(way).collect();
    let redlock = redlock(&lines, Redlock::builder().ttl(TTL).guard_window(TTL));
    World {
        servers,
        loses,
        redlock,
    }
}

impl World {
    /// Drops a lease while deletions are lost.
    async fn leave(&self, fencing: bool) {
        let lease = self.redlock.lock("job").fencing(fencing).acquire().await.unwrap();
        sleep(ROUND_TRIP).await;
        self.loses.store(true, Relaxed);
        drop(lease);
        // The clean-up has seen the failure, and backs off.
        sleep(ROUND_TRIP).await;
    }

    async fn cleans_up(&self) {
        self.loses.store(false, Relaxed);
        let started = Instant::now();
        self.redlock.shutdown_within(Duration::MAX).await;
        assert!(started.elapsed() < ms(3_000));
        for server in &self.servers {
            assert_eq!((server.keys(), server.expired()), (0, 0));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn next_attempt_deletes_own_leftovers_at_once() {
    for (nodes, lossy) in [(1, 1), (3, 2), (3, 3), (4, 2), (5, 3), (5, 5)] {
        for fencing in [true, false] {
            let world = world(nodes, lossy);
            for is_single in [true, false] {
                world.leave(fencing).await;
                world.loses.store(false, Relaxed);
                let started = Instant::now();
                let lock = world.redlock.lock("job").fencing(fencing);
                let lease = match is_single {
                    true => lock.try_acquire().await,
                    false => lock.acquire().await,
                };
                // The round trips: the refusal, the deletion, the second acquire, and raising a counter.
                assert!(started.elapsed() <= 4 * ROUND_TRIP, "{:?}", started.elapsed());
                let _ = lease.unwrap().release().await;
                sleep(ms(2_000)).await;
            }
            world.cleans_up().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn undeletable_key_fails_only_its_node() {
    for (nodes, lossy) in [(1, 1), (3, 2), (5, 3), (5, 5)] {
        let world = world(nodes, lossy);
        world.leave(true).await;
        for within in [Duration::ZERO, ms(200)] {
            let outcome = world.redlock.lock("job").within(within).acquire().await;
            let Err(AcquireError::NoQuorum { votes, .. }) = outcome else {
                panic!("{outcome:?}")
            };
            let left = |answer: &Option<Answer>| *answer == Some(Err(Fault::OwnLeftover));
            assert!(votes.iter().any(|vote| left(&vote.answer)), "{votes}");
            assert_eq!(votes.no(), 0, "{votes}");
        }
        world.cleans_up().await;
    }
}

#[tokio::test(start_paused = true)]
async fn foreign_lock_is_held_despite_own_leftovers() {
    let world = world(5, 2);
    world.leave(true).await;
    let other = redlock(&world.servers, Redlock::builder().ttl(TTL).guard_window(TTL));
    let lease = other.lock("job").acquire().await.unwrap();
    let outcome = world.redlock.lock("job").try_acquire().await;
    assert!(matches!(outcome, Err(AcquireError::Held { .. })), "{outcome:?}");
    let _ = lease.release().await;
    other.shutdown_within(Duration::MAX).await;
    world.cleans_up().await;
}

/// The key of a lease that this client still holds must not be mistaken for a leftover.
#[tokio::test(start_paused = true)]
async fn a_lease_of_this_client_is_no_leftover() {
    let world = world(3, 3);
    let lease = world.redlock.lock("job").acquire().await.unwrap();
    let outcome = world.redlock.lock("job").try_acquire().await;
    assert!(matches!(outcome, Err(AcquireError::Held { .. })), "{outcome:?}");
    assert!(lease.is_held());
    drop(lease);
    world.cleans_up().await;
}

/// During its minimum hold, a key is not a leftover, even if no node has confirmed the release.
#[tokio::test(start_paused = true)]
async fn key_under_min_hold_is_not_a_leftover() {
    let world = world(3, 3);
    let lock = || world.redlock.lock("job").min_hold(ms(20_000));
    let lease = lock().acquire().await.unwrap();
    world.loses.store(true, Relaxed);
    drop(lease);
    let outcome = lock().try_acquire().await;
    assert!(matches!(outcome, Err(AcquireError::Held { .. })), "{outcome:?}");
    world.loses.store(false, Relaxed);
    world.redlock.shutdown_within(Duration::MAX).await;
}
