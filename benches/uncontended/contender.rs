use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorlock::{Lease, Redlock, RedlockBuilder};
use rslock::Lock;

use crate::Outcome;
use crate::common::release;
use crate::common::rslock::Pool;

/// The TTL of all contenders: nothing expires, and quorlock's request timeout (a tenth) is short enough to be visible.
pub(crate) const TTL: Duration = Duration::from_secs(10);

pub(crate) type Failure = String;

/// A client that acquires and releases locks on five nodes.
pub(crate) trait Contender: Clone + Send + Sync + 'static {
    type Held: Send;

    fn acquire(&self, key: String) -> impl Future<Output = Result<Self::Held, Failure>> + Send;

    fn release(&self, held: Self::Held) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Handles late answers to the last operation. Not timed.
    fn settle(&self) -> impl Future<Output = Result<(), Failure>> + Send {
        std::future::ready(Ok(()))
    }
}

/// Returns a name, and so a key, that no operation of any process had before.
pub(crate) fn fresh_name() -> String {
    static LAST: AtomicU64 = AtomicU64::new(0);
    static PROCESS: LazyLock<u32> = LazyLock::new(std::process::id);
    format!("bench-{:06x}{:07x}", *PROCESS, LAST.fetch_add(1, Relaxed))
}

#[derive(Clone)]
pub(crate) struct Rslock(Arc<Pool>);

impl Rslock {
    pub(crate) fn new(urls: &[String], tasks: usize) -> Outcome<Self> {
        Ok(Rslock(Arc::new(Pool::for_tasks(urls, tasks)?)))
    }
}

impl Contender for Rslock {
    type Held = Lock;

    async fn acquire(&self, key: String) -> Result<Lock, Failure> {
        self.0
            .next()
            .lock(key.as_str(), TTL)
            .await
            .map_err(|error| error.to_string())
    }

    /// Its unlock returns no result.
    async fn release(&self, lock: Lock) -> Result<(), Failure> {
        lock.release().await;
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct Quorlock(Redlock);

impl Quorlock {
    /// Returns the defaults, except for the TTL: fencing tokens, the watchdog and the restart guard are on.
    pub(crate) fn defaults(urls: &[String]) -> RedlockBuilder {
        Redlock::builder().urls(urls).ttl(TTL)
    }

    pub(crate) async fn connect(builder: RedlockBuilder) -> Outcome<Self> {
        Ok(Quorlock(builder.connect().await?))
    }
}

impl Contender for Quorlock {
    type Held = Lease;

    async fn acquire(&self, key: String) -> Result<Lease, Failure> {
        self.0
            .lock(key)
            .try_acquire()
            .await
            .map_err(|error| error.to_string())
    }

    async fn release(&self, lease: Lease) -> Result<(), Failure> {
        release(lease).await
    }
}
