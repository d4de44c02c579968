//! The worker of `examples/queue_worker/` under faults, on the mock and the paused clock.

use std::cell::RefCell;
use std::time::Duration;

use quorlock::mock::Mock;
use tokio::sync::mpsc::{Sender, channel};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::faults::{crash_holder_of, outage};
use crate::library::worker;

const SECOND: Duration = Duration::from_secs(1);
const HUNG_JOB: u64 = 100;
const PANICKING_JOB: u64 = 102;
const JOB_OF_50_SECONDS: u64 = 101;

thread_local! {
    static STARTS: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
    /// Each job that the worker has reported, and whether the job is done.
    static REPORTS: RefCell<Vec<(u64, bool)>> = const { RefCell::new(Vec::new()) };
}

pub(crate) async fn do_job(job: u64) -> anyhow::Result<()> {
    STARTS.with_borrow_mut(|starts| starts.push(job));
    match job {
        PANICKING_JOB => panic!("a bad record"),
        HUNG_JOB => std::future::pending().await,
        JOB_OF_50_SECONDS => sleep(50 * SECOND).await,
        _ => sleep(SECOND).await,
    }
    Ok(())
}

pub(crate) fn report(job: u64, is_done: bool) {
    REPORTS.with_borrow_mut(|reports| reports.push((job, is_done)));
}

struct Worker {
    queue: Sender<u64>,
    stop: CancellationToken,
    task: JoinHandle<quorlock::Result<()>>,
}

impl Worker {
    async fn start(mock: &Mock, jobs: impl IntoIterator<Item = u64>) -> Worker {
        let ((queue, receiver), stop) = (channel(20), CancellationToken::new());
        jobs.into_iter().for_each(|job| queue.try_send(job).unwrap());
        let task = tokio::spawn(worker(mock.connect().await.unwrap(), receiver, stop.clone()));
        Worker { queue, stop, task }
    }
}

#[tokio::test(start_paused = true)]
async fn the_queue_outlasts_the_restart_guard() {
    let mock = Mock::new();
    let _worker = Worker::start(&mock, 0..20).await;
    sleep(5 * SECOND / 2).await;
    mock.restart_all();
    sleep(60 * SECOND).await;
    assert_eq!(REPORTS.take(), Vec::from_iter((0..20).map(|job| (job, true))));
    assert_eq!(STARTS.take(), Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn the_queue_outlasts_an_outage() {
    let mock = Mock::new();
    let _worker = Worker::start(&mock, 0..20).await;
    sleep(5 * SECOND / 2).await;
    outage(&mock).await;
    sleep(30 * SECOND).await;
    assert_eq!(REPORTS.take(), Vec::from_iter((0..20).map(|job| (job, true))));
    assert_eq!(STARTS.take(), Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_waits_for_its_permit_outlasts_an_outage() {
    let mock = Mock::new();
    let permits = mock.fill("jobs", 4);
    let _worker = Worker::start(&mock, [1]).await;
    sleep(SECOND).await;
    outage(&mock).await;
    drop(permits);
    sleep(20 * SECOND).await;
    assert_eq!(REPORTS.take(), [(1, true)]);
}

#[tokio::test(start_paused = true)]
async fn a_hung_job_starts_once_and_is_reported_as_not_done() {
    let _worker = Worker::start(&Mock::new(), [HUNG_JOB, 1]).await;
    sleep(200 * SECOND).await;
    assert_eq!(REPORTS.take(), [(HUNG_JOB, false), (1, true)]);
    assert_eq!(STARTS.take(), [HUNG_JOB, 1]);
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_permit_does_not_count_against_the_job() {
    let mock = Mock::new();
    let permits = mock.fill("jobs", 4);
    let _worker = Worker::start(&mock, [JOB_OF_50_SECONDS]).await;
    sleep(50 * SECOND).await;
    drop(permits);
    sleep(55 * SECOND).await;
    assert_eq!(REPORTS.take(), [(JOB_OF_50_SECONDS, true)]);
}

#[tokio::test(start_paused = true)]
async fn the_job_of_a_crashed_worker_is_done_in_a_later_delivery() {
    let mock = Mock::new();
    crash_holder_of(&mock, "job:7").await;
    let worker = Worker::start(&mock, []).await;
    for delivery in 0..4 {
        worker.queue.send(7).await.unwrap();
        sleep(11 * SECOND).await;
        assert_eq!(REPORTS.take(), [(7, delivery == 3)]);
    }
    assert_eq!(STARTS.take(), [7]);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_pause_between_two_claims() {
    let mock = Mock::new();
    let worker = Worker::start(&mock, []).await;
    mock.restart_all();
    worker.queue.send(1).await.unwrap();
    sleep(11 * SECOND / 2).await;
    let began = Instant::now();
    worker.stop.cancel();
    worker.task.await.unwrap().unwrap();
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
    assert_eq!(REPORTS.take(), [(1, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_shutdown_cuts_off_is_reported_as_not_done() {
    let worker = Worker::start(&Mock::new(), [JOB_OF_50_SECONDS, 1]).await;
    sleep(SECOND).await;
    worker.stop.cancel();
    worker.task.await.unwrap().unwrap();
    assert_eq!(REPORTS.take(), [(JOB_OF_50_SECONDS, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_worker_frees_its_job_and_begins_no_other() {
    let mock = Mock::new();
    let worker = Worker::start(&mock, [JOB_OF_50_SECONDS, 1]).await;
    sleep(SECOND).await;
    worker.task.abort();
    sleep(SECOND).await;
    assert!(!mock.is_held(&format!("job:{JOB_OF_50_SECONDS}")));
    sleep(60 * SECOND).await;
    assert_eq!((STARTS.take(), REPORTS.take()), (vec![JOB_OF_50_SECONDS], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_a_job_reaches_the_caller() {
    let worker = Worker::start(&Mock::new(), [PANICKING_JOB]).await;
    let ended = tokio::time::timeout(SECOND, worker.task).await;
    assert!(ended.unwrap().unwrap_err().is_panic());
}
