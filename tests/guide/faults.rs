//! The five faults of the rule for samples in `CONTRIBUTING.md`, on the mock and the paused clock.

use std::time::Duration;

use common::polled::polled;
use quorlock::Redlock;
use quorlock::mock::Mock;
use tokio::time::{Instant, sleep, timeout};

use crate::mishaps::{HAS_FINISHED, MISHAP, Mishap};

const SECOND: Duration = Duration::from_secs(1);
pub(crate) const OUTAGE: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    CallerIsDropped,
    WorkHangs,
    HolderCrashes,
    NodesRestart,
    NodesAreAway,
}

/// Leaves what a crashed holder leaves: keys that nobody renews or releases.
pub(crate) async fn crash_holder_of(mock: &Mock, resource: &str) {
    let redlock = mock.connect().await.unwrap();
    let _handle = redlock.lock(resource).await.unwrap().try_detach().unwrap();
}

pub(crate) async fn outage(mock: &Mock) {
    mock.stop_all();
    sleep(OUTAGE).await;
    mock.start_all();
}

/// Runs `sample` through each fault. The sample must do `work` under the lock `resource`, and return `false`
/// if it has skipped the work. Another process then repeats the call, and must get the work done in time:
/// after a hang, that time is `hang_limit`.
pub(crate) async fn assert_recovers(
    resource: &str,
    hang_limit: Duration,
    sample: impl AsyncFn(&Redlock) -> anyhow::Result<bool>,
) {
    use Fault::*;
    assert_each_drop_frees_the_lock(resource, &sample).await;
    assert_holder_finishes_or_fails(resource, &sample).await;
    for (fault, limit) in [
        (CallerIsDropped, Duration::ZERO),
        (WorkHangs, hang_limit),
        (HolderCrashes, 30 * SECOND),
        (NodesRestart, 35 * SECOND),
        (NodesAreAway, OUTAGE),
    ] {
        let mock = Mock::new();
        let (first, second) = (mock.connect().await.unwrap(), mock.connect().await.unwrap());
        HAS_FINISHED.set(false);
        MISHAP.set(matches!(fault, CallerIsDropped | WorkHangs).then_some(Mishap::WorkHangs));
        let strike = async {
            match fault {
                CallerIsDropped => _ = timeout(SECOND / 2, Box::pin(sample(&first))).await.unwrap_err(),
                WorkHangs => {
                    let outcome = timeout(limit + SECOND, Box::pin(sample(&first))).await;
                    outcome.expect("hung work keeps its lock").unwrap_err();
                }
                HolderCrashes => crash_holder_of(&mock, resource).await,
                NodesRestart => mock.restart_all(),
                NodesAreAway => outage(&mock).await,
            }
        };
        let repeat = async {
            let deadline = Instant::now() + limit + 10 * SECOND;
            loop {
                sleep(SECOND).await;
                let outcome = Box::pin(sample(&second)).await;
                assert!(Instant::now() < deadline, "{resource}, {fault:?}: {outcome:?}");
                match outcome {
                    Ok(true) => break,
                    Ok(false) => assert!(
                        matches!(fault, WorkHangs | HolderCrashes),
                        "{resource}, {fault:?}"
                    ),
                    Err(error) => assert!(matches!(fault, NodesRestart | NodesAreAway), "{fault:?}: {error}"),
                }
            }
        };
        tokio::join!(strike, repeat);
        assert!(HAS_FINISHED.get(), "{resource}, {fault:?}");
    }
}

async fn assert_each_drop_frees_the_lock(
    resource: &str,
    sample: &impl AsyncFn(&Redlock) -> anyhow::Result<bool>,
) {
    for polls in 1.. {
        let mock = Mock::new();
        let redlock = mock.connect().await.unwrap();
        let outcome = polled(Box::pin(sample(&redlock)), polls).await;
        sleep(SECOND).await;
        assert!(!mock.is_held(resource), "{resource}, after {polls} polls");
        if let Some(outcome) = outcome {
            return assert!(outcome.unwrap(), "{resource}");
        }
    }
}

/// The nodes restart or go away while the work runs.
async fn assert_holder_finishes_or_fails(
    resource: &str,
    sample: &impl AsyncFn(&Redlock) -> anyhow::Result<bool>,
) {
    for is_outage in [false, true] {
        let mock = Mock::new();
        let redlock = mock.connect().await.unwrap();
        HAS_FINISHED.set(false);
        MISHAP.set(Some(Mishap::LeaseIsLost));
        let strike = async {
            sleep(SECOND).await;
            if is_outage {
                outage(&mock).await
            } else {
                mock.restart_all()
            }
        };
        let (outcome, ()) = tokio::join!(Box::pin(sample(&redlock)), strike);
        let has_done_work = match outcome {
            Ok(has_done_work) => has_done_work,
            Err(_) => {
                sleep(OUTAGE).await;
                Box::pin(sample(&redlock)).await.unwrap()
            }
        };
        assert!(
            has_done_work && HAS_FINISHED.get(),
            "{resource}, outage: {is_outage}"
        );
    }
}
