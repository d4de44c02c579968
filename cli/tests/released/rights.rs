//! Users with the fewest ACL permissions that the last release works with.

use common::group::Group;
use quorlock::testbed::{SERVICE_NAME, Value};

use super::{ends, tell};
use crate::one_node;
use crate::support::json;

const RIGHTS: &str = "~quorlock:* &quorlock:* +evalsha +eval +script|load +info +config|get +time +set +get +mget +del +incr \
    +incrby +pexpire +pttl +publish +subscribe +unsubscribe +pubsub|numsub +ping +client|id";

#[tokio::test]
async fn user_without_table_and_client_name_gets_locks() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    let user = format!("ACL SETUSER locker on >pw resetchannels {RIGHTS}");
    tell(node, &Vec::from_iter(user.split(' '))).await;
    let urls = [format!("redis://locker:pw@{}", node.addr())];

    let first = json(&urls, &["acquire", "job"]).await;
    ends(
        &urls,
        &format!("release {}", first["handle"].as_str().unwrap()),
        0,
    )
    .await;
    let second = json(&urls, &["acquire", "--counter-retention", "forever", "job"]).await;
    assert!(second["fencing_token"].as_u64() > first["fencing_token"].as_u64());
    assert_eq!(tell(node, &["PTTL", "quorlock:job#fence"]).await, Value::Int(-1));
    assert_eq!(
        super::value(node, "quorlock:job#fence").await,
        second["fencing_token"].to_string()
    );

    let doctor = json(&urls, &["doctor"]).await;
    assert_eq!(doctor["errors"], 0, "{doctor}");
}

#[tokio::test]
async fn user_without_bitfield_counts_in_keys() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    // Redis 6.2 cannot take a subcommand away.
    let rights = RIGHTS.replace("+pubsub|numsub", "+client|setname");
    let user = format!("ACL SETUSER locker on >pw resetchannels {rights}");
    tell(node, &Vec::from_iter(user.split(' '))).await;
    let urls = [format!("redis://locker:pw@{}", node.addr())];

    let token = json(&urls, &["acquire", "job"]).await["fencing_token"].clone();
    assert_eq!(super::value(node, "quorlock:job#fence").await, token.to_string());
    let left = tell(node, &["PTTL", "quorlock:job#fence"]).await;
    assert!(matches!(left, Value::Int(86_000_000..=86_400_000)), "{left:?}");
    assert_eq!(json(&urls, &["show", "job"]).await["fencing_token"], token);

    let doctor = json(&urls, &["doctor"]).await;
    assert_eq!(doctor["errors"], 0, "{doctor}");
    assert!(doctor.to_string().contains("give the user +bitfield"), "{doctor}");
}

/// On one machine, only a Sentinel group can be free of other findings.
#[tokio::test]
async fn user_without_bitfield_passes_a_strict_doctor() {
    let group = Group::start(2).await;
    for sentinel in group.0.sentinels() {
        tell(
            sentinel,
            &["SENTINEL", "SET", SERVICE_NAME, "down-after-milliseconds", "5000"],
        )
        .await;
    }
    let urls = [group.url().replace("://", "://locker:pw@")];
    // With the rights for the doctor's own checks.
    let rights = format!("{RIGHTS} +client|setname +scan +latency|latest");
    let without_table = rights.replace("~quorlock:*", "~quorlock:[^#]* ~quorlock:#[^c]*");
    for (rights, code) in [(&rights, 0), (&format!("{without_table} +bitfield"), 1)] {
        let user = format!("ACL SETUSER locker reset on >pw resetchannels {rights}");
        for node in group.0.nodes() {
            tell(node, &Vec::from_iter(user.split(' '))).await;
        }
        let said = ends(&urls, "doctor --strict", code).await;
        assert!(
            said.contains("[cannot_use_counter_table]") && said.contains("1 warning on"),
            "{said}"
        );
    }
}
