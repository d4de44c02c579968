//! A job worker: a lock for each job, a semaphore, an elected scheduler, and a shutdown in the right order. Start several copies on
//! one directory, and stop them with Ctrl-C, TERM or `quorlock break`.
//!
//! ```text
//! cargo run -p quorlock-cli -- testbed -- cargo run --example worker -- /tmp/jobs
//! ```
//!
//! A job is a file in the directory's `todo`, with the milliseconds of one step on each line. A finished job moves to `done`.

#[path = "shared/signals.rs"]
mod signals;

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorlock::{AcquireError, FencingToken, Leadership, Lease, Redlock, RedlockBuilder};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, info, info_span, warn};

const JOBS_PER_WORKER: usize = 2;
const JOBS_IN_ALL_WORKERS: usize = 4;
/// Well above the longest normal job, because a slower job is stopped each time.
const MAX_JOB_TIME: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);
/// How long started jobs may go on after the signal.
const TIME_TO_FINISH: Duration = Duration::from_secs(1);
/// How long they may then take to stop.
const TIME_TO_STOP: Duration = Duration::from_millis(500);

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let folder = std::env::args_os()
        .nth(1)
        .context("give the folder of the jobs")?;
    let worker = Worker {
        store: Store::open(folder.into())?,
        redlock: RedlockBuilder::from_env().connect_lazy()?,
        stop: CancellationToken::new(),
    };
    let signal = signals::stop_signal()?;
    let span = info_span!("worker", pid = std::process::id());
    let tasks = TaskTracker::new();
    for _ in 0..JOBS_PER_WORKER {
        tasks.spawn(worker.clone().claim_jobs().instrument(span.clone()));
    }
    let scheduler = tokio::spawn(worker.clone().lead().instrument(span.clone()));
    tasks.close();
    info!(parent: &span, "ready");
    // A campaign fails only for good, such as with a wrong setting.
    let outcome = tokio::select! {
        () = signal => Ok(()),
        outcome = scheduler => outcome?,
    };

    // 1. Claim no more jobs.
    worker.stop.cancel();
    // 2. Let started jobs finish. They may still need a permit, which `drain` would refuse.
    let _ = timeout(TIME_TO_FINISH, tasks.wait()).await;
    // 3. Ask the scheduler and the remaining jobs to stop, and wait for the releases. A thread that works on keeps its leases, and
    // delays the exit.
    if let Err(error) = worker.redlock.drain(TIME_TO_STOP).await {
        warn!(parent: &span, %error, "not drained");
    }
    outcome
}

#[derive(Clone)]
struct Worker {
    redlock: Redlock,
    store: Store,
    stop: CancellationToken,
}

impl Worker {
    async fn claim_jobs(self) {
        let mut last_failed = None;
        while !self.stop.is_cancelled() {
            match self.claim(last_failed.as_ref()).await {
                Ok(Some((job, lease))) => match self.run(job.clone(), lease).await {
                    Ok(()) => continue,
                    Err(error) => {
                        warn!(job, %error, "left for later");
                        last_failed = Some(job);
                    }
                },
                Ok(None) => last_failed = None,
                Err(error) => warn!(%error, "cannot claim a job"),
            }
            self.stop.run_until_cancelled(sleep(PAUSE)).await;
        }
    }

    /// Returns the first job that no other worker has claimed, with its lock. It begins after `last_failed`, so that a job
    /// that always fails does not block the later ones. The scan suits a few workers: dozens would each try
    /// all the jobs that the others have claimed.
    async fn claim(&self, last_failed: Option<&String>) -> Result<Option<(String, Lease)>> {
        let jobs = self.store.list()?.into_iter();
        for job in jobs.filter(|job| Some(job) > last_failed) {
            match self.redlock.lock(format!("job:{job}")).try_acquire().await {
                // Another worker may have finished the job since the listing.
                Ok(lease) if self.store.is_open(&job) => return Ok(Some((job, lease))),
                Err(error) if !error.is_held() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(None)
    }

    async fn run(&self, job: String, lease: Lease) -> Result<()> {
        let cancelled = lease.cancellation_token();
        let request = self.redlock.semaphore("jobs", JOBS_IN_ALL_WORKERS).forever();
        // The limit is on the permit, because the time of the job's lock includes the wait for a permit.
        // Nothing can stop a thread that hangs. Such a thread loses its permit, but keeps its job and its
        // place in this worker until the process ends. So more than four jobs may then run.
        let request = request.max_hold(MAX_JOB_TIME);
        let permit = cancelled.run_until_cancelled(request.acquire()).await;
        let permit = permit.context("cancelled before the start")??;
        let tokens = [cancelled, permit.cancellation_token()];
        let (store, span) = (self.store.clone(), Span::current());
        let thread = tokio::task::spawn_blocking(move || {
            let _span = span.enter();
            let steps = store.read(&job)?;
            info!(job, permit = permit.permit(), "started");
            let outcome = work(&store, &job, &steps, &tokens);
            info!(job, is_done = outcome.is_ok(), "ended");
            // The thread owns both leases, so neither is released while the work runs.
            drop((permit, lease));
            outcome
        });
        thread.await?
    }

    /// Campaigns until the drain. `Election::lead` returns when the work does, so a failed term needs the loop.
    async fn lead(self) -> Result<()> {
        let election = self.redlock.election("scheduler");
        let store = &self.store;
        loop {
            let leading = election.lead(|leadership| async move {
                // Logged within the work, because `drain` waits only for the work.
                if let Err(error) = schedule(store, leadership).await {
                    warn!(%error, "resigned");
                }
            });
            match leading.await {
                Ok(()) => sleep(PAUSE).await,
                Err(AcquireError::ShutDown) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Stands for blocking work, which can stop only between its steps.
fn work(store: &Store, job: &str, steps: &str, tokens: &[CancellationToken]) -> Result<()> {
    for step in steps.lines() {
        ensure!(!tokens.iter().any(CancellationToken::is_cancelled), "cancelled");
        std::thread::sleep(Duration::from_millis(step.parse()?));
    }
    Ok(store.finish(job)?)
}

async fn schedule(store: &Store, leadership: Leadership) -> Result<()> {
    let (term, cancelled) = (leadership.term(), leadership.cancellation_token());
    info!(%term, "leading");
    let mut number = 0;
    while cancelled.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        number += 1;
        let job = format!("{term}-{number}");
        store.add(term, &job, "100\n100\n")?;
        info!(%term, job, "scheduled");
    }
    // A loss fires the token, too. Otherwise the term lasts until this function returns, so the last write
    // comes before a standby leads.
    if !leadership.is_held() {
        return Ok(());
    }
    store.save_checkpoint(term, &format!("{term}-{number}"))?;
    info!(%term, "saved");
    Ok(())
}

/// Stands for a database.
#[derive(Clone)]
struct Store(PathBuf);

impl Store {
    fn open(folder: PathBuf) -> io::Result<Store> {
        fs::create_dir_all(folder.join("todo"))?;
        fs::create_dir_all(folder.join("done"))?;
        Ok(Store(folder))
    }

    fn path(&self, job: &str) -> PathBuf {
        self.0.join("todo").join(job)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut jobs = Vec::new();
        for entry in fs::read_dir(self.0.join("todo"))? {
            jobs.extend(entry?.file_name().into_string());
        }
        jobs.sort();
        Ok(jobs)
    }

    fn is_open(&self, job: &str) -> bool {
        self.path(job).exists()
    }

    fn read(&self, job: &str) -> io::Result<String> {
        fs::read_to_string(self.path(job))
    }

    /// Succeeds once for each job, even if a paused worker wakes up after its lease has ended.
    fn finish(&self, job: &str) -> io::Result<()> {
        fs::rename(self.path(job), self.0.join("done").join(job))
    }

    fn add(&self, term: FencingToken, job: &str, steps: &str) -> Result<()> {
        self.write(term, self.path(job), steps)
    }

    fn save_checkpoint(&self, term: FencingToken, last_job: &str) -> Result<()> {
        self.write(term, self.0.join("checkpoint"), last_job)
    }

    /// Writes a file, unless a later leader has written. The lock on the file `term` makes the check and the write one step.
    fn write(&self, term: FencingToken, path: PathBuf, text: &str) -> Result<()> {
        let mut options = File::options();
        let mut fence = options
            .read(true)
            .write(true)
            .create(true)
            .open(self.0.join("term"))?;
        fence.lock()?;
        let mut latest = String::new();
        fence.read_to_string(&mut latest)?;
        ensure!(
            latest.is_empty() || term >= latest.parse()?,
            "the store has seen the term {latest}"
        );
        fence.rewind()?;
        fence.write_all(term.to_string().as_bytes())?;
        // No worker may read half a job.
        fs::write(self.0.join("new"), text)?;
        Ok(fs::rename(self.0.join("new"), path)?)
    }
}
