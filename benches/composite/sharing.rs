//! Readers and permits beside a plain lock.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorlock::{LockRequest, Redlock};
use tokio::time::sleep;

use crate::common::release;
use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::{Bench, Outcome, builder, millis};

const PERMITS: usize = 8;
const HOLD: Duration = Duration::from_millis(10);

pub(crate) async fn free(bench: &Bench, report: &mut Report) -> Outcome {
    let redlock = builder(&bench.urls).connect().await?;
    let beside_others = redlock.semaphore("half", PERMITS);
    let _others = try_join_all((0..PERMITS / 2).map(|_| beside_others.clone().acquire())).await?;
    let requests = [
        ("a plain lock", redlock.lock("plain")),
        ("the first reader", redlock.lock("shared").shared()),
        ("a permit, all free", redlock.semaphore("free", PERMITS)),
        ("a permit, half of them held", beside_others),
    ];
    let (mut times, began) = (
        requests.each_ref().map(|_| [Vec::new(), Vec::new()]),
        Instant::now(),
    );
    while began.elapsed() < bench.round_length * bench.rounds as u32 {
        for ((_, request), [acquires, pairs]) in requests.iter().zip(&mut times) {
            // Several in a row: the nodes that are not waited for are still busy with the request before.
            for _ in 0..20 {
                let asked = Instant::now();
                let lease = request.clone().acquire().await?;
                acquires.push(millis(asked.elapsed()));
                release(lease).await?;
                pairs.push(millis(asked.elapsed()));
            }
        }
    }
    let medians = times.map(|times| times.map(median));
    let row = |((name, _), times): (&(&str, LockRequest), [f64; 2])| {
        let mut row = Row::new((*name).to_owned());
        for ((what, time), plain) in ["acquire", "with its release"]
            .into_iter()
            .zip(times)
            .zip(medians[0])
        {
            for (head, value) in [
                (format!("{what}, ms"), time),
                (format!("{what}, x plain"), time / plain),
            ] {
                row.show(&head, &head, value, 2);
            }
        }
        row
    };
    report.table(
        "a free share",
        "p50",
        requests.iter().zip(medians).map(row).collect(),
    );
    Ok(())
}

pub(crate) async fn busy(bench: &Bench, report: &mut Report) -> Outcome {
    let mut rows = Vec::new();
    for processes in [1, 4] {
        let clients = try_join_all((0..processes).map(|_| builder(&bench.urls).connect())).await?;
        let (mut shares, mut fewest) = (Vec::new(), Vec::new());
        for _ in 0..bench.rounds {
            let end = Instant::now() + bench.round_length;
            let tasks = (0..64).map(|task| tokio::spawn(hold_until(clients[task % processes].clone(), end)));
            let holds: Vec<Vec<Duration>> =
                try_join_all(tasks).await?.into_iter().collect::<Result<_, _>>()?;
            let held: Duration = holds.iter().flatten().sum();
            shares.push(100.0 * held.div_duration_f64(bench.round_length * PERMITS as u32));
            let mean = holds.iter().map(Vec::len).sum::<usize>() as f64 / 64.0;
            fewest.push(holds.iter().map(Vec::len).min().unwrap_or(0) as f64 / mean);
        }
        let mut row = Row::new(processes.to_string());
        row.show("busy, %", "busy, %", median(shares), 1);
        row.show(
            "fewest grants of a task, x mean",
            "fewest grants of a task, x mean",
            median(fewest),
            2,
        );
        rows.push(row);
    }
    report.table("64 tasks, 8 permits, holds of 10 ms", "clients", rows);
    Ok(())
}

/// Returns the times for which the task has held a permit before `end`.
async fn hold_until(redlock: Redlock, end: Instant) -> Result<Vec<Duration>, String> {
    let mut holds = Vec::new();
    loop {
        let acquired = redlock.semaphore("busy", PERMITS).forever().acquire().await;
        let (lease, from) = (acquired.map_err(|error| error.to_string())?, Instant::now());
        if from >= end {
            return release(lease).await.map(|()| holds);
        }
        sleep(HOLD).await;
        holds.push(Instant::now().min(end) - from);
        release(lease).await?;
    }
}
