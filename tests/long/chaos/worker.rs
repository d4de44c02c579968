//! A process that competes for the locks, and writes under them.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorlock::node::Fault;
use quorlock::{AcquireError, Lease, Redlock, RedlockBuilder};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};
use tokio_postgres::NoTls;
use tokio_util::sync::CancellationToken;

use crate::chaos::history::{Journal, Won, lock_name, now, resources, seen};
use crate::chaos::task::{Task, Workload};
use crate::chaos::workers::INTRUDERS;
use crate::chaos::{elections, shares, spikes, transfers};
use common::{MOMENT, PATIENCE};

pub(crate) const TTL: Duration = Duration::from_secs(1);
/// The guard window. It must not be shorter than the TTL. With a shorter window, heartbeats are more frequent.
pub(crate) const WINDOW: Duration = Duration::from_secs(3);
/// The longest time between two heartbeats of a client.
pub(crate) const LOOK_PERIOD: Duration = WINDOW.checked_div(6).unwrap();
/// How long a new or restarted node gives no new locks.
pub(crate) const GUARD: Duration = WINDOW.saturating_add(LOOK_PERIOD);
pub(crate) const TASKS: usize = 3;

/// Competes for locks until the input ends.
pub(crate) async fn work(task: Task) -> ExitCode {
    // A stopped process would not notice the end of its input.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL)).unwrap();
    fastrand::seed(task.number);
    let counters = crate::chaos::counters::record();
    let over = CancellationToken::new();
    let redlock = connect(&task).await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..TASKS {
        let (client, connection) = tokio_postgres::connect(&task.database, NoTls).await.unwrap();
        tokio::spawn(connection);
        let (task, redlock, over) = (task.clone(), redlock.clone(), over.clone());
        match task.workload {
            Workload::Locks => tasks.spawn(compete(task, redlock, Journal::open(client).await, over)),
            Workload::Shares => {
                tasks.spawn(shares::compete(task, redlock, Journal::open(client).await, over))
            }
            Workload::Elections => tasks.spawn(elections::campaign(
                task,
                redlock,
                Journal::open(client).await,
                over,
            )),
            Workload::Changes | Workload::OneLock(_) => unreachable!("these have workers of their own"),
            Workload::Transfers => tasks.spawn(transfers::transfer(redlock, client, over)),
        };
    }
    tokio::select! {
        () = spikes::serve_until_input_ends(&task, &redlock) => {}
        // A task has panicked. The runtime would not end while the input is being read.
        _ = tasks.join_next() => std::process::exit(1),
    }
    over.cancel();
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap();
    }
    redlock.shutdown_within(Duration::MAX).await;
    crate::chaos::counters::write_down(&counters, &task).await;
    ExitCode::SUCCESS
}

/// Competes for locks with another list of nodes, until the input ends.
pub(crate) async fn intrude(task: Task) -> ExitCode {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL)).unwrap();
    fastrand::seed(task.number);
    let over = CancellationToken::new();
    let (client, connection) = tokio_postgres::connect(&task.database, NoTls).await.unwrap();
    tokio::spawn(connection);
    let journal = Journal::open(client).await;
    let competing = async {
        let redlock = loop {
            let builder = builder(&task).connect_timeout(TTL);
            match builder.connect().await {
                Ok(redlock) => break redlock,
                Err(error) => {
                    let reason = format!("with another list, connecting: {}", name_of(&error));
                    journal.failed(task.number as i64, &reason, &[]).await;
                }
            }
        };
        match task.workload {
            Workload::Shares => shares::compete(task.clone(), redlock, journal, over.clone()).await,
            _ => compete(task.clone(), redlock, journal, over.clone()).await,
        }
    };
    let (mut input, mut nothing) = (tokio::io::stdin(), Vec::new());
    tokio::select! {
        _ = input.read_to_end(&mut nothing) => {}
        () = competing => {}
    }
    ExitCode::SUCCESS
}

fn builder(task: &Task) -> RedlockBuilder {
    let ttl = if task.workload == Workload::Transfers {
        transfers::TTL
    } else {
        TTL
    };
    common::builder()
        .urls(task.nodes.split(','))
        .ttl(ttl)
        .guard_window(WINDOW.max(ttl))
        .restart_guard(task.guarded)
}

/// Again when a node is a replica just now: that is a reason not to start.
async fn connect(task: &Task) -> Redlock {
    let give_up = Instant::now() + PATIENCE;
    loop {
        match builder(task).connect().await {
            Ok(redlock) => return redlock,
            Err(error) => assert!(Instant::now() < give_up, "{error}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn compete(task: Task, redlock: Redlock, journal: Journal, over: CancellationToken) {
    let worker = task.number as i64;
    while !over.is_cancelled() {
        let resource = fastrand::i32(0..resources(task.guarded));
        let renewed = task.guarded && fastrand::bool();
        let began = journal.begin().await;
        let request = redlock.lock(lock_name(resource)).watchdog(renewed);
        let outcome = if !task.guarded || fastrand::bool() {
            request.try_acquire().await
        } else {
            request.within(TTL / 2).acquire().await
        };
        match outcome {
            Ok(lease) => {
                let work = Work {
                    worker,
                    journal: &journal,
                    lease,
                    resource,
                    renewed,
                    hurried: !task.guarded,
                };
                work.go_on(began).await;
            }
            Err(error) => {
                let list = if worker < INTRUDERS as i64 {
                    ""
                } else {
                    "with another list: "
                };
                let reason = format!("{list}{}", name_of(&error));
                journal.failed(worker, &reason, &faults(&error)).await;
                sleep(Duration::from_millis(fastrand::u64(1..20))).await;
            }
        }
    }
}

/// Returns the faults of nodes that could not vote.
pub(crate) fn faults(error: &AcquireError) -> Vec<String> {
    let votes = error.votes().into_iter().flat_map(|votes| votes.iter());
    let faults = votes.filter_map(|vote| vote.answer.as_ref()?.as_ref().err());
    faults
        .map(|fault| match fault {
            // It has no name of its own.
            Fault::Server { message } => format!("Server: {message}"),
            fault => name_of(fault),
        })
        .collect()
}

/// Returns the name of an enum's variant.
pub(crate) fn name_of(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    let name = text.split(|c: char| !c.is_alphanumeric()).next();
    name.unwrap_or_default().to_owned()
}

struct Work<'a> {
    worker: i64,
    journal: &'a Journal,
    lease: Lease,
    resource: i32,
    /// Whether the watchdog renews it. Otherwise, it may be extended by hand.
    renewed: bool,
    /// One write, mostly at once: grants follow each other closely.
    hurried: bool,
}

impl Work<'_> {
    async fn go_on(self, began: i64) {
        let token = self.lease.fencing_token().unwrap().as_i64();
        let won = Won::of(&self.lease, self.worker, self.resource, began);
        let number = self.journal.won(&won).await;
        // Some holders do not check that they still hold the lock. The store must refuse their late writes.
        let careful = fastrand::u8(..) < 192;
        let (writes, pause) = match fastrand::u8(..) {
            // Nodes may forget the lease meanwhile, and another client may get the lock as well.
            0..16 if self.hurried => (1, 100),
            _ if self.hurried => (1, 1),
            // Some hold it for several times the TTL.
            0..8 if self.renewed => (fastrand::u8(5..15), 300),
            8..20 => (fastrand::u8(1..5), 400),
            _ => (fastrand::u8(1..4), 15),
        };
        for _ in 0..writes {
            if !self
                .write(token, careful, Duration::from_millis(fastrand::u64(0..pause)))
                .await
            {
                break;
            }
            if !self.renewed && fastrand::u8(..) < 64 {
                let _ = self.lease.extend().await;
            }
            match seen(&self.lease) {
                Some((time, until)) => self.journal.seen(number, time, until).await,
                None if careful => break,
                None => {}
            }
        }
        end(self.journal, self.lease, number, self.renewed).await;
    }

    /// Reads, pauses, and writes. Returns whether to go on.
    async fn write(&self, token: i64, careful: bool, thought: Duration) -> bool {
        let read = self.journal.read(self.resource).await;
        if careful {
            tokio::select! {
                biased;
                _ = self.lease.lost() => return false,
                () = sleep(thought) => {}
            }
        } else {
            sleep(thought).await;
        }
        self.journal.overwrite(self.resource, read + 1).await;
        let admitted = self.journal.write(self.resource, token).await;
        if !admitted {
            quorlock::count_stale_write();
        }
        // A write after the end of the lease may be refused, but not an earlier one.
        if !admitted && self.lease.is_held() {
            self.journal.refused_in_time(self.resource, token).await;
        }
        admitted
    }
}

/// Ends the lease with this number in one of the possible ways, and records which.
pub(crate) async fn end(journal: &Journal, lease: Lease, number: i64, renewed: bool) {
    let time = now();
    if !lease.is_held() {
        journal.ends(number, time).await;
        // Unless timers are late, the loss is known by now (E3).
        let lost = timeout(MOMENT, lease.lost()).await;
        let how = name_of(&lost.expect("the loss was not reported").reason);
        journal.ended(number, &format!("lost: {how}")).await;
        return;
    }
    match fastrand::u8(..) {
        // As if the process had died.
        0..12 if !renewed => {
            journal.ended(number, "forgotten").await;
            std::mem::forget(lease);
        }
        12..24 => {
            journal.ends(number, time).await;
            drop(lease);
            journal.ended(number, "dropped").await;
        }
        _ => {
            journal.ends(number, time).await;
            let outcome = name_of(&lease.release().await);
            journal.ended(number, &format!("released: {outcome}")).await;
        }
    }
}
