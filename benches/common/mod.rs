//! Common parts of the benchmarks.
#![allow(dead_code)] // Each uses only a part.

pub(crate) mod info;
pub(crate) mod memory;
pub(crate) mod network;
pub(crate) mod report;
pub(crate) mod rslock;
pub(crate) mod server_work;
pub(crate) mod sockets;
pub(crate) mod stats;
pub(crate) mod wire;

use std::error::Error;
use std::time::Duration;

use quorlock::{Lease, RedlockBuilder, ReleaseOutcome};
use tokio::runtime::{Builder, Runtime};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Does what `quorlock init` does, and outlasts the nodes' first second, in which grants create counter keys (F5, F7).
pub(crate) async fn init(builder: RedlockBuilder) -> Outcome {
    let redlock = builder.connect().await?;
    if redlock.ready_in() == Some(Duration::ZERO) {
        // Nodes that sync each write have no restart guard.
        tokio::time::sleep(Duration::from_secs(2)).await;
    } else {
        // Takes five seconds.
        redlock.declare_new().await?;
    }
    redlock.shutdown_within(Duration::MAX).await;
    Ok(())
}

pub(crate) async fn release(lease: Lease) -> Result<(), String> {
    match lease.release().await {
        ReleaseOutcome::Released => Ok(()),
        other => Err(other.to_string()),
    }
}

/// Returns tokio's default runtime, or one with a single thread.
pub(crate) fn runtime(multi_thread: bool) -> std::io::Result<Runtime> {
    if multi_thread {
        Builder::new_multi_thread().enable_all().build()
    } else {
        Builder::new_current_thread().enable_all().build()
    }
}
