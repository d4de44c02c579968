//! Common parts of the benchmarks.
#![allow(dead_code)] // Each uses only a part.

pub(crate) mod charts;
pub(crate) mod report;
pub(crate) mod stats;

use std::error::Error;

use quorlock::{Lease, RedlockBuilder, ReleaseOutcome};

/// Does what `quorlock init` does. That takes five seconds, so the nodes' first second, in which grants create counter keys (F5, F7), is
/// over, too.
pub(crate) async fn init(builder: RedlockBuilder) -> Result<(), Box<dyn Error>> {
    let redlock = builder.connect().await?;
    redlock.declare_new().await?;
    redlock.shutdown().await;
    Ok(())
}

pub(crate) async fn release(lease: Lease) -> Result<(), String> {
    match lease.release().await {
        ReleaseOutcome::Released => Ok(()),
        other => Err(other.to_string()),
    }
}
