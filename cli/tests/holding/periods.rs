//! `run --once-per` and `run --min-hold`: once, and not one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use common::forwarder::{Forwarder, unchanged};
use quorlock::testbed::{Data, TestNode, Testbed};
use rustix::process::Signal;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use crate::support::{Running, eventually, finish, on_all, text, with};
use crate::{one_node, testbed};

/// Longer than any test, and ends in the year 2031.
const PERIOD: &str = "--once-per=365days";

async fn run(urls: &[String], options: &[&str], script: &str) -> Output {
    let command = [&["run"], options, &["nightly", "--", "sh", "-c", script]].concat();
    finish(with(urls, &command)).await
}

/// Returns the exit code, and what the command printed.
fn result(output: &Output) -> (i32, String) {
    (output.status.code().unwrap(), text(&output.stdout))
}

#[tokio::test]
async fn a_period_is_done_when_the_command_has_succeeded() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let year = "echo ran $QUORLOCK_PERIOD";
    let failed = run(&urls, &[PERIOD], "echo tried; exit 3").await;
    assert_eq!(result(&failed), (3, "tried\n".into()), "{failed:?}");
    let (code, ran) = result(&run(&urls, &[PERIOD], year).await);
    assert!(
        code == 0 && ran.starts_with("ran 20") && ran.ends_with("T00:00:00Z\n"),
        "{code} {ran}"
    );
    for (options, code, said) in [
        (&[][..], 0, "nightly is done until 20"),
        (&["-q"], 0, ""),
        (&["-E", "5"], 5, "the command was not run"),
        (&["--json"], 0, r#""event":"done""#),
    ] {
        let again = run(&urls, &[options, &[PERIOD]].concat(), year).await;
        assert_eq!(result(&again), (code, String::new()), "{options:?}");
        let err = text(&again.stderr);
        assert!(
            err.contains(said) && err.is_empty() == said.is_empty(),
            "{options:?}: {err}"
        );
    }
    let shown = text(&finish(with(&urls, &["show", "nightly"])).await.stdout);
    assert!(
        shown.starts_with("nightly: done until 20") && shown.contains("\n  lock: free\n"),
        "{shown}"
    );
    // Other periods, and runs without one, are not concerned.
    for options in [&[][..], &["--once-per=300days"]] {
        assert_eq!(
            result(&run(&urls, options, "echo ran").await),
            (0, "ran\n".into())
        );
    }
    for wrong in ["999ms", "366days"] {
        let refused = run(&urls, &["--once-per", wrong], "echo ran").await;
        assert_eq!(result(&refused), (2, String::new()));
        assert!(text(&refused.stderr).contains("1s to 365days"), "{refused:?}");
    }
}

/// Whether the period is done is not guessed.
#[tokio::test]
async fn without_a_quorum_the_period_stays_open() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let script = "echo started; read line; exit 0";
    let options = [
        "run", "--json", "--ttl=9s", PERIOD, "nightly", "--", "sh", "-c", script,
    ];
    let mut running = Running::start(with(&urls, &options));
    assert_eq!(running.line().await, "started");
    let memory = async |limit| {
        for node in testbed.nodes() {
            node.command(&["CONFIG", "SET", "maxmemory", limit])
                .await
                .unwrap();
        }
    };
    // Marks are refused, renewals are not: it must not try for ever.
    memory("1").await;
    running.child.stdin.take();
    let event = running.event("not_marked").await;
    assert!(
        event["detail"].as_str().unwrap().contains("out of memory"),
        "{event}"
    );
    assert_eq!(running.end().await.0, Some(0));
    memory("0").await;
    assert_eq!(
        result(&run(&urls, &[PERIOD], "echo ran").await),
        (0, "ran\n".into())
    );
}

/// A command that ends well because it was told to end may have left work undone.
#[tokio::test]
async fn terminated_command_leaves_period_open() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let script = "trap 'exit 0' TERM; echo up; while :; do sleep 0.1; done";
    let mut running = Running::start(with(&urls, &["run", PERIOD, "nightly", "--", "sh", "-c", script]));
    assert_eq!(running.line().await, "up");
    running.signal(Signal::TERM);
    assert_eq!(running.end().await.0, Some(0));
    assert_eq!(
        result(&run(&urls, &[PERIOD], "echo ran").await),
        (0, "ran\n".into())
    );
}

/// Forwards to `node`, but holds back requests about the period's completion mark until `gate` is set.
async fn with_gated_mark(node: &TestNode, gate: Arc<SetOnce<()>>) -> Forwarder {
    let hold_back = move |arrived: &mut Vec<u8>| {
        let is_about_mark = text(arrived).contains("quorlock:nightly#done");
        let (chunk, gate) = (unchanged(arrived)?, gate.clone());
        if !is_about_mark {
            return Some(chunk);
        }
        Some(chunk.after(async move { *gate.wait().await }))
    };
    Forwarder::start(node.addr(), move || (hold_back.clone(), unchanged)).await
}

/// The signal comes after the acquire, while the run waits to learn whether the period is done.
#[tokio::test]
async fn command_is_not_started_after_interrupt_or_loss() {
    for (signal, ttl, code) in [(Signal::INT, "--ttl=30s", 130), (Signal::STOP, "--ttl=3s", 79)] {
        let testbed = one_node().await;
        let gate = Arc::new(SetOnce::new());
        let forwarder = with_gated_mark(&testbed.nodes()[0], gate.clone()).await;
        let urls = [forwarder.url()];
        let options = ["run", "--json", "--wait=forever", PERIOD, ttl];
        let job = ["nightly", "--", "echo", "ran"];
        let mut running = Running::start(with(&urls, &[&options[..], &job].concat()));
        running.event("acquired").await;
        running.signal(signal);
        if signal == Signal::STOP {
            gate.set(()).unwrap();
            // The lease is over when another run has the lock.
            let other = run(&urls, &["--wait=forever"], "true").await;
            assert_eq!(other.status.code(), Some(0), "{}", text(&other.stderr));
            running.signal(Signal::CONT);
        }
        let (ended, events) = running.end().await;
        assert!(
            !events.contains("\"started\""),
            "started in spite of {signal:?}: {events}"
        );
        assert_eq!(ended, Some(code), "{events}");
    }
}

#[tokio::test]
async fn a_minimum_hold_outlasts_a_short_command() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let first = run(
        &urls,
        &["--ttl=5m", "--guard-window=5m", "--min-hold=4m"],
        "echo ran",
    )
    .await;
    assert_eq!(result(&first), (0, "ran\n".into()));
    let second = run(&urls, &["--json", "--no-wait"], "echo ran").await;
    assert_eq!(result(&second), (75, String::new()));
    let error: serde_json::Value = serde_json::from_slice(&second.stderr).unwrap();
    let left = error["remaining_ms"].as_u64().unwrap();
    assert!((120_000..=240_001).contains(&left), "{error}");
    // What was not run needs no minimum.
    let minimum = ["--ttl=5m", "--guard-window=5m", "--min-hold=4m"];
    for (options, command, code) in [
        (&[PERIOD][..], "true", 0),
        (&[PERIOD, minimum[0], minimum[1], minimum[2]], "true", 0),
        (&minimum, "/etc/passwd", 126),
    ] {
        let output = finish(with(
            &urls,
            &[&["run"], options, &["other", "--", command]].concat(),
        ))
        .await;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let shown = text(&finish(with(&urls, &["show", "other"])).await.stdout);
        assert!(shown.contains("\n  lock: free\n"), "{shown}");
    }
    let refused = run(&urls, &["--min-hold=31s"], "echo ran").await;
    assert_eq!(result(&refused), (2, String::new()));
    assert!(text(&refused.stderr).contains("use --ttl 31s"), "{refused:?}");
}

/// Five hosts want each period. Nodes hang and die meanwhile.
#[tokio::test]
async fn exactly_one_process_runs_per_period() {
    // Five are enough for each node to fail once.
    let periods = if common::is_thorough() { 20 } else { 5 };
    let testbed = Testbed::start(5).await.unwrap();
    let urls = testbed.urls();
    let folder = tempfile::tempdir().unwrap();
    let runs = folder.path().join("runs");
    let script = format!("echo $QUORLOCK_PERIOD >> {}", runs.display());
    let ran = || -> Vec<String> {
        let text = fs::read_to_string(&runs).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    };
    let give_up = Instant::now() + Duration::from_secs(200);
    let is_over = || ran().len() > periods || Instant::now() > give_up;

    let host = async |number: u64| {
        let mut done = BTreeSet::new();
        while !is_over() {
            sleep(Duration::from_millis(fastrand::u64(0..200 * (number + 1)))).await;
            let options = [
                "--json",
                "--once-per=1s",
                "--no-restart-guard",
                "--ttl=6s",
                "--wait=30s",
            ];
            let output = run(&urls, &options, &script).await;
            let events = text(&output.stderr);
            assert_eq!(output.status.code(), Some(0), "{events}");
            let events = events
                .lines()
                .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
            for event in events {
                assert_ne!(event["event"], "not_marked", "{event}");
                if event["event"] == "done" {
                    done.insert(event["until"].as_str().unwrap().to_owned());
                }
            }
        }
        done
    };
    let trouble = async {
        for (node, dies) in testbed
            .nodes()
            .iter()
            .cycle()
            .zip([false, true].into_iter().cycle())
        {
            if is_over() {
                break;
            }
            match dies {
                true => node.kill().await.unwrap(),
                false => node.stop().unwrap(),
            }
            sleep(Duration::from_millis(600)).await;
            match dies {
                true => node.restart(Data::Keep).await.unwrap(),
                false => node.resume().unwrap(),
            }
            // A client may still be connecting to this node when the next one fails. The other three are up.
            sleep(Duration::from_millis(400)).await;
        }
    };
    let hosts = futures_util::future::join_all((0..5).map(host));
    let (done, ()) = tokio::join!(hosts, trouble);

    let mut times = BTreeMap::<String, usize>::new();
    for period in ran() {
        *times.entry(period).or_default() += 1;
    }
    assert!(times.len() > periods, "too few periods were run: {times:?}");
    assert!(
        times.values().all(|runs| *runs == 1),
        "run more than once: {times:?}"
    );
    // A host that found a period done found that it was run, or a later one while the host waited.
    for until in done.into_iter().flatten() {
        let end = humantime::parse_rfc3339(&until).unwrap();
        let start = humantime::format_rfc3339_seconds(end - Duration::from_secs(1)).to_string();
        assert!(
            times.range(start.clone()..).next().is_some(),
            "{start} is said to be done: {times:?}"
        );
    }
}

#[tokio::test]
async fn a_signal_ends_the_retries_of_the_mark() {
    let testbed = testbed().await;
    let script = "echo started; read line; exit 0";
    let options = ["run", "--json", PERIOD, "nightly", "--", "sh", "-c", script];
    let mut running = Running::start(with(&testbed.urls(), &options));
    assert_eq!(running.line().await, "started");
    on_all(&testbed, &["CONFIG", "SET", "maxmemory", "1"]).await;
    let calls = async || {
        let stats = common::tell(&testbed.nodes()[0], &["INFO", "commandstats"]).await;
        let (_, rest) = stats
            .as_str()
            .unwrap()
            .split_once("cmdstat_evalsha:calls=")
            .unwrap();
        rest.split(',').next().unwrap().parse::<u32>().unwrap()
    };
    let before = calls().await;
    running.close_input();
    eventually("the write is repeated", async || calls().await >= before + 4).await;
    running.signal(Signal::TERM);
    let at_signal = calls().await;
    running.event("not_marked").await;
    // Ten seconds have room for fifty.
    assert!(calls().await < at_signal + 10);
    assert_eq!(running.end().await.0, Some(0));
}
