//! Lists many held locks on five masters, beside a bare `SCAN` of all five.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorlock::LockStatus;
use quorlock::testbed::{TestNode, Testbed};
use tokio::time::sleep;

use crate::clients::builder;
use crate::common::Outcome;
use crate::common::report::Row;

/// How many locks are acquired at once.
const STEP: usize = 20;

pub(crate) async fn list(count: usize) -> Outcome<Row> {
    let testbed = Testbed::builder()
        .nodes(5)
        .arg("appendonly", "no")
        .start()
        .await?;
    let holder = builder(&testbed.urls())
        .restart_guard(false)
        .ttl(Duration::from_secs(3_600))
        .connect()
        .await?;
    // A node's first second leaves counter keys.
    sleep(Duration::from_secs(2)).await;
    for first in (0..count).step_by(STEP) {
        let acquires = (first..first + STEP).map(|number| holder.lock(format!("order:{number}")).acquire());
        for lease in try_join_all(acquires).await? {
            lease.try_detach()?;
        }
    }
    let mut locks = builder(&testbed.urls()).observe().connect().await?.locks("*");
    let (started, mut held) = (Instant::now(), 0);
    while let Some(lock) = locks.next().await {
        held += usize::from(lock.status == LockStatus::Held);
    }
    let listing = started.elapsed().as_secs_f64();
    if held != count {
        return Err(format!("{held} of {count} locks were listed").into());
    }
    let started = Instant::now();
    for node in testbed.nodes() {
        scan(node).await?;
    }
    let mut row = Row::new(count.to_string());
    row.show("seconds", "seconds", listing, 1);
    row.show(
        "x a bare SCAN",
        "times_scan",
        listing / started.elapsed().as_secs_f64(),
        1,
    );
    testbed.shutdown().await;
    Ok(row)
}

async fn scan(node: &TestNode) -> Outcome {
    let mut connection = redis::Client::open(node.url())?
        .get_multiplexed_async_connection()
        .await?;
    let mut cursor = 0_u64;
    loop {
        let mut command = redis::cmd("SCAN");
        (cursor, _) = command
            .arg((cursor, "COUNT", 250))
            .query_async::<(u64, Vec<String>)>(&mut connection)
            .await?;
        if cursor == 0 {
            return Ok(());
        }
    }
}
