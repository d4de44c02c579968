//! Eight processes use sixteen locks while the set grows from three nodes to five, has one replaced, and shrinks to three. One node
//! at a time is killed or stopped meanwhile. `QUORLOCK_CHANGES` sets how often.

use std::io::stdin;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::change::{ChangeError, Plan, Proposer};
use quorlock::testbed::Testbed;
use quorlock::{Redlock, RedlockBuilder};
use tokio::time::{Instant, sleep};

use super::faults::fault::FaultModel;
use super::history::now;
use super::number;
use super::task::{Task, Workload};
use super::transfers::{Interrupter, RECORD, TABLES, TTL, check_holds};
use super::workers::Workers;
use common::postgres::{self, Database};
use common::{PATIENCE, acquire_on_all, eventually};

const LOCKS: i32 = 16;
/// How long all nodes answer between two faults.
const CALM: Duration = Duration::from_secs(3);

fn builder<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> RedlockBuilder {
    Redlock::builder()
        .urls(urls)
        .guard_window(TTL)
        .follow_changes(true)
        .connect_timeout(PATIENCE)
        .within(PATIENCE)
}

/// Holds one lock of its own throughout, and competes for the others with two tasks.
pub(crate) async fn work(task: Task) -> ExitCode {
    let redlock = builder(task.nodes.split(',').take(3)).connect().await.unwrap();
    let store = postgres::connect(&task.database.parse().unwrap()).await;
    let input = std::thread::spawn(|| stdin().lines().count());
    let own = acquire_on_all(&redlock, &format!("own:{}", task.number)).await;
    let compete = async |_| {
        while !input.is_finished() {
            let (lock, asked) = (fastrand::i32(0..LOCKS), now());
            let lease = redlock.lock(lock.to_string()).acquire().await.unwrap();
            let (start, token) = (now(), i64::from(lease.fencing_token().unwrap()));
            sleep(Duration::from_millis(fastrand::u64(..200))).await;
            let ended = now();
            for held in [&lease, &own] {
                assert!(
                    held.is_held(),
                    "{}, in a turn of {} ms",
                    held.lost().await,
                    (ended - asked) / 1_000_000
                );
            }
            let _ = lease.release().await;
            store
                .execute(RECORD, &[&vec![lock], &vec![token], &asked, &start, &ended])
                .await
                .unwrap();
            // A lease that is never released must exclude others, too.
            let second = redlock.lock(own.resource()).try_acquire().await;
            assert!(second.is_err() || !own.is_held(), "two holders");
        }
    };
    join_all((0..2).map(compete)).await;
    assert!(own.is_held(), "{}", own.lost().await);
    ExitCode::SUCCESS
}

/// Plans a change, as soon as the nodes that it needs answer.
pub(crate) async fn plan(proposer: &mut Proposer, target: &[String]) -> Plan {
    let give_up = Instant::now() + PATIENCE;
    loop {
        match proposer.plan(target.to_vec()).await {
            Err(ChangeError::Unavailable { .. } | ChangeError::NoQuorum { .. })
                if Instant::now() < give_up =>
            {
                sleep(CALM / 10).await
            }
            plan => return plan.unwrap(),
        }
    }
}

pub(crate) async fn trial() {
    let rounds = std::env::var("QUORLOCK_CHANGES").map_or(1, |text| text.parse().unwrap());
    let (testbed, database) = (Testbed::start(6).await.unwrap(), Database::create().await);
    let store = database.connect().await;
    store.batch_execute(TABLES).await.unwrap();
    let mut workers = Workers::start(&testbed, &database, FaultModel::Promised, Workload::Changes);
    let count = || number(&store, "SELECT count(*) FROM transfers");
    eventually("locks are granted", async || count().await > 100).await;
    let mut proposer = builder(&testbed.urls()[..3]).proposer().unwrap();
    let mut nodes: Vec<String> = testbed
        .nodes()
        .iter()
        .map(|node| node.addr().to_string())
        .collect();
    let (began, mut interrupter) = (Instant::now(), Interrupter::default());
    let changes = async {
        for round in 1..=rounds {
            for target in [&nodes[..5], &nodes[1..], &nodes[3..]] {
                let plan = plan(&mut proposer, target).await;
                proposer.carry_out(&plan).await.unwrap();
                workers.assert_all_run();
            }
            nodes.rotate_left(3);
            println!(
                "round {round}: {} grants after {:.0?}",
                count().await,
                began.elapsed()
            );
        }
    };
    let is_over = std::cell::Cell::new(false);
    let disturb = async {
        while !is_over.get() {
            sleep(CALM).await;
            let node = fastrand::choice(testbed.nodes()).unwrap();
            interrupter.interrupt(node).await;
        }
    };
    tokio::join!(
        async {
            changes.await;
            is_over.set(true)
        },
        disturb
    );
    workers.end().await;
    check_holds(&store, interrupter.faults).await;
}
