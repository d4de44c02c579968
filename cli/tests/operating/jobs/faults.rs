//! No fault of a record harms a job, and readers say when they have seen too little.

use common::{recommended_rights, tell};
use quorlock::testbed::Testbed;

use super::{assert_has, daily, edit, first_line, job, key, listed, start, stored};
use crate::support::{ends, on_all};
use crate::{behind_proxies, one_node, testbed};

/// Creates a user with the documented permissions, and then these changes. Returns its URLs.
pub(super) async fn user(testbed: &Testbed, changes: &[&str]) -> Vec<String> {
    let user = ["ACL", "SETUSER", "app", "reset", "on", ">pw"];
    on_all(testbed, &[&user[..], &recommended_rights(), changes].concat()).await;
    let nodes = testbed.nodes().iter();
    Vec::from_iter(nodes.map(|node| format!("redis://app:pw@{}", node.addr())))
}

#[tokio::test]
async fn readers_take_the_newest_record_and_say_if_too_few_nodes_answer() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    ends(&urls, &daily("job -- false"), 1).await;
    edit(&testbed, "job", |_| {}).await;
    let older = stored(&nodes[0], "job").await;
    ends(&urls, &daily("job -- ls /no/such/file"), 2).await;
    edit(&testbed, "job", |_| {}).await;
    tell(&nodes[0], &["SET", &key("job"), &older]).await;
    tell(&nodes[2], &["DEL", &key("job")]).await;
    assert_eq!(listed(&urls, "*").await[0]["last_run"]["exit_code"], 2);

    nodes[2].kill().await.unwrap();
    ends(&urls, "run --once-per 365d later -- true", 0).await;
    let table = ends(&urls, "jobs", 0).await;
    assert_has(&table, &["job    failed  2", "later  done", "so only a quorum"]);
    assert!(!first_line(&urls, "job").await.contains("too few"));

    nodes[1].kill().await.unwrap();
    let (table, line) = tokio::join!(ends(&urls, "jobs", 69), first_line(&urls, "job"));
    assert_has(&table, &["job    failed  1", "too few nodes could be read"]);
    assert_has(
        &line,
        &[
            "not known to be done",
            "exit code 1",
            "too few nodes could be read",
        ],
    );
}

#[tokio::test]
async fn the_documented_permissions_suffice() {
    let testbed = one_node().await;
    let urls = user(&testbed, &[]).await;
    ends(&urls, &daily("job -- false"), 1).await;
    ends(&urls, &daily("job -- true"), 0).await;
    assert_eq!(job(&urls, "job").await["last_run"]["outcome"], "succeeded");
    assert_has(&ends(&urls, "jobs", 69).await, &["+scan"]);
    assert_eq!(listed(&user(&testbed, &["+scan"]).await, "*").await.len(), 1);
    ends(&urls, "jobs --forget job", 0).await;
}

#[tokio::test]
async fn a_missing_permission_for_the_jobs_keys_is_named() {
    let testbed = one_node().await;
    ends(&testbed.urls(), &daily("job -- false"), 1).await;
    let common = [
        "+scan",
        "resetkeys",
        "~quorlock:#*",
        "~quorlock:*#client",
        "~quorlock:job",
    ];
    let without_record = user(&testbed, &[&common[..], &["~quorlock:job#[^j]*"]].concat()).await;
    let mut answers = vec![
        first_line(&without_record, "job").await,
        ends(&without_record, "jobs", 69).await,
    ];
    let without_marks = user(&testbed, &[&common[..], &["~quorlock:job#[^d]*"]].concat()).await;
    answers.push(ends(&without_marks, "jobs", 69).await);
    for answer in answers {
        assert_has(&answer, &["the user needs ~quorlock:*"]);
        assert!(!answer.contains("too few nodes"), "{answer}");
    }
}

#[tokio::test]
async fn a_user_who_may_scan_but_run_no_script_is_told_of_eval() {
    let testbed = one_node().await;
    ends(&testbed.urls(), &daily("job -- false"), 1).await;
    let urls = user(&testbed, &["+scan", "-eval", "-evalsha"]).await;
    for command in ["locks", "jobs", "show --marks job"] {
        let answer = ends(&urls, command, 69).await;
        assert!(answer.contains("+eval") && !answer.contains("+scan"), "{answer}");
    }
}

#[tokio::test]
async fn a_record_that_cannot_be_written_changes_nothing() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let usual = ends(&urls, &daily("usual -- echo ran"), 0).await;
    tell(node, &["SET", &key("later"), "2 a later format"]).await;
    tell(node, &["HSET", &key("hash"), "a", "b"]).await;
    let keys = [
        "resetkeys",
        "~quorlock:#*",
        "~quorlock:*#client",
        "~quorlock:denied",
        "~quorlock:denied*#done",
    ];
    let restricted = user(&testbed, &[&keys[..], &["~quorlock:denied#[^j]*"]].concat()).await;
    for (urls, name) in [(&urls, "later"), (&urls, "hash"), (&restricted, "denied")] {
        assert_eq!(ends(urls, &daily(&format!("{name} -- echo ran")), 0).await, usual);
        ends(urls, &daily(&format!("-E 9 {name} -- true")), 9).await;
        assert!(
            ends(urls, &format!("show {name}"), 0)
                .await
                .starts_with(&format!("{name}: done for "))
        );
    }
    assert_eq!(stored(node, "later").await, "2 a later format");
    assert_eq!(stored(node, "denied").await, "");
    assert_eq!(
        listed(&urls, "[lh]*")
            .await
            .iter()
            .filter(|job| job["state"] == "unknown")
            .count(),
        2
    );
    ends(&urls, "jobs --forget hash", 0).await;

    let mut running = start(&testbed, "-q", "full", 3).await;
    tell(node, &["CONFIG", "SET", "maxmemory", "1"]).await;
    running.close_input();
    assert_eq!(running.end().await.0, Some(3));
    assert_eq!(tell(node, &["EXISTS", "quorlock:full"]).await.as_int(), Some(0));
    assert_eq!(job(&urls, "full").await["state"], "no_end_reported");
    ends(&urls, "jobs --forget full", 0).await;
}

#[tokio::test]
async fn an_end_during_an_outage_is_reported_after_the_release() {
    let testbed = behind_proxies(1).await;
    let proxy = testbed.nodes()[0].proxy().unwrap();
    let mut running = start(&testbed, "", "job", 3).await;
    proxy.cut();
    running.close_input();
    while !running
        .said()
        .await
        .contains("too few nodes have confirmed the release")
    {}
    proxy.heal();
    assert_eq!(running.end().await.0, Some(3));
    assert_eq!(job(&testbed.urls(), "job").await["last_run"]["exit_code"], 3);
}
