//! `quorlock testbed`, and runs on testbeds of their own.

use rustix::process::Signal;

use crate::support::{Running, eventually, finish, marked, quorlock, text, unshare, with, with_tool_on_path};

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_run_on_a_testbed_leaves_nothing() {
    let mark = format!("QUORLOCK_TEST_MARK=run-{}", std::process::id());
    let (name, value) = mark.split_once('=').unwrap();
    let mut command = with(&[], &["run", "--testbed", "r", "--", "sh", "-c", "exit 7"]);
    command.env(name, value);
    assert_eq!(finish(command).await.status.code(), Some(7));
    // Reapers may end a moment later.
    eventually("no process is left", || async { marked(&mark).is_empty() }).await;
}

#[tokio::test]
async fn a_testbed_runs_a_command() {
    let mut command = quorlock(&[]);
    command.args([
        "testbed",
        "-n",
        "3",
        "--",
        "sh",
        "-c",
        "echo $QUORLOCK_NODES; exit 5",
    ]);
    let output = finish(command).await;
    assert_eq!(output.status.code(), Some(5), "{}", text(&output.stderr));
    let urls = text(&output.stdout);
    assert_eq!(
        urls.trim()
            .split(',')
            .filter(|url| url.starts_with("redis://"))
            .count(),
        3,
        "{urls}"
    );

    // Inside a testbed, the nodes come from the environment.
    let own = env!("CARGO_BIN_EXE_quorlock");
    let nested = [
        "testbed", "-n", "1", "--", own, "run", "r", "--", "sh", "-c", "exit 6",
    ];
    assert_eq!(finish(with(&[], &nested)).await.status.code(), Some(6));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn testbed_runs_until_stopped() {
    for (name, signal) in [("term", Signal::TERM), ("kill", Signal::KILL)] {
        let mark = format!("QUORLOCK_TEST_MARK=testbed-{name}-{}", std::process::id());
        let (variable, value) = mark.split_once('=').unwrap();
        let mut command = quorlock(&[]);
        command
            .args(["testbed", "-n", "3", "--export"])
            .env(variable, value);
        let mut running = Running::start(command);
        let line = running.line().await;
        let urls = line
            .strip_prefix("export QUORLOCK_NODES='")
            .unwrap()
            .strip_suffix('\'')
            .unwrap();
        let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
        assert_eq!(
            finish(with(&urls, &["run", "r", "--", "true"]))
                .await
                .status
                .code(),
            Some(0)
        );
        assert!(marked(&mark).len() > 3);
        running.signal(signal);
        let code = if signal == Signal::TERM { 0 } else { 137 };
        assert_eq!(running.end().await, (Some(code), String::new()));
        eventually("no process is left", || async { marked(&mark).is_empty() }).await;
    }
}

/// Servers cannot write to their log that their disk is full.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn full_temp_dir_is_reported_needs_namespaces() {
    let folder = tempfile::tempdir().unwrap();
    let script = "mount -t tmpfs -o size=64k none \"$TMPDIR\" || exit 99
        head -c 64k /dev/zero >\"$TMPDIR/full\"; \"$0\" testbed -n 1 -- true";
    let mut command = unshare(&[]);
    command
        .args(["--mount", "sh", "-c", script, env!("CARGO_BIN_EXE_quorlock")])
        .env("TMPDIR", folder.path());
    let output = finish(command).await;
    let said = text(&output.stderr);
    let code = output.status.code();

    assert_eq!(code, Some(69), "{said}");
    let words = ["No space left", folder.path().to_str().unwrap()];
    assert!(words.iter().all(|word| said.contains(word)), "{said}");
}

#[tokio::test]
async fn missing_server_prints_install_hint() {
    let output = finish(with(&[], &["testbed", "--server", "/no/such/server"])).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "{said}");
    assert!(said.contains("--server") && said.contains("install"), "{said}");
}

/// Runs a line of shell, in which `$LOCK` is a command that fails at once in a restart guard.
async fn assert_exits(line: &str, code: i32) {
    let mut command = with_tool_on_path("sh", &[]);
    command
        .args(["-c", line])
        .env("LOCK", "quorlock run --guard-window 5m --wait 1m job");
    let output = finish(command).await;
    assert_eq!(
        output.status.code(),
        Some(code),
        "{line}: {}",
        text(&output.stderr)
    );
}

#[tokio::test]
async fn a_testbed_prepares_the_prefixes_that_it_is_given() {
    for (variable, option, used, code) in [
        ("", "--key-prefix app:", "--key-prefix app:", 0),
        ("", "--key-prefix app:", "", 0),
        ("", "--key-prefix ''", "--key-prefix ''", 0),
        ("app:", "", "", 0),
        ("app:", "--key-prefix other:", "", 0),
        ("", "--key-prefix app:", "--key-prefix other:", 69),
        ("", "", "--key-prefix ''", 69),
        ("", "--key-prefix $(printf %09999d 0)", "", 2),
    ] {
        let line =
            format!("QUORLOCK_KEY_PREFIX={variable} quorlock testbed -n 1 {option} -- $LOCK {used} -- true");
        assert_exits(&line, code).await;
    }
    assert_exits("$LOCK --testbed --key-prefix app: -- true", 0).await;
}

#[tokio::test]
async fn groups_and_clusters_prepare_a_prefix() {
    for kind in ["--sentinel", "--cluster 3"] {
        assert_exits(
            &format!("QUORLOCK_KEY_PREFIX=app: quorlock testbed {kind} -- $LOCK -- true"),
            0,
        )
        .await;
    }
}

#[tokio::test]
async fn a_testbed_sets_no_prefix_and_reads_no_configuration_file() {
    assert_exits(
        "quorlock testbed -n 1 --key-prefix app: -- printenv QUORLOCK_KEY_PREFIX",
        1,
    )
    .await;
    assert_exits("QUORLOCK_CONFIG=/no/such/file quorlock testbed -n 1 -- true", 0).await;
}

#[tokio::test]
async fn the_variables_of_the_compose_file_cause_no_warning() {
    let testbed = crate::one_node().await;
    let mut command = with(&testbed.urls(), &["run", "job", "--", "true"]);
    for rest in include_str!("../../docker-compose.redlock.yml")
        .split("${")
        .skip(1)
    {
        command.env(rest.split([':', '}']).next().unwrap(), "set");
    }
    assert_eq!(text(&finish(command).await.stderr), "");
}

/// The server is missing, so that an accepted number starts nothing.
#[tokio::test]
async fn more_than_a_thousand_nodes_are_refused_at_once() {
    for (nodes, code, cause) in [
        ("1000", 69, "no Redis server found"),
        ("1001", 2, "the limit is 1000"),
        ("1000000000", 2, "the limit is 1000"),
    ] {
        let mut command = with(&[], &["testbed", "--nodes", nodes, "--", "true"]);
        command.env("QUORLOCK_REDIS_SERVER", "/no/such/server");
        let output = finish(command).await;
        let stderr = text(&output.stderr);
        assert!(
            output.status.code() == Some(code) && stderr.contains(cause),
            "{stderr}"
        );
    }
}
