//! Readers, writers and holders of permits under the faults that a lock is promised to survive: a writer holds alone, each permit has
//! one holder, and tokens rise across all leases of a name.

use std::time::{Duration, Instant};

use common::postgres::Database;
use common::server::tampered;
use quorlock::Redlock;
use quorlock::testbed::Testbed;
use tokio::time::sleep;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use super::faults::fault::FaultModel;
use super::faults::injector::Injector;
use super::history::{Journal, TABLES, Won, lock_name, seen};
use super::overlaps::overlaps_by;
use super::report::{count, spans};
use super::task::{Task, Workload};
use super::worker::{TTL, end, faults, name_of};
use super::workers::Workers;
use super::{NODES, everything_works, locks, number, seconds, seed};

/// The even names are shared locks, the odd ones semaphores.
const NAMES: i32 = 4;
const PERMITS: usize = 3;
/// In the history, a resource is a name times `PARTS`, plus the part that the lease holds: the permit's number, or one of these.
const PARTS: i32 = 8;
const WRITER: i32 = 6;
const READER: i32 = 7;

pub(crate) async fn compete(task: Task, redlock: Redlock, journal: Journal, over: CancellationToken) {
    let worker = task.number as i64;
    while !over.is_cancelled() {
        let (name, renewed) = (fastrand::i32(0..NAMES), fastrand::bool());
        let request = match (name % 2, fastrand::u8(..4)) {
            (1, _) => redlock.semaphore(lock_name(name), PERMITS),
            (_, 0) => redlock.lock(lock_name(name)),
            _ => redlock.lock(lock_name(name)).shared(),
        };
        let (request, began) = (request.watchdog(renewed), journal.begin().await);
        let outcome = match fastrand::bool() {
            true => request.try_acquire().await,
            false => request.within(TTL).acquire().await,
        };
        let lease = match outcome {
            Ok(lease) => lease,
            Err(error) => {
                journal.failed(worker, &name_of(&error), &faults(&error)).await;
                sleep(Duration::from_millis(fastrand::u64(1..20))).await;
                continue;
            }
        };
        let whole = if lease.is_shared() { READER } else { WRITER };
        let part = lease.permit().map_or(whole, |number| number as i32);
        let number = journal
            .won(&Won::of(&lease, worker, name * PARTS + part, began))
            .await;
        // Some hold it for several times the TTL.
        let (pauses, longest) = if fastrand::u8(..) < 8 { (12, 400) } else { (1, 60) };
        for _ in 0..pauses {
            sleep(Duration::from_millis(fastrand::u64(..longest))).await;
            let Some((time, until)) = seen(&lease) else { break };
            journal.seen(number, time, until).await;
        }
        end(&journal, lease, number, renewed).await;
    }
}

pub(crate) async fn trial() {
    let (seconds, seed) = (seconds().unwrap_or(15), seed());
    println!("readers and permits: {seconds} s, QUORLOCK_SEED={seed}");
    let builder = Testbed::builder()
        .nodes(NODES + 2)
        .server(tampered())
        .proxies(true);
    let testbed = builder
        .arg("repl-diskless-sync-delay", "0")
        .start()
        .await
        .unwrap();
    let database = Database::create().await;
    let history = database.connect().await;
    history.batch_execute(TABLES).await.unwrap();
    let mut workers = Workers::start(&testbed, &database, FaultModel::Promised, Workload::Shares);
    let parts = NAMES / 2 * (2 + PERMITS as i32);
    everything_works(&history, parts).await;
    let (started, mut injector) = (
        Instant::now(),
        Injector::new(&testbed, &mut workers, FaultModel::Promised, seed),
    );
    while (started.elapsed().as_secs() as i64) < seconds {
        injector.inject_next().await;
    }
    injector.repair_all().await;
    let (faults, events): (usize, _) = (injector.injected.values().sum(), injector.events);
    everything_works(&history, parts).await;
    workers.end().await;

    let spans = spans(&history).await;
    let (mut readers_together, mut permits_together) = (0, 0);
    for overlap in overlaps_by(&spans, |span| span.resource / PARTS) {
        match [overlap.first, overlap.second].map(|span| span.resource % PARTS) {
            [READER, READER] => readers_together += 1,
            [one, other] if one != other && one.max(other) < WRITER => permits_together += 1,
            _ => panic!("{}", overlap.story(&events)),
        }
    }
    println!(
        "{} leases, {faults} faults; held together: {readers_together} pairs of readers, {permits_together} of permits, and no others\n\
         {} tokens took a second round; failures: {:?}",
        spans.len(),
        number(&history, "SELECT count(*) FROM leases WHERE raised").await,
        count(&history, "SELECT reason FROM failures").await,
    );
    assert!(readers_together > 0 && permits_together > 0, "this shows nothing");
    assert!(spans.iter().all(|span| !span.is_intruder));
    check_tokens(&history).await;
    common::eventually("no key is left", async || locks(&testbed).await.is_empty()).await;
}

/// Checks that a token is above those of all leases that were won before its attempt, and differs from those that it excludes (B6).
async fn check_tokens(history: &Client) {
    let fallen = format!(
        "SELECT count(*) FROM (
            SELECT is_begin, token, max(CASE WHEN NOT is_begin THEN token END) OVER (PARTITION BY name ORDER BY moment) AS largest
            FROM (SELECT resource / {PARTS} AS name, began AS moment, true AS is_begin, token FROM leases
                UNION ALL SELECT resource / {PARTS}, won, false, token FROM leases) moments
        ) seen WHERE is_begin AND token <= largest"
    );
    assert_eq!(number(history, &fallen).await, 0, "tokens are out of order");
    let equal = format!(
        "SELECT count(*) FROM leases one JOIN leases other USING (token)
        WHERE one.id != other.id AND one.resource / {PARTS} = other.resource / {PARTS}
            AND (one.resource % {PARTS} = {WRITER} OR one.resource = other.resource AND one.resource % {PARTS} != {READER})"
    );
    assert_eq!(number(history, &equal).await, 0, "a token was issued twice");
}
