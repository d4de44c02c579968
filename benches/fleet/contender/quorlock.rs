//! quorlock with its defaults, but for the restart guard and the time limits.

use std::time::Duration;

use quorlock::{Lease, Redlock};

use super::{ClientSettings, Contender, Failure, TTL, urls};
use crate::common::network::Addresses;
use crate::common::release;

pub(crate) struct Quorlock(Redlock);

/// Connects without the restart guard, because the servers have just started.
async fn client(addresses: &Addresses) -> Result<Redlock, Failure> {
    let builder = Redlock::builder()
        .urls(urls(addresses))
        .ttl(TTL)
        // A fair wait among 1,000 clients takes about as long as the default limit.
        .within(Duration::from_secs(60))
        .restart_guard(false)
        .connect_timeout(Duration::from_secs(30));
    builder.connect().await.map_err(|error| error.to_string())
}

impl Contender for Quorlock {
    type Held = Lease;

    /// Tokens of a new key prefix's first second are ahead of the clock, which leaves counter keys and rules out plain commands.
    const SETTLING: Duration = Duration::from_millis(1_100);

    async fn connect(addresses: &Addresses, settings: ClientSettings) -> Result<Vec<Self>, Failure> {
        let redlock = client(addresses).await?;
        Ok((0..settings.waiters).map(|_| Quorlock(redlock.clone())).collect())
    }

    async fn acquire(&self, key: &str) -> Result<Lease, Failure> {
        self.0
            .lock(key)
            .acquire()
            .await
            .map_err(|error| error.to_string())
    }

    async fn release(&self, lease: Lease) -> Result<(), Failure> {
        release(lease).await
    }
}
