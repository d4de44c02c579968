//! Lets a test choose whether a free lock is acquired by the script, or with plain commands (A10).
//!
//! A testbed with default settings serves plain commands from its start, under the default key prefix. Anywhere else, the script
//! serves the first second of an incarnation (F5), so the machine's speed would choose.

use std::time::Duration;

use quorlock::RedlockBuilder;
use quorlock::testbed::{TestNode, Testbed, TestbedBuilder};

use crate::{info, tell};

/// Makes a client acquire by the script. Its counters then have keys of their own, which live for a day.
pub fn scripted(builder: RedlockBuilder) -> RedlockBuilder {
    builder.counter_retention(Duration::from_secs(24 * 3_600))
}

/// Starts independent masters that serve plain commands at once, whatever their settings for persistence.
pub async fn plain(builder: TestbedBuilder) -> Testbed {
    let testbed = builder.start().await.unwrap();
    for node in testbed.nodes() {
        skip_first_second(node, "quorlock:").await;
    }
    testbed
}

/// Gives a master an old incarnation under a key prefix that no client has used yet. That also skips the restart guard.
pub async fn skip_first_second(node: &TestNode, prefix: &str) {
    let (id, run_id) = (uuid::Uuid::new_v4().simple(), info(node, "run_id").await);
    let record = format!("1 {id} {0:016} {0:016} - {run_id} -", 0);
    tell(node, &["SET", &format!("{prefix}#node"), &record, "NX"]).await;
}
