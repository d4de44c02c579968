//! A client of either library, which counts how its calls end.

use std::collections::BTreeMap;
use std::process;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorlock::{Lease, Redlock, ReleaseOutcome};
use rslock::LockManager;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::common::Outcome;
use crate::common::rslock::Pool;
use crate::measurement::{Library, Setting};

const TTL: Duration = Duration::from_secs(30);
/// Tokens of a new key prefix's first second are ahead of the clock, which leaves counter keys and rules out plain commands.
const SETTLING: Duration = Duration::from_millis(1_100);
/// rslock sends each call at once, so without this limit its requests would time out in the connections' queues.
const RSLOCK_CALLS: usize = 64;

/// The kind of the error of a call that was shed.
pub(crate) const SHED: &str = "overloaded";

/// The numbers of calls, by the kind of their error or of their release's outcome.
pub(crate) type Failures = BTreeMap<String, u64>;

enum Locks {
    Quorlock(Redlock),
    Rslock(Pool, Semaphore),
}

pub(crate) struct Client {
    locks: Locks,
    /// Part of each name, because an earlier process may have left its keys.
    process: u32,
    names: AtomicU64,
    unfinished: AtomicU64,
    completed: AtomicU64,
    shed: AtomicU64,
    failures: Mutex<Failures>,
}

impl Client {
    pub(crate) async fn connect(library: Library, setting: &Setting) -> Outcome<Arc<Client>> {
        let locks = match library {
            Library::Quorlock => {
                let builder = Redlock::builder().urls(&setting.urls).ttl(TTL);
                // The servers have just started.
                Locks::Quorlock(builder.restart_guard(false).connect().await?)
            }
            Library::Rslock => Locks::Rslock(
                Pool::for_tasks(&setting.urls, RSLOCK_CALLS)?,
                Semaphore::new(RSLOCK_CALLS),
            ),
        };
        let client = Client {
            locks,
            process: process::id(),
            names: AtomicU64::default(),
            unfinished: AtomicU64::default(),
            completed: AtomicU64::default(),
            shed: AtomicU64::default(),
            failures: Mutex::default(),
        };
        // Opens the connections, and loads the scripts.
        client.lock_and_release().await?;
        sleep(setting.time(SETTLING)).await;
        Ok(Arc::new(client))
    }

    /// Starts a call in a task of its own. Each library has its own type of task, so that neither pays for the other's size.
    pub(crate) fn start_call(self: &Arc<Self>) {
        self.unfinished.fetch_add(1, Relaxed);
        let client = self.clone();
        match self.locks {
            Locks::Quorlock(_) => tokio::spawn(async move { client.count(client.with_quorlock().await) }),
            Locks::Rslock(..) => tokio::spawn(async move { client.count(client.with_rslock().await) }),
        };
    }

    pub(crate) async fn lock_and_release(&self) -> Result<(), &'static str> {
        match self.locks {
            Locks::Quorlock(_) => self.with_quorlock().await,
            Locks::Rslock(..) => self.with_rslock().await,
        }
    }

    /// The release is boxed, so that a waiting task's size is that of the acquire.
    async fn with_quorlock(&self) -> Result<(), &'static str> {
        let Locks::Quorlock(redlock) = &self.locks else {
            return Err("another library");
        };
        let acquire = redlock.lock(self.new_name()).acquire();
        let release = match acquire.await {
            Ok(lease) => Box::pin(lease.release()),
            Err(error) => return Err(error.kind()),
        };
        match release.await {
            ReleaseOutcome::Released => Ok(()),
            other => Err(other.kind()),
        }
    }

    /// Everything after the semaphore is boxed, so that a waiting task is as small as it can be.
    async fn with_rslock(&self) -> Result<(), &'static str> {
        let Locks::Rslock(pool, running) = &self.locks else {
            return Err("another library");
        };
        let _permit = running.acquire().await.map_err(|_| "closed")?;
        Box::pin(lock_and_unlock(pool.next(), self.new_name())).await
    }

    pub(crate) async fn lease(&self) -> Outcome<Lease> {
        match &self.locks {
            Locks::Quorlock(redlock) => Ok(redlock.lock(self.new_name()).acquire().await?),
            Locks::Rslock(..) => Err("rslock renews no leases".into()),
        }
    }

    fn new_name(&self) -> String {
        format!("{}:{}", self.process, self.names.fetch_add(1, Relaxed))
    }

    fn count(&self, outcome: Result<(), &str>) {
        match outcome {
            Ok(()) => _ = self.completed.fetch_add(1, Relaxed),
            // Most calls of a spike end so, and a mutex here would slow the threads down.
            Err(SHED) => _ = self.shed.fetch_add(1, Relaxed),
            Err(kind) => {
                let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
                *failures.entry(kind.into()).or_default() += 1;
            }
        }
        self.unfinished.fetch_sub(1, Relaxed);
    }

    pub(crate) fn unfinished(&self) -> u64 {
        self.unfinished.load(Relaxed)
    }

    pub(crate) fn completed(&self) -> u64 {
        self.completed.load(Relaxed)
    }

    pub(crate) fn failures(&self) -> Failures {
        let mut failures = self
            .failures
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let shed = self.shed.load(Relaxed);
        failures.extend((shed > 0).then(|| (SHED.into(), shed)));
        failures
    }
}

async fn lock_and_unlock(manager: &LockManager, name: String) -> Result<(), &'static str> {
    let lock = manager.lock(name.as_str(), TTL).await.map_err(|_| "refused")?;
    // Its unlock returns no result.
    manager.unlock(&lock).await;
    Ok(())
}
