//! One contender under one load: connect, warm up, measure, stop.
//!
//! The clients have a thread of their own, so the turn ends on time even if the contender has collapsed. If the clients need more
//! than a minute to connect, their figures are left out, and a failure is reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::clients::{Clients, Job};
use crate::common::Outcome;
use crate::common::network::Addresses;
use crate::common::stats::percentile_us;
use crate::contender::{ClientSettings, ContenderKind};
use crate::figures::Figures;
use crate::ledger::{Faults, Ledger, Window};
use crate::load::Load;
use crate::meter::Meter;
use crate::plan::Plan;

/// Returns `None` if the clients take too long to connect.
pub(crate) async fn run(
    who: ContenderKind,
    load: Load,
    plan: &Plan,
    addresses: Addresses,
    meter: &Meter<'_>,
    round_trip_ms: f64,
) -> Outcome<Option<(Figures, Faults)>> {
    static TURNS: AtomicUsize = AtomicUsize::new(0);
    let job = Arc::new(Job {
        who,
        load,
        hold: plan.hold,
        settings: ClientSettings {
            waiters: load.tasks,
            retry_delay: plan.retry_delay(load),
        },
        addresses,
        // New names, because a turn ends without releasing its locks.
        prefix: format!("fleet-{:03}:", TURNS.fetch_add(1, Relaxed)),
        ledger: Ledger::new(load.all_tasks()),
    });
    meter.until_idle().await?;
    let Some(clients) = Clients::start(job.clone()).await? else {
        return Ok(None);
    };
    sleep(plan.warm_up(load)).await;

    let began = Instant::now();
    job.ledger.take_window();
    let before = meter.read(who).await;
    sleep(plan.window(load).saturating_sub(began.elapsed())).await;
    let seconds = began.elapsed().as_secs_f64();
    let Window { mut free, mut waits } = job.ledger.take_window();
    let after = meter.read(who).await;
    // Before the stop, which drops holders on one thread while waiters still run on another.
    let faults = job.ledger.take_faults();
    clients.stop().await?;

    waits.sort_unstable();
    free.sort_unstable();
    let grants = free.len() as f64;
    let free_ms = free.iter().sum::<Duration>().as_secs_f64() * 1e3 / grants;
    let figures = Figures {
        seconds,
        grants_per_s: grants / seconds,
        wait_p50_ms: percentile_us(&waits, 50.0) / 1e3,
        wait_p99_ms: percentile_us(&waits, 99.0) / 1e3,
        longest_wait_ms: percentile_us(&waits, 100.0) / 1e3,
        free_ms,
        free_p50_ms: percentile_us(&free, 50.0) / 1e3,
        free_round_trips: free_ms / round_trip_ms,
        failed_acquires: faults.acquires,
        server_us: (after.cpu_us - before.cpu_us) / grants,
        replicated_bytes: (after.replicated_bytes - before.replicated_bytes) / grants,
        scripts: (after.scripts - before.scripts) / grants,
        commands: (after.commands - before.commands) / grants,
    };
    Ok(Some((figures, faults)))
}
