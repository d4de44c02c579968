//! The program of `scripts/trials/newest-versions`. Takes a lock, writes the metrics to a file, and runs another program on the same node.

use std::time::Duration;

use anyhow::{Context, ensure};
use quorlock::Redlock;
use quorlock::testbed::Testbed;

include!("page.rs");

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let file = arguments.next().context("name a file")?;
    let program = arguments.next().context("name a program")?;
    env_logger::init();
    let metrics = install_recorder()?;

    let testbed = Testbed::start(1).await?;
    let redlock = Redlock::connect(testbed.urls()).await?;
    redlock.ready().await?;
    redlock.lock("invoice:42").run(async |_| ()).await?;
    redlock.drain(Duration::from_secs(30)).await?;
    std::fs::write(file, metrics.render())?;

    let mut command = std::process::Command::new(program);
    let status = command.env("QUORLOCK_NODES", testbed.urls().join(",")).status()?;
    ensure!(status.success(), "the program has failed: {status}");
    Ok(())
}
