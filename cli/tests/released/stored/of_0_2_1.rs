//! The data of 0.2.1.

use common::cluster::Cluster;
use common::group::Group;
use quorlock::testbed::{SERVICE_NAME, Testbed};
use serde_json::{Value, json};

use super::Stored;
use crate::released::{ends, tell, value};
use crate::support::json;

/// Returns each entry of a group as its share, its permit and the number of permits.
fn shares(shown: &Value) -> Value {
    let sharers = shown["sharers"].as_array().unwrap().iter();
    sharers
        .map(|sharer| json!([sharer["share"], sharer["permit"], sharer["permits"]]))
        .collect()
}

#[tokio::test]
async fn reads_stored_window_and_node_list() {
    let stored = Stored::start(&["0.2.1/locks.keys"]).await;
    let (urls, record) = (stored.urls(), value(stored.node(), "quorlock:#set#views").await);
    assert_eq!(json(&urls, &["window"]).await["window_ms"], 300_000);
    let members = json(&urls, &["members"]).await;
    assert_eq!(
        members["lists"][0]["clients"],
        json!(["writer 1 on db1 (pid 14838)"])
    );
    ends(&urls, "acquire --ttl 6m job", 2).await;
    // A list that the record lacks would wait for the restart guard.
    stored.assert_token_is_ahead(&["--no-wait", "--ttl", "5m"]).await;
    assert_eq!(value(stored.node(), "quorlock:#set#views").await, record);
}

#[tokio::test]
async fn reads_stored_readers_and_waiting_writer() {
    let stored = Stored::start(&["0.2.1/locks.keys"]).await;
    let urls = stored.urls();
    let shown = json(&urls, &["show", "catalog"]).await;
    assert_eq!(
        shares(&shown),
        json!([
            ["reader", null, null],
            ["reader", null, null],
            ["waiting_writer", null, null]
        ])
    );
    assert_eq!(
        shown["sharers"][0]["owner"],
        "01a2b6e9-5786-7733-9c24-7ed0001d9fbf"
    );
    assert_eq!(shown["sharers"][2]["holder"]["name"], "writer 1");
    ends(&urls, "run --no-wait catalog -- true", 75).await;
    // The waiting writer goes before new readers.
    ends(&urls, "run --no-wait --shared catalog -- true", 75).await;
}

#[tokio::test]
async fn permits() {
    let stored = Stored::start(&["0.2.1/locks.keys"]).await;
    let urls = stored.urls();
    let shown = json(&urls, &["show", "exports"]).await;
    assert_eq!(shares(&shown), json!([["permit", 0, 3], ["permit", 1, 3]]));
    let last = json(&urls, &["acquire", "--permits", "3", "exports"]).await;
    assert_eq!(last["permit"], 2);
    ends(&urls, "run --no-wait --permits 3 exports -- true", 75).await;
}

#[tokio::test]
async fn reads_handles_with_limits_and_shares() {
    let stored = Stored::start(&["0.2.1/locks.keys"]).await;
    let urls = stored.urls();
    let handles = stored.filled_in(stored.node(), "0.2.1/handles.txt").await;
    let meant = [
        json!([
            "limited",
            1_798_365_075_293_040_u64,
            1_798_365_075_293_040_u64,
            null
        ]),
        json!(["catalog", null, 1_798_365_075_334_524_u64, null]),
        json!(["exports", 1_798_365_075_445_883_u64, 1_798_365_075_445_883_u64, 1]),
    ];
    assert_eq!(handles.lines().count(), meant.len());
    for (handle, meant) in handles.lines().zip(meant) {
        let extended = json(&urls, &["extend", handle]).await;
        let fields = ["resource", "fencing_token", "read_token", "permit"];
        assert_eq!(json!(fields.map(|field| &extended[field])), meant);
        if extended["resource"] == "limited" {
            // The maximum hold ends before the TTL.
            assert!(extended["valid_ms"].as_u64().unwrap() <= 120_000, "{extended}");
        }
        ends(&urls, &format!("release {handle}"), 0).await;
    }
    // The minimum hold keeps the key.
    let kept_ms = tell(stored.node(), &["PTTL", "quorlock:limited"]).await;
    assert!(matches!(kept_ms.as_int(), Some(1..=61_000)), "{kept_ms:?}");
    assert_eq!(
        shares(&json(&urls, &["show", "catalog"]).await),
        json!([["reader", null, null], ["waiting_writer", null, null]])
    );
    assert_eq!(
        shares(&json(&urls, &["show", "exports"]).await),
        json!([["permit", 0, 3]])
    );
}

#[tokio::test]
async fn reads_stored_completion_marks() {
    let stored = Stored::start(&["0.2.1/marks.keys"]).await;
    for job in [
        "--once-per day --tz UTC daily",
        "--once-per week --tz UTC weekly",
        "--once-per month --tz UTC monthly",
        "--once-per year --tz UTC annual",
        "--once-for build#7 deploy",
    ] {
        ends(&stored.urls(), &format!("run -E 9 {job} -- true"), 9).await;
    }
}

#[tokio::test]
async fn reads_stored_attempt_counts() {
    let stored = Stored::start(&["0.2.1/marks.keys"]).await;
    for job in ["--once-for build#8 deploy", "--once-per 365d report"] {
        let words = format!("run --attempts 2 {job} -- false");
        ends(&stored.urls(), &words, 1).await;
        ends(&stored.urls(), &words, 75).await;
    }
}

#[tokio::test]
async fn reads_stored_eviction_and_permanent_marks() {
    let evicting = Testbed::builder().nodes(2).arg("maxmemory", "100mb");
    let testbed = evicting.arg("maxmemory-policy", "volatile-lru").start().await;
    let stored = Stored::on(testbed.unwrap(), &["0.2.1/evicted.keys"]).await;
    let urls = stored.urls();
    let said = ends(&urls, "run --ttl 5m --no-wait job -- true", 69).await;
    assert!(said.contains("has evicted keys"), "{said}");
    for job in ["--once-per year --tz UTC annual", "--once-per 365d report"] {
        ends(
            &urls,
            &format!("run --ttl 5m --accept-eviction -E 9 {job} -- true"),
            9,
        )
        .await;
    }
}

#[tokio::test]
async fn reads_record_of_durable_restart() {
    let stored = Stored::start(&["0.2.1/restarted.keys"]).await;
    let record = value(stored.node(), "quorlock:#node").await;
    let said = ends(&stored.urls(), "run --ttl 5m --no-wait job -- true", 69).await;
    assert!(said.contains("restart guard"), "{said}");
    assert_eq!(value(stored.node(), "quorlock:#node").await, record);
}

#[tokio::test]
async fn reads_data_of_sentinel_group() {
    let stored = Stored::on(Group::start(2).await.0, &["0.2.1/sentinel.keys"]).await;
    let sentinel = stored.testbed.sentinels()[0].addr();
    let urls = [format!(
        "redis-sentinel://{sentinel}?sentinelServiceName={SERVICE_NAME}"
    )];
    let shown = json(&urls, &["show", "deploy"]).await;
    assert_eq!(shown["fencing_token"], 1_798_365_081_968_099_u64);
    assert_eq!(shown["holder"]["pid"], 15_121);
    // A new record or another list would start the restart guard.
    let acquired = json(&urls, &["acquire", "--guard-wait", "0s", "report"]).await;
    assert!(acquired["fencing_token"].as_u64() > Some(stored.in_an_hour_us()));
}

#[tokio::test]
async fn reads_cluster_slots_and_partitions() {
    let stored = Stored::on(Cluster::start(3, 0).await.0, &["0.2.1/cluster.keys"; 3]).await;
    let said = ends(&stored.testbed.urls(), "run job -- true", 78).await;
    assert!(said.contains("partitions=2"), "{said}");
    let urls = [format!("{}&partitions=2", stored.testbed.urls()[0])];
    let members = json(&urls, &["members"]).await;
    assert_eq!(
        members["lists"][0]["nodes"],
        json!(["slot:12288", "slot:1365", "slot:6826"])
    );
    assert_eq!(
        members["lists"][1]["nodes"],
        json!(["slot:15018", "slot:4096", "slot:9557"])
    );
    for (resource, token) in [("b", 1_798_365_081_608_703_u64), ("a", 1_798_365_081_528_710)] {
        let shown = json(&urls, &["show", resource]).await;
        assert_eq!(
            (&shown["keys"], &shown["fencing_token"]),
            (&json!(3), &json!(token))
        );
        // New records would start the restart guard, which ends with 69.
        ends(
            &urls,
            &format!("run --guard-wait 0s --wait 1s {resource} -- true"),
            75,
        )
        .await;
    }
}
