//! Three patterns of a program that comes from another Redis lock. `docs/reference/moving.md` explains them.
//!
//! ```text
//! cargo run -p quorlock-cli -- testbed -- cargo run --example moving
//! ```

mod locks;
mod scheduler;
mod sweep;

use std::sync::Mutex;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    // Only for disposable servers: the page says when to keep the guard on.
    let builder = quorlock::RedlockBuilder::from_env().restart_guard(false);
    let redlock = builder.guard_window(Duration::from_secs(60)).connect().await?;

    let locks = locks::Locks {
        redlock: redlock.clone(),
        leases: Mutex::default(),
    };
    println!("locked: {}", locks.lock("report").await?);
    println!("locked again: {}", locks.lock("report").await?);
    locks.unlock("report").await;

    println!("swept: {}", sweep::sweep(&redlock, async { Ok(()) }).await?);

    tokio::select! {
        outcome = scheduler::schedule(&redlock, Duration::from_secs(10)) => outcome?,
        () = tokio::time::sleep(Duration::from_secs(3)) => println!("scheduled for three seconds"),
    }
    redlock.drain(Duration::from_secs(5)).await?;
    Ok(())
}
