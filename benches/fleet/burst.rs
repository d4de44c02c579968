//! Many tasks of one quorlock client ask at the same moment, each for its own name, and release at once. On loopback.

use std::time::Instant;

use quorlock::Redlock;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::common::{Outcome, release};
use crate::contender::quorlock::{Quorlock, client};
use crate::contender::{Contender, Failure};
use crate::network::Addresses;
use crate::plan::Plan;

pub(crate) async fn measure(plan: &Plan, addresses: &Addresses, report: &mut Report) -> Outcome {
    let sizes = if plan.quick { [10, 100] } else { [10_000, 100_000] };
    let mut times = sizes.map(|_| Vec::new());
    for round in 1..=plan.burst_rounds() {
        for (tasks, times) in sizes.into_iter().zip(&mut times) {
            let label = format!("burst of {tasks}, round {round}");
            // A new client, so that no burst finds the buffers that another has grown.
            let redlock = client(addresses).await?;
            pair(redlock.clone(), "first".into()).await?;
            sleep(Quorlock::SETTLING).await;
            let began = Instant::now();
            let name = |task| format!("burst-{round}-{tasks}:{task}");
            let running: JoinSet<_> = (0..tasks).map(|task| pair(redlock.clone(), name(task))).collect();
            let outcomes = running.join_all().await;
            let seconds = began.elapsed().as_secs_f64();
            redlock.shutdown().await;

            eprintln!("{label}: {seconds:.2} s");
            times.push(seconds);
            let failures: Vec<Failure> = outcomes.into_iter().filter_map(Result::err).collect();
            if let Some(first) = failures.first().and_then(|first| first.lines().next()) {
                report.failed(format!("{label}: {} tasks; the first: {first}", failures.len()));
            }
        }
    }
    let row = |(tasks, rounds): (usize, &Vec<f64>)| {
        let mut row = Row::new(tasks.to_string());
        row.show("seconds", "seconds", median(rounds.iter().copied()), 2);
        let ratios = rounds.iter().zip(&times[0]).map(|(own, first)| own / first);
        row.show("x first", "time_to_first", median(ratios), 1);
        row
    };
    report.table(
        "bursts",
        "tasks",
        sizes.into_iter().zip(&times).map(row).collect(),
    );
    Ok(())
}

async fn pair(redlock: Redlock, name: String) -> Result<(), Failure> {
    let acquired = redlock.lock(name).acquire().await;
    release(acquired.map_err(|error| error.to_string())?).await
}
