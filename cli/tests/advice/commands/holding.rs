//! Advice of `run`, `hold`, `extend` and `testbed`.

use common::group::Group;
use common::tell;
use quorlock::testbed::{Data, Testbed};

use super::{acquire, advised, between, says};
use crate::one_node;
use crate::support::{Running, eventually, finish, text, with};

#[tokio::test]
async fn corrected_options_run_the_command() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let cases = [
        ("--once-per day --once-for 1", 2, "use either", "--once-for 1"),
        (
            "--attempts 1",
            2,
            "needs --once-per or",
            "--attempts 1 --once-per day",
        ),
        (
            "--once-per 24h --tz UTC",
            2,
            "needs --once-per day",
            "--once-per day --tz UTC",
        ),
        (
            "--tz UTC",
            2,
            "needs --once-per day, week",
            "--once-per week --tz UTC",
        ),
        (
            "--remember 1h",
            2,
            "needs --once-for",
            "--remember 1h --once-for 1",
        ),
        (
            "--once-for 1 --remember 2y",
            2,
            "to 365 days",
            "--once-for 1 --remember 365days",
        ),
        ("--once-per 1year", 2, "use --once-per year", "--once-per year"),
        ("--once-per 1month", 0, "use --once-per month", "--once-per month"),
        (
            "--once-per day --tz CEST",
            2,
            "Europe/Berlin",
            "--once-per day --tz Europe/Berlin",
        ),
        ("--once-for 1 --shared", 2, "leave out --shared", "--once-for 1"),
        ("--kill-after 20s", 2, "half of the TTL", "--kill-after 14s"),
        (
            "--kill-after 5s --max-hold 5s",
            2,
            "longer --max-hold",
            "--kill-after 5s --max-hold 1m",
        ),
    ];
    for (name, (wrong, code, advice, right)) in cases.into_iter().enumerate() {
        says(urls, &format!("run -q {wrong} {name} -- true"), code, advice).await;
        assert_eq!(
            says(urls, &format!("run -q {right} {name} -- echo ran"), 0, "").await,
            "ran\n"
        );
    }
    says(
        urls,
        "run --no-restart-guard x -- true",
        0,
        "Keep it on if the lock protects data",
    )
    .await;
    assert!(!says(urls, "run x -- true", 0, "").await.contains("guard"));

    acquire(urls, "--permits 2 pool").await;
    says(urls, "run pool -- true", 78, "different names").await;
    says(urls, "run other -- echo ran", 0, "ran\n").await;
}

#[tokio::test]
async fn advised_ttl_and_window_allow_a_long_minimum_hold() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    says(urls, "window 30s", 0, "30s").await;
    let said = says(urls, "run --min-hold 90s x -- true", 2, "longer than --ttl").await;
    let ttl = between(&said, "use ", ". ");
    let warns = async |ttl: &str| {
        let output = finish(with(urls, &["status", &ttl.replace(' ', "=")])).await;
        text(&output.stderr).contains("--ttl is longer than the guard window")
    };
    assert!(warns(ttl).await && !warns("--ttl 30s").await);
    let run = |options| format!("run --min-hold 90s {ttl} {options} x -- echo ran");
    says(urls, &run(""), 2, "a longer --guard-window").await;
    let said = says(urls, &run("--guard-window 90s"), 2, "store it with").await;
    says(urls, advised(&said), 0, "1m 30s").await;
    assert!(!warns(ttl).await);
    says(urls, &run(""), 0, "ran\n").await;
}

#[tokio::test]
async fn nested_run_gets_its_lock() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let nested = |[outer, inner]: [&str; 2]| format!("run {outer} -- quorlock run {inner} -- echo ran");
    for (wrong, advice, right) in [
        (["a", "--wait 1s a"], "another lock name", ["a", "b"]),
        (
            ["-s c", "--wait 1s c"],
            "inner one with --shared",
            ["-s c", "--shared c"],
        ),
        (
            ["--permits 1 d", "--permits 1 --wait 1s d"],
            "raise --permits for both",
            ["--permits 2 d"; 2],
        ),
    ] {
        says(urls, &nested(wrong), 75, advice).await;
        says(urls, &nested(right), 0, "ran\n").await;
    }
    let rival = acquire(urls, "--permits 2 e").await;
    let waits = nested(["--permits 2 e", "--permits 2 --wait 2s e"]);
    says(urls, &waits, 75, "a semaphore of its own").await;
    says(urls, &nested(["--permits 2 e", "--permits 2 f"]), 0, "ran\n").await;
    says(urls, &format!("release {rival}"), 0, "released").await;
}

#[tokio::test]
async fn longer_wait_with_open_input_gets_a_held_lock() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let handle = acquire(urls, "x").await;
    says(urls, "run --wait 200ms x -- true", 75, "a longer --wait").await;
    says(urls, "hold x", 2, "keep it open").await;
    let mut hold = Running::start(with(urls, &["hold", "--wait=1m", "x"]));
    while !hold.said().await.contains("waiting") {}
    says(urls, &format!("release {handle}"), 0, "released").await;
    assert!(hold.line().await.contains("acquired"));
    hold.close_input();
    assert_eq!(hold.end().await.0, Some(0));
}

#[tokio::test]
async fn handle_works_as_it_was_printed() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let handle = acquire(urls, "--ttl 90s --guard-window 90s x").await;
    let extend = format!("extend {handle}");
    for altered in [
        extend[..30].to_owned(),
        extend.replacen(":1", ":2", 1),
        extend.replace(":90000:", ":900000:"),
    ] {
        says(urls, &altered, 2, "as it was printed").await;
        says(urls, &extend, 0, "valid for another").await;
    }
    // The lock looks as it does to a host whose clock is behind.
    tell(&testbed.nodes()[0], &["EXPIRE", "quorlock:x", "30"]).await;
    let said = says(urls, &extend, 2, "If the TTL is right").await;
    let window = between(&said, "--guard-window '", "'");
    let extended = finish(with(urls, &["extend", "--guard-window", window, &handle])).await;
    assert!(extended.status.success(), "{extended:?}");
}

#[tokio::test]
async fn extend_advises_a_retry_if_the_lock_outlasts_the_guard() {
    let testbed = common::route::plain(Testbed::builder().nodes(1).arg("appendonly", "no")).await;
    let (urls, node) = (&testbed.urls(), &testbed.nodes()[0]);
    let handle = acquire(urls, "x").await;
    let extend = format!("extend {handle}");
    tell(node, &["SAVE"]).await;
    node.restart(Data::Keep).await.unwrap();
    let said = says(urls, &extend, 69, "try again").await;
    let guard = humantime::parse_duration(between(&said, "for another ", " (")).unwrap();
    tokio::time::sleep(guard).await;
    says(urls, &extend, 0, "valid for another").await;
}

#[tokio::test]
async fn extend_advises_a_new_lock_after_a_fail_over() {
    let group = Group::start(2).await;
    let urls = &[group.url()];
    let times = "--ttl 10s --guard-window 10s";
    let handle = acquire(urls, &format!("{times} --wait 1m x")).await;
    eventually("the replica has the lock", async || {
        common::keys(&group.0.nodes()[1]).await == 1
    })
    .await;
    group.fail_over(0).await;
    let extend = format!("extend --guard-window 10s {handle}");
    let said = says(urls, &extend, 69, "stop the work, and acquire the lock again").await;
    assert!(!said.contains("try again"), "{said}");
    let next = acquire(urls, &format!("{times} --wait 1m x")).await;
    says(urls, &extend, 79, "lost").await;
    says(urls, &format!("release {next}"), 0, "released").await;
}

#[tokio::test]
async fn advised_right_lets_replicas_acknowledge() {
    let testbed = common::master_with_replica(Testbed::builder()).await;
    let (urls, master) = (&testbed.urls()[..1], &testbed.nodes()[0]);
    let run = "run --no-restart-guard --acknowledged-by 1";
    tell(master, &["ACL", "SETUSER", "default", "-wait"]).await;
    let said = says(
        urls,
        &format!("{run} --wait 1s x -- true"),
        69,
        "needs the permission",
    )
    .await;
    tell(
        master,
        &[
            "ACL",
            "SETUSER",
            "default",
            between(&said, "needs the permission ", ","),
        ],
    )
    .await;
    says(urls, &format!("{run} y -- echo ran"), 0, "ran\n").await;
}

#[tokio::test]
async fn testbed_finds_its_server_by_the_advised_variable() {
    let testbed = one_node().await;
    let server = common::info(&testbed.nodes()[0], "executable").await;
    let mut lacking = with(&[], &["testbed", "--", "true"]);
    lacking.env("QUORLOCK_REDIS_SERVER", testbed.folder().join("missing"));
    let said = text(&finish(lacking).await.stderr);
    let mut advised = with(&[], &["testbed", "--", "true"]);
    advised.env(between(&said, "or set ", " to the path"), server);
    let output = finish(advised).await;
    assert!(output.status.success(), "{output:?}");
}
