//! Two changes to the shutdown of `examples/service.rs`: copy `actix.rs` for actix-web, and `streams.rs` if a response's stream owns
//! a lease. This program calls both without a server.
//!
//! ```text
//! cargo run -p quorlock-cli -- testbed -- cargo run --example shutdown
//! ```

mod actix;
mod streams;

use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let redlock = quorlock::Redlock::connect_from_env().await?;
    let main_runtime = tokio::runtime::Handle::current();
    actix::charge_on_main(&redlock, &main_runtime, async { Ok(()) }).await?;
    println!("charged");

    // Stands for a server that waits for its last stream.
    let lease = redlock.lock("feed").await?;
    let server = tokio::spawn(async move {
        lease.cancellation_token().cancelled().await;
        drop(lease);
        println!("the stream has ended");
    });
    streams::shut_down(&redlock, server, Duration::from_secs(5)).await
}
