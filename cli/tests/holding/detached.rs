//! Locks that outlive a process: acquired, extended and released by steps of a script.

use std::process::Stdio;
use std::time::Duration;

use common::tell;
use quorlock::testbed::{Data, Testbed};
use quorlock::{DetachedLease, Redlock};
use serde_json::Value;
use tokio::time::timeout;

use crate::support::{
    PATIENCE, eventually, finish, free, holder, json, keep_default_connect_timeout, program, text, with,
    with_tool_on_path,
};
use crate::{one_node, testbed};

#[tokio::test]
async fn three_processes_acquire_extend_and_release() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let acquired = finish(with(&urls, &["acquire", "--json", "--ttl", "20s", "deploy:prod"])).await;
    assert_eq!(acquired.status.code(), Some(0), "{}", text(&acquired.stderr));
    let acquired: Value = serde_json::from_slice(&acquired.stdout).unwrap();
    assert_eq!(acquired["resource"], "deploy:prod");
    assert!(acquired["valid_ms"].as_u64().unwrap() <= 20_000);
    let handle = acquired["handle"].as_str().unwrap();

    // The process has ended. Its lock and its name have stayed.
    let shown = finish(with(&urls, &["show", "--json", "deploy:prod"])).await;
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(
        (&shown["status"], &shown["owner"]),
        (&"held".into(), &acquired["owner"])
    );
    assert_eq!(shown["holder"]["name"], "a handle of quorlock acquire");
    let refused = finish(with(&urls, &["acquire", "--no-wait", "-E", "9", "deploy:prod"])).await;
    assert_eq!((refused.status.code(), &*text(&refused.stdout)), (Some(9), ""));

    let extended = finish(with(&urls, &["extend", "--json", handle])).await;
    assert_eq!(extended.status.code(), Some(0), "{}", text(&extended.stderr));
    let extended: Value = serde_json::from_slice(&extended.stdout).unwrap();
    assert_eq!(extended["fencing_token"], acquired["fencing_token"]);

    // The handle may come from the environment, where other users do not see it.
    let mut release = with(&urls, &["release"]);
    release.env("QUORLOCK_HANDLE", handle);
    let released = finish(release).await;
    let said = text(&released.stdout) + &text(&released.stderr);
    assert_eq!(
        (released.status.code(), &*said),
        (Some(0), "deploy:prod: released\n")
    );
    free(&testbed).await;

    for command in ["extend", "release"] {
        let late = finish(with(&urls, &[command, handle])).await;
        let text = text(&late.stdout) + &text(&late.stderr);
        assert_eq!(late.status.code(), Some(79), "{text}");
        assert!(text.contains("the lease is lost"), "{text}");
    }
}

#[tokio::test]
async fn a_forgotten_key_prefix_is_named() {
    let testbed = Testbed::builder().nodes(1).key_prefix("deploy:");
    let testbed = testbed.start().await.unwrap();
    let urls = testbed.urls();
    // `extend` looks for a lease above the window in another way.
    for times in ["--ttl 30s", "--ttl 5m --guard-window 5m"] {
        let handle = ends(&urls, &format!("acquire --key-prefix deploy: {times} job"), 0).await;
        for command in ["extend", "release"] {
            let output = ends(&urls, &format!("{command} -q {handle}"), 79).await;
            assert!(
                output.contains(r#"job: the key prefix "quorlock:" has no such lease"#)
                    && output.contains("another --key-prefix"),
                "{output}"
            );
        }
        let output = ends(&urls, &format!("release --json {handle}"), 79).await;
        assert!(output.contains(r#""key_prefix":"quorlock:""#), "{output}");
        ends(&urls, &format!("release --key-prefix deploy: {handle}"), 0).await;
    }
}

#[tokio::test]
async fn a_shell_uses_what_acquire_exports() {
    let testbed = testbed().await;
    let own = env!("CARGO_BIN_EXE_quorlock");
    let script = format!(
        "eval \"$('{own}' acquire --export \"it's mine\")\" && echo \"$QUORLOCK_RESOURCE $QUORLOCK_FENCING_TOKEN\" && '{own}' release"
    );
    let mut shell = program("sh", &testbed.urls());
    shell.args(["-c", &script]);
    let output = finish(shell).await;
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{said}{}", text(&output.stderr));
    let (first, second) = said.trim().split_once('\n').unwrap();
    let token = first.strip_prefix("it's mine ").unwrap();
    assert!(token.parse::<u64>().unwrap() > 0);
    assert_eq!(second, "it's mine: released");
    free(&testbed).await;
}

#[tokio::test]
async fn invalid_handles_are_rejected() {
    let testbed = testbed().await;
    let output = finish(with(&testbed.urls(), &["release", "me:1:1:r"])).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("OWNER:TOKEN:TTL:NAME"), "{said}");
}

/// Nobody could release such a lock.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn lock_is_released_if_handle_cannot_be_printed() {
    let testbed = testbed().await;
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    for stdout in [Stdio::from(full), Stdio::from(closed)] {
        let mut acquire = with(
            &testbed.urls(),
            &["acquire", "--ttl", "10m", "--guard-window=10m", "job"],
        );
        let child = acquire.stdout(stdout).stderr(Stdio::piped()).spawn().unwrap();
        let output = timeout(PATIENCE, child.wait_with_output())
            .await
            .unwrap()
            .unwrap();
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(71), "{said}");
        assert!(
            said.contains("handle") && said.contains("job: released"),
            "{said}"
        );
        free(&testbed).await;
    }
}

/// Runs the tool with these words, and checks its exit code. Returns standard output, and standard error unless the code is 0.
async fn ends(urls: &[String], words: &str, code: i32) -> String {
    let output = finish(with(urls, &Vec::from_iter(words.split(' ')))).await;
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{words}: {out}{err}");
    (out + if code == 0 { "" } else { &err }).trim().to_owned()
}

#[tokio::test]
async fn extended_lock_survives_rolling_restart() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let redlock = common::connect(&testbed).await;
    let handle = common::acquire_on_all(&redlock, "job")
        .await
        .try_detach()
        .unwrap()
        .unwrap();
    for node in testbed.nodes() {
        eventually("the node has the key", async || common::keys(node).await == 1).await;
    }
    drop(redlock);
    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
        // A process does not wait for a node that is slow to connect.
        eventually("an extension gives the node the key", async || {
            ends(&urls, &format!("extend --no-restart-guard {handle}"), 0).await;
            tell(node, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1)
        })
        .await;
    }
}

#[tokio::test]
async fn the_limits_of_a_lease_are_in_its_handle() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let handle = ends(&urls, "acquire --min-hold 30s --max-hold 20s job", 0).await;
    let extended = json(&urls, &["extend", &handle]).await;
    assert!(extended["valid_ms"].as_u64().unwrap() <= 20_000, "{extended}");
    ends(&urls, &format!("release {handle}"), 0).await;
    ends(&urls, "acquire --no-wait job", 75).await;
}

#[tokio::test]
async fn mistyped_handle_extends_neither_lock_nor_window() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let handle = ends(&urls, "acquire --ttl 5m --guard-window 5m job", 0).await;
    let long = handle.replace(":300000:", ":3000000:");
    for (words, code, said) in [
        (format!("extend {handle}"), 0, "valid for another 4m"),
        (format!("extend {long}"), 2, "acquired with"),
        (format!("extend --guard-window 5m {long}"), 2, "acquired with"),
        (
            format!("extend --guard-window 1m {handle}"),
            0,
            "valid for another 4m",
        ),
        (format!("extend {long}s"), 79, "lost"),
        (
            format!("extend {}", handle.replacen(":1", ":2", 1)),
            2,
            "not issued",
        ),
    ] {
        let output = ends(&urls, &words, code).await;
        assert!(output.contains(said), "{words}: {output}");
    }
    let shown = json(&urls, &["show", "job"]).await;
    assert!(shown["remaining_ms"].as_u64().unwrap() <= 300_000, "{shown}");
    ends(&urls, &format!("release --guard-window 5m {long}"), 0).await;
    let registered = Redlock::builder().urls(&urls).registrations().await.unwrap();
    assert!(
        registered
            .lists
            .iter()
            .all(|list| list.remaining < Duration::from_secs(400)),
        "{registered:?}"
    );
}

#[tokio::test]
async fn break_deletes_only_implausible_counters() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let token = json(&urls, &["acquire", "other"]).await["fencing_token"]
        .as_u64()
        .unwrap();
    let (believed, absurd) = ((token + 1_000_000_000).to_string(), (2 * token).to_string());
    for (node, counter) in testbed.nodes().iter().zip([&believed, &absurd, &absurd]) {
        tell(node, &["SET", "quorlock:job#fence", counter]).await;
    }
    let said = ends(&urls, "acquire --no-wait job", 69).await;
    assert!(said.contains("quorlock break --counter"), "{said}");
    let broken = json(&urls, &["break", "--counter", "job"]).await;
    let outcomes = [0, 1, 2].map(|node| broken["nodes"][node]["outcome"].as_str().unwrap());
    assert_eq!(outcomes, ["no such counter", "deleted", "deleted"]);
    ends(&urls, "acquire job", 0).await;
    let again = json(&urls, &["break", "--counter", "job"]).await;
    assert_eq!(again["outcome"], "nothing_to_break");
    ends(&urls, "acquire --no-wait job", 75).await;
}

#[tokio::test]
async fn release_during_change_needs_both_lists() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let (old, new, times) = (&urls[..1], &urls[1], "--ttl 20s --guard-window 20s");
    ends(
        old,
        &format!("members change --to {new} --yes --no-finish --guard-window 20s"),
        0,
    )
    .await;
    let acquire = format!("acquire --follow-changes --wait 1m {times} job");
    let handle = ends(old, &acquire, 0).await;
    let said = ends(old, &format!("release {handle}"), 69).await;
    assert!(said.contains("--follow-changes"), "{said}");
    ends(old, &format!("release --follow-changes {handle}"), 0).await;
    free(&testbed).await;

    let follower = Redlock::builder()
        .urls(old)
        .connect_timeout(common::PATIENCE)
        .follow_changes(true)
        .guard_window(Duration::from_secs(20));
    let follower = follower.connect().await.unwrap();
    let take = async |name| follower.lock(name).within(PATIENCE).acquire().await.unwrap();
    let (lease, detached) = (
        take("held").await,
        take("detached").await.try_detach().unwrap().unwrap(),
    );
    let broken = take("broken").await.try_detach().unwrap().unwrap();
    ends(
        old,
        &format!("break broken --owner {}", broken.owner().value()),
        69,
    )
    .await;
    testbed.nodes()[1].stop().unwrap();
    assert_eq!(lease.release().await.kind(), "uncertain");
    assert_eq!(
        follower.release_detached(&detached).await.unwrap().kind(),
        "uncertain"
    );
    testbed.nodes()[1].resume().unwrap();
    eventually("the deletions arrive", async || {
        common::keys(&testbed.nodes()[1]).await <= 1
    })
    .await;
}

#[tokio::test]
async fn handle_has_no_control_characters() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let redlock = common::connect(&testbed).await;
    let detach = async |request: quorlock::LockRequest| {
        request.await.unwrap().try_detach().unwrap().unwrap().to_string()
    };
    // Only the library takes a lock whose name has a control character.
    for (handle, name, written) in [
        (
            detach(redlock.lock("a\x1b[31m\n%41")).await,
            "a\x1b[31m\n%41",
            "a%1B[31m%0A%2541",
        ),
        (
            detach(redlock.lock("b\u{9b}").shared()).await,
            "b\u{9b}",
            "b%C2%9B",
        ),
        (
            ends(&urls, "acquire --max-hold=1m c:\u{202e}", 0).await,
            "c:\u{202e}",
            "c:%E2%80%AE",
        ),
        (ends(&urls, "acquire ä%0A", 0).await, "ä%0A", "ä%0A"),
    ] {
        assert_eq!(handle.starts_with("v4:"), name != written);
        let lease: DetachedLease = handle.parse().unwrap();
        assert_eq!(lease.resource(), name);
        // Earlier releases print every name as it is.
        let fields = handle.trim_start_matches("v4:").strip_suffix(written).unwrap();
        assert_eq!(format!("{fields}{name}").parse(), Ok(lease));
        assert!(format!("v4:{fields}%FF").parse::<DetachedLease>().is_err());
        ends(&urls, &format!("release {handle}"), 0).await;
    }
}

#[tokio::test]
async fn holder_name_lasts_as_long_as_extended_lock() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let handle = ends(
        &urls,
        "acquire --ttl 5m --guard-window 5m --name deploy-42 job",
        0,
    )
    .await;
    let client = handle.parse::<DetachedLease>().unwrap().owner().client().unwrap();
    let description = format!("quorlock:{client}#client");
    let left = async |key| tell(node, &["TTL", key]).await.as_int().unwrap();
    // A description that would expire before the lock, and one that must not be shortened.
    for (before, least) in [("60", 0), ("9000", 8_000)] {
        tell(node, &["EXPIRE", &description, before]).await;
        ends(&urls, &format!("extend {handle}"), 0).await;
        assert!(left(&description).await >= left("quorlock:job").await.max(least));
    }
    assert!(ends(&urls, "locks", 0).await.contains("deploy-42"));
}

#[tokio::test]
async fn a_handle_may_be_followed_by_a_line_end() {
    let testbed = one_node().await;
    let urls = [format!("{}?restart_guard=off", testbed.urls()[0])];
    let longest = "x".repeat(1024);
    for (name, ttl, line_end) in [
        ("a", "30s", "\n"),
        ("b\n", "30s", "\r"),
        (&longest, "30s", "\n"),
        ("c ", "10m", "\r\n"),
    ] {
        // Only the library takes a lock whose name has a line break.
        let builder = Redlock::builder().urls(&urls).connect_timeout(PATIENCE);
        let redlock = builder
            .ttl(humantime::parse_duration(ttl).unwrap())
            .connect()
            .await
            .unwrap();
        let line = format!(
            "{}{line_end}",
            redlock.lock(name).await.unwrap().try_detach().unwrap().unwrap()
        );
        assert_eq!(json(&urls, &["extend", &line]).await["resource"], name);
        let released = json(&urls, &["release", &line]).await;
        assert_eq!(released["resource"], name);
        assert_eq!(released["outcome"], "released");
        free(&testbed).await;
        assert_eq!(
            finish(with(&urls, &["release", &line])).await.status.code(),
            Some(79)
        );
    }
}

#[tokio::test]
async fn eval_fails_as_the_acquire_does() {
    keep_default_connect_timeout();
    let testbed = one_node().await;
    let urls = testbed.urls();
    let _holder = holder(&urls, "held").await;
    let closed_port = format!("--node {} free", crate::support::ports::nowhere());
    for (arguments, code, stdout) in [
        ("free", 0, "went on with free\n"),
        ("held", 75, ""),
        ("-E 9 held", 9, ""),
        ("-E 0 held", 0, "went on with \n"),
        (&closed_port, 69, ""),
        ("--ttl never free", 2, ""),
        ("--config /dev/null/missing free", 2, ""),
    ] {
        let script = format!(
            r#"set -e; eval "$(quorlock acquire -n --export {arguments})"; echo "went on with $QUORLOCK_RESOURCE""#
        );
        let mut shell = with_tool_on_path("sh", &urls);
        shell.args(["-c", &script]);
        let output = finish(shell).await;
        assert_eq!(
            (output.status.code(), &*text(&output.stdout)),
            (Some(code), stdout),
            "{arguments}"
        );
    }
    // A script would take any output for a handle.
    for arguments in [
        &["acquire", "-n", "held"][..],
        &["acquire", "-n", "--export", "-E0", "held"],
    ] {
        assert_eq!(text(&finish(with(&urls, arguments)).await.stdout), "");
    }
}
