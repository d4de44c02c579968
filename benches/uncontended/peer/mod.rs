//! quorlock with its defaults beside rslock, on each server and each kind of runtime.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the columns, and the rows of one process |
//! | `processes.rs` | the rows of eight processes on one node set |
//! | `deployments.rs` | the rows of one plain node, of a Sentinel group and of a cluster |
//! | `table.rs` | collects the rounds, and reports their medians |
//!
//! * The *time of a pair* is the mean. *CPU time* includes the kernel's share, and all threads.
//! * *Grants and raises by the script* count a node's part in second rounds, and the acquires that it did not grant by plain
//!   commands alone.
//! * With one task, a node runs four commands for an acquire, and rslock's runs one. Only a batch shares the other three.
//! * With many tasks, both cores are busy, and the five servers take two thirds of that time. So the ratio of throughputs is
//!   lower than where each server has a machine of its own and the client is the limit.
//! * The *Sentinel group* has a master, a replica and three sentinels. rslock connects directly to that master. Neither client
//!   waits for the replica.
//! * The *cluster* has three shards without replicas, one for each voting slot. rslock's `new_cluster` is a single vote, so
//!   rslock runs on three independent masters.

mod deployments;
pub(crate) mod processes;
mod table;

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use quorlock::testbed::{Testbed, TestbedBuilder};
use serde::{Deserialize, Serialize};

use crate::common::report::{self, RSLOCK_VERSION, Report};
use crate::contender::{Quorlock, Rslock, TTL};
use crate::measure::{Sample, pause, side_by_side};
use crate::plan::{Arguments, Plan};
use crate::{Outcome, runtime, servers};
use deployments::Deployments;
use table::Column;

/// The number of tasks with which CPU times are measured.
const CPU_TASKS: usize = 64;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Peer {
    Quorlock,
    Rslock,
}

impl Peer {
    /// Returns the order of a round's turns. It alternates, so that neither profits from coming first.
    fn turns(round: usize) -> [Peer; 2] {
        if round.is_multiple_of(2) {
            [Peer::Quorlock, Peer::Rslock]
        } else {
            [Peer::Rslock, Peer::Quorlock]
        }
    }
}

struct Clients {
    quorlock: Quorlock,
    rslock: Rslock,
    rslock_for_many: Rslock,
}

impl Clients {
    async fn connect(addresses: &[SocketAddr]) -> Outcome<Clients> {
        let urls = servers::urls(addresses);
        Clients::connect_each(&urls, &urls).await
    }

    async fn connect_each(quorlock_urls: &[String], rslock_urls: &[String]) -> Outcome<Clients> {
        Ok(Clients {
            quorlock: Quorlock::connect(Quorlock::defaults(quorlock_urls)).await?,
            rslock: Rslock::new(rslock_urls, 1)?,
            rslock_for_many: Rslock::new(rslock_urls, CPU_TASKS)?,
        })
    }

    async fn turn(&self, peer: Peer, tasks: usize, window: Duration) -> Sample {
        let sample = match peer {
            Peer::Quorlock => side_by_side(&self.quorlock, tasks, window).await,
            Peer::Rslock if tasks >= CPU_TASKS => side_by_side(&self.rslock_for_many, tasks, window).await,
            Peer::Rslock => side_by_side(&self.rslock, tasks, window).await,
        };
        pause().await;
        sample
    }
}

pub(crate) fn run(arguments: &Arguments, plan: &Plan, report: &mut Report) -> Outcome<()> {
    let method = format!(
        "5 masters and the clients on one machine with {} cores; quorlock {}, rslock {RSLOCK_VERSION}; every name is new; TTL {TTL:?}. \
         They take turns in {} rounds of {:?} each, and in {} on one node, a Sentinel group and a cluster.{}",
        thread::available_parallelism()?,
        env!("CARGO_PKG_VERSION"),
        plan.rounds,
        plan.window,
        plan.deployment_rounds,
        report::caveat(arguments.quick),
    );
    report.note("method", &method);
    report.note_load("load at the start");
    let mut builders: Vec<_> = arguments.servers.iter().map(|server| masters(server)).collect();
    if builders.is_empty() {
        builders.push(servers::in_memory());
    }
    let mut columns = Vec::new();
    for builder in &builders {
        for multi_thread in [false, true] {
            let column = column(builder.clone(), multi_thread, plan);
            columns.push(runtime(multi_thread)?.block_on(column)?);
        }
    }
    table::report(&columns, report);
    Ok(())
}

fn masters(server: &Path) -> TestbedBuilder {
    servers::in_memory().server(server)
}

async fn column(builder: TestbedBuilder, multi_thread: bool, plan: &Plan) -> Outcome<Column> {
    // At the same time, because each waits five seconds.
    let (testbed, deployments) =
        tokio::try_join!(servers::start(builder.clone()), Deployments::start(builder))?;
    let name = format!(
        "{}, {}",
        servers::version(&testbed).await?,
        report::runtime(multi_thread)
    );
    eprintln!("peer: {name}");
    // Measured first, so that the traffic among sentinels and shards does not disturb the other rows.
    let mut last_rows = Column::new(name.clone());
    deployments.measure(plan, &mut last_rows).await?;
    let mut column = Column::new(name);
    on_loopback(&testbed, plan, &mut column).await?;
    processes::measure(&testbed, multi_thread, plan, &mut column).await?;
    testbed.shutdown().await;
    column.append(last_rows);
    Ok(column)
}

async fn on_loopback(testbed: &Testbed, plan: &Plan, column: &mut Column) -> Outcome<()> {
    let clients = Clients::connect(&servers::addresses(testbed)).await?;
    for tasks in [CPU_TASKS, 512] {
        for peer in (0..plan.rounds).flat_map(Peer::turns) {
            let before = servers::cpu_us(testbed).await?;
            let sample = clients.turn(peer, tasks, plan.window).await;
            let server_us = (servers::cpu_us(testbed).await? - before) / sample.all_pairs as f64;
            column.add_failures(peer, &sample.failures);
            let rate = sample.pairs_per_second();
            column.add(&format!("pairs a second, {tasks} tasks"), peer, rate);
            if tasks == CPU_TASKS {
                column.add(
                    &format!("one server's CPU time for a pair, {tasks} tasks, us"),
                    peer,
                    server_us,
                );
                column.add(
                    &format!("client's CPU time for a pair, {tasks} tasks, us"),
                    peer,
                    sample.cpu_us_per_pair(),
                );
            }
        }
    }
    Ok(())
}
