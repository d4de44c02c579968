//! The servers' processor time for a lock, and the keys that locks leave behind.

use std::time::Instant;

use futures_util::future::try_join_all;
use quorlock::Redlock;

use crate::common::release;
use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::{Bench, Case, Outcome, builder};

/// The load grows with the cluster, as its users' does.
const TASKS_FOR_A_SHARD: usize = 64;
/// How many names are locked before the keys are counted, for each round.
const NAMES: usize = 20_000;

pub(crate) async fn cpu(bench: &Bench, report: &mut Report) -> Outcome {
    let mut samples = vec![Vec::new(); bench.cases.len()];
    for _ in 0..bench.rounds {
        for (case, samples) in bench.cases.iter().zip(&mut samples) {
            samples.push(round(bench, case).await?);
        }
    }
    let row = |(case, rounds): (&Case, &Vec<Sample>)| {
        let mut row = Row::new(case.name());
        let of = |figure: fn(&Sample) -> f64| median(rounds.iter().map(figure));
        let ratios = rounds
            .iter()
            .zip(&samples[0])
            .map(|(own, base)| own.busiest / base.busiest);
        let in_use = case.servers().len().min(3 * case.partitions);
        row.show("us: busiest server", "busiest_us", of(|sample| sample.busiest), 2);
        row.show("x first row", "ratio", median(ratios), 2);
        row.show("in proportion", "ideal_ratio", 3.0 / in_use as f64, 2);
        row.show("us: all servers", "all_us", of(|sample| sample.all), 1);
        row.show(
            "requests in a read",
            "requests_in_a_read",
            of(|sample| sample.batch),
            0,
        );
        row.keep("pairs_per_s", of(|sample| sample.rate));
        row
    };
    let rows = bench.cases.iter().zip(&samples).map(row).collect();
    report.table("processor time for an acquire and its release", "cluster", rows);
    Ok(())
}

/// Microseconds for a pair, requests in a server's read, and pairs a second.
#[derive(Clone)]
struct Sample {
    busiest: f64,
    all: f64,
    batch: f64,
    rate: f64,
}

async fn round(bench: &Bench, case: &Case) -> Outcome<Sample> {
    let redlock = builder(&case.url()).connect().await?;
    let reads = case.info("total_reads_processed").await?;
    let (before, started) = (seconds(case).await?, Instant::now());
    // Every name is new, also in later rounds.
    let round = fastrand::u32(..);
    let task = async |task: usize| {
        let mut pairs = 0_u32;
        while started.elapsed() < bench.round_length {
            pair(&redlock, &format!("order:{round:x}:{task}:{pairs}")).await?;
            pairs += 1;
        }
        Outcome::Ok(pairs)
    };
    let tasks = (0..TASKS_FOR_A_SHARD * case.servers().len()).map(task);
    let pairs = f64::from(try_join_all(tasks).await?.into_iter().sum::<u32>());
    let (rate, after) = (pairs / started.elapsed().as_secs_f64(), seconds(case).await?);
    let micros = after
        .iter()
        .zip(before)
        .map(|(after, before)| (after - before) * 1e6 / pairs);
    let reads = case.info("total_reads_processed").await?.iter().sum::<f64>() - reads.iter().sum::<f64>();
    Ok(Sample {
        // An acquire and a release, on three slots.
        batch: 6.0 * pairs / reads,
        busiest: micros.clone().fold(0.0, f64::max),
        all: micros.sum(),
        rate,
    })
}

async fn pair(redlock: &Redlock, resource: &str) -> Outcome {
    Ok(release(redlock.lock(resource).acquire().await?).await?)
}

/// Returns each server's processor time so far.
async fn seconds(case: &Case) -> Outcome<Vec<f64>> {
    let (user, system) = (
        case.info("used_cpu_user").await?,
        case.info("used_cpu_sys").await?,
    );
    Ok(user
        .iter()
        .zip(system)
        .map(|(user, system)| user + system)
        .collect())
}

pub(crate) async fn counters(bench: &Bench, report: &mut Report) -> Outcome {
    let (case, names) = (&bench.cases[0], NAMES * bench.rounds);
    let redlock = builder(&case.url()).connect().await?;
    let task = async |task: usize| {
        for name in (task..names).step_by(TASKS_FOR_A_SHARD) {
            pair(&redlock, &format!("order:{name:014}")).await?;
        }
        Outcome::Ok(())
    };
    try_join_all((0..TASKS_FOR_A_SHARD).map(task)).await?;
    // This cluster has one slot on each server.
    let keys = case.servers()[0].command(&["DBSIZE"]).await?;
    let keys = keys.as_int().ok_or("no number of keys")?;
    let mut row = Row::new(format!("over {names}"));
    row.show("keys in a slot", "keys", keys as f64, 0);
    report.table("what released locks leave behind", "names", vec![row]);
    Ok(())
}
