//! `quorlock lead` and `quorlock leader`.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

use crate::operating::exporter::{address, exporter, get};
use crate::support::ports::nowhere;
use crate::support::terminal::Terminal;
use crate::support::{
    PATIENCE, Running, alive, at_least, eventually, finish, holder, json, keep_default_connect_timeout,
    numbers, program, text, with,
};
use crate::testbed;

/// Starts a candidate. Its command prints the term and its pid, and exits with 7 at the end of its input.
fn candidate(urls: &[String], name: &str) -> Running {
    let script = "trap '' HUP; echo $QUORLOCK_FENCING_TOKEN $$; cat; exit 7";
    Running::start(with(
        urls,
        &["lead", "--json", "--name", name, "cron", "--", "sh", "-c", script],
    ))
}

async fn term_and_pid(candidate: &mut Running) -> (u64, u32) {
    let line = candidate.line().await;
    let (term, pid) = line.split_once(' ').unwrap();
    (term.parse().unwrap(), pid.parse().unwrap())
}

async fn says(candidate: &mut Running, words: &str) {
    while !candidate.said().await.contains(words) {}
}

async fn probe_url(candidate: &mut Running) -> String {
    loop {
        if let Some((_, url)) = candidate.said().await.split_once("answering probes at ") {
            return url.trim_end_matches("healthz").to_owned();
        }
    }
}

async fn next_leader(watch: &mut Running) -> Value {
    loop {
        let state: Value = serde_json::from_str(&watch.line().await).unwrap();
        if state["status"] == "led" {
            return state;
        }
    }
}

#[tokio::test]
async fn a_candidate_stands_by_until_the_leader_has_ended() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let vacant = finish(with(&urls, &["leader", "cron"])).await;
    assert_eq!(
        (vacant.status.code(), &*text(&vacant.stdout)),
        (Some(1), "cron has no leader\n")
    );
    let mut watch = Running::start(with(&urls, &["leader", "--json", "--watch", "cron"]));
    let mut first = candidate(&urls, "first");
    let (term, _) = term_and_pid(&mut first).await;
    assert_eq!(next_leader(&mut watch).await["term"], term);
    let mut second = candidate(&urls, "second");
    says(&mut second, "standing by: cron is led by").await;
    eventually("the leader is named", async || {
        let shown = finish(with(&urls, &["leader", "cron"])).await;
        shown.status.success() && text(&shown.stdout).starts_with("cron is led by first on ")
    })
    .await;

    first.close_input();
    assert_eq!(first.end().await.0, Some(7));
    let (next, _) = term_and_pid(&mut second).await;
    assert!(next > term);
    assert_eq!(next_leader(&mut watch).await["term"], next);
    for (running, code) in [(second, 143), (watch, 0)] {
        running.signal(Signal::TERM);
        assert_eq!(running.end().await.0, Some(code));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn command_stops_with_term_and_restarts_in_next() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let mut leader = candidate(&urls, "only");
    let (term, pid) = term_and_pid(&mut leader).await;
    // A reload is no reason to give up later.
    leader.signal(Signal::HUP);
    let shown = json(&urls, &["show", "cron"]).await;
    json(
        &urls,
        &["break", "--owner", shown["owner"].as_str().unwrap(), "cron"],
    )
    .await;
    assert_eq!(leader.event("lost").await["reason"], "gone");
    assert!(term_and_pid(&mut leader).await.0 > term);
    assert!(!alive(pid));
}

/// Starts a candidate without a terminal, as a service manager does. Its command prints "leads".
fn managed_candidate(urls: &[String]) -> Running {
    let mut setsid = program("setsid", urls);
    setsid.args([env!("CARGO_BIN_EXE_quorlock"), "lead", "cron", "--"]);
    setsid.args(["sh", "-c", "echo leads; exec cat"]);
    Running::start(setsid)
}

fn reload(candidate: &Running) {
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
        candidate.signal(signal);
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_standby_ignores_a_reload_but_passes_it_on_once_it_leads() {
    let testbed = crate::one_node().await;
    let mut leader = candidate(&testbed.urls(), "first");
    term_and_pid(&mut leader).await;
    let mut standby = managed_candidate(&testbed.urls());
    says(&mut standby, "standing by").await;
    reload(&standby);
    leader.close_input();
    assert_eq!(standby.line().await, "leads");
    standby.signal(Signal::HUP);
    assert_eq!(standby.end().await.0, Some(129));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_candidate_that_still_connects_ignores_a_reload() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut candidate = managed_candidate(&[format!("redis://{}", silent.local_addr().unwrap())]);
    let _connection = timeout(PATIENCE, silent.accept()).await.unwrap().unwrap();
    reload(&candidate);
    says(&mut candidate, "is unknown").await;
    candidate.signal(Signal::TERM);
    assert_eq!(candidate.end().await.0, Some(143));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn hup_ends_a_standby_in_a_terminal() {
    let testbed = crate::one_node().await;
    let mut leader = candidate(&testbed.urls(), "first");
    term_and_pid(&mut leader).await;
    let lead = [env!("CARGO_BIN_EXE_quorlock"), "lead", "cron", "--", "true"];
    let mut terminal = Terminal::start(&lead, |command| {
        command.env("QUORLOCK_NODES", testbed.urls().join(","));
    });
    terminal.shows("standing by").await;
    for signal in [Signal::USR1, Signal::HUP] {
        kill_process(Pid::from_raw(terminal.pid()).unwrap(), signal).unwrap();
    }
    assert_eq!(terminal.end().await.0.code(), Some(129));
}

#[tokio::test]
async fn candidate_waits_out_outage_until_signal() {
    keep_default_connect_timeout();
    let testbed = testbed().await;
    let urls = testbed.urls();
    for node in &testbed.nodes()[1..] {
        node.stop().unwrap();
    }
    let (mut patient, mut ended) = (candidate(&urls, "patient"), candidate(&urls, "ended"));
    assert_eq!(
        finish(with(&urls, &["leader", "--json", "cron"]))
            .await
            .status
            .code(),
        Some(69)
    );
    says(&mut patient, "is unknown").await;
    says(&mut ended, "is unknown").await;
    ended.signal(Signal::TERM);
    assert_eq!(ended.end().await.0, Some(143));
    for node in &testbed.nodes()[1..] {
        node.resume().unwrap();
    }
    term_and_pid(&mut patient).await;
}

#[tokio::test]
async fn leader_and_standby_are_healthy_with_quorum() {
    keep_default_connect_timeout();
    let testbed = testbed().await;
    let mut candidates = Vec::new();
    for state in ["leading cron", "standing by: cron is led"] {
        let lead = ["lead", "-v", "--listen", "127.0.0.1:0", "cron", "--", "cat"];
        let mut candidate = Running::start(with(&testbed.urls(), &lead));
        let url = probe_url(&mut candidate).await;
        says(&mut candidate, state).await;
        assert_eq!(get(&url, "/healthz").await.0, 200);
        candidates.push((candidate, url));
    }
    for node in &testbed.nodes()[1..] {
        node.kill().await.unwrap();
    }
    for (_, url) in &candidates {
        eventually("the candidate is unhealthy", async || {
            get(url, "/healthz").await.0 == 503
        })
        .await;
        assert!(
            get(url, "/healthz")
                .await
                .1
                .contains("`quorlock status` says why")
        );
    }
    let status = text(&finish(with(&testbed.urls(), &["status"])).await.stdout);
    for node in &testbed.nodes()[1..] {
        let names_cause = |line: &str| line.contains(&node.addr().to_string()) && line.contains("refused");
        assert!(status.lines().any(names_cause), "{status}");
    }
}

/// HAProxy's health check sends OPTIONS by default.
#[tokio::test]
async fn options_gets_the_answer_to_head() {
    let testbed = crate::one_node().await;
    let lead = ["lead", "-v", "--listen=127.0.0.1:0", "cron", "--", "cat"];
    let mut leader = Running::start(with(&testbed.urls(), &lead));
    let leader_url = probe_url(&mut leader).await;
    eventually("the first leads", async || {
        get(&leader_url, "/leader").await.0 == 200
    })
    .await;
    let mut standby = Running::start(with(&testbed.urls(), &lead));
    let standby_url = probe_url(&mut standby).await;
    let (_exporter, exporter_url) = exporter(&testbed.urls(), "127.0.0.1:0").await;
    eventually("the exporter is healthy", async || {
        get(&exporter_url, "/healthz").await.0 == 200
    })
    .await;
    for (url, path, status) in [
        (&leader_url, "/leader", 200),
        (&standby_url, "/leader", 503),
        (&leader_url, "/healthz", 200),
        (&leader_url, "/other", 404),
        (&exporter_url, "/healthz", 200),
    ] {
        for method in ["HEAD", "OPTIONS"] {
            let answer = common::http::ask(address(url), method, path).await.unwrap();
            assert_eq!(answer, (status, String::new()), "{method} {path}");
        }
    }
}

#[tokio::test]
async fn leader_route_follows_the_lease() {
    let testbed = crate::one_node().await;
    let urls = testbed.urls();
    let start = || {
        let mut lead = with(&urls, &["lead", "-v", "--listen=127.0.0.1:0", "--kill-after=14s"]);
        lead.args(["cron", "--", "sh", "-c", "trap '' TERM; echo started; cat"]);
        Running::start(lead)
    };
    let status = async |url: &str| get(url, "/leader").await.0;
    let mut first = start();
    let first_url = probe_url(&mut first).await;
    eventually("the first leads", async || status(&first_url).await == 200).await;
    let mut second = start();
    let second_url = probe_url(&mut second).await;
    says(&mut second, "standing by").await;
    assert_eq!(status(&second_url).await, 503);

    first.close_input();
    assert_eq!(first.end().await.0, Some(0));
    eventually("the second leads", async || status(&second_url).await == 200).await;

    // The command ignores TERM, so it outlives this loss.
    assert_eq!(second.line().await, "started");
    let shown = json(&urls, &["show", "cron"]).await;
    let owner = shown["owner"].as_str().unwrap();
    let (_rival, _) = tokio::join!(crate::support::holder(&urls, "cron"), async {
        eventually("the rival waits", async || {
            json(&urls, &["show", "cron"]).await["waiters"][0].is_object()
        })
        .await;
        json(&urls, &["break", "--now", "--owner", owner, "cron"]).await
    });
    says(&mut second, "lost").await;
    assert_eq!(status(&second_url).await, 503);
}

/// Returns a quiet candidate whose credentials command adds a line to `calls`, and then runs `script`.
fn quiet_candidate(url: String, calls: &Path, script: &str) -> Command {
    let credentials = format!(r#"echo 1 >>"$CALLS"; {script}"#);
    let lead = ["lead", "-q", "--credentials-command", &credentials];
    let mut command = with(&[url], &[&lead[..], &["cron", "--", "true"]].concat());
    command.env("CALLS", calls);
    command
}

#[tokio::test]
async fn a_quiet_candidate_names_a_failing_credentials_command_once_for_each_outage() {
    keep_default_connect_timeout();
    let testbed = crate::secured(1, "sesame").await;
    let (node, directory) = (&testbed.nodes()[0], tempfile::tempdir().unwrap());
    let (calls, token) = (
        directory.path().join("calls"),
        directory.path().join("calls.token"),
    );
    let script = r#"cat "$CALLS.token" 2>/dev/null || { echo "request $$ is denied" >&2; exit 1; }"#;
    let _holder = holder(&testbed.urls(), "cron").await;
    let mut candidate = Running::start(quiet_candidate(
        format!("redis://{}", node.addr()),
        &calls,
        script,
    ));
    let mut assert_is_named = async || {
        let line = candidate.said().await;
        assert!(line.contains("is denied; correct the command"), "{line}");
        at_least(numbers(&calls).len() + 6, &calls).await;
    };
    assert_is_named().await;

    // The client would go on using a password without a lifetime.
    fs::write(&token, "sesame\n2s").unwrap();
    eventually("the candidate waits for the lock", async || {
        !common::inboxes(node).await.is_empty()
    })
    .await;
    fs::remove_file(&token).unwrap();
    node.kill().await.unwrap();
    assert_is_named().await;

    candidate.signal(Signal::TERM);
    assert_eq!(candidate.end().await.1, "");
}

#[tokio::test]
async fn a_quiet_candidate_with_a_working_credentials_command_says_nothing_of_an_outage() {
    let directory = tempfile::tempdir().unwrap();
    let calls = directory.path().join("calls");
    let mut command = quiet_candidate(nowhere(), &calls, "echo sesame");
    command.env("QUORLOCK_CONNECT_TIMEOUT", "1s");
    let candidate = Running::start(command);
    // These attempts outlast the connect timeout, and the further second after which a cause is named.
    at_least(24, &calls).await;
    candidate.signal(Signal::TERM);
    assert_eq!(candidate.end().await.1, "");
}
