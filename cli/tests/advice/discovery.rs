//! Advice about credentials, and about the sentinels and cluster masters that name a node's server.

use common::cluster::Cluster;
use common::group::Group;
use common::tell;
use quorlock::testbed::{Data, SERVICE_NAME, TestNode, Testbed};

use crate::support::{eventually, finish, keep_default_connect_timeout, outcome, text, with};

async fn run(url: &str, options: &[&str]) -> (bool, String) {
    let arguments = [&["run", "--no-wait"], options, &["job", "--", "true"]].concat();
    let output = finish(with(&[url.to_owned()], &arguments)).await;
    (output.status.success(), text(&output.stderr))
}

/// Returns the message from `words` on.
async fn refusal(url: &str, options: &[&str], words: &str) -> String {
    let (has_run, said) = run(url, options).await;
    assert!(!has_run && said.contains(words), "{said}");
    said[said.find(words).unwrap()..].to_owned()
}

async fn assert_locks(url: &str, options: &[&str]) {
    assert_eq!(run(url, options).await, (true, String::new()));
}

/// Gives `servers` the user `app` without `command`, and then the rights that the message names.
async fn follow_rights(url: &str, servers: &[TestNode], command: &str) {
    for server in servers {
        tell(
            server,
            &[
                "ACL",
                "SETUSER",
                "app",
                "on",
                ">x",
                "~*",
                "&*",
                "+@all",
                &format!("-{command}"),
            ],
        )
        .await;
    }
    let said = refusal(url, &[], &format!("+{command}|")).await;
    let rights = said
        .split([' ', ';', ',', ')', '`', '\n'])
        .take_while(|word| word.starts_with('+'));
    let grant = Vec::from_iter(["ACL", "SETUSER", "app"].into_iter().chain(rights));
    for server in servers {
        tell(server, &grant).await;
    }
    assert_locks(url, &[]).await;
}

#[tokio::test]
async fn corrected_credentials_work() {
    let testbed = crate::secured(1, "secret").await;
    let url = &format!("redis://{}", testbed.nodes()[0].addr());
    let option = "--credentials-command";
    refusal(
        url,
        &[option, "echo '\"secret\"'"],
        "correct it where it is stored",
    )
    .await;
    assert_locks(url, &[option, "echo secret"]).await;
    let said = refusal(url, &[option, "echo secret; echo soon"], "such as ").await;
    let lifetime = said.split(|c: char| !c.is_alphanumeric()).nth(2).unwrap();
    assert_locks(url, &[option, &format!("echo secret; echo {lifetime}")]).await;
}

#[tokio::test]
async fn advised_cluster_rights_suffice() {
    let cluster = Cluster::start(3, 0).await;
    follow_rights(
        &cluster.url().replace("//", "//app:x@"),
        cluster.0.nodes(),
        "cluster",
    )
    .await;
}

#[tokio::test]
async fn advice_about_sentinels_works() {
    let group = Group::start(1).await;
    let (url, sentinels) = (&group.url(), group.0.sentinels());
    let login = |password| format!("{url}&sentinelUsername=app&sentinelPassword={password}");
    follow_rights(&login("x"), sentinels, "sentinel").await;

    let option = "--sentinel-password-file";
    refusal(&login("wrong"), &[], option).await;
    let file = group.0.folder().join("password");
    std::fs::write(&file, "x").unwrap();
    assert_locks(&login("wrong"), &[option, file.to_str().unwrap()]).await;

    for sentinel in sentinels {
        tell(sentinel, &["SENTINEL", "SET", SERVICE_NAME, "quorum", "4"]).await;
    }
    refusal(url, &[], "Lower the setting").await;
    for sentinel in sentinels {
        tell(sentinel, &["SENTINEL", "SET", SERVICE_NAME, "quorum", "2"]).await;
    }
    assert_locks(url, &[]).await;

    for sentinel in &sentinels[1..] {
        sentinel.kill().await.unwrap();
    }
    tell(&sentinels[0], &["SENTINEL", "RESET", SERVICE_NAME]).await;
    refusal(&group.near_url(), &[], "make the missing sentinels reachable").await;
    for sentinel in &sentinels[1..] {
        sentinel.restart(Data::Keep).await.unwrap();
    }
    eventually("the sentinels know each other", async || {
        let others = tell(&sentinels[0], &["SENTINEL", "SENTINELS", SERVICE_NAME]).await;
        others.as_array().unwrap().len() == 2
    })
    .await;
    assert_locks(url, &[]).await;
}

/// Replaces the ID in a sentinel's file, or deletes it. Like a template, the file then lists no other sentinel.
async fn stop_and_set_id(sentinel: &TestNode, id: Option<&str>) {
    sentinel.kill().await.unwrap();
    let file = sentinel.folder().join("server.conf");
    let old = std::fs::read_to_string(&file).unwrap();
    let is_kept = |line: &&str| !line.starts_with("sentinel myid") && !line.contains("known-sentinel");
    let mut lines = Vec::from_iter(old.lines().filter(is_kept).map(str::to_owned));
    lines.extend(id.map(|id| format!("sentinel myid {id}")));
    std::fs::write(&file, lines.join("\n")).unwrap();
}

#[tokio::test]
async fn sentinels_with_one_id_are_named() {
    keep_default_connect_timeout();
    let testbed = Testbed::builder().nodes(1).sentinels(3).start().await.unwrap();
    let (url, sentinels, id) = (&testbed.urls()[0], testbed.sentinels(), "ab".repeat(20));
    for sentinel in sentinels {
        stop_and_set_id(sentinel, Some(&id)).await;
    }
    for sentinel in sentinels {
        sentinel.restart(Data::Keep).await.unwrap();
    }
    let (with_one_sentinel, _) = url.split_once("&node=").unwrap();
    for url in [url, with_one_sentinel] {
        let said = refusal(url, &[], &id).await;
        assert!(said.contains("delete the line `sentinel myid`"), "{said}");
        let (_, report) = outcome(&[url.to_owned()], &["doctor"]).await;
        assert!(report.contains(&id) && !report.contains("firewall"), "{report}");
    }
    for sentinel in &sentinels[1..] {
        stop_and_set_id(sentinel, None).await;
        sentinel.restart(Data::Keep).await.unwrap();
    }
    assert_locks(url, &[]).await;
}

/// As with a load balancer's address beside the sentinels' own. The group is healthy, so the ID is no finding.
#[tokio::test]
async fn one_sentinel_under_two_addresses_is_no_finding() {
    let testbed = Testbed::builder().nodes(1).sentinels(3).start().await.unwrap();
    let port = testbed.sentinels()[0].addr().port();
    let url =
        format!("redis-sentinel://127.0.0.1:{port}?sentinelServiceName={SERVICE_NAME}&node=localhost:{port}");
    let (code, report) = outcome(&[url], &["doctor"]).await;
    assert!(code == 0 && !report.contains("sentinels_missing"), "{report}");
}
