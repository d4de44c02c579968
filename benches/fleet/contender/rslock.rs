//! `rslock`, which polls until it gets the lock.

use rslock::{Lock, LockManager};

use super::{ClientSettings, Contender, Failure, TTL, urls};
use crate::common;
use crate::common::network::Addresses;

const TRIES: u32 = u32::MAX;

pub(crate) struct Rslock(LockManager);

impl Contender for Rslock {
    type Held = Lock;

    async fn connect(addresses: &Addresses, settings: ClientSettings) -> Result<Vec<Self>, Failure> {
        let mut manager = common::rslock::client(&urls(addresses)).map_err(|error| error.to_string())?;
        manager.set_retry(TRIES, settings.retry_delay);
        Ok((0..settings.waiters).map(|_| Rslock(manager.clone())).collect())
    }

    async fn acquire(&self, key: &str) -> Result<Lock, Failure> {
        self.0.lock(key, TTL).await.map_err(|error| error.to_string())
    }

    /// Its unlock returns no result.
    async fn release(&self, lock: Lock) -> Result<(), Failure> {
        self.0.unlock(&lock).await;
        Ok(())
    }
}
