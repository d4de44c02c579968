//! A client whose locks go through fred, and whose connections are closed again and again.

use std::time::Duration;

use common::{eventually, tell, unguarded};
use futures_util::future::join_all;
use quorlock::testbed::TestNode;

use crate::resources::measure::Usage;
use crate::resources::{nothing_is_left, testbed};

const NODES: usize = 5;
const RECONNECTS: usize = 1_000;
/// The allocator and the runtime's threads reach their size within these.
const FIRST_RECONNECTS: usize = 100;
/// Most growth of memory in bytes for each reconnect. A client of fred takes many times as much.
const MOST_EACH: u64 = 2_048;

pub(crate) async fn through_fred() {
    let testbed = testbed(NODES).await;
    let before = Usage::now(&testbed).await;
    let builder = unguarded(testbed.urls()).through_fred(true);
    let redlock = builder.connect().await.unwrap();
    let reconnect = async |count: usize| {
        for round in 0..count / NODES {
            join_all(testbed.nodes().iter().map(close_connection)).await;
            common::all_up(&redlock).await;
            let lock = redlock
                .lock(format!("job{round}"))
                .within(Duration::from_secs(30));
            let _ = lock.acquire().await.unwrap().release().await;
        }
    };

    reconnect(FIRST_RECONNECTS).await;
    let first = Usage::now(&testbed).await;
    reconnect(RECONNECTS).await;
    let last = Usage::now(&testbed).await;
    let each = last.each(&first, RECONNECTS);
    println!("before     {before}\nfirst      {first}\nlast       {last}: {each} bytes for each reconnect");
    eventually("tasks and sockets are as many as before", async || {
        Usage::now(&testbed).await.holds_no_more_than(&first)
    })
    .await;

    drop(redlock);
    nothing_is_left(&testbed, &before).await;
    assert!(each <= MOST_EACH, "a reconnect leaves {each} bytes");
}

/// Waits until the client has a connection to the node, and closes that connection.
async fn close_connection(node: &TestNode) {
    eventually("a connection is closed", async || {
        tell(node, &["CLIENT", "KILL", "TYPE", "normal"]).await.as_int() > Some(0)
    })
    .await;
}
