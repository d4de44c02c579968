//! The pairs a second of one process with few and with many tasks, on loopback.
//!
//! Each task acquires and releases one new name after the other.

use std::net::SocketAddr;

use crate::Outcome;
use crate::common::report::Report;
use crate::contender::{Quorlock, Rslock};
use crate::measure::{pause, side_by_side};
use crate::plan::Plan;
use crate::servers::urls;
use crate::tables::Series;

pub(crate) const TASKS: [usize; 4] = [1, 8, 64, 512];

pub(crate) async fn run(addresses: &[SocketAddr], plan: &Plan, report: &mut Report) -> Outcome<()> {
    let urls = urls(addresses);
    let quorlock = Quorlock::connect(Quorlock::defaults(&urls)).await?;
    let through_fred = Quorlock::connect(Quorlock::defaults(&urls).through_fred(true)).await?;
    let mut rows = Vec::new();
    for tasks in TASKS {
        eprintln!("measuring: {tasks} tasks");
        let rslock = Rslock::new(&urls, tasks)?;
        let mut series = ["quorlock", "rslock", "through fred"].map(Series::new);
        for _ in 0..plan.rounds {
            series[0]
                .rounds
                .push(side_by_side(&quorlock, tasks, plan.window).await);
            pause().await;
            series[1]
                .rounds
                .push(side_by_side(&rslock, tasks, plan.window).await);
            pause().await;
            series[2]
                .rounds
                .push(side_by_side(&through_fred, tasks, plan.window).await);
            pause().await;
        }
        rows.push((tasks, series));
    }
    report.throughput(&rows);
    Ok(())
}
