//! quorlock with its defaults beside rslock on one plain master, for each server and each kind of runtime.
//!
//! Each task acquires and releases one new name after the other. The order of the turns alternates, so that
//! neither library profits from coming first.

use quorlock::testbed::TestbedBuilder;

use crate::common::report::{self, RSLOCK_VERSION, Report, Row};
use crate::contender::{Quorlock, Rslock};
use crate::measure::{Sample, pause, side_by_side};
use crate::plan::{Arguments, Plan};
use crate::tables::Series;
use crate::throughput::TASKS;
use crate::{Outcome, runtime, servers};

pub(crate) fn run(arguments: &Arguments, plan: &Plan, report: &mut Report) -> Outcome<()> {
    let method = format!(
        "quorlock {}, rslock {RSLOCK_VERSION}.{}",
        env!("CARGO_PKG_VERSION"),
        report::caveat(arguments.quick),
    );
    report.note("method", &method);
    report.note_load("load at the start");
    let one_master = || servers::in_memory().nodes(1);
    let mut builders = Vec::from_iter(arguments.servers.iter().map(|server| one_master().server(server)));
    if builders.is_empty() {
        builders.push(one_master());
    }
    let mut rows = Vec::new();
    for builder in &builders {
        for multi_thread in [false, true] {
            let row = row(builder.clone(), multi_thread, plan, report);
            rows.push(runtime(multi_thread)?.block_on(row)?);
        }
    }
    report.table("pairs a second on one server", "x rslock", rows);
    Ok(())
}

async fn row(builder: TestbedBuilder, multi_thread: bool, plan: &Plan, report: &mut Report) -> Outcome<Row> {
    let testbed = servers::start(builder).await?;
    let version = servers::version(&testbed).await?;
    let name = format!("{version}, {}", report::runtime(multi_thread));
    eprintln!("measuring: {name}");
    let urls = servers::urls(&servers::addresses(&testbed));
    let quorlock = Quorlock::connect(Quorlock::defaults(&urls)).await?;
    let mut row = Row::new(&name);
    for tasks in TASKS {
        let rslock = Rslock::new(&urls, tasks)?;
        let [mut own, mut peer] = ["quorlock", "rslock"].map(Series::new);
        for round in 0..plan.rounds {
            for turn in [round, round + 1] {
                if turn.is_multiple_of(2) {
                    own.rounds.push(side_by_side(&quorlock, tasks, plan.window).await);
                } else {
                    peer.rounds.push(side_by_side(&rslock, tasks, plan.window).await);
                }
                pause().await;
            }
        }
        let head = format!("{tasks} task{}", if tasks == 1 { "" } else { "s" });
        row.show(&head, &head, own.ratio(&peer, Sample::pairs_per_second), 2);
        for series in [&own, &peer] {
            let rates = Vec::from_iter(series.rounds.iter().map(Sample::pairs_per_second));
            row.keep(format!("{head}, {}", series.name), rates);
            report.failures(&format!("{name}, {head}"), series);
        }
    }
    testbed.shutdown().await;
    Ok(row)
}
