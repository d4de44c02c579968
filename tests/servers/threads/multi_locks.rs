//! Multi-locks of one client on several threads (C1). A logger interrupts a thread between the requests of its multi-lock.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use common::{PATIENCE, all_up, connect, eventually, keys};
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use quorlock::{MultiLease, Redlock};
use tokio::runtime::Handle;
use tracing::subscriber::{DefaultGuard, set_default};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Long, for the sake of the request timeout.
const TTL: Duration = Duration::from_secs(300);

struct OnEvent<F>(F);

impl<S: Subscriber, F: Fn() + 'static> Layer<S> for OnEvent<F> {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        (self.0)();
    }
}

/// Runs `action` when this thread first logs.
pub(super) fn on_first_event(action: impl FnOnce() + Send + 'static) -> DefaultGuard {
    let action = Mutex::new(Some(action));
    set_default(tracing_subscriber::registry().with(OnEvent(move || {
        let action = action.lock().unwrap().take();
        if let Some(action) = action {
            action();
        }
    })))
}

async fn two_multi_leases() -> (Testbed, Redlock, [MultiLease; 2]) {
    // Without a global subscriber, another test's thread could switch an event off for all threads.
    drop(common::log::Log::start());
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = connect(&testbed).await;
    let first = redlock.lock_all(["a", "b"]).ttl(TTL).await.unwrap();
    let second = redlock.lock_all(["c", "d"]).ttl(TTL).await.unwrap();
    (testbed, redlock, [first, second])
}

async fn all_free(testbed: &Testbed) {
    for node in testbed.nodes() {
        eventually("the keys are deleted", async || keys(node).await == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_of_two_threads_wins_the_same_names() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = connect(&testbed).await;
    all_up(&redlock).await;
    for round in 0..300 {
        let names = Vec::from_iter((0..32).map(|name| format!("{round}-{name}")));
        let arrived = Arc::new(AtomicUsize::new(0));
        let attempts = [(); 2].map(|()| {
            let request = redlock.lock_all(&names).ttl(TTL);
            let arrived = arrived.clone();
            tokio::task::spawn_blocking(move || {
                // A thread that sleeps at a barrier would wake too late for the race.
                arrived.fetch_add(1, SeqCst);
                while arrived.load(SeqCst) < 2 {
                    thread::yield_now();
                }
                Handle::current().block_on(request.try_acquire())
            })
        });
        let outcomes = Vec::from_iter(join_all(attempts).await.into_iter().map(Result::unwrap));
        let errors = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.as_ref().err()));
        assert_eq!(errors.len(), 1, "round {round}: {errors:?}");
    }
}

#[tokio::test]
async fn a_logger_may_drop_a_multi_lease_among_the_requests_of_another() {
    let (testbed, _redlock, [first, second]) = two_multi_leases().await;
    let handle = second.handle();
    let _logger = on_first_event(move || drop(second));
    drop(first);
    assert!(!handle.is_held());
    all_free(&testbed).await;
}

/// As in a program that drops a lease while it has locked its standard output, to which another thread logs.
#[tokio::test]
async fn a_logger_may_wait_for_a_thread_that_drops_a_multi_lease() {
    let (testbed, _redlock, [first, second]) = two_multi_leases().await;
    let handle = second.handle();
    let _logger = on_first_event(move || {
        let (report, dropped) = mpsc::channel();
        thread::spawn(move || {
            drop(second);
            report.send(())
        });
        dropped
            .recv_timeout(PATIENCE)
            .expect("the two threads wait for each other");
    });
    drop(first);
    assert!(!handle.is_held());
    all_free(&testbed).await;
}
