//! The locks that are compared.

pub(crate) mod advisory;
pub(crate) mod quorlock;
pub(crate) mod rslock;

use std::time::Duration;

use crate::common::network::Addresses;

/// The TTL of contenders whose locks expire: quorlock's default. None does during a turn.
pub(crate) const TTL: Duration = Duration::from_secs(30);

pub(crate) type Failure = String;

#[derive(Clone, Copy)]
pub(crate) struct ClientSettings {
    pub(crate) waiters: usize,
    /// For a contender that polls: the delay between two attempts is random, and below this time.
    pub(crate) retry_delay: Duration,
}

/// One waiter.
pub(crate) trait Contender: Send + Sync + Sized + 'static {
    type Held: Send;

    /// How long new clients rest before they are measured.
    const SETTLING: Duration = Duration::ZERO;

    /// Connects the waiters of one client. They share what they usually share.
    fn connect(
        addresses: &Addresses,
        settings: ClientSettings,
    ) -> impl Future<Output = Result<Vec<Self>, Failure>> + Send;

    /// Waits for the lock, as long as this contender does with its settings.
    fn acquire(&self, key: &str) -> impl Future<Output = Result<Self::Held, Failure>> + Send;

    fn release(&self, held: Self::Held) -> impl Future<Output = Result<(), Failure>> + Send;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContenderKind {
    Quorlock,
    Rslock,
    Postgres,
}

impl ContenderKind {
    pub(crate) const ALL: [ContenderKind; 3] = [
        ContenderKind::Quorlock,
        ContenderKind::Rslock,
        ContenderKind::Postgres,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            ContenderKind::Quorlock => "quorlock",
            ContenderKind::Rslock => "rslock",
            ContenderKind::Postgres => "PostgreSQL",
        }
    }

    pub(crate) fn is_redis(self) -> bool {
        self != ContenderKind::Postgres
    }
}

fn urls(addresses: &Addresses) -> Vec<String> {
    let masters = addresses.masters.iter();
    masters.map(|master| format!("redis://{master}")).collect()
}
