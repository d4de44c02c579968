//! The daily job of the guide, on three replicas and the paused clock.

use std::cell::{Cell, RefCell};
use std::time::{Duration, SystemTime};

use quorlock::Period;
use quorlock::mock::Mock;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::faults::{crash_holder_of, outage};
use crate::library::report_daily;
use crate::mishaps::{HAS_FINISHED, MISHAP, Mishap, work};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

thread_local! {
    static MOCK: RefCell<Option<Mock>> = const { RefCell::new(None) };
    static LASTING_MISHAP: Cell<Option<Mishap>> = const { Cell::new(None) };
    static STARTS: Cell<u32> = const { Cell::new(0) };
}

/// Returns the time of this test's mock.
pub(crate) fn now() -> SystemTime {
    MOCK.with_borrow(|mock| mock.as_ref().unwrap().now())
}

pub(crate) async fn report() -> anyhow::Result<()> {
    STARTS.set(STARTS.get() + 1);
    MISHAP.set(LASTING_MISHAP.get());
    sleep(Duration::from_secs(1)).await;
    work().await
}

/// Starts the replicas just after midnight, so that the test stays within one day.
async fn start_replicas(mishap: Mishap) -> JoinSet<()> {
    let mock = Mock::new();
    let midnight = Period::containing(mock.now(), DAY).unwrap().end();
    sleep(midnight.duration_since(mock.now()).unwrap() + MINUTE).await;
    MOCK.set(Some(mock.clone()));
    LASTING_MISHAP.set(Some(mishap));
    let mut replicas = JoinSet::new();
    for _ in 0..3 {
        replicas.spawn(report_daily(mock.connect().await.unwrap()));
    }
    replicas
}

#[tokio::test(start_paused = true)]
async fn a_report_that_keeps_failing_starts_ten_times() {
    let _replicas = start_replicas(Mishap::WorkFails).await;
    sleep(60 * MINUTE).await;
    assert_eq!(STARTS.get(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_report_that_panics_is_written_once_after_its_correction() {
    let mut replicas = start_replicas(Mishap::WorkPanics).await;
    sleep(15 * MINUTE).await;
    assert_eq!(STARTS.get(), 6);
    LASTING_MISHAP.set(None);
    sleep(30 * MINUTE).await;
    assert!(HAS_FINISHED.get());
    assert_eq!(STARTS.get(), 7);
    assert!(replicas.try_join_next().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_report_that_hangs_is_replaced_on_the_same_day() {
    let _replicas = start_replicas(Mishap::WorkHangs).await;
    sleep(29 * MINUTE).await;
    assert_eq!(STARTS.get(), 1);
    LASTING_MISHAP.set(None);
    sleep(15 * MINUTE).await;
    assert!(HAS_FINISHED.get());
    assert_eq!(STARTS.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_report_is_written_once_after_a_crash_a_restart_or_an_outage() {
    for fault in ["crash", "restart", "outage"] {
        let mut replicas = start_replicas(Mishap::WorkFails).await;
        sleep(10 * MINUTE - Duration::from_secs(5)).await;
        let mock = MOCK.with_borrow(|mock| mock.clone().unwrap());
        LASTING_MISHAP.set(None);
        STARTS.set(0);
        match fault {
            "crash" => crash_holder_of(&mock, "report").await,
            "restart" => mock.restart_all(),
            _ => outage(&mock).await,
        }
        sleep(22 * MINUTE).await;
        assert!(HAS_FINISHED.take(), "{fault}");
        assert_eq!(STARTS.get(), 1, "{fault}");
        replicas.shutdown().await;
    }
}
