//! One contender under one load: connect, warm up, measure, stop.
//!
//! Once all clients have connected, the tasks warm up for 0.5 s, and are measured for 2 s. The measurement grows to what a fair
//! lock needs to serve every task once: 7.5 s for 1,000 clients. The warm-up grows to twice that, because all clients arrive and
//! subscribe at once, which keeps their one thread busy for seconds. The largest load has one round, and the others have three.
//! Another thread ends the turn on time, even if the contender has collapsed. If the clients need more than a minute to connect,
//! their row is left out and reported as a failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use crate::clients::{Clients, Job};
use crate::common::Outcome;
use crate::common::stats::percentile_us;
use crate::contender::ContenderKind;
use crate::contender::addresses::Addresses;
use crate::figures::Figures;
use crate::ledger::{Faults, Ledger, Window};
use crate::meter::Meter;
use crate::plan::{Load, Plan};

/// Returns `None` if the clients take too long to connect.
pub(crate) async fn run(
    who: ContenderKind,
    load: Load,
    plan: &Plan,
    addresses: Addresses,
    meter: &Meter<'_>,
) -> Outcome<Option<(Figures, Faults)>> {
    static TURNS: AtomicUsize = AtomicUsize::new(0);
    let job = Arc::new(Job {
        who,
        load,
        hold: plan.hold,
        addresses,
        // New names, because a turn ends without releasing its locks.
        prefix: format!("fleet-{:03}:", TURNS.fetch_add(1, Relaxed)),
        ledger: Ledger::new(load.all_tasks(), plan.acquires),
    });
    meter.until_idle().await?;
    let Some(mut clients) = Clients::start(job.clone()).await? else {
        return Ok(None);
    };
    clients.run_for(plan.warm_up(load)).await;

    let began = Instant::now();
    job.ledger.take_window();
    let before = meter.read(who).await;
    clients
        .run_for(plan.window(load).saturating_sub(began.elapsed()))
        .await;
    let seconds = began.elapsed().as_secs_f64();
    let Window { grants, mut waits } = job.ledger.take_window();
    let after = meter.read(who).await;
    clients.stop().await?;

    let faults = job.ledger.take_faults();
    waits.sort_unstable();
    let figures = Figures {
        seconds,
        grants_per_s: grants as f64 / seconds,
        wait_p50_ms: percentile_us(&waits, 50.0) / 1e3,
        wait_p99_ms: percentile_us(&waits, 99.0) / 1e3,
        longest_wait_ms: percentile_us(&waits, 100.0) / 1e3,
        failed_acquires: faults.acquires,
        server_us: (after.cpu_us - before.cpu_us) / grants as f64,
        replicated_bytes: (after.replicated_bytes - before.replicated_bytes) / grants as f64,
    };
    Ok(Some((figures, faults)))
}
