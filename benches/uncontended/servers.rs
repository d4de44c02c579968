//! Starts the servers, and reads their version.

use std::net::SocketAddr;

use quorlock::testbed::{TestNode, Testbed, TestbedBuilder};

use crate::Outcome;
use crate::common::info;
use crate::common::init;
use crate::contender::Quorlock;

/// Returns five masters that write nothing to disk.
pub(crate) fn in_memory() -> TestbedBuilder {
    Testbed::builder().nodes(5).arg("appendonly", "no")
}

/// Returns five masters that sync each write, as those of the compose file do. Their data is in the temporary directory.
pub(crate) fn syncing() -> TestbedBuilder {
    // The testbed's defaults are `appendonly yes` and `appendfsync always`.
    Testbed::builder().nodes(5)
}

/// Returns whether the temporary directory is known to be a file system in memory, where a sync costs nothing.
pub(crate) fn is_disk_in_memory() -> bool {
    const TMPFS_MAGIC: i128 = 0x0102_1994;
    rustix::fs::statfs(std::env::temp_dir()).is_ok_and(|system| i128::from(system.f_type) == TMPFS_MAGIC)
}

/// Starts servers that grant locks with the restart guard on.
pub(crate) async fn start(builder: TestbedBuilder) -> Outcome<Testbed> {
    let testbed = builder.start().await?;
    init(Quorlock::defaults(&testbed.urls())).await?;
    Ok(testbed)
}

pub(crate) fn addresses(testbed: &Testbed) -> Vec<SocketAddr> {
    testbed.nodes().iter().map(TestNode::addr).collect()
}

pub(crate) fn urls(addresses: &[SocketAddr]) -> Vec<String> {
    addresses
        .iter()
        .map(|address| format!("redis://{address}"))
        .collect()
}

/// Returns the servers' product and version, such as "Valkey 9.1.0".
pub(crate) async fn version(testbed: &Testbed) -> Outcome<String> {
    info::version(&testbed.nodes()[0]).await
}
