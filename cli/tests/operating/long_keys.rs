//! What an operator is told about keys that outlast the guard window (E11), and how `break` removes them.

use std::time::Duration;

use common::tell;
use quorlock::testbed::{Data, TestNode, Testbed};
use quorlock::{Lease, Redlock, ReleaseOutcome};
use serde_json::json;

use crate::support::{AWAIT_ALL_NODES, Running, ends, json, on_all, spread, with};
use crate::{one_node, testbed};

/// The owner tokens of three clients that ended years ago.
const OLD_OWNERS: [&str; 3] = [
    "018f0000-0000-7a70-8000-000000000001",
    "018f0000-0000-7a71-8000-000000000002",
    "018f0000-0000-7a72-8000-000000000003",
];
const HOUR: Duration = Duration::from_hours(1);

async fn set_on(node: &TestNode, name: &str, value: &str, seconds: &str) {
    tell(node, &["SET", &format!("quorlock:{name}"), value, "EX", seconds]).await;
}

/// Returns a lease with keys of an hour, whose client stores no name.
pub(super) async fn long_lease(testbed: &Testbed, name: &str) -> (Redlock, Lease) {
    let builder = Redlock::builder().urls(testbed.urls()).anonymous();
    let redlock = builder.connect_timeout(common::PATIENCE).connect().await.unwrap();
    let lease = redlock.lock(name).ttl(HOUR).await.unwrap();
    (redlock, lease)
}

/// Kills a holder with keys of an hour, and deletes its description, which would expire after a guard window.
async fn crash_holder(testbed: &Testbed, options: &str, name: &str) {
    let line = format!("hold --ttl=1h {options} {name}");
    let arguments = Vec::from_iter(line.split_whitespace());
    let mut holder = Running::start(with(&testbed.urls(), &arguments));
    holder.line().await;
    spread(testbed, name).await;
    holder.child.kill().await.unwrap();
    let script = "for _, key in ipairs(redis.call('KEYS', '*#client')) do redis.call('DEL', key) end";
    on_all(testbed, &["EVAL", script, "0"]).await;
}

#[tokio::test]
async fn a_dead_holders_long_locks_are_listed_and_kept() {
    let testbed = testbed().await;
    let urls = &testbed.urls();
    let kinds = [("", "task"), ("--shared", "file"), ("--permits=3", "gpu")];
    for (options, name) in kinds {
        crash_holder(&testbed, options, name).await;
    }
    let listed = ends(urls, "locks --leaked", 0).await;
    assert_eq!(listed.matches(" may be dead: ").count(), 3, "{listed}");
    assert_eq!(listed.matches("`quorlock break --owner`").count(), 1, "{listed}");
    for (_, name) in kinds {
        let leaked = json(urls, &["locks", "--leaked", name]).await;
        assert_eq!(leaked["leaks"], json!(["holder_may_be_dead"]));
        let shown = ends(urls, &format!("show {name}"), 0).await;
        assert!(
            shown.starts_with(&format!("{name}: held by ")) && shown.contains(" may be dead: "),
            "{shown}"
        );
    }
}

#[tokio::test]
async fn only_the_dead_one_of_two_readers_is_named() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    crash_holder(&testbed, "--shared", "file").await;
    let dead = json(urls, &["show", "file"]).await["sharers"][0]["holder"]["client"].take();
    let mut live = Running::start(with(urls, &["hold", "--ttl=1h", "--shared", "file"]));
    live.line().await;
    let shown = ends(urls, "show file", 0).await;
    let expected = format!("\n  client {} may be dead: ", dead.as_str().unwrap());
    assert!(
        shown.contains("2 readers") && shown.contains(&expected),
        "{shown}"
    );
}

#[tokio::test]
async fn locks_that_are_meant_to_last_are_not_listed() {
    let testbed = one_node().await;
    let (urls, node) = (&testbed.urls(), &testbed.nodes()[0]);
    let _anonymous = long_lease(&testbed, "anonymous").await;
    set_on(node, "text", "another library", "3600").await;
    set_on(node, "uuid", "018f0000-0000-7123-8000-000000000001", "3600").await;
    set_on(node, "ends-soon", OLD_OWNERS[0], "30").await;
    set_on(node, "old-heartbeat", OLD_OWNERS[1], "3600").await;
    set_on(node, "a710000000#client", "1 - ?@a:1", "3600").await;
    ends(urls, "acquire --ttl=1h --guard-window=1h handle", 0).await;
    ends(
        urls,
        "run --ttl=5m --guard-window=5m --min-hold=5m short-hold -- true",
        0,
    )
    .await;
    assert_eq!(ends(urls, "locks --leaked", 0).await, "no leaked keys\n");
    let shown = ends(urls, "show anonymous", 0).await;
    assert!(!shown.contains("dead"), "{shown}");

    // A client with so long a window deletes its description when it ends, so only the window tells.
    ends(
        urls,
        "run --ttl=1h --guard-window=1h --min-hold=1h long-hold -- true",
        0,
    )
    .await;
    let listed = ends(urls, "locks --leaked", 0).await;
    assert!(listed.contains("--guard-window"), "{listed}");
    assert_eq!(
        ends(urls, "locks --leaked --guard-window=1h", 0).await,
        "no leaked keys\n"
    );
    ends(urls, "window 2h --guard-window=2h", 0).await;
    assert_eq!(ends(urls, "locks --leaked", 0).await, "no leaked keys\n");
}

#[tokio::test]
async fn a_holder_may_be_dead_only_if_a_quorum_lacks_its_client() {
    let testbed = testbed().await;
    let (urls, nodes) = (&testbed.urls(), testbed.nodes());
    let is_listed = async || ends(urls, "locks --leaked", 0).await.contains("may be dead");
    for node in nodes {
        set_on(node, "job", OLD_OWNERS[0], "3600").await;
    }
    set_on(&nodes[0], "a700000000#client", "1 - ?@a:1", "3600").await;
    assert!(is_listed().await);
    set_on(&nodes[1], "a700000000#client", "1 - ?@a:1", "3600").await;
    // Another dead client's key on one node does not block the lock.
    set_on(&nodes[2], "job", OLD_OWNERS[1], "3600").await;
    assert!(!is_listed().await);
    // Neither a dead node nor an emptied one shows that a client has ended (H10).
    set_on(&nodes[2], "job", OLD_OWNERS[0], "3600").await;
    nodes[1].kill().await.unwrap();
    assert!(!is_listed().await);
    nodes[1].restart(Data::Wipe).await.unwrap();
    assert!(!is_listed().await);
}

#[tokio::test]
async fn break_says_how_long_it_waits_for_a_holder_that_has_acknowledged() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let (_redlock, lease) = long_lease(&testbed, "sync").await;
    let owner = lease.owner().value();
    let mut breaking = Running::start(with(urls, &["break", "sync", "--patience=1m", "--owner", &owner]));
    lease.asked_to_stop().await;
    let said = breaking.said().await;
    assert!(
        said.contains("waiting up to 1h") && said.contains("--now"),
        "{said}"
    );
    assert!(lease.is_held());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!(breaking.line().await.starts_with("sync: broken"));
    assert_eq!(breaking.end().await, (Some(0), String::new()));
}

#[tokio::test]
async fn show_names_each_owner_of_a_split_vote_and_break_deletes_their_keys() {
    for count in [2, 3] {
        let testbed = testbed().await;
        let (urls, owners) = (&testbed.urls(), &OLD_OWNERS[..count]);
        for (node, owner) in testbed.nodes().iter().zip(owners) {
            set_on(node, "job", owner, "600").await;
        }
        let shown = ends(urls, "show job", 0).await;
        let summary = shown.lines().next().unwrap();
        for (number, owner) in owners.iter().enumerate() {
            let client = format!("of client a7{number}0000000, since ");
            assert!(summary.contains(&client) && shown.contains(owner), "{shown}");
        }
        for owner in owners {
            let output = ends(urls, &format!("break job --now --owner {owner}"), 0).await;
            assert!(output.starts_with("job: broken: deleted on 1 of 3"), "{output}");
        }
        ends(urls, "run --no-wait job -- true", 0).await;
    }
}

#[tokio::test]
async fn a_long_key_is_broken_in_a_restart_guard_once_all_nodes_have_answered() {
    let testbed = testbed().await;
    let (urls, nodes) = (&testbed.urls(), testbed.nodes());
    nodes[1].restart(Data::Wipe).await.unwrap();
    set_on(&nodes[1], "job", OLD_OWNERS[1], "600").await;
    let line = format!("break job --now --owner {}", OLD_OWNERS[0]);
    set_on(&nodes[0], "job", OLD_OWNERS[0], "600").await;
    ends(urls, &line, 0).await;
    set_on(&nodes[0], "job", OLD_OWNERS[0], "600").await;
    tell(&nodes[1], &["DEL", "quorlock:job"]).await;
    nodes[2].kill().await.unwrap();
    ends(urls, &line, 69).await;
}

#[tokio::test]
async fn break_of_a_stale_key_still_reports_the_present_holder() {
    let testbed = testbed().await;
    for (node, owner) in testbed.nodes().iter().zip([0, 1, 1]) {
        set_on(node, "job", OLD_OWNERS[owner], "600").await;
    }
    let line = format!("break job --now --owner {}", OLD_OWNERS[0]);
    ends(&testbed.urls(), &line, 75).await;
}

#[tokio::test]
async fn a_split_vote_names_break_only_if_its_keys_are_old_and_long() {
    let testbed = testbed().await;
    let (urls, nodes) = (&testbed.urls(), testbed.nodes());
    let (_redlock, lease) = long_lease(&testbed, "another").await;
    let recent = lease.owner().value();
    for (name, second_owner, seconds, names_break) in [
        ("stale", OLD_OWNERS[1], "600", true),
        ("short", OLD_OWNERS[1], "30", false),
        ("recent", &recent, "600", false),
    ] {
        set_on(&nodes[0], name, OLD_OWNERS[0], "600").await;
        set_on(&nodes[1], name, second_owner, seconds).await;
        let said = ends(
            urls,
            &format!("run {AWAIT_ALL_NODES} --no-wait {name} -- true"),
            69,
        )
        .await;
        assert!(said.contains("the votes stayed split"), "{said}");
        let advice = ["`quorlock show`", "`quorlock break --owner`", "try again"];
        let expected = [names_break, names_break, !names_break];
        assert_eq!(advice.map(|words| said.contains(words)), expected, "{said}");
    }
}
