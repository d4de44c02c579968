//! Rights of the user.

use common::forwarder::Forwarder;
use quorlock::testbed::{TestNode, Testbed};

use super::{ON_ONE_HOST, finds, recommended, tell};
use crate::support::{finish, outcome, text, with};

/// Creates a user on each node. The first node's lacks something.
async fn user(testbed: &Testbed, rights: &[&str], lacks: &[&str]) -> Vec<String> {
    for (number, node) in testbed.nodes().iter().enumerate() {
        let user = ["ACL", "SETUSER", "app", "reset", "on", ">pw"];
        let lacks = if number == 0 { lacks } else { &[] };
        tell(node, &[&user, rights, lacks].concat()).await;
    }
    let url = |node: &TestNode| format!("redis://app:pw@{}", node.addr());
    testbed.nodes().iter().map(url).collect()
}

#[tokio::test]
async fn missing_rights_are_named() {
    let testbed = crate::testbed().await;
    for (lacks, code, named, findings) in [
        (&["-set"][..], 1, "+set", &["0 missing_rights"][..]),
        (&["-del"], 1, "+del", &["0 missing_rights"]),
        (&["-incr"], 1, "+incr", &["0 missing_rights"]),
        (
            &["-incrby", "-pexpire"],
            1,
            "+incrby +pexpire",
            &["0 missing_rights"],
        ),
        (&["-evalsha"], 1, "+evalsha", &["0 missing_rights"]),
        (&["-eval"], 1, "+eval", &["0 missing_rights"]),
        (&["-info"], 1, "+info", &["0 missing_rights", "0 not_checked"]),
        (&["-time"], 1, "+time", &["0 missing_rights"]),
        (
            &["resetkeys", "~other:*"],
            1,
            "~quorlock:*",
            &["0 missing_rights"],
        ),
        (&["-bitfield"], 0, "+bitfield", &["0 cannot_use_counter_table"]),
        (&["-config"], 0, "+config|get", &["0 appendfsync_unreadable"]),
        (&["-script"], 0, "+script|load", &["0 cannot_load_script"]),
        (&["-publish"], 0, "+publish", &["0 cannot_publish"]),
        (&["-subscribe"], 0, "+subscribe", &["0 cannot_subscribe"]),
        (
            &["resetchannels"],
            0,
            "&quorlock:*",
            &["0 cannot_publish", "0 cannot_subscribe"],
        ),
        (&["-latency"], 0, "+latency", &["0 not_checked"]),
        (&["-pubsub"], 0, "+pubsub", &["0 not_checked"]),
        (&["-scan"], 0, "+scan", &["0 not_checked"]),
    ] {
        let urls = user(&testbed, &["~*", "&*", "+@all"], lacks).await;
        let told = finds(
            &format!("{lacks:?}"),
            &urls,
            &[],
            code,
            &[findings, &[ON_ONE_HOST]].concat(),
        )
        .await;
        assert!(told.to_string().contains(named), "{lacks:?}: {told:#}");
    }
}

/// The rights of `docs/reference/nodes.md` are enough for locks. What they are not enough for is said not to have been checked.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn recommended_rights_pass() {
    let testbed = recommended(5).await;
    let rights = common::recommended_rights();
    let urls = user(&testbed, &rights, &[]).await;
    let unchecked: Vec<String> = (0..5).map(|node| format!("{node} not_checked")).collect();
    let expected: Vec<&str> = unchecked
        .iter()
        .map(String::as_str)
        .chain([ON_ONE_HOST])
        .collect();
    let told = finds("the recommended rights", &urls, &[], 0, &expected).await;
    assert_eq!(
        (&told["errors"], &told["unknown"]),
        (&0.into(), &15.into()),
        "{told:#}"
    );
    finds("the same, strictly", &urls, &["--strict"], 1, &expected).await;
    // The same on all nodes, so it is shown once.
    let shown = text(&finish(with(&urls, &["doctor"])).await.stdout);
    assert_eq!(shown.matches("+latency|latest").count(), 1, "{shown}");
    assert!(
        shown.starts_with("each node\n")
            && shown.ends_with("1 warning on 5 nodes; 3 things could not be checked\n"),
        "{shown}"
    );
}

/// The doctor cannot look into the database, so all that it can tell is this right. It does not know the nodes' hosts.
#[tokio::test]
async fn missing_select_right_is_reported() {
    let testbed = Testbed::start(3).await.unwrap();
    let mut urls = Vec::new();
    for node in testbed.nodes() {
        tell(
            node,
            &[
                "ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all", "-select",
            ],
        )
        .await;
        urls.push(format!("redis://app:pw@{}/1", node.addr()));
    }
    let expected = ["0 missing_rights", "1 missing_rights", "2 missing_rights"];
    let told = finds("no right to select", &urls, &[], 1, &expected).await;
    assert!(told.to_string().contains("lacks +select"), "{told:#}");
}

/// Answers as Valkey 9.1 does to a user with `+@all db=3`, on a connection that does not select that database.
fn deny_database(words: &[String]) -> Option<Vec<String>> {
    let denied = "SELECT EVAL EVALSHA GET MGET SET DEL INCR INCRBY APPEND PTTL PEXPIRE BITFIELD SCAN";
    let script = "return {err = 'NOPERM No permissions to access database'}";
    let is_denied = denied.split(' ').any(|name| name == words[0]);
    is_denied.then(|| ["EVAL", script, "0"].map(String::from).into())
}

#[tokio::test]
async fn denied_database_is_named() {
    let testbed = crate::one_node().await;
    let valkey = Forwarder::rewriting(testbed.nodes()[0].addr(), deny_database).await;
    for (path, words) in [("", "access database 0"), ("/2", "access database 2")] {
        let urls = [format!("{}{path}", valkey.url())];
        let expected = ["0 missing_rights", "all too_few_nodes"];
        let report = finds(words, &urls, &[], 1, &expected).await.to_string();
        assert!(report.contains(words) && !report.contains("lacks"), "{report}");
        let (code, output) = outcome(&urls, &["run", "job", "--", "true"]).await;
        assert_eq!(code, 69, "{output}");
        assert!(output.contains("access to the URL's database"), "{output}");
    }
}
