//! The service that `restarts.rs` runs. Its handler blocks one worker of the runtime under a lock, and another worker renews the lease.

#[path = "../../../examples/shared/signals.rs"]
mod signals;

use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::post;
use quorlock::{Redlock, RedlockBuilder};
use tokio::net::TcpListener;

const TIME_PER_PAGE: Duration = Duration::from_millis(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let redlock = RedlockBuilder::from_env().connect_lazy()?;
    let app = Router::new()
        .route("/invoices/{id}/render/{pages}", post(render))
        .with_state(redlock.clone());
    let stop = signals::stop_signal()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    let began = Instant::now();
    if let Err(error) = redlock.drain(Duration::from_secs(5)).await {
        eprintln!("{error}");
    }
    // A drain gives up on a stalled minority after a second (L3), but the trial looks for keys on every node.
    if began.elapsed() >= Duration::from_secs(1) {
        redlock.shutdown_within(Duration::from_secs(5)).await;
    }
    Ok(())
}

async fn render(State(redlock): State<Redlock>, Path((id, pages)): Path<(u64, u16)>) {
    let request = redlock.lock(format!("invoice:{id}"));
    let outcome = request.within(Duration::from_secs(2)).run(async |lease| {
        println!("rendering invoice {id} with {:?}", lease.fencing_token());
        std::thread::sleep(TIME_PER_PAGE * pages.into());
        println!("rendered invoice {id}");
    });
    if let Err(error) = outcome.await
        && !error.is_held()
    {
        eprintln!("invoice {id}: {error}");
    }
}
