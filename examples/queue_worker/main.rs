//! Does five jobs from a channel, which stands for a queue, and runs until Ctrl-C or TERM. Copy `worker.rs`.
//!
//! ```text
//! cargo run -p quorlock-cli -- testbed -- cargo run --example queue_worker
//! ```

#[path = "../shared/signals.rs"]
mod signals;
mod worker;

use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let redlock = quorlock::RedlockBuilder::from_env().connect_lazy()?;
    let (queue, jobs) = tokio::sync::mpsc::channel(5);
    for job in 1..=5 {
        queue.send(job).await?;
    }

    let (signal, stop) = (signals::stop_signal()?, CancellationToken::new());
    let stopping = async {
        signal.await;
        stop.cancel();
    };
    let (outcome, ()) = tokio::join!(worker::worker(redlock, jobs, stop.clone()), stopping);
    Ok(outcome?)
}
