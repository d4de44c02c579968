//! The data of 0.2.2.

use common::group::Group;
use quorlock::testbed::{SERVICE_NAME, Testbed};

use super::Stored;
use crate::released::{ends, value};
use crate::support::json;

#[tokio::test]
async fn reads_lock_and_table_of_counters() {
    let stored = Stored::start(&["0.2.2/locks.keys"]).await;
    let shown = json(&stored.urls(), &["show", "deploy"]).await;
    assert_eq!(shown["fencing_token"], 1_698_524_885_727_989_u64);
    assert_eq!(shown["is_counter_shared"], true);
    assert_eq!(shown["holder"]["pid"], 24_961);
    ends(&stored.urls(), "run --no-wait deploy -- true", 75).await;
    stored.assert_token_is_ahead(&["--no-wait"]).await;
}

#[tokio::test]
async fn counter_key_starts_above_stored_cell() {
    let stored = Stored::start(&["0.2.2/locks.keys"]).await;
    stored
        .assert_token_is_ahead(&["--no-wait", "--counter-retention", "1h"])
        .await;
}

#[tokio::test]
async fn reads_backups_of_evicted_marks() {
    let testbed = Testbed::builder()
        .nodes(2)
        .arg("maxmemory-policy", "volatile-lru");
    let stored = Stored::on(testbed.start().await.unwrap(), &["0.2.2/backups.keys"]).await;
    for job in ["--once-per 365d report", "--once-for build#7 deploy"] {
        ends(&stored.urls(), &format!("run -E 9 {job} -- true"), 9).await;
    }
    for code in [1, 75] {
        ends(
            &stored.urls(),
            "run --attempts 2 --once-for build#8 deploy -- false",
            code,
        )
        .await;
    }
}

#[tokio::test]
async fn keeps_master_record_of_sentinel_group() {
    let stored = Stored::on(Group::start(2).await.0, &["0.2.2/sentinel.keys"]).await;
    let sentinel = stored.testbed.sentinels()[0].addr();
    let urls = [format!(
        "redis-sentinel://{sentinel}?sentinelServiceName={SERVICE_NAME}"
    )];
    let record = value(stored.node(), "quorlock:#master#views").await;
    ends(&urls, "run --guard-wait 0s job -- true", 0).await;
    // A heartbeat replaces a record that differs from its own.
    assert_eq!(value(stored.node(), "quorlock:#master#views").await, record);
}
