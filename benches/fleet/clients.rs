//! The clients of one turn, on a thread and a runtime of their own.
//!
//! Overloaded clients thus cannot delay the benchmark's timers. And dropping the runtime ends every wait and closes every connection,
//! without a contender's help.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::common::network::Addresses;
use crate::common::{Outcome, runtime};
use crate::contender::advisory::Advisory;
use crate::contender::quorlock::Quorlock;
use crate::contender::rslock::Rslock;
use crate::contender::{ClientSettings, Contender, ContenderKind, Failure};
use crate::ledger::Ledger;
use crate::load::Load;

/// A thousand at once would overflow the servers' queues of new connections.
const CONNECTING_AT_ONCE: usize = 64;
/// For all clients to connect, and for their thread to end.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Job {
    pub(crate) who: ContenderKind,
    pub(crate) load: Load,
    pub(crate) hold: Duration,
    pub(crate) settings: ClientSettings,
    pub(crate) addresses: Addresses,
    pub(crate) prefix: String,
    pub(crate) ledger: Ledger,
}

pub(crate) struct Clients {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<Result<(), Failure>>,
}

impl Clients {
    /// Returns when all clients have connected, and their tasks begin; `None` if connecting takes too long.
    pub(crate) async fn start(job: Arc<Job>) -> Outcome<Option<Clients>> {
        let (ready, connected) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        thread::spawn(move || end.send(run(&job, ready, stopped)));
        let clients = Clients { stop, ended };
        if let Ok(Ok(())) = timeout(TIMEOUT, connected).await {
            return Ok(Some(clients));
        }
        clients.stop().await?;
        Ok(None)
    }

    pub(crate) async fn stop(self) -> Outcome {
        drop(self.stop);
        match timeout(TIMEOUT, self.ended).await {
            Ok(Ok(outcome)) => Ok(outcome?),
            Ok(Err(_)) => Err("the clients' thread has panicked".into()),
            Err(_) => Err(format!("the clients' thread has not ended within {TIMEOUT:?}").into()),
        }
    }
}

fn run(job: &Arc<Job>, ready: oneshot::Sender<()>, stopped: oneshot::Receiver<()>) -> Result<(), Failure> {
    let runtime = runtime(job.load.multi_thread);
    let competing = async {
        match job.who {
            ContenderKind::Quorlock => compete::<Quorlock>(job, ready).await,
            ContenderKind::Rslock => compete::<Rslock>(job, ready).await,
            ContenderKind::Postgres => compete::<Advisory>(job, ready).await,
        }
    };
    runtime.map_err(|error| error.to_string())?.block_on(async {
        tokio::select! {
            outcome = competing => outcome,
            _ = stopped => Ok(()),
        }
    })
}

async fn compete<C: Contender>(job: &Arc<Job>, ready: oneshot::Sender<()>) -> Result<(), Failure> {
    let sites = job.load.network.sites(&job.addresses).await;
    let sites = sites.map_err(|error| error.to_string())?;
    let clients = sites.iter().cycle().take(job.load.clients).enumerate();
    let connecting = stream::iter(clients).map(|(client, site)| connect::<C>(job, client, site));
    let waiters = connecting.buffered(CONNECTING_AT_ONCE).try_concat().await?;
    sleep(C::SETTLING).await;
    let _ = ready.send(());
    let mut tasks = JoinSet::new();
    for (task, waiter) in waiters.into_iter().enumerate() {
        tasks.spawn(take_locks(waiter, task, job.clone()));
    }
    tasks.join_all().await;
    Ok(())
}

async fn connect<C: Contender>(job: &Job, client: usize, site: &Addresses) -> Result<Vec<C>, Failure> {
    let waiters = C::connect(site, job.settings).await?;
    // rslock connects at its first lock. A failure that lasts is counted in the turn.
    if let Ok(held) = waiters[0].acquire(&format!("{}first-{client}", job.prefix)).await {
        let _ = waiters[0].release(held).await;
    }
    Ok(waiters)
}

async fn take_locks(waiter: impl Contender, task: usize, job: Arc<Job>) {
    // Seeded, so that every contender gets the same names.
    let mut random = fastrand::Rng::with_seed(task as u64);
    for new_name in (task..).step_by(job.load.all_tasks()) {
        let name = job.load.names.map_or(new_name, |names| random.usize(..names));
        job.ledger.begin_wait(task, name);
        match waiter.acquire(&format!("{}{name}", job.prefix)).await {
            Ok(held) => {
                job.ledger.begin_hold(task, name);
                if job.hold.is_zero() {
                    // Even an empty sleep waits for the timer's next millisecond.
                    tokio::task::yield_now().await;
                } else {
                    sleep(job.hold).await;
                }
                job.ledger.end_hold(name);
                if let Err(failure) = waiter.release(held).await {
                    job.ledger.release_failed(failure);
                }
            }
            Err(failure) => {
                job.ledger.acquire_failed(task, name, failure);
                // An acquire that fails at once must not keep the thread to itself.
                sleep(Duration::from_millis(1)).await;
            }
        }
    }
}
