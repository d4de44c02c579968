//! A daily job with blocking work: the loop of `docs/library.md`, and a `main` that shuts down at TERM or Ctrl-C. It needs Unix.
//! `docs/reference/once.md` says what happens if a step hangs.
//!
//! ```text
//! cargo run -p quorlock-cli -- testbed -- cargo run --example daily
//! ```

use std::time::{Duration, SystemTime};

use anyhow::Context;
use quorlock::{LeaseHandle, Occurrence, Period};
use tokio::signal::unix::{SignalKind, signal}; // cargo add tokio@1 --features signal

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let redlock = quorlock::RedlockBuilder::from_env().connect_lazy()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::spawn(report_daily(redlock.clone()));
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(redlock.drain(Duration::from_secs(25)).await?) // longer than one step
}

async fn report_daily(redlock: quorlock::Redlock) {
    loop {
        if let Err(error) = report_if_due(&redlock).await {
            eprintln!("no report yet: {error}");
        }
        tokio::time::sleep(Duration::from_secs(600)).await;
    }
}

async fn report_if_due(redlock: &quorlock::Redlock) -> anyhow::Result<Option<()>> {
    const DAY: Duration = Duration::from_secs(24 * 3600); // begins at midnight UTC
    let today = Period::containing(SystemTime::now(), DAY).context("invalid period")?;
    let today = Occurrence::from(today).attempts(10.try_into()?); // for all replicas together
    let request = redlock.lock("report").max_hold(Duration::from_secs(1800));
    tokio::spawn(request.run_once(today, report)).await? // the task turns a panic into an error
}

async fn report(lease: LeaseHandle) -> anyhow::Result<()> {
    lease
        .spawn_blocking(|lease| {
            for step in 0..100 {
                anyhow::ensure!(
                    !lease.cancellation_token().is_cancelled(),
                    "stopped before step {step}"
                );
                std::thread::sleep(Duration::from_secs(1)); // one step of your work
            }
            Ok(())
        })
        .await?
}
