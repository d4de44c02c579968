//! Faults of connections must not harm locks, on real servers: late or repeated requests, leaked, hung and dead connections.

mod announcing;
mod connections;
mod credentials;
mod digests;
mod faults;
mod info;
mod late;
mod lazy;
mod metrics;
mod moved;
mod opening;
mod replicas;
mod requests;
mod restarted_replica;
mod rights;
mod silent;
mod slow_peers;
mod stopped;
mod yielding;

use std::time::Duration;

use common::{connect, eventually, keys};
use quorlock::node::{Fault, NodeState};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{AcquireError, Redlock};

const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) async fn testbed(nodes: usize, proxies: bool) -> Testbed {
    let testbed = Testbed::builder()
        .nodes(nodes)
        .proxies(proxies)
        .start()
        .await
        .unwrap();
    // Counts only what the library sends from now on.
    for node in testbed.nodes() {
        node.command(&["CONFIG", "RESETSTAT"]).await.unwrap();
    }
    testbed
}

/// Returns how many names were granted with a token, if no two of them share a cell: each has left a counter.
pub(crate) async fn grants(node: &TestNode) -> u64 {
    let count = "local cells, count = redis.call('GET', KEYS[1]) or '', 0 \
        for at = 1, #cells, 8 do if cells:sub(at, at + 7):find('[^%z]') then count = count + 1 end end return count";
    let count = common::tell(node, &["EVAL", count, "1", common::cells::TABLE]).await;
    let counter_keys = common::tell(node, &["KEYS", "*#fence"]).await;
    u64::max(
        count.as_int().unwrap() as u64,
        counter_keys.as_array().unwrap().len() as u64,
    )
}

pub(crate) fn is_up(redlock: &Redlock, number: usize) -> bool {
    matches!(redlock.nodes()[number].state, NodeState::Up { .. })
}

pub(crate) fn only_fault(error: &AcquireError) -> Fault {
    let votes = error.votes().unwrap();
    let mut faults = votes.iter().filter_map(|vote| vote.answer.clone()?.err());
    let fault = faults.next().unwrap();
    assert!(faults.next().is_none(), "more than one fault: {votes}");
    fault
}
