//! A worker that does one job of a queue at a time. It needs `anyhow`, `tracing` and `tokio-util`.
//!
//! * Acknowledge a job only after `Ok(Some(_))`. `Ok(None)` may be the lock of a worker that has crashed. After any other
//!   outcome, have the job delivered again with a delay, such as 10 s, and allow deliveries for longer than the restart guard.
//!   Jobs that are still in the channel at a shutdown need another delivery, too.
//! * Under the lock, first check whether the job is done. An earlier holder may have finished it.
//! * Repeat a claim only if the work has not begun, as in an outage or the restart guard.
//! * Give `max_hold` to the permit, and not to the job's lock, whose time includes the wait for a permit.
//! * Call `drain` last, because it refuses all new locks. A started job that still needs its permit would fail.

use quorlock::Redlock;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio_util::sync::CancellationToken;

/// Cancel `stop` on a signal. The drain also stops a leader of the same client.
pub(crate) async fn worker(
    redlock: Redlock,
    mut jobs: Receiver<u64>,
    stop: CancellationToken,
) -> quorlock::Result<()> {
    let is_idle = CancellationToken::new();
    let claiming = async {
        while let Some(Some(job)) = stop.run_until_cancelled(jobs.recv()).await {
            match claim(&redlock, job, &stop).await {
                Ok(Some(())) => tracing::info!(job, "done"), // acknowledge the job
                outcome => tracing::warn!(job, ?outcome, "not done"), // have the job delivered again later
            }
        }
        is_idle.cancel();
    };
    let stopping = async {
        stop.cancelled().await; // 1. claim no more jobs
        let _ = tokio::time::timeout(Duration::from_secs(20), is_idle.cancelled()).await; // 2. let the started job finish
        redlock.drain(Duration::from_secs(5)).await // 3. ask that job and the leader to stop
    };
    let ((), drained) = tokio::join!(claiming, stopping);
    Ok(drained?)
}

/// Returns `None` if the job's lock is held.
async fn claim(redlock: &Redlock, job: u64, stop: &CancellationToken) -> anyhow::Result<Option<()>> {
    loop {
        let mut has_begun = false; // the permit's errors pass through the outer call
        let outcome = redlock
            .lock(format!("job:{job}"))
            .try_run_unless_held(async |lease| {
                let permit = redlock
                    .semaphore("jobs", 4)
                    .forever()
                    .max_hold(Duration::from_secs(60));
                let work = permit.try_run(async |_permit| {
                    has_begun = true;
                    tokio::time::sleep(Duration::from_secs(1)).await; // do the job, unless it is done already
                    anyhow::Ok(())
                });
                let done = lease.cancellation_token().run_until_cancelled(work).await;
                done.ok_or(anyhow::anyhow!("cancelled"))?
            })
            .await;
        match outcome {
            Err(error) if !has_begun && error.downcast_ref().is_some_and(may_pass) => {
                tracing::warn!(job, %error, "cannot begin yet");
                stop.run_until_cancelled(tokio::time::sleep(Duration::from_secs(1)))
                    .await
                    .ok_or(error)?;
            }
            outcome => return outcome,
        }
    }
}

/// The job's lock can be lost while the job still waits for its permit.
fn may_pass(error: &quorlock::RunError) -> bool {
    error.is_retryable() || matches!(error, quorlock::RunError::Lost(_))
}
