//! Eight processes on one node set. Their batches reach the nodes in different orders, so counters can differ, and an acquire then
//! needs a second round (F3).
//!
//! The processes are this program. Each reads an [`Order`] from a line of its input, and prints a [`Record`] as a line.

use std::env;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::try_join_all;
use quorlock::Lease;
use quorlock::node::Reply;
use quorlock::testbed::Testbed;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::table::Column;
use super::{Clients, Peer};
use crate::contender::{Contender, Failure, Quorlock};
use crate::measure::{Failures, pause, side_by_side};
use crate::plan::Plan;
use crate::{Outcome, runtime, servers};

/// The argument that makes this program one of the processes. A [`Job`] follows.
pub(crate) const WORKER: &str = "--as-worker";
const PROCESSES: usize = 8;
const TASKS_OF_EACH: usize = 8;
/// How long a process may take to connect and to run a turn.
const TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Serialize, Deserialize)]
struct Job {
    addresses: Vec<SocketAddr>,
    multi_thread: bool,
}

#[derive(Serialize, Deserialize)]
struct Order {
    peer: Peer,
    window: Duration,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    pairs_per_second: f64,
    /// The pairs of the whole turn, with its warm-up.
    all_pairs: usize,
    second_rounds: usize,
    failures: Failures,
}

pub(super) async fn measure(
    testbed: &Testbed,
    multi_thread: bool,
    plan: &Plan,
    column: &mut Column,
) -> Outcome<()> {
    let job = Job {
        addresses: servers::addresses(testbed),
        multi_thread,
    };
    let mut processes = (0..PROCESSES)
        .map(|_| Process::start(&job))
        .collect::<Outcome<Vec<_>>>()?;
    // A process answers once it has connected, so that later turns begin together.
    turn(&mut processes, Peer::Rslock, Duration::ZERO).await?;
    for peer in (0..plan.rounds).flat_map(Peer::turns) {
        let pttls = servers::calls(testbed, "pttl").await?;
        let record = turn(&mut processes, peer, plan.window).await?;
        column.add_failures(peer, &record.failures);
        let name = format!("pairs a second, {PROCESSES} processes of {TASKS_OF_EACH} tasks");
        column.add(&name, peer, record.pairs_per_second);
        if let Peer::Quorlock = peer {
            let acquires = record.all_pairs as f64;
            // Only the script calls PTTL, once for each grant or raise.
            let scripted = servers::calls(testbed, "pttl").await? - pttls;
            for (name, count) in [
                ("second rounds", record.second_rounds as f64),
                ("a node's grants and raises by the script", scripted),
            ] {
                column.add(
                    &format!("{name}, % of their acquires"),
                    peer,
                    100.0 * count / acquires,
                );
            }
        }
    }
    Ok(())
}

/// Runs a turn in all processes at once, and returns the sum of their records.
async fn turn(processes: &mut [Process], peer: Peer, window: Duration) -> Outcome<Record> {
    let order = Order { peer, window };
    let mut sum = Record::default();
    for record in try_join_all(processes.iter_mut().map(|process| process.work(&order))).await? {
        sum.pairs_per_second += record.pairs_per_second;
        sum.all_pairs += record.all_pairs;
        sum.second_rounds += record.second_rounds;
        sum.failures.merge(&record.failures);
    }
    pause().await;
    Ok(sum)
}

struct Process {
    orders: ChildStdin,
    records: Lines<BufReader<ChildStdout>>,
    _child: Child,
}

impl Process {
    fn start(job: &Job) -> Outcome<Process> {
        let mut child = Command::new(env::current_exe()?)
            .args([WORKER, &serde_json::to_string(job)?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Process {
            orders: child.stdin.take().ok_or("no pipe")?,
            records: BufReader::new(child.stdout.take().ok_or("no pipe")?).lines(),
            _child: child,
        })
    }

    async fn work(&mut self, order: &Order) -> Outcome<Record> {
        let line = serde_json::to_string(order)? + "\n";
        self.orders.write_all(line.as_bytes()).await?;
        let line = timeout(TIMEOUT, self.records.next_line()).await;
        let line = line.map_err(|_| format!("a process has not answered for {TIMEOUT:?}"))??;
        Ok(serde_json::from_str(&line.ok_or("a process ended by itself")?)?)
    }
}

/// Is one of the processes, until the end of its input.
pub(crate) fn worker(job: &str) -> Outcome<()> {
    let job: Job = serde_json::from_str(job)?;
    runtime(job.multi_thread)?.block_on(follow_orders(&job))
}

async fn follow_orders(job: &Job) -> Outcome<()> {
    let Clients { quorlock, rslock, .. } = Clients::connect(&job.addresses).await?;
    let quorlock = SecondRounds {
        quorlock,
        count: Arc::default(),
    };
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let Order { peer, window } = serde_json::from_str(&line)?;
        let sample = match peer {
            Peer::Quorlock => side_by_side(&quorlock, TASKS_OF_EACH, window).await,
            Peer::Rslock => side_by_side(&rslock, TASKS_OF_EACH, window).await,
        };
        let record = Record {
            // JSON has no NaN, which an empty window would give.
            pairs_per_second: sample.pairs_per_second().max(0.0),
            all_pairs: sample.all_pairs,
            second_rounds: quorlock.count.swap(0, Relaxed),
            failures: sample.failures,
        };
        println!("{}", serde_json::to_string(&record)?);
    }
    Ok(())
}

/// quorlock, with a count of the acquires that had to raise a node's counter.
#[derive(Clone)]
struct SecondRounds {
    quorlock: Quorlock,
    count: Arc<AtomicUsize>,
}

impl Contender for SecondRounds {
    type Held = Lease;

    async fn acquire(&self, name: String) -> Result<Lease, Failure> {
        let lease = self.quorlock.acquire(name).await?;
        if lease
            .votes()
            .iter()
            .any(|vote| matches!(vote.answer, Some(Ok(Reply::Raised { .. }))))
        {
            self.count.fetch_add(1, Relaxed);
        }
        Ok(lease)
    }

    async fn release(&self, lease: Lease) -> Result<(), Failure> {
        self.quorlock.release(lease).await
    }
}
