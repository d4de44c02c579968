//! Everything that goes wrong with servers, their data and addresses, networks, clocks and clients, while several processes
//! write under locks: no two hold one at the same time, unless clocks are set; and even then, tokens rise, a store that looks at
//! them takes no stale write, and nothing stays locked. Two more trials do without the restart guard and lose counters: tokens
//! rise in the order of the grants. `changes.rs`, `cold/`, `commands.rs`, `elections.rs`, `fail_overs/`, `shares.rs` and `transfers.rs` have a trial each.
//! `spikes.rs` overloads the processes meanwhile.
//!
//! `QUORLOCK_CHAOS_SECONDS` says how long each trial takes, `QUORLOCK_GRANTS` how many grants one without the restart guard
//! sees, `QUORLOCK_SEED` which faults there are.

mod changes;
mod cold;
mod commands;
mod counters;
mod elections;
mod fail_overs;
pub(crate) mod faults;
mod history;
mod order;
mod overlaps;
mod report;
mod shares;
mod spikes;
mod task;
mod transfers;
mod worker;
mod workers;

use std::collections::BTreeSet;
use std::env;
use std::fmt::Debug;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use libtest_mimic::Trial;
use quorlock::testbed::Testbed;
use tokio::time::sleep;
use tokio_postgres::Client;

use crate::{run, test};
use common::eventually;
use common::postgres::Database;
use common::server::tampered;
use faults::fault::{FaultModel, STEP};
use faults::injector::Injector;
use history::{TABLES, lock_number, now, resources};
use report::{Leftovers, Report};
use task::{Task, Workload};
use worker::TTL;
use workers::{INTRUDERS, PROCESSES, Workers};

const NODES: usize = 5;
/// Two more servers: one that addresses are moved to, and one that only other lists have.
const SPARE: usize = NODES;
const FOREIGN: usize = NODES + 1;

/// When a trial ends: as the environment says, or else after a short run.
#[derive(Clone, Copy, Debug)]
enum Goal {
    Seconds(i64),
    Grants(i64),
}

impl Goal {
    fn of(model: FaultModel) -> Goal {
        match model.is_guarded() {
            true => Goal::Seconds(seconds().unwrap_or(20)),
            false => Goal::Grants(setting("QUORLOCK_GRANTS").unwrap_or(1_500)),
        }
    }

    fn is_reached(self, lasted: Duration, grants: i64) -> bool {
        match self {
            Goal::Seconds(seconds) => lasted.as_secs() as i64 >= seconds,
            Goal::Grants(wanted) => grants >= wanted,
        }
    }

    /// Whether the trial goes on until there has been every fault.
    fn includes_every_fault(self) -> bool {
        matches!(self, Goal::Seconds(120..) | Goal::Grants(_))
    }

    /// Whether the trial takes so long that progress is of interest.
    fn is_far(self) -> bool {
        matches!(self, Goal::Seconds(31..) | Goal::Grants(10_000..))
    }
}

fn setting<T: FromStr<Err: Debug>>(name: &str) -> Option<T> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

fn seconds() -> Option<i64> {
    setting("QUORLOCK_CHAOS_SECONDS")
}

fn seed() -> u64 {
    setting("QUORLOCK_SEED").unwrap_or_else(|| fastrand::u64(..))
}

/// Works as a worker, if this process was started as one.
pub(crate) fn child() -> Option<ExitCode> {
    let task = Task::from_env()?;
    Some(match task.workload {
        Workload::Changes => run(changes::work(task)),
        Workload::OneLock(order) => run(cold::client::live(task, order)),
        _ if task.number < INTRUDERS => run(worker::work(task)),
        _ => run(worker::intrude(task)),
    })
}

pub(crate) fn trials() -> Vec<Trial> {
    let of_locks = |name, model| test(name, move || trial(model, Workload::Locks));
    vec![
        of_locks(
            "chaos::locks_survive_what_they_are_promised_to_survive",
            FaultModel::Promised,
        ),
        of_locks("chaos::tokens_survive_anything", FaultModel::Anything),
        of_locks(
            "chaos::emptied_nodes_that_stay_away_for_a_ttl",
            FaultModel::StayAway,
        ),
        of_locks("chaos::nodes_emptied_at_any_time", FaultModel::AtAnyTime),
        test("chaos::elections_have_one_leader_at_a_time", || {
            trial(FaultModel::Promised, Workload::Elections)
        }),
        test("chaos::readers_and_permits_keep_the_promises", shares::trial),
        test("chaos::transfers_conserve_the_sum", transfers::trial),
        test("chaos::changes_of_the_set_end_no_lease", changes::trial),
        test("chaos::short_lived_clients_keep_the_promises", cold::trial),
        test("chaos::commands_never_overlap", commands::trial),
        // Fail-overs take minutes: `make trial NAME=fail-overs`.
        test(
            "chaos::fail_overs::of_a_sentinel_group",
            fail_overs::trial::<common::group::Group>,
        )
        .with_ignored_flag(true),
        test(
            "chaos::fail_overs::of_a_cluster",
            fail_overs::trial::<fail_overs::cluster::Sharded<1>>,
        )
        .with_ignored_flag(true),
        test(
            "chaos::fail_overs::of_partitions",
            fail_overs::trial::<fail_overs::cluster::Sharded<4>>,
        )
        .with_ignored_flag(true),
        test(
            "chaos::fail_overs::a_lost_shard_loses_no_lease",
            fail_overs::cluster::pause,
        )
        .with_ignored_flag(true),
        test("chaos::pauses::without_loss", fail_overs::planned::without_loss).with_ignored_flag(true),
        test("chaos::pauses::without_proof", fail_overs::planned::without_proof).with_ignored_flag(true),
    ]
}

async fn trial(model: FaultModel, workload: Workload) {
    let goal = Goal::of(model);
    let seed = seed();
    println!("{model:?}: {goal:?}, QUORLOCK_SEED={seed}");
    let builder = Testbed::builder()
        .nodes(NODES + 2)
        .server(tampered())
        .arg("repl-diskless-sync-delay", "0");
    let builder = match model.is_guarded() {
        true => builder.proxies(true),
        false => builder.arg("appendfsync", "no"),
    };
    let testbed = builder.start().await.unwrap();
    let database = Database::create().await;
    let history = database.connect().await;
    history.batch_execute(TABLES).await.unwrap();
    let observers = match workload {
        Workload::Elections => Some(elections::Observers::start(&testbed.urls()[..NODES]).await),
        _ => None,
    };
    let mut workers = Workers::start(&testbed, &database, model, workload);
    let resources = resources(model.is_guarded());
    everything_works(&history, resources).await;

    let started = Instant::now();
    let mut injector = Injector::new(&testbed, &mut workers, model, seed);
    let mut told = Instant::now();
    let has_spikes = model.is_guarded() && workload == Workload::Locks;
    let mut next_spike = started + spikes::FIRST_AFTER;
    loop {
        injector.inject_next().await;
        if has_spikes && Instant::now() >= next_spike {
            injector.inject_spike().await;
            next_spike = Instant::now() + spikes::PERIOD;
        }
        let grants = number(&history, "SELECT coalesce(max(id), 0) FROM leases").await;
        let is_reached = goal.is_reached(started.elapsed(), grants);
        if is_reached && (injector.has_injected_every_fault() || !goal.includes_every_fault()) {
            break;
        }
        if goal.is_far() && told.elapsed() > Duration::from_secs(5) {
            told = Instant::now();
            let faults: usize = injector.injected.values().sum();
            println!("{grants} grants, {faults} faults after {:.0?}", started.elapsed());
        }
    }
    let lasted = started.elapsed();
    injector.repair_all().await;
    let (injected, events) = (injector.injected, injector.events);
    // How long after its holder's end a key expires; later if its clock was set back.
    let expiry = match model {
        FaultModel::Anything => TTL + STEP,
        _ => TTL,
    };
    let peace = sleep(expiry);
    everything_works(&history, resources).await;
    peace.await;
    // Faults may have left little time for grants.
    eventually("each lock has had enough grants to show something", async || {
        number(
            &history,
            "SELECT count(*) FROM leases GROUP BY resource ORDER BY 1 LIMIT 1",
        )
        .await
            > 10
    })
    .await;
    workers.end().await;
    let (ended, at_once) = (now(), locks(&testbed).await);
    sleep(expiry).await;
    let left = Leftovers {
        behind: at_once
            .difference(&forgotten(&history, ended, expiry).await)
            .count(),
        finally: locks(&testbed).await.len(),
    };
    let killed = injected
        .get(&faults::fault::Fault::WorkerKilled)
        .copied()
        .unwrap_or(0);
    let report = Report::make(&history, model, lasted, injected, &events, left).await;
    println!("{report}");
    report.check();
    if let Some(observers) = observers {
        // A campaign returns no failures that could be counted or named.
        return observers.check(&history, killed * worker::TASKS).await;
    }
    assert_eq!(counters::check(&history).await, PROCESSES);
    if model.is_guarded() && goal.includes_every_fault() {
        report.check_names();
    }
}

/// Checks that each lock is granted while a quorum is up, and that each process reconnects to all nodes (I6).
async fn everything_works(history: &Client, resources: i32) {
    let moment = number(history, "SELECT nextval('moment')").await;
    eventually("each lock is acquired", || async {
        let served = format!("SELECT count(DISTINCT resource) FROM leases WHERE won > {moment}");
        number(history, &served).await == i64::from(resources)
    })
    .await;
    eventually("each process gets locks from each node", || async {
        let voting = format!(
            "SELECT count(*) FROM (
                SELECT bit_or(granters) AS nodes FROM leases WHERE won > {moment} GROUP BY worker
            ) workers WHERE nodes = (1 << {NODES}) - 1"
        );
        number(history, &voting).await == PROCESSES as i64
    })
    .await;
}

async fn number(history: &Client, query: &str) -> i64 {
    history.query_one(query, &[]).await.unwrap().get(0)
}

/// Returns the locks that have a key on some node.
async fn locks(testbed: &Testbed) -> BTreeSet<i32> {
    let mut locks = BTreeSet::new();
    for node in testbed.nodes() {
        let list = "return table.concat(redis.call('KEYS', 'quorlock:job*'), ' ')";
        let keys = faults::node_faults::ask(node, &["EVAL", list, "0"]).await;
        // The pattern also matches counter keys, which have no number.
        let names = keys.as_str().unwrap().split(' ');
        locks.extend(names.filter_map(|name| lock_number(name.strip_prefix("quorlock:")?)));
    }
    locks
}

/// Returns the locks that were leaked so recently that keys may be left.
async fn forgotten(history: &Client, time: i64, expiry: Duration) -> BTreeSet<i32> {
    let since = time - (TTL + expiry).as_nanos() as i64;
    let query = "SELECT resource FROM leases WHERE ending = 'forgotten' AND until > $1";
    let rows = history.query(query, &[&since]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}
