//! The first lock on nodes that are new or restarted, or still on their way up.

use std::time::Duration;

use common::tell;
use quorlock::testbed::{Data, Testbed};
use quorlock::{NotReady, Redlock};

use crate::input::settings::config;
use crate::one_node;
use crate::support::{Running, finish, outcome, text, with};

const SHORT: [&str; 4] = ["--ttl", "4s", "--guard-window", "4s"];

/// Returns nodes as a user starts them: the testbed's own have no guard.
async fn new_nodes() -> Testbed {
    let testbed = crate::testbed().await;
    for node in testbed.nodes() {
        tell(node, &["FLUSHALL"]).await;
    }
    testbed
}

async fn said(testbed: &Testbed, words: &[&[&str]]) -> (i32, String) {
    outcome(&testbed.urls(), &words.concat()).await
}

async fn run(testbed: &Testbed, options: &[&[&str]]) -> (i32, String) {
    said(testbed, &[&["run"], &options.concat(), &["job", "--", "true"]]).await
}

#[tokio::test]
async fn run_waits_out_restart_guard_unless_limited() {
    let testbed = new_nodes().await;
    // Longer than the default wait.
    let (code, output) = run(&testbed, &[&["--ttl", "12s", "--guard-window", "12s"]]).await;
    assert_eq!((code, output.lines().count()), (0, 1), "{output}");
    assert!(
        output.starts_with("quorlock: waiting: the nodes grant no locks for another "),
        "{output}"
    );
    assert!(
        output.contains("Wait, or run `quorlock init` if all servers are new"),
        "{output}"
    );

    let testbed = new_nodes().await;
    let long = ["--guard-window", "1h"];
    for limit in [
        &["--wait", "50m"][..],
        &["--no-wait"],
        &["--wait", "forever", "--guard-wait", "50m"],
    ] {
        let (code, output) = run(&testbed, &[&long, limit]).await;
        assert_eq!((code, output.lines().count()), (69, 1), "{output}");
        assert!(
            output.starts_with("quorlock: \"job\" was not locked: ")
                && output.contains("Wait with --guard-wait 6"),
            "{output}"
        );
    }
    let (_, output) = run(&testbed, &[&long, &["-v", "--no-wait"]]).await;
    assert_eq!(output.lines().count(), 4, "{output}");
    assert_eq!(
        run(&testbed, &[&SHORT, &["--no-wait", "--guard-wait", "1m"]])
            .await
            .0,
        0
    );
}

/// The nodes come back with the registration of a client that has used their earlier selves.
#[tokio::test]
async fn restart_from_snapshot_triggers_restart_guard() {
    let testbed = Testbed::builder().nodes(3).arg("appendonly", "no");
    let testbed = testbed.start().await.unwrap();
    assert_eq!(said(&testbed, &[&["init", "--yes"]]).await.0, 0);
    assert_eq!(run(&testbed, &[]).await.0, 0);
    for node in testbed.nodes() {
        tell(node, &["SAVE"]).await;
        node.restart(Data::Keep).await.unwrap();
    }
    let (code, output) = run(&testbed, &[&["--wait", "forever", "--guard-wait", "1s"]]).await;
    assert_eq!((code, output.lines().count()), (69, 1), "{output}");
    assert!(
        output.starts_with("quorlock: \"job\" was not locked: ")
            && output.contains("Wait with --guard-wait 1m: earlier locks"),
        "{output}"
    );
    assert!(!output.contains("init"), "{output}");
}

#[tokio::test]
async fn a_wait_covers_nodes_that_are_down_at_the_start() {
    let testbed = crate::testbed().await;
    for node in testbed.nodes() {
        node.kill().await.unwrap();
    }
    let options = ["run", "--wait", "10m", "--connect-timeout", "2s"];
    let mut job = Running::start(with(
        &testbed.urls(),
        &[&options[..], &SHORT, &["job", "--", "true"]].concat(),
    ));
    let waiting = job.said().await;
    assert!(
        waiting.contains("waiting: no quorum") && waiting.contains("needed): 127.0.0.1:"),
        "{waiting}"
    );
    for node in testbed.nodes() {
        node.restart(Data::Keep).await.unwrap();
    }
    let (code, output) = job.end().await;
    assert_eq!(code, Some(0), "{output}");
}

#[tokio::test]
async fn init_needs_all_nodes_unused_and_confirmation() {
    let testbed = new_nodes().await;
    // Neither a refused run nor a check of one node is a use.
    assert_eq!(run(&testbed, &[&["--no-wait"]]).await.0, 69);
    finish(with(&testbed.urls()[..1], &["status"])).await;
    assert_eq!(said(&testbed, &[&["init"]]).await.0, 2);
    assert_eq!(
        said(&testbed, &[&["init", "--yes"]]).await,
        (0, "the nodes now grant locks (key prefix \"quorlock:\")\n".into())
    );
    assert_eq!(run(&testbed, &[&["--no-wait"]]).await, (0, String::new()));
    assert_eq!(
        said(&testbed, &[&["init"]]).await,
        (
            0,
            "the nodes already grant locks (key prefix \"quorlock:\")\n".into()
        )
    );

    let [first, second, last] = testbed.nodes() else {
        unreachable!()
    };
    for node in [first, second] {
        tell(node, &["FLUSHALL"]).await;
    }
    let (code, output) = said(&testbed, &[&["init", "--yes"]]).await;
    assert!(
        code == 75 && output.contains("wait for the restart guard"),
        "{code}: {output}"
    );
    last.kill().await.unwrap();
    let (code, output) = said(&testbed, &[&["init", "--yes"]]).await;
    assert!(
        code == 69 && output.contains(&last.addr().to_string()),
        "{code}: {output}"
    );
    assert_eq!(run(&testbed, &[&["--no-wait"]]).await.0, 69);
}

#[tokio::test]
async fn the_library_waits_until_the_nodes_are_ready() {
    let testbed = new_nodes().await;
    let builder = || {
        Redlock::builder()
            .urls(testbed.urls())
            .connect_timeout(common::PATIENCE)
    };
    let patient = builder()
        .guard_window(Duration::from_secs(3_600))
        .connect()
        .await
        .unwrap();
    let error = patient
        .ready_within(Duration::from_secs(3_000))
        .await
        .unwrap_err();
    assert!(matches!(error, NotReady::Guard { .. }), "{error}");
    let error = patient.lock("job").try_acquire().await.unwrap_err().to_string();
    assert!(
        error.contains("Redlock::ready") && !error.contains("faulty"),
        "{error}"
    );
    assert_eq!(error.matches("no locks").count(), 1, "{error}");

    let redlock = builder()
        .guard_window(Duration::from_secs(4))
        .connect()
        .await
        .unwrap();
    redlock.ready().await.unwrap();
    drop(redlock.lock("job").acquire().await.unwrap());
    for node in testbed.nodes() {
        node.kill().await.unwrap();
    }
    common::eventually("the nodes are down", async || redlock.ready_in().is_none()).await;
    let error = redlock.ready_within(Duration::ZERO).await.unwrap_err();
    assert!(matches!(error, NotReady::NoQuorum { .. }), "{error}");
}

#[tokio::test]
async fn waiter_reports_holder_or_restart_guard() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    tell(
        node,
        &["SET", "quorlock:job", "another library's", "PX", "600000"],
    )
    .await;
    let run = [&["run", "--wait", "10m"], &SHORT[..], &["job", "--", "true"]].concat();
    let mut waiter = Running::start(with(&testbed.urls(), &run));
    while !waiter.said().await.contains("waiting: job is held") {}
    // In one step, so that the lock is never free.
    let emptied = "for _, key in ipairs(redis.call('KEYS', '*')) do \
                   if key ~= 'quorlock:job' then redis.call('DEL', key) end end";
    tell(node, &["EVAL", emptied, "0"]).await;
    while !waiter.said().await.contains("(restart guard)") {}
    while !waiter.said().await.contains("waiting: job is held") {}
    tell(node, &["DEL", "quorlock:job"]).await;
    assert_eq!(waiter.end().await.0, Some(0));
}

#[tokio::test]
async fn disabling_restart_guard_warns_once() {
    const OFF: &str = "the restart guard is off";
    let testbed = one_node().await;
    let url = &testbed.urls()[0];
    let file = config(testbed.folder(), "no-restart-guard = true\nguard-window = '1h'");
    for (url, option, variable) in [
        (url.clone(), "--no-restart-guard", ""),
        (url.clone(), "--guard-window=1h", "1"),
        (url.clone(), &*format!("--config={file}"), ""),
        (format!("{url}?restart_guard=off"), "--guard-window=1h", ""),
    ] {
        tell(&testbed.nodes()[0], &["FLUSHALL"]).await;
        for (words, count) in [
            (&["run", "--no-wait", "job", "--", "true"][..], 1),
            (&["lead", "-q", "job", "--", "true"], 0),
            (&["status"], 1),
            (&["show", "job"], 1),
            (&["doctor", "-q"], 1),
        ] {
            let mut command = with(
                std::slice::from_ref(&url),
                &[&words[..1], &[option], &words[1..]].concat(),
            );
            command.env("QUORLOCK_NO_RESTART_GUARD", variable);
            let output = finish(command).await;
            let said = text(&output.stdout) + &text(&output.stderr);
            assert_eq!(
                (output.status.code(), said.matches(OFF).count()),
                (Some(0), count),
                "{url} {option} {words:?}: {said}"
            );
        }
    }
}

#[tokio::test]
async fn redacted_url_shows_disabled_restart_guard() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    tell(
        node,
        &["ACL", "SETUSER", "locker", "on", ">secret", "~*", "&*", "+@all"],
    )
    .await;
    let file = testbed.folder().join("password");
    std::fs::write(&file, "secret").unwrap();
    let url = format!("redis://locker@{}?restart_guard=off", node.addr());
    let mut command = with(&[url], &["run", "job", "--", "true"]);
    command.env("QUORLOCK_PASSWORD_FILE", file);
    let output = finish(command).await;
    let said = text(&output.stderr);
    assert!(
        output.status.success() && said.contains("the restart guard is off"),
        "{said}"
    );
}

#[tokio::test]
async fn config_file_disables_guard_only_for_its_nodes() {
    let testbed = one_node().await;
    let settings = "nodes = ['redis://127.0.0.1:1']\nno-restart-guard = true";
    let file = config(testbed.folder(), settings);
    let words = ["run", "--config", &file, "job", "--", "true"];
    let output = finish(with(&testbed.urls(), &words)).await;
    let said = text(&output.stderr);
    assert!(
        output.status.success() && !said.contains("the restart guard is off"),
        "{said}"
    );
}
