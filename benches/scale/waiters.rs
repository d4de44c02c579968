//! What the waiters for one name cost a node: first behind a long hold, and then while they pass the lock around.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use quorlock::Redlock;
use quorlock::testbed::{TestNode, Testbed};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clients::{builder, connect, start_servers};
use crate::common::report::Row;
use crate::common::server_work::start_backlog;
use crate::common::{Outcome, info};
use crate::meter::Work;
use crate::{Measured, Times};

const NAME: &str = "job";
const HOLD: Duration = Duration::from_millis(5);
/// How long it may take until each waiter has had the lock once.
const SERVING_LIMIT: Duration = Duration::from_secs(70);
/// Three guard windows.
const DIALLING_LIMIT: Duration = Duration::from_secs(90);

#[derive(Default)]
struct Counts {
    grants: AtomicUsize,
    /// The waiters that have had the lock at least once.
    served: AtomicUsize,
    errors: AtomicUsize,
}

/// Returns the row for the long hold, and the row for the grants.
pub(crate) async fn measure(count: usize, times: Times) -> Outcome<(Row, Measured)> {
    let testbed = start_servers(Testbed::builder().nodes(1)).await?;
    start_backlog(&testbed.nodes()[0]).await?;
    let urls = testbed.urls();
    let holder = builder(&urls).connect().await?;
    let lease = holder.lock(NAME).acquire().await?;
    let (background, ()) = Work::rates(&testbed, sleep(times.window / 2)).await;

    let (mut tasks, counts) = (JoinSet::new(), Arc::<Counts>::default());
    let start = |client: &Redlock| drop(tasks.spawn(take_turns(client.clone(), counts.clone())));
    let fleet = connect(count, || builder(&urls), start).await;
    let connected = fleet.clients.len();
    await_end_of_dials(&testbed.nodes()[0], times.settle).await?;
    let (waiting, ()) = Work::rates(&testbed, sleep(times.window)).await;

    let (busy, (grants, seconds)) = Work::rates(&testbed, async {
        let (grants_before, began) = (counts.grants.load(Relaxed), Instant::now());
        let _ = lease.release().await;
        sleep(times.window / 4).await;
        while counts.served.load(Relaxed) < connected && began.elapsed() < SERVING_LIMIT {
            sleep(Duration::from_millis(50)).await;
        }
        (
            counts.grants.load(Relaxed) - grants_before,
            began.elapsed().as_secs_f64(),
        )
    })
    .await;

    let (served, errors) = (counts.served.load(Relaxed), counts.errors.load(Relaxed));
    let mut failures = Vec::from_iter(fleet.failure);
    if served < connected {
        failures.push(format!("only {served} were served within {SERVING_LIMIT:?}"));
    }
    if errors > 0 {
        failures.push(format!("{errors} acquires failed"));
    }
    tasks.shutdown().await;
    drop(fleet.clients);
    testbed.shutdown().await;
    let grants = Measured {
        row: row_for_grants(count, busy.less(background), grants as f64 / seconds),
        failure: (!failures.is_empty()).then(|| format!("{count} waiters: {}", failures.join("; "))),
    };
    Ok((
        waiting
            .less(background)
            .row_for_each(count.to_string(), connected),
        grants,
    ))
}

/// Waits until no client has opened a connection for the time `quiet`.
///
/// The node has a replication backlog, so in a client's first guard window, each heartbeat dials the address
/// again (M9). That doubles the client's traffic, and is no part of its lasting cost.
async fn await_end_of_dials(node: &TestNode, quiet: Duration) -> Outcome {
    let connections = || info::number(node, "stats", "total_connections_received");
    let began = Instant::now();
    while began.elapsed() < DIALLING_LIMIT {
        let before = connections().await?;
        sleep(quiet).await;
        // The reading opens a connection itself.
        if connections().await? - before <= 1.0 {
            return Ok(());
        }
    }
    Err(format!("the waiters still open connections after {DIALLING_LIMIT:?}").into())
}

/// Waits again after each release, so that the queue keeps its length.
async fn take_turns(client: Redlock, counts: Arc<Counts>) {
    let mut was_served = false;
    loop {
        let outcome = client.lock(NAME).forever().acquire().await;
        sleep(HOLD).await;
        let Ok(lease) = outcome else {
            counts.errors.fetch_add(1, Relaxed);
            continue;
        };
        counts.grants.fetch_add(1, Relaxed);
        counts.served.fetch_add(usize::from(!was_served), Relaxed);
        was_served = true;
        let _ = lease.release().await;
    }
}

fn row_for_grants(waiters: usize, rates: Work, grants_per_second: f64) -> Row {
    let (mut row, each) = (
        rates.row(waiters.to_string()),
        rates.divided_by(grants_per_second),
    );
    row.show("grants a second", "grants_per_s", grants_per_second, 0);
    row.show("CPU us", "cpu_us", each.cpu_us, 0);
    row.show("scripts", "scripts", each.scripts, 1);
    row.show("network KB", "network_kilobytes", each.network_bytes / 1e3, 1);
    row.show(
        "replicated KB",
        "replicated_kilobytes",
        each.replicated_bytes / 1e3,
        1,
    );
    row
}
