//! The keys that released locks leave on a node.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use quorlock::testbed::{Testbed, TestbedBuilder};

use crate::common::report::{Report, Row};
use crate::contender::{Contender, Quorlock, fresh_name};
use crate::measure::pause;
use crate::{Outcome, servers};

const AT_A_TIME: usize = 512;

pub(super) async fn measure(builder: TestbedBuilder, names: usize, report: &mut Report) -> Outcome<()> {
    eprintln!("peer: {names} names");
    let testbed = servers::start(builder).await?;
    let quorlock = Quorlock::connect(Quorlock::defaults(&testbed.urls())).await?;
    let mut rows = Vec::new();
    let mut used = 0;
    for names in [1, names] {
        let pair = async |_| quorlock.release(quorlock.acquire(fresh_name()).await?).await;
        let pairs = stream::iter(used..names).map(pair).buffer_unordered(AT_A_TIME);
        pairs.try_collect::<()>().await?;
        used = names;
        // A release returns before the slowest nodes have deleted the key.
        pause().await;
        let mut row = Row::new(names.to_string());
        row.show(
            "keys on the fullest node",
            "keys",
            most_keys(&testbed).await? as f64,
            0,
        );
        rows.push(row);
    }
    report.table("what released locks leave behind", "names", rows);
    testbed.shutdown().await;
    Ok(())
}

async fn most_keys(testbed: &Testbed) -> Outcome<i64> {
    let mut most = 0;
    for node in testbed.nodes() {
        let keys = node.command(&["DBSIZE"]).await?;
        most = most.max(keys.as_int().ok_or("no number of keys")?);
    }
    Ok(most)
}
