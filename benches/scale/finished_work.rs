//! How long `run_once_per` takes to skip finished work, under a steady load on one name.
//!
//! On the distant node, the calls come faster than the lock can pass between them.

use std::time::Duration;

use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use quorlock::{Redlock, RunError};
use tokio::time::{Instant, sleep_until};

use crate::clients::{builder, connect, start_servers};
use crate::common::Outcome;
use crate::common::network::{Endpoint, forward};
use crate::common::report::Row;
use crate::common::stats::percentile_us;
use crate::{Measured, Times};

const PERIOD: Duration = Duration::from_hours(24);
/// The time between two calls.
const INTERVAL: Duration = Duration::from_millis(20);

/// The first call does the work. Measures the calls that begin after `times.settle`.
pub(crate) async fn measure(round_trip: Duration, clients: usize, times: Times) -> Outcome<Measured> {
    let testbed = start_servers(Testbed::builder().nodes(1)).await?;
    let address = forward(Endpoint::Tcp(testbed.nodes()[0].addr()), round_trip / 2).await?;
    let urls = [format!("redis://{address}")];
    let fleet = connect(clients, || builder(&urls), |_| {}).await;

    let start = Instant::now();
    let from = start + times.settle;
    let arrivals = (0..).map(|call| start + INTERVAL * call);
    let calls = arrivals
        .take_while(|at| *at < from + times.window)
        .zip(fleet.clients.iter().cycle());
    let outcomes = join_all(calls.map(|(at, client)| call(client, at))).await;

    let errors = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    let measured = outcomes.into_iter().flatten().filter(|(at, _)| *at >= from);
    let mut durations = Vec::from_iter(measured.map(|(_, took)| took));
    durations.sort_unstable();
    let mut row = Row::new(format!("{} ms: {clients}", round_trip.as_millis()));
    row.show("ms, p50", "p50_ms", percentile_us(&durations, 50.0) / 1e3, 0);
    row.show("ms, p99", "p99_ms", percentile_us(&durations, 99.0) / 1e3, 0);
    let failure = (errors > 0).then(|| format!("{errors} calls for finished work failed"));
    let failure = fleet.failure.or(failure);
    drop(fleet.clients);
    testbed.shutdown().await;
    Ok(Measured { row, failure })
}

/// Makes a call at the time `at`. Returns that time, and how long the call has taken.
async fn call(client: &Redlock, at: Instant) -> Result<(Instant, Duration), RunError> {
    sleep_until(at).await;
    let work = async |_| Ok::<_, RunError>(());
    client.lock("refresh").run_once_per(PERIOD, work).await?;
    Ok((at, at.elapsed()))
}
