//! Whether a semaphore on a distant node serves a steady load in full, after a burst has made its calls queue.
//!
//! The steady calls need about 80 % of the permits, and come faster than one in each round trip.

use std::time::Duration;

use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use quorlock::{AcquireError, Redlock};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::clients::{builder, connect, start_servers};
use crate::common::Outcome;
use crate::common::network::{Endpoint, forward};
use crate::common::report::Row;
use crate::common::stats::percentile_us;
use crate::{Measured, Times};

const PERMITS: usize = 64;
const ONE_WAY: Duration = Duration::from_millis(20);
const HOLD: Duration = Duration::from_millis(1_200);
/// The time between two steady calls.
const INTERVAL: Duration = Duration::from_millis(25);

/// Starts with a burst of one call for each permit, and measures the grants after `times.settle`.
pub(crate) async fn measure(clients: usize, times: Times) -> Outcome<Measured> {
    let testbed = start_servers(Testbed::builder().nodes(1)).await?;
    let address = forward(Endpoint::Tcp(testbed.nodes()[0].addr()), ONE_WAY).await?;
    let urls = [format!("redis://{address}")];
    let fleet = connect(clients, || builder(&urls), |_| {}).await;

    let start = Instant::now();
    let (from, end) = (start + times.settle, start + times.settle + times.window);
    let steady = (0..)
        .map(|call| start + INTERVAL * call)
        .take_while(|at| *at < end);
    let arrivals = std::iter::repeat_n(start, PERMITS).chain(steady);
    let calls = arrivals.zip(fleet.clients.iter().cycle());
    let outcomes = join_all(calls.map(|(at, client)| call(client, at, end))).await;

    let (mut waits, mut errors) = (Vec::new(), 0);
    for outcome in outcomes {
        match outcome {
            Ok(Some((granted, waited))) if granted >= from => waits.push(waited),
            Ok(_) => {}
            Err(_) => errors += 1,
        }
    }
    waits.sort_unstable();
    let mut row = Row::new(clients.to_string());
    row.show("calls a second", "calls_per_s", 1.0 / INTERVAL.as_secs_f64(), 0);
    let rate = waits.len() as f64 / times.window.as_secs_f64();
    row.show("grants a second", "grants_per_s", rate, 0);
    row.show(
        "wait in ms, p50",
        "wait_p50_ms",
        percentile_us(&waits, 50.0) / 1e3,
        0,
    );
    row.show(
        "wait in ms, p99",
        "wait_p99_ms",
        percentile_us(&waits, 99.0) / 1e3,
        0,
    );
    let failure = (errors > 0).then(|| format!("{errors} acquires of permits failed"));
    let failure = fleet.failure.or(failure);
    drop(fleet.clients);
    testbed.shutdown().await;
    Ok(Measured { row, failure })
}

/// Returns when the call got its permit, and how long it had waited. `None` if it still waits at `end`.
async fn call(
    client: &Redlock,
    at: Instant,
    end: Instant,
) -> Result<Option<(Instant, Duration)>, AcquireError> {
    sleep_until(at).await;
    let Ok(outcome) = timeout_at(end, client.semaphore("api", PERMITS).forever().acquire()).await else {
        return Ok(None);
    };
    let (lease, granted) = (outcome?, Instant::now());
    sleep(HOLD).await;
    let _ = lease.release().await;
    Ok(Some((granted, granted - at)))
}
