//! Checks that a sample compiles inside `tokio::spawn`. A call can compile in a test's body and still fail
//! there, because only a spawned future must be `Send` for every lifetime of what it borrows.

use crate::mishaps::work;

/// What a user's task owns, and what its work borrows.
pub(crate) struct Service {
    pub(crate) redlock: quorlock::Redlock,
    pub(crate) name: String,
}

impl Service {
    pub(crate) async fn work(&self) -> anyhow::Result<()> {
        work().await?;
        anyhow::ensure!(!self.name.is_empty());
        Ok(())
    }
}

/// Compiles each call in a task of its own, which owns the `Service`. Nothing runs.
macro_rules! assert_spawnable {
    ($service:ident => $($call:expr),+ $(,)?) => {$(
        let _spawn = |$service: $crate::spawning::Service| {
            tokio::spawn(async move {
                let $service = &$service;
                let _outcome = $call.await;
            })
        };
    )+};
}

pub(crate) use assert_spawnable;
