//! Command lines in the manner of flock(1).

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::one_node;
use crate::support::ports::nowhere;
use crate::support::{finish, holder, keep_default_connect_timeout, text, with};

async fn ends(urls: &[String], arguments: &[&str], code: i32) -> String {
    let output = finish(with(urls, arguments)).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
    said
}

#[tokio::test]
async fn the_options_of_flock_limit_the_wait() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let _holder = holder(&urls, "job").await;
    for option in [
        "-n",
        "-xn",
        "-en",
        "--nonblock",
        "--nonblocking",
        "-w0",
        "-w0.2",
        "--timeout=200ms",
    ] {
        let mut run = with(&urls, &["run", option, "job", "--", "true"]);
        run.env("QUORLOCK_WAIT", "forever");
        assert_eq!(finish(run).await.status.code(), Some(75), "{option}");
    }
}

#[tokio::test]
async fn missing_separator_is_named_with_its_position() {
    for (arguments, position) in [
        (&["run", "-n", "job", "job", "-x"][..], "argument number 4 "),
        (
            &["lead", "e", "--ttl", "5s", "sh", "-c", "echo sEcReT"],
            "argument number 5 ",
        ),
        (
            &["run", "--json", "--node=redis://:sEcReT@h", "job", "sEcReT"],
            "argument number 5 ",
        ),
    ] {
        let stderr = ends(&[], arguments, 2).await;
        assert!(
            stderr.contains(position) && stderr.contains("put -- before the command"),
            "{stderr}"
        );
        assert!(!stderr.contains("sEcReT"), "{stderr}");
    }
    for arguments in [&["run", "--frob", "job", "ls"][..], &["show", "job", "ls"]] {
        assert!(!ends(&[], arguments, 2).await.contains("put --"));
    }
}

/// The message tells how long the tool has waited, which is not the connect timeout of 5 s.
#[tokio::test]
async fn single_attempt_fails_fast_on_refused_port() {
    keep_default_connect_timeout();
    let nowhere = [nowhere()];
    let said = ends(&nowhere, &["run", "-n", "job", "--", "true"], 69).await;
    assert!(
        said.contains("Connection refused") && !said.contains(" 5s") && !said.contains(" 5."),
        "{said}"
    );
}

#[tokio::test]
async fn an_unknown_option_is_not_advised_as_the_command() {
    for (option, words) in [
        ("--frob", "'--frob'"),
        ("-no", "leave this option out"),
        ("-xs", "cannot be used with"),
    ] {
        let said = ends(&[], &["run", option, "job", "--", "true"], 2).await;
        assert!(said.contains(words) && !said.contains("as a value"), "{said}");
    }
}

/// As the help of `--wait` says.
#[tokio::test]
async fn connecting_may_take_the_longer_of_wait_and_connect_timeout() {
    let testbed = one_node().await;
    testbed.nodes()[0].stop().unwrap();
    let checks = [("-w0.1", "1s"), ("-n", "1s"), ("-w1", "100ms")].map(async |(wait, timeout)| {
        let began = Instant::now();
        ends(
            &testbed.urls(),
            &["acquire", wait, "--connect-timeout", timeout, "job"],
            69,
        )
        .await;
        assert!(began.elapsed() >= Duration::from_secs(1), "{wait}");
    });
    join_all(checks).await;
}

#[tokio::test]
async fn a_file_descriptor_points_to_the_recipe_for_scripts() {
    const RECIPE: &str = "A script that takes its own lock";
    assert!(include_str!("../../../docs/reference/tool/recipes.md").contains(&format!("## {RECIPE}\n")));
    for line in ["run -n 9", "run 200", "run -x -w 10 9", "run --json -n 9"] {
        let stderr = ends(&[], &Vec::from_iter(line.split(' ')), 2).await;
        assert!(stderr.contains(RECIPE), "{line}: {stderr}");
    }
    for line in ["run -n job", "run -w 9", "run -w 9 job", "show"] {
        let stderr = ends(&[], &Vec::from_iter(line.split(' ')), 2).await;
        assert!(!stderr.contains(RECIPE), "{line}: {stderr}");
    }
    // A number is still a valid name.
    let testbed = one_node().await;
    ends(&testbed.urls(), &["run", "-n", "9", "--", "true"], 0).await;
}
