//! Calls arrive faster than one lock can serve them, and a timeout cancels them.

use std::time::Duration;

use quorlock::testbed::{TestNode, Testbed};
use tokio::time::sleep;

use crate::UP_FOR;
use crate::arguments::Arguments;
use crate::client::SETTLING;
use crate::common::Outcome;
use crate::common::network::{Addresses, Network};
use crate::common::report::{Report, Row};
use crate::common::stats::median;
use crate::hot_lock::{Arrivals, Callers, Site, Tuning, Turn};

struct Load {
    network: Network,
    times_capacity: f64,
    /// rslock's best delay for one name in the benchmark `fleet`.
    retry_delay_ms: u64,
}

const LOADS: [Load; 2] = [
    Load {
        network: Network::Zones,
        times_capacity: 4.0,
        retry_delay_ms: 30,
    },
    Load {
        network: Network::Regions,
        times_capacity: 8.0,
        retry_delay_ms: 100,
    },
];

impl Load {
    /// The fleet's delay suits six tasks. Far more calls poll here, so fewer attempts may collide less.
    fn tunings(&self) -> [Tuning; 6] {
        let (short, long) = (Some(self.retry_delay_ms), Some(10 * self.retry_delay_ms));
        [
            (None, short),
            (None, long),
            (None, None),
            (Some(1), short),
            (Some(1), long),
            (Some(2), long),
        ]
        .map(|(calls, retry_delay_ms)| Tuning {
            calls,
            retry_delay_ms,
        })
    }
}

pub(crate) async fn add_table(arguments: &Arguments, report: &mut Report) -> Outcome {
    // The simulated networks have five masters, whatever `--nodes` says.
    let testbed = Testbed::builder()
        .nodes(5)
        .arg("appendonly", "no")
        .start()
        .await?;
    let servers = Addresses {
        masters: testbed.nodes().iter().map(TestNode::direct_addr).collect(),
        postgres: None,
    };
    if !arguments.quick {
        sleep(UP_FOR).await;
    }
    let mut rows = Vec::new();
    for load in &LOADS {
        let mut sites = Vec::new();
        for addresses in load.network.sites(&servers).await? {
            sites.push(Site::connect(&addresses).await?);
        }
        sleep(SETTLING).await;
        rows.push(measure(load, &sites, arguments, report).await?);
        for site in sites {
            site.redlock.shutdown_within(Duration::MAX).await;
        }
    }
    testbed.shutdown().await;
    report.table("jobs finished a second", "network: load", rows);
    Ok(())
}

async fn measure(load: &Load, sites: &[Site], arguments: &Arguments, report: &mut Report) -> Outcome<Row> {
    let name = format!("{}: {} x capacity", load.network.name(), load.times_capacity);
    let second = Duration::from_millis(if arguments.quick { 200 } else { 1_000 });
    // Each is a warm-up and a window.
    let (trial, full) = ((second, 3 * second), (2 * second, 4 * second));
    let mut run = async |label: &str, callers: Callers, (warm_up, window): (Duration, Duration)| {
        let turn = Turn::new(sites, warm_up, window);
        turn.run(callers, &format!("{name}, {label}"), report).await
    };

    let capacity = run("patient tasks", Callers::Patient, full).await;
    if capacity == 0.0 {
        return Err(format!("{name}: the patient tasks finished no job, so the capacity is unknown").into());
    }
    let arrivals = |seed: u64| Arrivals {
        per_second: load.times_capacity * capacity,
        timeout: second,
        seed,
    };

    let mut row = Row::new(&name);
    let (mut best, mut best_rate) = (load.tunings()[0], 0.0);
    for tuning in load.tunings() {
        let label = format!("rslock's trial with {tuning}");
        let rate = run(&label, Callers::Rslock(arrivals(0), tuning), trial).await;
        row.keep(label, rate);
        if rate > best_rate {
            (best, best_rate) = (tuning, rate);
        }
    }

    let (mut quorlock, mut rslock) = (Vec::new(), Vec::new());
    for round in 1..=arguments.rounds as u64 {
        quorlock.push(run("quorlock", Callers::Quorlock(arrivals(round)), full).await);
        rslock.push(run("rslock", Callers::Rslock(arrivals(round), best), full).await);
    }

    let rate = median(quorlock.iter().copied());
    let ratio = median(quorlock.iter().zip(&rslock).map(|(ours, theirs)| ours / theirs));
    row.show("capacity", "capacity", capacity, 1);
    row.show("quorlock", "quorlock", rate, 1);
    row.show("rslock", "rslock", median(rslock.iter().copied()), 1);
    row.show("x capacity", "rate_to_capacity", rate / capacity, 2);
    row.show("x rslock", "rate_to_rslock", ratio, 2);
    row.cell("rslock's tuning", best.to_string());
    row.keep("rslock_tuning", best.to_string());
    row.keep("quorlock_rounds", quorlock);
    row.keep("rslock_rounds", rslock);
    Ok(row)
}
