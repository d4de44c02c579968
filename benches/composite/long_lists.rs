//! Clients compete for long, overlapping lists of resources, on masters that are some way off.

use std::time::{Duration, Instant};

use futures_util::future::{try_join, try_join_all};
use quorlock::Redlock;
use quorlock::testbed::Testbed;
use tokio::time::sleep;

use crate::common::report::{Report, Row};
use crate::sets::{WAYS, Way, compare};
use crate::{Bench, Outcome, builder};

const LIST_CLIENTS: usize = 4;
const SINGLE_CLIENTS: usize = 2;
const LIST_LENGTH: usize = 64;
const HOLD: Duration = Duration::from_millis(20);
/// One way, to each master. A majority answers after 20 ms.
const DELAYS_MS: [u64; 5] = [0, 0, 10, 10, 20];
/// The loop needs over a second for one list, so a round must be longer than the other benchmarks' rounds.
const ROUND_FACTOR: u32 = 8;

/// Locks `length` adjacent names, again and again until `end`. Returns the waits.
async fn work(way: Way, client: &Redlock, length: usize, end: Instant) -> Outcome<Vec<f64>> {
    let mut waits = Vec::new();
    while Instant::now() < end {
        let first = fastrand::usize(..=2 * LIST_LENGTH - length);
        let names = Vec::from_iter((first..first + length).map(|number| format!("blob:{number:03}")));
        waits.push(way.run(client, &names, async || sleep(HOLD).await).await?);
    }
    Ok(waits)
}

pub(crate) async fn contended(bench: &Bench, report: &mut Report) -> Outcome {
    let testbed = Testbed::builder().nodes(5).arg("appendfsync", "no");
    let testbed = testbed.proxies(true).start().await?;
    let mut clients = Vec::new();
    for _ in 0..LIST_CLIENTS + SINGLE_CLIENTS {
        clients.push(builder(&testbed.urls()).connect().await?);
    }
    for (node, delay) in testbed.nodes().iter().zip(DELAYS_MS) {
        let proxy = node.proxy().ok_or("a node has no proxy")?;
        proxy.delay(Duration::from_millis(delay));
    }
    let (list_clients, single_clients) = clients.split_at(LIST_CLIENTS);
    let mut rows = Vec::new();
    for single_tasks in [0, 8] {
        let [mut rates, mut longest, mut single_rates] = [(); 3].map(|()| [Vec::new(), Vec::new()]);
        for way in WAYS.repeat(bench.rounds) {
            let began = Instant::now();
            let end = began + ROUND_FACTOR * bench.round_length;
            let lists = list_clients
                .iter()
                .map(|client| work(way, client, LIST_LENGTH, end));
            let singles = single_clients.iter().cycle().take(single_tasks);
            let singles = singles.map(|client| work(Way::InOrder, client, 1, end));
            let (waits, single_waits) = try_join(try_join_all(lists), try_join_all(singles)).await?;
            let (waits, seconds) = (waits.concat(), began.elapsed().as_secs_f64());
            rates[way as usize].push(waits.len() as f64 / seconds);
            longest[way as usize].push(waits.into_iter().fold(0.0, f64::max) / 1e3);
            single_rates[way as usize].push(single_waits.concat().len() as f64 / seconds);
        }
        eprintln!("measured long lists beside {single_tasks} tasks with single locks");
        let mut row = Row::new(single_tasks.to_string());
        compare(&mut row, "lists/s", rates, 1);
        compare(&mut row, "longest wait, s", longest, 1);
        if single_tasks > 0 {
            compare(&mut row, "single locks/s", single_rates, 0);
        }
        rows.push(row);
    }
    report.table("contended lists of 64 resources", "tasks with single locks", rows);
    Ok(())
}
