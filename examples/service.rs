//! An HTTP service with endpoints under locks, a daily job, and a graceful shutdown. It listens on loopback, on the given port.
//!
//! ```text
//! cargo run --features cli -- testbed -- cargo run --example service -- 3000
//! curl -X POST http://127.0.0.1:3000/invoices/42/charge
//! ```

#[path = "shared/signals.rs"]
mod signals;

use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use quorlock::{FencingToken, LockRequest, Occurrence, Period, Redlock, RedlockBuilder, RunError};
use tokio::net::TcpListener;
use tokio::time::sleep;

const DAY: Duration = Duration::from_secs(24 * 3600);
const TIME_PER_PAGE: Duration = Duration::from_millis(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let port = std::env::args().nth(1).and_then(|port| port.parse::<u16>().ok());
    let port = port.context("give the port to listen on, or 0 for a free one")?;
    // Does not wait for the nodes, so the service starts even while Redis is down.
    let redlock = RedlockBuilder::from_env().connect_lazy()?;
    tokio::spawn(report_daily(redlock.clone()));

    let app = Router::new()
        .route("/invoices/{id}/charge", post(charge))
        .route("/invoices/{id}/render/{pages}", post(render))
        .with_state(redlock.clone());
    let stop = signals::stop_signal()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;

    // The daily job may be at work, and releases may be under way.
    if let Err(error) = redlock.drain(Duration::from_secs(5)).await {
        eprintln!("{error}");
    }
    Ok(())
}

/// Charges an invoice in one process at a time. If the caller disconnects, axum drops this future, which stops the work
/// half way and releases the lock. Spawn work that must finish, as the guide's handler does.
async fn charge(State(redlock): State<Redlock>, Path(id): Path<u64>) -> (StatusCode, String) {
    let outcome = lock_invoice(&redlock, id).run(|lease| write_charge(id, lease.fencing_token()));
    respond(id, "charged", outcome.await)
}

/// Synchronous work blocks one worker of the runtime. Any other worker renews the lease.
async fn render(State(redlock): State<Redlock>, Path((id, pages)): Path<(u64, u16)>) -> (StatusCode, String) {
    let outcome = lock_invoice(&redlock, id).run(async |lease| {
        println!("rendering invoice {id} with {:?}", lease.fencing_token());
        std::thread::sleep(TIME_PER_PAGE * pages.into());
        println!("rendered invoice {id}");
    });
    respond(id, "rendered", outcome.await)
}

fn lock_invoice(redlock: &Redlock, id: u64) -> LockRequest {
    redlock
        .lock(format!("invoice:{id}"))
        .within(Duration::from_secs(2))
}

fn respond(id: u64, done: &str, outcome: Result<(), RunError>) -> (StatusCode, String) {
    match outcome {
        Ok(()) => (StatusCode::OK, format!("invoice {id} is {done}\n")),
        Err(error) if error.is_held() => (StatusCode::CONFLICT, format!("invoice {id} is in use\n")),
        Err(error) => {
            // The message names the nodes, so it belongs in the log.
            eprintln!("invoice {id}: {error}");
            (StatusCode::SERVICE_UNAVAILABLE, "try again later\n".to_owned())
        }
    }
}

/// Stands for a write to a store that refuses smaller tokens than it has seen.
async fn write_charge(id: u64, token: Option<FencingToken>) {
    println!("charging invoice {id} with {token:?}");
    sleep(Duration::from_secs(1)).await;
}

/// Every process runs this loop. The first to come after midnight UTC writes the report.
async fn report_daily(redlock: Redlock) {
    loop {
        if let Err(error) = report_if_due(&redlock).await {
            eprintln!("no report yet: {error}");
        }
        sleep(Duration::from_secs(600)).await;
    }
}

/// All processes together make ten attempts a day. If those fail, that day gets no report.
async fn report_if_due(redlock: &Redlock) -> anyhow::Result<Option<()>> {
    let today = Period::containing(SystemTime::now(), DAY).context("invalid period")?;
    let today = Occurrence::from(today).attempts(10.try_into()?);
    let report = redlock.lock("report").run_once(today, async |_lease| {
        println!("writing today's report");
        anyhow::Ok(())
    });
    // The task turns a panic into an error, so the caller's loop goes on.
    tokio::spawn(report).await?
}
