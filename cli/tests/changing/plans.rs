//! What the plan of a change says.

use std::time::Duration;

use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, Redlock};
use serde_json::json;

use super::{SETTINGS, succeed};
use crate::support::{PATIENCE, finish, text, with};

/// Returns the standard output and the standard error of a change that succeeds.
async fn said(urls: &[String], arguments: &[&str]) -> (String, String) {
    let mut command = with(urls, &[&["members", "change"], arguments].concat());
    command.envs(SETTINGS);
    let output = finish(command).await;
    assert!(output.status.success(), "{output:?}");
    (text(&output.stdout).to_string(), text(&output.stderr).to_string())
}

#[tokio::test]
async fn change_reports_other_key_prefixes() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (old, plan) = (&urls[..1], ["change", "--to", &urls[1], "--dry-run"]);
    assert_eq!(succeed(old, &plan).await["plan"]["other_prefixes"], json!([]));
    let prefixes = ["a\u{1b}[2J\n\u{202e}", "billing:"];
    for (list, prefix) in urls.chunks(1).zip(prefixes) {
        succeed(list, &["--key-prefix", prefix]).await;
    }
    assert_eq!(
        succeed(old, &plan).await["plan"]["other_prefixes"],
        json!(prefixes)
    );
    let named = r#""a\u{1b}[2J\n\u{202e}", "billing:". Each needs its own change"#;
    let (planned, _) = said(old, &plan[1..]).await;
    assert!(planned.contains(named), "{planned}");
    let (_, told) = said(old, &["--to", &urls[1], "--yes"]).await;
    assert!(
        told.matches(named).count() == 2 && told.lines().last().unwrap().contains(named),
        "{told}"
    );
}

#[tokio::test]
async fn plan_reports_prefixes_hidden_by_acl() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (old, plan) = (&urls[..1], ["change", "--to", &urls[1], "--dry-run"]);
    succeed(old, &["--key-prefix", "billing:"]).await;
    let allow = async |rights: &[&str]| {
        let command = [&["ACL", "SETUSER", "default"], rights].concat();
        testbed.nodes()[0].command(&command).await.unwrap();
    };
    // SCAN also lists keys that the user may not read.
    allow(&["resetkeys", "~quorlock:*"]).await;
    assert_eq!(
        succeed(old, &plan).await["plan"]["other_prefixes"],
        json!(["billing:"])
    );
    allow(&["-scan"]).await;
    assert_eq!(
        succeed(old, &plan).await["plan"]["unsearched"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let (planned, _) = said(old, &plan[1..]).await;
    assert!(
        planned.contains("may have other key prefixes") && planned.contains("+scan"),
        "{planned}"
    );
}

#[tokio::test]
async fn plan_reports_fault_tolerance() {
    let testbed = Testbed::start(4).await.unwrap();
    let urls = testbed.urls();
    let shrink = ["change", "--remove", &urls[2], "--dry-run"];
    let plan = succeed(&urls[..3], &shrink).await["plan"].take();
    assert_eq!(
        (&plan["survives"], &plan["survived_before"]),
        (&json!(0), &json!(1))
    );
    let (fewer, _) = said(&urls[..3], &shrink[1..]).await;
    assert!(
        fewer.contains("warning: the new set survives fewer failed nodes: 0 instead of 1"),
        "{fewer}"
    );
    let (same, _) = said(&urls[..3], &["--add", &urls[3], "--dry-run"]).await;
    assert!(
        same.contains("survives 1 failed node, the old one 1") && !same.contains("warning"),
        "{same}"
    );
}

#[tokio::test]
async fn change_names_the_clients_that_do_not_follow() {
    let testbed = Testbed::start(4).await.unwrap();
    let urls = testbed.urls();
    let client = |name: &str| {
        let builder = Redlock::builder().urls(&urls[..3]).name(name);
        builder
            .guard_window(Duration::from_secs(2))
            .ttl(Duration::from_secs(2))
            .connect_timeout(PATIENCE)
    };
    let mut clients = Vec::new();
    for builder in [
        client("stranded"),
        client("following").follow_changes(true),
        client("prepared").spare_node(NodeConfig::from_url(&urls[3]).unwrap()),
    ] {
        let redlock = builder.connect().await.unwrap();
        redlock.ready_within(PATIENCE).await.unwrap();
        clients.push(redlock);
    }
    let named = async |edit: &[&str]| {
        let planned = succeed(&urls[..3], &[&["change", "--dry-run"], edit].concat()).await;
        let clients = planned["plan"]["stranded_clients"].as_array().unwrap().iter();
        Vec::from_iter(clients.map(|client| client.as_str().unwrap().split(' ').next().unwrap().to_owned()))
    };
    assert_eq!(named(&["--remove", &urls[2]]).await, [""; 0]);
    let replace = format!("{}={}", urls[2], urls[3]);
    assert_eq!(named(&["--replace", &replace]).await, ["stranded"]);

    let (_, begun) = said(&urls[..3], &["--replace", &replace, "--yes", "--no-finish", "-q"]).await;
    assert!(
        begun.contains("stranded on ") && !begun.contains("following on "),
        "{begun}"
    );
    let mut command = with(&urls[..3], &["members", "finish", "-q"]);
    command.envs(SETTINGS);
    let finished = text(&finish(command).await.stderr);
    assert!(
        finished.contains("will get no locks after the change"),
        "{finished}"
    );
    let advice = finished.lines().last().unwrap_or_default();
    assert!(
        advice.contains("stranded on ") && !advice.contains("prepared on "),
        "{finished}"
    );
    assert!(
        advice.contains(&testbed.nodes()[3].addr().to_string()),
        "{finished}"
    );
}
