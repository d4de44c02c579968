//! The guard window: stored on the nodes by an operator, or set for each command.

use std::time::Duration;

use common::{eventually, tell};
use futures_util::future::join_all;
use quorlock::testbed::{Data, TestNode, Testbed};
use quorlock::{AcquireError, ConfigError, Redlock, WindowError};
use serde_json::json;

use crate::support::{PATIENCE, ends, finish, json, on_all, outcome, text, with};
use crate::testbed;

const MINUTES: Duration = Duration::from_secs(300);

#[tokio::test]
async fn stored_window_is_adopted_and_survives_on_one_node() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    assert_eq!(json(&urls, &["window", "--json"]).await["window_ms"], json!(null));
    let running = Redlock::connect(&urls).await.unwrap();
    assert_eq!(
        json(&urls, &["window", "--json", "5m"]).await["window_ms"],
        300_000
    );
    eventually("it is adopted", async || running.guard_window() == Some(MINUTES)).await;
    drop(running.lock("long").ttl(MINUTES).try_acquire().await.unwrap());
    let beyond = running.lock("long").ttl(2 * MINUTES);
    assert_eq!(beyond.clone().await.unwrap().ttl(), MINUTES);
    let refused = beyond.watchdog(false).try_acquire().await;
    assert!(matches!(
        refused,
        Err(AcquireError::Config(ConfigError::TtlBeyondSet { .. }))
    ));
    drop(running);
    assert_eq!(
        outcome(&urls, &["run", "--ttl", "5m", "job", "--", "true"]).await,
        (0, String::new())
    );
    let (code, error) = outcome(&urls, &["acquire", "--ttl", "6m", "job"]).await;
    assert!(
        code == 2 && error.contains("the set's guard window"),
        "{code}: {error}"
    );

    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
        let cold = Redlock::builder().urls(&urls).connect_timeout(PATIENCE);
        let cold = cold.connect().await.unwrap();
        eventually("the emptied node has the window again", async || {
            let stored = tell(node, &["GET", "quorlock:#set#views"]).await;
            stored.as_str().is_some_and(|record| record.contains(" 300000 "))
        })
        .await;
        drop(cold);
    }
    let status = finish(with(&urls, &["status"])).await;
    assert!(
        text(&status.stdout).contains("a quorum does in 5m")
            || text(&status.stdout).contains("a quorum does in 4m"),
        "{}",
        text(&status.stdout)
    );
}

#[tokio::test]
async fn window_needs_all_nodes_and_respects_live_clients() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let client = Redlock::builder()
        .urls(&urls)
        .name("billing")
        .guard_window(MINUTES);
    let client = client.connect().await.unwrap();
    eventually("the list is used", async || {
        let stored = tell(&testbed.nodes()[0], &["GET", "quorlock:#set#views"]).await;
        stored.as_str().is_some_and(|record| record.contains("\n0 1"))
    })
    .await;
    let (code, error) = outcome(&urls, &["window", "1m"]).await;
    assert!(
        code == 75 && error.contains("billing") && error.contains("--force"),
        "{code}: {error}"
    );
    let stored = json(&urls, &["window", "--json", "10m"]).await;
    assert_eq!(stored["disagreeing"][0]["window_ms"], 300_000, "{stored}");
    let (_, output) = outcome(&urls, &["window", "15m"]).await;
    assert!(output.contains("These clients may have ended"), "{output}");
    drop(client);
    assert_eq!(outcome(&urls[..1], &["window", "20m"]).await.0, 78);
    assert_eq!(outcome(&urls, &["window", "5months"]).await.0, 2);
    assert_eq!(outcome(&urls, &["window", "--force", "1m"]).await.0, 0);
    let members = json(&urls, &["members", "--json"]).await;
    assert!(
        members["lists"][0]["remaining_ms"].as_u64().unwrap() <= 65_000,
        "{members}"
    );
    testbed.nodes()[2].kill().await.unwrap();
    let (code, error) = outcome(&urls, &["window", "2m"]).await;
    assert!(
        code == 69 && error.contains(&testbed.nodes()[2].addr().to_string()),
        "{code}: {error}"
    );
    assert_eq!(json(&urls, &["window", "--json"]).await["window_ms"], 60_000);
}

async fn emptied_a_minute_ago(nodes: &[TestNode]) {
    let since = "local time = redis.call('TIME'); local record = redis.call('GET', KEYS[1])
        return redis.call('SET', KEYS[1], record:sub(1, 35) .. (time[1] - 60) .. '000000' .. record:sub(52))";
    for node in nodes {
        tell(node, &["EVAL", since, "1", "quorlock:#node"]).await;
    }
}

#[tokio::test]
async fn window_that_stops_all_locks_says_how_long_and_how_to_undo_it() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    emptied_a_minute_ago(testbed.nodes()).await;
    let builder = Redlock::builder().urls(&urls).connect_timeout(PATIENCE);
    let running = builder.connect().await.unwrap();
    let output = ends(&urls, "window 10m", 0).await;
    let between = |start: &str, end: &str| {
        let (_, rest) = output.split_once(start).expect(&output);
        rest.split_once(end).expect(&output).0
    };
    let pause = humantime::parse_duration(between("no quorum grants locks for another ", ".")).unwrap();
    // The window and a heartbeat period, less the minute that has passed.
    assert!(pause > MINUTES && pause <= Duration::from_secs(546), "{output}");
    eventually("the client pauses", async || running.ready_in() > Some(MINUTES)).await;

    assert!(output.contains("no lock has a TTL above 30s"), "{output}");
    ends(&urls, between("run `quorlock ", "`"), 0).await;
    eventually("the pause ends", async || {
        running.ready_in() == Some(Duration::ZERO)
    })
    .await;
    ends(&urls, "run job -- true", 0).await;
}

#[tokio::test]
async fn window_that_leaves_a_quorum_advises_no_force() {
    let testbed = testbed().await;
    emptied_a_minute_ago(&testbed.nodes()[..1]).await;
    let output = ends(&testbed.urls(), "window 10m", 0).await;
    assert!(
        output.contains("past restarts") && !output.contains("no quorum") && !output.contains("--force"),
        "{output}"
    );
}

#[tokio::test]
async fn no_lock_is_shown_free_within_clients_window() {
    let testbed = testbed().await;
    emptied_a_minute_ago(testbed.nodes()).await;
    for (command, usual) in [
        (&["show", "job"][..], 0),
        (&["locks"], 0),
        (&["leader", "job"], 1),
    ] {
        assert_eq!(outcome(&testbed.urls(), command).await.0, usual, "{command:?}");
        let mut wide = with(&testbed.urls(), command);
        wide.env("QUORLOCK_GUARD_WINDOW", "5m");
        assert_eq!(finish(wide).await.status.code(), Some(69), "{command:?}");
    }
}

#[tokio::test]
async fn a_change_waits_for_the_stored_window() {
    let testbed = testbed().await;
    let (urls, seconds) = (testbed.urls(), Duration::from_secs);
    // No client is registered, so only the window tells how long a lease may live. A heartbeat period is added.
    for (window, wait) in [("6s", seconds(7)), ("5m", MINUTES + seconds(5))] {
        json(&urls, &["window", "--json", window]).await;
        let builder = Redlock::builder().urls(&urls).connect_timeout(PATIENCE);
        let target = [testbed.nodes()[0].addr().to_string()];
        let plan = builder.proposer().unwrap().plan(target).await.unwrap();
        assert_eq!(plan.lease_wait, wait);
    }
}

#[tokio::test]
async fn a_change_takes_the_window_to_the_new_nodes() {
    let testbed = testbed().await;
    let (old, new) = (&testbed.urls()[..1], &testbed.urls()[1..2]);
    assert_eq!(outcome(old, &["window", "1500ms"]).await.0, 0);
    let changed = json(old, &["members", "change", "--to", &new[0], "--yes"]).await;
    assert_eq!(changed["plan"]["lease_wait_ms"], 2_000, "{changed}");
    assert_eq!(json(new, &["window"]).await["window_ms"], 1_500);
}

#[tokio::test]
async fn partly_stored_window_allows_no_longer_ttl() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    assert_eq!(outcome(&urls, &["window", "1m"]).await.0, 0);
    tell(&testbed.nodes()[2], &["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(outcome(&urls, &["window", "5m"]).await.0, 69);
    testbed.nodes()[2].kill().await.unwrap();
    assert_eq!(outcome(&urls, &["acquire", "--ttl", "5m", "job"]).await.0, 2);
}

#[tokio::test]
async fn forced_window_does_not_look_like_data_loss() {
    let testbed = testbed().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let record = tell(node, &["GET", "quorlock:#node"]).await;
    let client = Redlock::builder()
        .urls(&urls)
        .ttl(2 * MINUTES)
        .connect()
        .await
        .unwrap();
    assert_eq!(outcome(&urls, &["window", "--force", "10ms"]).await.0, 0);
    eventually("it is adopted", async || client.guard_window().is_some()).await;
    assert_eq!(tell(node, &["GET", "quorlock:#node"]).await, record);
}

#[tokio::test]
async fn short_window_caps_default_ttl() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    assert_eq!(outcome(&urls, &["window", "8s"]).await.0, 0);
    assert!(json(&urls, &["acquire", "step"]).await["valid_ms"].as_u64() <= Some(8_000));
    // With the times of a longer TTL, the command would be stopped before the first renewal.
    let runs =
        ["run", "lead"].map(async |command| outcome(&urls, &[command, command, "--", "sleep", "3"]).await);
    for (code, output) in join_all(runs).await {
        assert_eq!(code, 0, "{output}");
    }
    let mut given = with(&urls, &["acquire", "job"]);
    given.env("QUORLOCK_TTL", "30s");
    assert_eq!(finish(given).await.status.code(), Some(2));
    assert_eq!(outcome(&urls, &["acquire", "--ttl", "30s", "job"]).await.0, 2);
    let (code, output) = outcome(&urls, &["bench", "--duration", "200ms", "--tasks", "1"]).await;
    assert_eq!(code, 0, "{output}");
}

async fn without_persistence() -> Testbed {
    let testbed = Testbed::builder().nodes(3).arg("appendonly", "no");
    testbed.start().await.unwrap()
}

#[tokio::test]
async fn first_long_window_is_refused_without_persistence() {
    let testbed = without_persistence().await;
    let urls = testbed.urls();
    for line in ["window 5m", "window -q --force 5m"] {
        let stderr = ends(&urls, line, 78).await;
        assert!(
            stderr.contains("QUORLOCK_GUARD_WINDOW=5m") && stderr.contains("--accept-no-persistence"),
            "{stderr}"
        );
    }
    assert_eq!(json(&urls, &["window"]).await["window_ms"], json!(null));
    let output = ends(&urls, "window --accept-no-persistence 5m", 0).await;
    assert!(!output.contains("persistence"), "{output}");
    assert_eq!(json(&urls, &["window"]).await["window_ms"], 300_000);
}

#[tokio::test]
async fn short_window_is_not_raised_above_the_default_without_persistence() {
    let testbed = without_persistence().await;
    let urls = testbed.urls();
    for line in ["window 10s", "window 30s"] {
        let output = ends(&urls, line, 0).await;
        assert!(!output.contains("persistence"), "{output}");
    }
    for line in ["window 5m", "window --force 5m", "window --guard-window 4m 5m"] {
        let stderr = ends(&urls, line, 78).await;
        for part in ["QUORLOCK_GUARD_WINDOW=5m", "repeat", "--accept-no-persistence"] {
            assert!(stderr.contains(part), "{stderr}");
        }
    }
    assert_eq!(json(&urls, &["window"]).await["window_ms"], 30_000);
    ends(&urls, "window --accept-no-persistence 5m", 0).await;
    assert_eq!(json(&urls, &["window"]).await["window_ms"], 300_000);
}

/// The steps of production.md for nodes without an append-only file.
#[tokio::test]
async fn window_that_every_client_has_is_stored_without_persistence() {
    for stored in [None, Some("window 30s")] {
        let testbed = without_persistence().await;
        let urls = testbed.urls();
        ends(&urls, "init --yes", 0).await;
        if let Some(line) = stored {
            ends(&urls, line, 0).await;
        }
        for line in ["window 5m", "acquire --ttl 5m long"] {
            let mut command = with(&urls, &Vec::from_iter(line.split(' ')));
            command.env("QUORLOCK_GUARD_WINDOW", "5m");
            let output = finish(command).await;
            assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        }
        assert_eq!(json(&urls, &["window"]).await["window_ms"], 300_000);
    }
}

#[tokio::test]
async fn long_window_is_kept_lowered_or_raised_without_persistence_with_a_warning() {
    let testbed = without_persistence().await;
    let urls = testbed.urls();
    ends(&urls, "window --accept-no-persistence 5m", 0).await;
    for minutes in [5, 2, 3] {
        let output = ends(&urls, &format!("window --force {minutes}m"), 0).await;
        let advice = format!("QUORLOCK_GUARD_WINDOW={minutes}m");
        assert!(output.contains(&advice), "{output}");
        assert_eq!(json(&urls, &["window"]).await["window_ms"], minutes * 60_000);
    }
}

/// With an own window of five minutes, a client would find these nodes in their restart guard.
#[tokio::test]
async fn longer_own_window_does_not_keep_the_tool_from_lowering_the_stored_one() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    ends(&urls, "window 30s", 0).await;
    emptied_a_minute_ago(testbed.nodes()).await;
    ends(&urls, "window --guard-window 5m 20s", 0).await;
}

#[tokio::test]
async fn snapshots_are_not_enough_for_a_first_long_window_but_one_append_only_file_is() {
    let testbed = without_persistence().await;
    on_all(&testbed, &["CONFIG", "SET", "save", "3600 1"]).await;
    ends(&testbed.urls(), "window 5m", 78).await;
    tell(&testbed.nodes()[2], &["CONFIG", "SET", "appendonly", "yes"]).await;
    let output = ends(&testbed.urls(), "window 5m", 0).await;
    assert!(!output.contains("persistence"), "{output}");
}

#[tokio::test]
async fn nodes_that_forbid_config_are_judged_by_their_persistence_too() {
    for (testbed, code) in [(without_persistence().await, 78), (testbed().await, 0)] {
        on_all(&testbed, &["ACL", "SETUSER", "default", "-config"]).await;
        ends(&testbed.urls(), "window 5m", code).await;
    }
}

#[tokio::test]
async fn accepting_no_persistence_skips_no_other_check() {
    let testbed = without_persistence().await;
    let urls = testbed.urls();
    ends(&urls, "init --yes", 0).await;
    ends(&urls, "acquire --ttl 1h --guard-window 1h long", 0).await;
    // A refused `--force` must leave the holder's registration alone.
    ends(&urls, "window --force 5m", 78).await;
    ends(&urls, "window --accept-no-persistence 5m", 75).await;
    ends(&urls, "window --accept-no-persistence --force 5m", 0).await;
}

#[tokio::test]
async fn the_library_stores_a_long_window_without_persistence_only_if_it_has_that_window() {
    let (log, _guard) = common::log::Log::start();
    let testbed = without_persistence().await;
    let builder = common::builder().urls(testbed.urls()).observe();
    let redlock = builder.connect_timeout(PATIENCE).connect().await.unwrap();
    common::all_up(&redlock).await;
    for outcome in [
        redlock.set_guard_window(MINUTES).await,
        redlock.force_guard_window(MINUTES).await,
    ] {
        let error = outcome.unwrap_err();
        assert!(error.to_string().contains("QUORLOCK_GUARD_WINDOW=5m"), "{error}");
    }
    assert_eq!(json(&testbed.urls(), &["window"]).await["window_ms"], json!(null));

    redlock.set_guard_window(Duration::from_secs(30)).await.unwrap();
    let refused = redlock.set_guard_window(MINUTES).await;
    assert!(
        matches!(refused, Err(WindowError::NoPersistence { .. })),
        "{refused:?}"
    );
    assert_eq!(json(&testbed.urls(), &["window"]).await["window_ms"], 30_000);

    let builder = common::builder().urls(testbed.urls()).guard_window(MINUTES);
    let prepared = builder.connect_timeout(PATIENCE).connect().await.unwrap();
    common::all_up(&prepared).await;
    prepared.set_guard_window(MINUTES).await.unwrap();
    assert_eq!(json(&testbed.urls(), &["window"]).await["window_ms"], 300_000);
    assert_eq!(log.lines("WARN", "QUORLOCK_GUARD_WINDOW"), 0);
    redlock.set_guard_window(MINUTES).await.unwrap();
    assert_eq!(log.lines("WARN", "QUORLOCK_GUARD_WINDOW=5m"), 1);
}
