//! Tests of cancel safety: a future that is dropped after any number of polls leaves no more keys behind than one that completes.

use std::sync::Arc;
use std::time::Duration;

use quorlock::{AcquireError, Redlock, ReleaseOutcome};
use tokio::time::{Instant, sleep};

use crate::mock::seeded_mock;
use crate::scripted::nodes::{Server, ms, redlock};
use crate::scripted::runs::size;
use common::polled::{polled, polled_often};

const TTL: Duration = ms(60_000);

/// Returns servers with different latencies, so that calls are polled several times.
fn servers() -> Vec<Arc<Server>> {
    (0..5)
        .map(|number| Server::new(number, move || ms(1 + 3 * number as u64)))
        .collect()
}

/// Asserts that all keys were deleted, and that none had to expire.
fn assert_clean(servers: &[Arc<Server>], polls: usize) {
    for server in servers {
        assert_eq!(server.keys(), 0, "{server:?} after {polls} polls");
        assert_eq!(
            server.expired(),
            0,
            "{server:?} after {polls} polls: a key expired"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_acquire_dropped_at_any_poll_leaves_nothing() {
    let mut most = 0;
    for polls in 0.. {
        let servers = servers();
        let client = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let started = Instant::now();
        let acquired = polled_often(client.lock("job").acquire(), polls).await;
        let done = acquired.is_some();
        drop(acquired);
        client.shutdown_within(Duration::MAX).await;
        assert!(started.elapsed() < ms(1_000));
        assert_clean(&servers, polls);
        if done {
            most = polls;
            break;
        }
    }
    assert!(most > 3, "the acquire ended after {most} polls");
}

/// The future is kept and not polled again; the shutdown ends it (L3).
#[tokio::test(start_paused = true)]
async fn shutdown_cleans_up_unpolled_acquire() {
    for polls in 0.. {
        let servers = servers();
        let client = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let mut kept = Box::pin(client.lock("job").acquire());
        let acquired = polled_often(&mut kept, polls).await;
        let started = Instant::now();
        client.shutdown_within(Duration::MAX).await;
        assert!(started.elapsed() < ms(1_000), "after {polls} polls");
        if acquired.is_some() {
            break;
        }
        assert_clean(&servers, polls);
        assert!(matches!(kept.await, Err(AcquireError::ShutDown)));
    }
}

/// The second round raises counters (F3).
#[tokio::test(start_paused = true)]
async fn acquire_dropped_during_raise_leaves_nothing() {
    let mut raised = 0;
    for polls in 0.. {
        let servers = servers();
        for (server, counter) in servers.iter().zip([7, 3, 9, 8, 1]) {
            server.set_counter_ahead("quorlock:job", counter);
        }
        let client = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let acquired = polled_often(client.lock("job").acquire(), polls).await;
        let done = acquired.is_some();
        drop(acquired);
        client.shutdown_within(Duration::MAX).await;
        assert_clean(&servers, polls);
        raised += usize::from(!done && servers.iter().any(|server| server.raised() > 0));
        if done {
            break;
        }
    }
    assert!(raised > 0, "never dropped after a raise was sent");
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiter_does_not_affect_the_holder() {
    for polls in 0..size(20, 60, 60) {
        let servers = servers();
        let holder = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let lease = holder.lock("job").acquire().await.unwrap();
        let waiter = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let waiting = waiter.lock("job").forever().acquire();
        assert!(polled(waiting, polls).await.is_none());
        waiter.shutdown_within(Duration::MAX).await;
        sleep(ms(100)).await;
        assert!(servers.iter().all(|server| server.keys() == 1));
        assert!(lease.is_held());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        holder.shutdown_within(Duration::MAX).await;
        assert_clean(&servers, polls);
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_dropped_at_any_poll_goes_on() {
    for polls in 0.. {
        let servers = servers();
        let client = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let lease = client.lock("job").acquire().await.unwrap();
        let handle = lease.handle();
        let done = polled_often(lease.release(), polls).await;
        assert!(!handle.is_held());
        client.shutdown_within(Duration::MAX).await;
        assert_clean(&servers, polls);
        if done.is_some() {
            assert!(polls > 3);
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_extension_leaves_lease_unchanged() {
    for polls in 0.. {
        let servers = servers();
        let client = redlock(
            &servers,
            Redlock::builder().ttl(TTL).guard_window(TTL).watchdog(false),
        );
        let lease = client.lock("job").acquire().await.unwrap();
        let before = lease.deadline();
        sleep(ms(100)).await;
        let done = polled_often(lease.extend(), polls).await;
        assert!(lease.is_held());
        assert_eq!(lease.deadline() > before, done.is_some());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        client.shutdown_within(Duration::MAX).await;
        assert_clean(&servers, polls);
        if done.is_some() {
            assert!(polls > 3);
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_dropped_at_any_poll_leaves_nothing() {
    for polls in 0.. {
        let servers = servers();
        let client = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        let running = client.lock("job").run(|_| async {
            sleep(ms(50)).await;
            7
        });
        let done = polled_often(running, polls).await;
        client.shutdown_within(Duration::MAX).await;
        assert_clean(&servers, polls);
        if let Some(outcome) = done {
            assert_eq!(outcome.unwrap(), 7);
            assert!(polls > 6);
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_shutdown_lets_cleanup_continue() {
    for polls in 0..5 {
        let servers = servers();
        let client = redlock(&servers, Redlock::builder().ttl(TTL).guard_window(TTL));
        drop(client.lock("job").acquire().await.unwrap());
        polled(client.shutdown_within(Duration::MAX), polls).await;
        sleep(ms(200)).await;
        assert_clean(&servers, polls);
    }
}

/// The rustdoc of `acquire` warns of the note, whose round trip follows the start of the watchdog (A5).
#[tokio::test(start_paused = true)]
async fn an_acquire_that_is_no_longer_polled_outlasts_its_ttl_only_while_it_stores_a_note() {
    for (note, is_kept) in [("", false), ("job 7", true)] {
        let mock = seeded_mock();
        let (client, mut was_kept) = (mock.connect().await.unwrap(), false);
        for polls in 1.. {
            let mut call = Box::pin(client.lock("job").ttl(ms(1_000)).note(note).acquire());
            if polled(&mut call, polls).await.is_some() {
                break;
            }
            sleep(ms(5_000)).await;
            was_kept |= mock.is_held("job");
            drop(call);
            sleep(ms(100)).await;
            assert!(!mock.is_held("job"));
        }
        assert_eq!(was_kept, is_kept, "{note:?}");
    }
}
