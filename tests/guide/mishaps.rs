//! Ordinary mishaps for the manual's functions, on the mock and the paused clock.

use std::cell::Cell;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorlock::Redlock;
use quorlock::mock::Mock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mishap {
    MinorityDies,
    WorkFails,
    WorkPanics,
    WorkHangs,
    LeaseIsLost,
    CallerIsCancelled,
    /// The work needs time after its cancellation token.
    ClientDrains,
}

thread_local! {
    pub(crate) static MISHAP: Cell<Option<Mishap>> = const { Cell::new(None) };
    pub(crate) static HAS_FINISHED: Cell<bool> = const { Cell::new(false) };
    /// Each task that the work has spawned owns a clone.
    static TASKS: Arc<()> = Arc::new(());
}

pub(crate) async fn endless_task() {
    let _running = TASKS.with(Arc::clone);
    pending().await
}

pub(crate) fn running_tasks() -> usize {
    TASKS.with(Arc::strong_count) - 1
}

/// The work of a sample, which spawns a task. Without a mishap, it succeeds at once.
pub(crate) async fn work() -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(endless_task());
    match MISHAP.take() {
        None => {}
        Some(Mishap::WorkFails) => anyhow::bail!("declined"),
        Some(Mishap::WorkPanics) => panic!("a bad record"),
        Some(Mishap::WorkHangs) => pending().await,
        Some(_) => sleep(20 * SECOND).await,
    }
    HAS_FINISHED.set(true);
    Ok(())
}

/// Runs `sample` through each mishap. It must do `work` under the lock `resource`, and return whether it has succeeded.
pub(crate) async fn assert_survives(resource: &str, sample: impl AsyncFn(&Redlock) -> bool) {
    use Mishap::*;
    for mishap in [
        MinorityDies,
        WorkFails,
        WorkPanics,
        WorkHangs,
        LeaseIsLost,
        CallerIsCancelled,
        ClientDrains,
    ] {
        let mock = Mock::new();
        let redlock = mock.connect().await.unwrap();
        MISHAP.set(Some(mishap));
        HAS_FINISHED.set(false);
        let patience = if mishap == CallerIsCancelled {
            5 * SECOND
        } else {
            310 * SECOND
        };
        let strike = async {
            sleep(2 * SECOND).await;
            match mishap {
                MinorityDies => mock.nodes()[0].stop(),
                LeaseIsLost => mock.lose(resource),
                ClientDrains => {
                    redlock.drain(5 * SECOND).await.unwrap_err();
                    assert!(mock.is_held(resource) && running_tasks() == 1, "{resource}");
                }
                _ => {}
            }
        };
        let call = async {
            let outcome = AssertUnwindSafe(Box::pin(sample(&redlock))).catch_unwind().await;
            assert!(outcome.is_ok() || mishap == WorkPanics, "{resource}, {mishap:?}");
            outcome.unwrap_or(false)
        };
        let (outcome, ()) = tokio::join!(timeout(patience, call), strike);
        match mishap {
            MinorityDies => assert_eq!(outcome, Ok(true), "{resource}"),
            ClientDrains => assert!(HAS_FINISHED.get(), "{resource}"),
            WorkFails | WorkPanics | LeaseIsLost => assert_eq!(outcome, Ok(false), "{resource}, {mishap:?}"),
            WorkHangs | CallerIsCancelled => assert_ne!(outcome, Ok(true), "{resource}, {mishap:?}"),
        }
        if !HAS_FINISHED.get() {
            // Unfinished work has neither kept the lock nor counted as done.
            sleep(20 * SECOND).await;
            assert!(
                Box::pin(sample(&redlock)).await && HAS_FINISHED.get(),
                "{resource}, {mishap:?}"
            );
        }
        redlock.drain(5 * SECOND).await.unwrap();
        assert!(!mock.is_held(resource), "{resource}, {mishap:?}");
        sleep(SECOND).await;
        assert_eq!(running_tasks(), 0, "{resource}, {mishap:?}");
    }
}
