//! `quorlock bench`, on real servers. The figures must be consistent, whatever they are.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use quorlock::testbed::{Testbed, Value};
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::support::terminal::Terminal;
use crate::support::{Running, finish, free, text, with};
use crate::{behind_proxies, testbed};

fn lasting<'a>(duration: &'a str, options: &[&'a str]) -> Vec<&'a str> {
    let few = ["bench", "--tasks", "4", "--waiters", "3", "--duration", duration];
    [&few, options].concat()
}

fn short<'a>(options: &[&'a str]) -> Vec<&'a str> {
    lasting("400ms", options)
}

/// Returns the exit code and the document.
async fn measured(urls: &[String], arguments: &[&str]) -> (Option<i32>, Json) {
    let output = finish(with(urls, &[&["--json"], arguments].concat())).await;
    let told = serde_json::from_slice(&output.stdout);
    (
        output.status.code(),
        told.unwrap_or_else(|error| panic!("{error}: {}", text(&output.stderr))),
    )
}

async fn ended(mut running: Running) -> (Option<i32>, Json) {
    let told = serde_json::from_str(&running.line().await).unwrap();
    (running.end().await.0, told)
}

/// Returns the texts of these findings, one a line.
fn findings(told: &Json, code: &str) -> String {
    let found = told["findings"].as_array().unwrap().iter();
    let found = found.filter(|finding| finding["code"] == code);
    let texts = found.map(|finding| finding["text"].as_str().unwrap());
    texts.collect::<Vec<_>>().join("\n")
}

/// Checks that percentiles rise, or are null if nothing was counted. Returns the count.
fn count(latencies: &Json) -> u64 {
    let names = ["p50_us", "p90_us", "p99_us", "p99_9_us", "max_us"];
    let values = names.map(|name| latencies[name].as_f64());
    let count = latencies["count"].as_u64().unwrap();
    let rise = values.is_sorted() && values.iter().all(|value| value.is_some() == (count > 0));
    assert!(rise, "{latencies}");
    count
}

async fn only_expiring_counters(testbed: &Testbed, told: &Json) {
    free(testbed).await;
    let staying = "local staying = 0
        for _, key in ipairs(redis.call('KEYS', '*#fence')) do
            local left = redis.call('PTTL', key)
            local ours = string.find(key, 'quorlock:bench:', 1, true) == 1
            if not ours or left < 0 or left > tonumber(ARGV[1]) then staying = staying + 1 end
        end
        return staying";
    let retention = told["counter_retention_ms"].to_string();
    for node in testbed.nodes() {
        let staying = node.command(&["EVAL", staying, "0", &retention]).await.unwrap();
        assert_eq!(staying, Value::Int(0));
    }
}

#[tokio::test]
async fn bench_measures_everything_and_cleans_up() {
    let testbed = testbed().await;
    let (code, told) = measured(&testbed.urls(), &lasting("1s", &[])).await;
    assert_eq!(code, Some(0));
    assert_eq!(told["schema_version"], 1);
    assert_eq!(told["partial"], false);
    let spare = "3 of 3 nodes vote in time, and a lock needs 2: 1 of them may fail.";
    assert_eq!(findings(&told, "spare_nodes"), spare);
    let slow_build = findings(&told, "unoptimised_build");
    assert_eq!(slow_build.contains("--release"), cfg!(debug_assertions));
    let nodes = told["nodes"].as_array().unwrap();
    for (node, of_testbed) in nodes.iter().zip(testbed.nodes()) {
        assert_eq!(node["node"], of_testbed.addr().to_string());
        assert!(count(&node["round_trip"]) > 0, "{node}");
        assert!(count(&node["round_trip_with_token"]) > 0, "{node}");
    }
    let [one, four, handed] = [&told["throughput"][0], &told["throughput"][1], &told["hand_over"]];
    for (load, tasks) in [(one, 1), (four, 4), (handed, 3)] {
        assert_eq!(load["tasks"], tasks);
        assert!(count(&load["acquire"]) > 0, "{load}");
        assert_eq!(count(&load["acquire"]), count(&load["release"]), "{load}");
        assert!(load["locks_per_second"].as_f64() > Some(0.0), "{load}");
    }
    assert!(count(&handed["released_to_next_grant"]) > 0, "{told}");
    for load in [one, four] {
        assert_eq!(load["pairs"], count(&load["release"]), "{load}");
        assert_eq!(load["begun"], load["pairs"]);
    }
    let grants: Vec<u64> = serde_json::from_value(handed["grants"].clone()).unwrap();
    assert_eq!(
        (grants.len(), grants.iter().sum()),
        (3, count(&handed["acquire"])),
        "{handed}"
    );
    assert_eq!(count(&handed["held"]), count(&handed["acquire"]), "{handed}");
    let locks: u64 = [one, four, handed]
        .map(|load| count(&load["acquire"]))
        .iter()
        .sum();
    for node in nodes {
        let faults = node["faults"].as_object().unwrap().values();
        let parts = faults.chain([&node["heard"], &node["not_waited_for"]]);
        assert_eq!(
            parts.map(|part| part.as_u64().unwrap()).sum::<u64>(),
            locks,
            "{node}"
        );
    }
    only_expiring_counters(&testbed, &told).await;
}

#[tokio::test]
async fn bench_prints_plan_and_results() {
    let testbed = testbed().await;
    let output = finish(with(&testbed.urls(), &short(&["--no-fencing", "--ttl", "1h"]))).await;
    let (said, shown) = (text(&output.stderr), text(&output.stdout));
    assert!(
        said.contains("on 3 nodes, for about 1s 600ms: takes locks quorlock:bench:"),
        "{said}"
    );
    assert_eq!(
        said.lines().count(),
        1,
        "progress was shown without a terminal: {said}"
    );
    for words in [
        "without fencing tokens",
        "round trip",
        "one task",
        "4 tasks",
        "hand-over, 3",
        "\n  3 of 3 nodes",
        "\n  1 % of requests take ",
        "A guard window of 30s is long enough.",
    ] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    let counters = testbed.nodes()[0].command(&["KEYS", "*#fence"]).await.unwrap();
    assert_eq!(counters, Value::Array(Some(Vec::new())));
    let output = finish(with(&testbed.urls(), &short(&["-q"]))).await;
    assert_eq!(text(&output.stderr), "");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn bench_shows_progress_on_terminal() {
    let testbed = paced().await;
    let command = [&[env!("CARGO_BIN_EXE_quorlock")], &short(&[])[..]].concat();
    let mut terminal = Terminal::start(&command, |command| {
        command
            .env("TERM", "xterm")
            .env("QUORLOCK_NODES", testbed.urls().join(","));
    });
    for progress in ["1/4", "round trips", "4/4", "hand-over", "nodes vote"] {
        terminal.shows(progress).await;
    }
    assert!(terminal.end().await.0.success());
}

#[tokio::test]
async fn bench_testbed_has_requested_node_count() {
    for (options, nodes) in [(&["--testbed"][..], 5), (&["--testbed", "1"], 1)] {
        let (_, told) = measured(&[], &lasting("50ms", options)).await;
        assert_eq!(told["nodes"].as_array().unwrap().len(), nodes);
    }
}

/// Starts nodes a few milliseconds away, so that a measurement mostly waits, and leaves the processors to other tests.
async fn paced() -> Testbed {
    let testbed = behind_proxies(3).await;
    for node in testbed.nodes() {
        node.proxy().unwrap().delay(Duration::from_millis(5));
    }
    testbed
}

/// Starts a measurement, and returns after the round trips. Three parts of a second each are left.
async fn under_way(testbed: &Testbed) -> Running {
    let mut running = Running::start(with(&testbed.urls(), &lasting("1s", &["--json", "--ttl", "6s"])));
    while running.event("measuring").await["what"] != "one task" {}
    running
}

#[tokio::test]
async fn bench_survives_node_hanging_mid_run() {
    let testbed = paced().await;
    let running = under_way(&testbed).await;
    testbed.nodes()[2].stop().unwrap();
    let (code, told) = ended(running).await;
    assert_eq!(code, Some(0));
    assert!(count(&told["hand_over"]["acquire"]) > 0, "{told}");
    assert_eq!(told["nodes"][2]["failures"][0]["operation"], "vote", "{told}");
    testbed.nodes()[2].resume().unwrap();
    only_expiring_counters(&testbed, &told).await;
}

#[tokio::test]
async fn node_joining_mid_run_is_reported_unmeasured() {
    let testbed = paced().await;
    let late = testbed.nodes()[2].proxy().unwrap();
    late.cut();
    let running = under_way(&testbed).await;
    late.heal();
    let (_, told) = ended(running).await;
    let unmeasured = findings(&told, "node_unmeasured");
    assert!(
        unmeasured.starts_with(&testbed.nodes()[2].addr().to_string()),
        "{told}"
    );
    let none = "2 of 3 nodes vote in time, and a lock needs 2: none of them may fail.";
    assert_eq!(findings(&told, "spare_nodes"), none);
}

/// Starts five nodes, and returns their URLs. The first ones are so far away that no busy machine makes the others as slow.
async fn with_far_nodes(far: usize) -> (Testbed, Vec<String>) {
    let testbed = behind_proxies(5).await;
    let mut urls = Vec::from_iter(testbed.nodes().iter().map(|node| node.direct_url()));
    for (node, url) in testbed.nodes().iter().zip(&mut urls).take(far) {
        node.proxy().unwrap().delay(Duration::from_millis(120));
        *url = node.url();
    }
    (testbed, urls)
}

#[tokio::test]
async fn distant_node_is_awaited_and_reported() {
    let (testbed, urls) = with_far_nodes(1).await;
    let options = [
        "--json",
        "--ttl",
        "9s",
        "--guard-window=1h",
        "--connect-timeout",
        "30s",
    ];
    let mut running = Running::start(with(&urls, &lasting("3s", &options)));
    // The round trips tell all of this.
    while running.event("measuring").await["what"] != "one task" {}
    running.signal(Signal::INT);
    let (_, told) = ended(running).await;
    for node in told["nodes"].as_array().unwrap() {
        assert!(count(&node["round_trip"]) > 0, "{told}");
        assert!(count(&node["round_trip_with_token"]) > 0, "{told}");
    }
    // Other nodes may be slow, too.
    let (slow, far) = (
        findings(&told, "slow_node"),
        testbed.nodes()[0].addr().to_string(),
    );
    let far_one = slow.lines().find(|line| line.starts_with(&far)).unwrap();
    assert!(
        far_one.ends_with("Locks do not wait for it while 3 others are up."),
        "{slow}"
    );
    let longer = findings(&told, "node_budget");
    assert!(
        longer.contains("the request timeout is 900ms") && longer.contains("Use a TTL of"),
        "{longer}"
    );
}

#[tokio::test]
async fn hung_node_makes_locks_wait_for_distant_nodes() {
    let (testbed, urls) = with_far_nodes(2).await;
    let hung = &testbed.nodes()[2];
    hung.stop().unwrap();
    let (code, told) = measured(&urls, &lasting("3s", &["--connect-timeout", "6s"])).await;
    assert_eq!(code, Some(0));
    let missing = findings(&told, "node_missing");
    assert!(
        missing.starts_with(&format!("{} is missing", hung.direct_addr())),
        "{missing}"
    );
    let slow = findings(&told, "slow_node");
    assert!(slow.matches("Locks wait for it: only ").count() >= 2, "{slow}");
}

#[tokio::test]
async fn distant_nodes_leave_no_quorum_for_short_ttl() {
    let (_testbed, urls) = with_far_nodes(3).await;
    let options = ["--ttl", "1500ms", "--guard-window=1h", "--connect-timeout", "30s"];
    // The far nodes use up three seconds. The near ones need the rest for more than one sample.
    let (code, told) = measured(&urls, &lasting("5s", &options)).await;
    assert_eq!(code, Some(69), "{told}");
    let late = findings(&told, "node_late");
    assert_eq!(late.matches("Use a TTL of").count(), 3, "{told}");
    let none = "2 of 5 nodes vote in time, and a lock needs 3: that is no quorum.";
    assert_eq!(findings(&told, "no_quorum"), none);

    let advised = late
        .split_once("Use a TTL of ")
        .unwrap()
        .1
        .split(" or more")
        .next()
        .unwrap();
    let options = ["--ttl", advised, "--guard-window=1h", "--connect-timeout", "30s"];
    let (code, told) = measured(&urls, &lasting("1s", &options)).await;
    assert_eq!((code, &*findings(&told, "node_late")), (Some(0), ""), "{told}");
}

#[tokio::test]
async fn advice_follows_the_ttl_that_the_guard_window_leaves() {
    let (_testbed, urls) = with_far_nodes(2).await;
    let options = ["--ttl=5m", "--connect-timeout=30s"];
    let (_, told) = measured(&urls, &lasting("2s", &options)).await;
    assert_eq!(told["node_budget_ms"], 3_000, "{told}");

    let options = ["--ttl=5m", "--guard-window=9s", "--connect-timeout=30s"];
    let (_, told) = measured(&urls, &lasting("2s", &options)).await;
    let advice = findings(&told, "node_budget");
    assert!(
        advice.contains("the request timeout is 900ms") && advice.contains("Use a TTL and a guard window of"),
        "{advice}"
    );
}

#[tokio::test]
async fn interrupted_bench_reports_and_cleans_up() {
    let testbed = paced().await;
    // The parts before the interrupted one take their full duration.
    for (during, duration, signal, code) in [
        ("round trips", "1m", Signal::TERM, 143),
        ("one task", "2s", Signal::INT, 130),
        ("hand-over, 3 waiters", "2s", Signal::INT, 130),
    ] {
        let options = lasting(duration, &["--json", "--hold", "20ms"]);
        let mut running = Running::start(with(&testbed.urls(), &options));
        while running.event("measuring").await["what"] != during {}
        running.signal(signal);
        let (ended, told) = ended(running).await;
        assert_eq!(ended, Some(code));
        assert_eq!(told["partial"], true);
        assert_eq!(findings(&told, "node_unmeasured"), "");
        only_expiring_counters(&testbed, &told).await;
    }
}

#[tokio::test]
async fn bench_explains_why_no_lock_is_granted() {
    let testbed = testbed().await;
    let mut urls = Vec::new();
    for node in testbed.nodes() {
        // No lock with a token can be granted: neither the table nor a counter key can be used.
        let rights = [
            "ACL",
            "SETUSER",
            "app",
            "on",
            ">sEcReT",
            "~*",
            "&*",
            "+@all",
            "-bitfield",
            "-pttl",
        ];
        assert_eq!(node.command(&rights).await.unwrap().as_str(), Some("OK"));
        urls.push(format!("redis://app:sEcReT@{}", node.addr()));
    }
    let chart = testbed.folder().join("nothing.svg");
    let chart = chart.to_str().unwrap();
    let output = finish(with(&urls, &short(&["--json", "-vvv", "--chart", chart]))).await;
    let said = text(&output.stderr) + &text(&output.stdout);
    assert_eq!(output.status.code(), Some(69), "{said}");
    assert!(
        said.contains("no lock could be acquired: ") && !said.contains("sEcReT"),
        "{said}"
    );
    let told: Json = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(told["throughput"][0]["failures"][0]["kind"], "no_quorum");
    assert_eq!(told["nodes"][0]["failures"][1]["kind"], "no_permission");
    let unmeasured = findings(&told, "node_unmeasured");
    assert_eq!(unmeasured.matches("NOPERM").count(), 3, "{told}");
    let failed = findings(&told, "failures");
    assert!(failed.starts_with("one task: acquire failed, "), "{told}");
    assert!(told["hand_over"].is_null());

    // Without a quorum, the measurement does not begin.
    for node in &testbed.nodes()[..2] {
        node.kill().await.unwrap();
    }
    let output = finish(with(&testbed.urls(), &short(&["--connect-timeout", "200ms"]))).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "{said}");
    assert!(
        said.contains("no quorum of nodes") && output.stdout.is_empty(),
        "{said}"
    );
}

#[tokio::test]
async fn bench_rejects_invalid_options() {
    for (options, says) in [
        (&[][..], "QUORLOCK_NODES"),
        (&["--testbed", "--tasks", "0"], "1 to 10000"),
        (&["--testbed", "--waiters", "1"], "2 to 10000"),
        (
            &["--testbed", "--ttl", "1ms"],
            "'--ttl <DURATION>': must be from 10ms",
        ),
        (
            &["--testbed", "--duration", "0s"],
            "'--duration <DURATION>': must be from 1ms",
        ),
        (
            &["--testbed", "--hold", "5s"],
            "--hold 5s is no shorter than --duration 5s",
        ),
        (&["--testbed", "--node", "redis://h"], "cannot be used with"),
        (&["--testbed", "0"], "at least one"),
        (
            &["--testbed", "--chart", "no/such/folder.svg"],
            "cannot write the file of --chart",
        ),
        (&["--testbed", "--chart", "chart.png"], "has to end in .svg"),
    ] {
        let output = finish(with(&[], &[&["bench"], options].concat())).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{options:?}: {said}");
        assert!(said.contains(says), "{options:?}: {said}");
    }
}

async fn drawn(testbed: &Testbed, chart: &Path, connect_timeout: &str) -> Output {
    let mut command = with(&testbed.urls(), &short(&["--connect-timeout", connect_timeout]));
    command.arg("--chart").arg(chart);
    finish(command).await
}

#[tokio::test]
async fn the_chart_has_titles_units_and_every_node() {
    let testbed = testbed().await;
    let folder = testbed.folder().join("charts");
    let chart = folder.join("chart.svg");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(&chart, "old").unwrap();
    let output = drawn(&testbed, &chart, "30s").await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let svg = std::fs::read_to_string(&chart).unwrap();
    let svg = roxmltree::Document::parse(&svg).unwrap();
    let texts = svg.descendants().filter_map(|node| node.text());
    let words = texts.collect::<Vec<_>>().join("\n");
    let nodes = testbed.nodes().iter().map(|node| node.addr().to_string());
    let fixed = [
        "3 nodes",
        "milliseconds",
        "percentile",
        "one task: acquire",
        "4 tasks: acquire",
        "4 tasks: release",
        "locks a second",
        "handover",
    ];
    for word in nodes.chain(fixed.map(str::to_owned)) {
        assert!(words.contains(&word), "{word:?} is not in {words}");
    }

    let printed = text(&output.stdout);
    let row = printed
        .lines()
        .skip_while(|line| !line.starts_with("4 tasks"))
        .nth(1);
    let rate = row.unwrap().split_whitespace().nth(6).unwrap();
    assert!(words.contains(&format!("4 tasks: {rate}\n")), "{rate}: {words}");

    // A measurement that fails leaves the directory as it was.
    std::fs::write(&chart, "old").unwrap();
    for node in testbed.nodes() {
        node.kill().await.unwrap();
    }
    for chart in [&chart, &folder.join("new.svg")] {
        assert_eq!(drawn(&testbed, chart, "200ms").await.status.code(), Some(69));
    }
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 1);
    assert_eq!(std::fs::read(&chart).unwrap(), b"old");
}
