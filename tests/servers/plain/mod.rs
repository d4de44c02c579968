//! The table of counters, and the acquire without a script (A10 to A12, F1 to F7).

mod faults;
mod scripted;
mod tokens;
mod uncontended;

use std::time::Duration;

use common::{PATIENCE, acquire_on_all, cells, eventually, tell};
use quorlock::simulation::lock_script::cell_of;
use quorlock::testbed::{TestNode, Testbed, Value};
use quorlock::{Lease, Redlock, RedlockBuilder, ReleaseOutcome};

/// No lease ends during a test, and a key that is left behind does not expire.
const TTL: Duration = Duration::from_secs(600);
/// The lock that [`warm_up`] acquires.
const WARM_UP: &str = "warm-up";

/// Default settings, restart guard included, with times that suit a busy machine.
fn client(urls: Vec<String>) -> RedlockBuilder {
    let builder = Redlock::builder().urls(urls).ttl(TTL).guard_window(TTL);
    let builder = builder.node_budget(PATIENCE).connect_timeout(PATIENCE);
    // A watchdog renews early, and a renewal is a script call.
    builder.connect_grace(PATIENCE).watchdog(false)
}

/// Declares the servers new, and connects a client whose acquires need no script.
async fn first_client(testbed: &Testbed) -> Redlock {
    // The slow log then shows each command.
    for server in testbed.nodes() {
        tell(server, &["CONFIG", "SET", "slowlog-max-len", "10000"]).await;
        tell(server, &["CONFIG", "SET", "slowlog-log-slower-than", "0"]).await;
    }
    let operator = client(testbed.urls()).observe().connect().await.unwrap();
    operator.declare_new().await.unwrap();
    next_client(testbed).await
}

/// Connects a further client, which knows nothing of the cells that have needed the script.
async fn next_client(testbed: &Testbed) -> Redlock {
    let redlock = client(testbed.urls()).connect().await.unwrap();
    warm_up(&redlock, testbed).await;
    redlock
}

/// Waits until the client acquires on every node without the script.
async fn warm_up(redlock: &Redlock, testbed: &Testbed) {
    eventually("an acquire needs no script", async || {
        for server in testbed.nodes() {
            tell(server, &["SLOWLOG", "RESET"]).await;
        }
        let lease = acquire_on_all(redlock, WARM_UP).await;
        let mut is_plain = true;
        for server in testbed.nodes() {
            is_plain &= common::keys(server).await == 1 && scripts_for(server, WARM_UP).await == 0;
        }
        release(lease).await;
        assert_no_lock(testbed).await;
        is_plain
    })
    .await;
}

/// Returns names that each have a cell of their own.
fn names(stem: &str, count: usize) -> Vec<String> {
    let cell = |name: &str| cell_of(&format!("quorlock:{name}")).1;
    let mut used = std::collections::BTreeSet::from([cell(WARM_UP)]);
    let candidates = (0..u32::MAX).map(|number| format!("{stem}:{number}"));
    let names = candidates.filter(|name| used.insert(cell(name)));
    names.take(count).collect()
}

/// Counts the script calls that have this text in an argument. `INFO commandstats` cannot tell them from those of heartbeats.
async fn scripts_for(server: &TestNode, text: &str) -> usize {
    logged(server, "EVAL", text).await
}

/// Counts the commands whose name begins with `command`, and that have this text in an argument.
async fn logged(server: &TestNode, command: &str, text: &str) -> usize {
    let log = tell(server, &["SLOWLOG", "GET", "10000"]).await;
    let is_wanted = |entry: &&Value| {
        let words = entry.as_array().unwrap()[3].as_array().unwrap();
        let mut words = words.iter().filter_map(Value::as_str);
        words.next().unwrap().starts_with(command) && words.any(|word| word.contains(text))
    };
    log.as_array().unwrap().iter().filter(is_wanted).count()
}

fn token(lease: &Lease) -> u64 {
    lease.fencing_token().unwrap().get()
}

async fn release(lease: Lease) {
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

/// Acquires and releases a lock, and returns its token. A slow node may still have the last holder's key, so this call may wait.
async fn next_token(redlock: &Redlock, name: &str) -> u64 {
    let lease = redlock.lock(name).within(PATIENCE).acquire().await.unwrap();
    let token = token(&lease);
    release(lease).await;
    token
}

async fn assert_no_lock(testbed: &Testbed) {
    for server in testbed.nodes() {
        eventually("no lock's key is left", async || common::keys(server).await == 0).await;
    }
}

fn counter_key(name: &str) -> String {
    format!("quorlock:{name}#fence")
}

/// Returns the value of a lock's counter key, if there is one.
async fn stored_counter(server: &TestNode, name: &str) -> Option<u64> {
    let stored = tell(server, &["GET", &counter_key(name)]).await;
    stored.as_str().map(|digits| digits.parse().unwrap())
}

/// Asserts that a quorum has the token in the lock's cell (F3).
async fn assert_in_cells(testbed: &Testbed, name: &str, token: u64) {
    let mut certified = 0;
    for server in testbed.nodes() {
        certified += usize::from(cells::get(server, name).await >= token);
    }
    assert!(
        2 * certified > testbed.nodes().len(),
        "{name}: {certified} cells have {token}"
    );
}
