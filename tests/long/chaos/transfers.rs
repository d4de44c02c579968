//! Three processes move money between accounts under `lock_all`, while nodes are killed and stopped. The table checks no tokens, and
//! reads and writes are separate transactions: only the locks conserve the sum. `QUORLOCK_TRANSFERS` sets their number.

use std::time::{Duration, Instant};

use quorlock::Redlock;
use quorlock::testbed::{Data, TestNode, Testbed};
use tokio::time::sleep;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use super::faults::fault::FaultModel;
use super::history::{self, now};
use super::task::Workload;
use super::workers::Workers;
use super::{NODES, number};
use common::postgres::Database;
use common::{PATIENCE, eventually};

/// Longer than any pause of a busy machine, because nothing refuses a stale write.
pub(crate) const TTL: Duration = Duration::from_secs(10);
/// The TTL is the guard window, too, and a heartbeat period is added (M2).
const GUARD: Duration = TTL.saturating_add(TTL.checked_div(6).unwrap());
const ACCOUNTS: i32 = 64;
/// How long a node is away, and how long all are there afterwards.
const FAULT: Duration = Duration::from_secs(1);

pub(crate) const TABLES: &str = "
    CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT NOT NULL);
    INSERT INTO accounts SELECT id, 0 FROM generate_series(0, 63) id;
    CREATE TABLE transfers (id BIGSERIAL PRIMARY KEY, accounts INT[], tokens BIGINT[], asked BIGINT, start BIGINT, ended BIGINT)";
const READ: &str = "SELECT balance FROM accounts WHERE id = ANY($1) ORDER BY id";
const WRITE: &str = "UPDATE accounts SET balance = new FROM unnest($1::INT[], $2::BIGINT[]) AS t(account, new) WHERE id = account";
pub(crate) const RECORD: &str = "INSERT INTO transfers VALUES (DEFAULT, $1, $2, $3, $4, $5)";
/// Each hold of an account, beside the one before it.
const HOLDS: &str = "
    SELECT start <= lag(ended) OVER earlier AS is_overlap, token <= lag(token) OVER earlier AS is_fall
    FROM transfers, unnest(accounts, tokens) AS t(account, token) WINDOW earlier AS (PARTITION BY account ORDER BY start)";

/// Lets one of two or three accounts pay the others, again and again.
pub(crate) async fn transfer(redlock: Redlock, store: Client, over: CancellationToken) {
    let (read, write, record) =
        tokio::try_join!(store.prepare(READ), store.prepare(WRITE), store.prepare(RECORD)).unwrap();
    let name = |account: &i32| format!("account:{account}");
    while !over.is_cancelled() {
        let mut accounts = fastrand::choose_multiple(0..ACCOUNTS, fastrand::usize(2..=3));
        fastrand::shuffle(&mut accounts);
        let asked = now();
        let lease = redlock
            .lock_all(accounts.iter().map(name))
            .within(PATIENCE)
            .acquire()
            .await
            .unwrap();
        let start = now();
        accounts.sort_unstable();
        let (rows, amount) = (
            store.query(&read, &[&accounts]).await.unwrap(),
            fastrand::i64(1..1_000),
        );
        let mut balances: Vec<i64> = rows.iter().map(|row| row.get::<_, i64>(0) + amount).collect();
        balances[fastrand::usize(..rows.len())] -= amount * rows.len() as i64;
        store.execute(&write, &[&accounts, &balances]).await.unwrap();
        let tokens: Vec<i64> = accounts
            .iter()
            .map(|account| lease.fencing_token(name(account)).unwrap().into())
            .collect();
        let ended = now();
        assert!(lease.is_held());
        let _ = lease.release().await;
        store
            .execute(&record, &[&accounts, &tokens, &asked, &start, &ended])
            .await
            .unwrap();
    }
}

pub(crate) async fn trial() {
    let wanted = std::env::var("QUORLOCK_TRANSFERS").map_or(1_000, |text| text.parse().unwrap());
    // A long log would keep a restarted node away for longer and longer.
    let testbed = Testbed::builder()
        .nodes(NODES)
        .arg("auto-aof-rewrite-min-size", "4mb");
    let (testbed, database) = (testbed.start().await.unwrap(), Database::create().await);
    let store = database.connect().await;
    store
        .batch_execute(&format!("{};{TABLES}", history::TABLES))
        .await
        .unwrap();
    let mut workers = Workers::start(&testbed, &database, FaultModel::Promised, Workload::Transfers);
    let count = || number(&store, "SELECT coalesce(max(id), 0) FROM transfers");
    eventually("transfers begin", async || count().await > 0).await;
    let (began, mut interrupter) = (Instant::now(), Interrupter::default());
    while count().await < wanted || interrupter.faults < 4 {
        sleep(FAULT).await;
        let node = fastrand::choice(testbed.nodes()).unwrap();
        interrupter.interrupt(node).await;
        workers.assert_all_run();
        if interrupter.faults.is_multiple_of(10) {
            println!("{} transfers after {:.0?}", count().await, began.elapsed());
        }
    }
    workers.end().await;
    assert_eq!(
        number(&store, "SELECT sum(balance)::BIGINT FROM accounts").await,
        0
    );
    check_holds(&store, interrupter.faults).await;
}

/// Kills or stops one node after the other, and brings it back with its data.
#[derive(Default)]
pub(crate) struct Interrupter {
    restarted: Option<Instant>,
    pub(crate) faults: u32,
}

impl Interrupter {
    /// Kills no node during the guard of another: guards that follow each other could leave no quorum for any length of time.
    pub(crate) async fn interrupt(&mut self, node: &TestNode) {
        if self.restarted.is_none_or(|restarted| restarted.elapsed() > GUARD) {
            node.kill().await.unwrap();
            sleep(FAULT).await;
            node.restart(Data::Keep).await.unwrap();
            self.restarted = Some(Instant::now());
        } else {
            node.stop().unwrap();
            sleep(FAULT).await;
            node.resume().unwrap();
        }
        self.faults += 1;
    }
}

/// Prints the waits. Checks that no holds overlap, and that tokens rise.
pub(crate) async fn check_holds(store: &Client, faults: u32) {
    let wait = async |share| {
        let query =
            format!("SELECT percentile_disc({share}) WITHIN GROUP (ORDER BY start - asked) FROM transfers");
        Duration::from_nanos(number(store, &query).await as u64)
    };
    let (median, longest) = (wait(0.5).await, wait(1.0).await);
    println!(
        "{} holds, {faults} faults; median wait {median:.1?}, longest {longest:.1?}",
        number(store, "SELECT count(*) FROM transfers").await
    );
    for wrong in ["is_overlap", "is_fall"] {
        assert_eq!(
            number(
                store,
                &format!("SELECT count(*) FROM ({HOLDS}) holds WHERE {wrong}")
            )
            .await,
            0,
            "{wrong}"
        );
    }
}
