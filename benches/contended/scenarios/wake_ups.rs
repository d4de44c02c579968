//! How long it takes until the next waiter holds a released lock. A time that only a time-out explains means that a wake-up was lost.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorlock::testbed::TestNode;
use tokio::task::spawn_blocking;

use crate::bench::Bench;
use crate::common::Outcome;
use crate::common::report::{Report, Row};
use crate::common::stats::percentile;
use crate::contender::ContenderKind;
use crate::floor;
use crate::plan::World;
use crate::results::figures::HandOvers;

/// Where the next holder is, the two waiters of a lock, and the number of locks at the same time.
const CASES: [(&str, World, usize); 2] = [
    ("in another process", World::new(2, 1, PAUSE), 4),
    ("in the same process", World::new(1, 2, PAUSE), 1),
];
/// Long enough for the other waiter to ask while the lock is held.
const HOLD: Duration = Duration::from_millis(3);
const PAUSE: Duration = Duration::from_millis(1);
/// What tokio's timer adds to a sleep.
const TICK: Duration = Duration::from_millis(1);
/// The contenders take turns of this length.
const STRETCH: Duration = Duration::from_secs(2);

/// PostgreSQL shows what the machine costs a contender that loses no wake-up.
const CONTENDERS: [ContenderKind; 2] = [ContenderKind::Quorlock, ContenderKind::PostgresBlocking];
const PERCENTILES: [(&str, f64); 5] = [
    ("p50", 50.0),
    ("p90", 90.0),
    ("p99", 99.0),
    ("p99.9", 99.9),
    ("longest", 100.0),
];
/// Limits in milliseconds, above what a busy machine's scheduler takes.
const LONG: [f64; 3] = [20.0, 100.0, 500.0];

pub(crate) fn plan(bench: &Bench) {
    bench
        .progress
        .plan(bench.plan.hand_overs_for * CASES.len() as u32);
}

pub(crate) async fn measure(bench: &Bench, report: &mut Report) -> Outcome<()> {
    for (place, world, locks) in CASES {
        bench
            .progress
            .next(bench.plan.hand_overs_for, &format!("hand-overs {place}"));
        let rows = compare(bench, world, locks, report).await?;
        let title = format!("from a release to the next holder, {place}");
        report.table(&title, "ms from release to grant", rows);
    }
    Ok(())
}

async fn compare(bench: &Bench, world: World, locks: usize, report: &mut Report) -> Outcome<Vec<Row>> {
    let mut contenders = Vec::new();
    for who in bench.among(&CONTENDERS) {
        let groups = try_join_all((0..locks).map(|_| bench.prepare(who, world))).await?;
        contenders.push((who, groups, HandOvers::default()));
    }
    let mut of_floor = HandOvers::default();
    let stretch = STRETCH.min(bench.plan.hand_overs_for);
    let started = Instant::now();
    while started.elapsed() < bench.plan.hand_overs_for {
        for (_, groups, hand_overs) in &mut contenders {
            let working = groups.iter_mut().map(async |turns| {
                let orders = vec![turns.order(HOLD, stretch); world.processes];
                turns.work(&orders).await
            });
            for record in try_join_all(working).await? {
                hand_overs.add(&record);
            }
        }
        let floors = try_join_all((0..locks).map(|_| run_floor(bench, world, stretch))).await?;
        of_floor.times.extend(floors.concat());
    }
    let mut rows = Vec::new();
    for (who, groups, hand_overs) in contenders {
        for turns in &groups {
            turns.check("wake-ups", report);
        }
        rows.push(row(who.name(), hand_overs));
    }
    rows.push(row("floor", of_floor));
    Ok(rows)
}

async fn run_floor(bench: &Bench, world: World, stretch: Duration) -> Outcome<Vec<f64>> {
    let addresses: Vec<SocketAddr> = bench.servers.testbed.nodes().iter().map(TestNode::addr).collect();
    let hold = HOLD + TICK;
    let holds = stretch.div_duration_f64(hold) as usize;
    let times = spawn_blocking(move || match world.processes {
        1 => floor::within_process(&addresses, hold, holds),
        _ => floor::between_processes(&addresses, hold, holds),
    });
    Ok(times.await?.map_err(|error| format!("floor: {error}"))?)
}

fn row(name: &str, HandOvers { mut times, overtaken }: HandOvers) -> Row {
    times.sort_unstable_by(f64::total_cmp);
    let mut row = Row::new(name);
    for (name, p) in PERCENTILES {
        row.show(name, format!("{name}_ms"), percentile(&times, p), 2);
    }
    for limit in LONG {
        let count = times.iter().filter(|&&millis| millis > limit).count();
        row.keep(format!("over_{limit:.0}_ms"), count);
    }
    row.keep("overtaken", overtaken);
    row.show("hand-overs", "hand_overs", times.len() as f64, 0);
    row
}
