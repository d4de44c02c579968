//! A command that loses its lock is ended in time, even by a tool that is killed or stopped.

use std::path::Path;

use quorlock::testbed::{TestNode, Testbed};
use rustix::process::{Pid, Signal};

use crate::support::{
    Group, PATIENCE, Running, WAIT_FOR_A_LINE, alive, at_least, eventually, finish, free, nanos, numbers,
    program, text, with,
};
use crate::{behind_proxies, testbed};

/// Returns a script that writes its pid and its grandchild's to `pids`. The grandchild resists TERM, and writes the time to
/// `beats` again and again.
fn stubborn(folder: &Path) -> String {
    let folder = folder.display();
    format!(
        "sh -c 'trap \"\" TERM; echo $$ >> {folder}/pids
        while :; do date +%s%N >> {folder}/beats; sleep 0.02; done' & echo $$ >> {folder}/pids; wait"
    )
}

async fn stubborn_pids(folder: &Path) -> Vec<u32> {
    at_least(1, &folder.join("beats")).await;
    let pids = at_least(2, &folder.join("pids")).await;
    pids.into_iter().map(|pid| pid.try_into().unwrap()).collect()
}

/// Returns a script that prints which processes live. Zombies do no harm, and some wait long for init.
fn seen_alive(pids: &[u32]) -> String {
    let files: String = pids.iter().map(|pid| format!(" /proc/{pid}/status")).collect();
    format!("grep 'State:.[^Z]' {files} 2>/dev/null; true")
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn command_with_lost_lease_ends_before_next_holder() {
    let testbed = behind_proxies(5).await;
    let folder = testbed.folder().to_owned();
    let script = stubborn(&folder);
    let mut running = Running::start(with(
        &testbed.urls(),
        &["run", "--json", "--ttl", "12s", "r", "--", "sh", "-c", &script],
    ));
    let pids = stubborn_pids(&folder).await;

    // The other client's connections are not cut.
    let direct: Vec<String> = testbed.nodes().iter().map(|node| node.direct_url()).collect();
    let check = format!("date +%s%N; {}", seen_alive(&pids));
    let other = tokio::spawn(finish(with(
        &direct,
        &["run", "--wait", "forever", "r", "--", "sh", "-c", &check],
    )));
    for node in testbed.nodes() {
        node.proxy().unwrap().blackhole();
    }
    let lost = running.event("lost").await;
    assert_eq!(lost["reason"], "not_renewed");
    assert_eq!(running.event("stopped").await["killed"], true);
    for pid in pids {
        assert!(!alive(pid));
    }
    let last = *numbers(&folder.join("beats")).last().unwrap();
    let deadline = nanos(&lost["valid_until"]);
    assert!(
        last < deadline,
        "the last beat {last} is not before the deadline {deadline}"
    );
    assert_eq!(running.end().await.0, Some(79));

    let other = other.await.unwrap();
    assert_eq!(other.status.code(), Some(0), "{}", text(&other.stderr));
    let (seen, rest) = text(&other.stdout)
        .split_once('\n')
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .unwrap();
    assert!(
        last < seen.parse().unwrap(),
        "the last beat {last} is not before the next holder's start {seen}"
    );
    assert_eq!(rest, "");
}

#[tokio::test]
async fn deleted_lock_stops_command_gracefully() {
    let testbed = testbed().await;
    let script = "exec 2>&-; trap 'echo tidying; exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    let mut running = Running::start(with(
        &testbed.urls(),
        &[
            "run",
            "--json",
            "--ttl=12s",
            "--kill-after=5s",
            "r",
            "--",
            "sh",
            "-c",
            script,
        ],
    ));
    assert_eq!(running.line().await, "ready");
    for node in testbed.nodes() {
        node.command(&["DEL", "quorlock:r"]).await.unwrap();
    }
    assert_eq!(running.event("lost").await["reason"], "gone");
    assert_eq!(running.line().await, "tidying");
    assert_eq!(running.event("stopped").await["killed"], false);
    assert_eq!(running.end().await.0, Some(79));
}

#[tokio::test]
async fn max_hold_ends_the_command() {
    let testbed = testbed().await;
    let arguments = [
        "run",
        "--json",
        "--ttl",
        "8s",
        "--max-hold",
        "3s",
        // Does not apply to a loss, which ends all processes of the command.
        "--signal",
        "command",
        "r",
        "--",
        "sh",
        "-c",
        "sleep 600 & wait",
    ];
    let mut running = Running::start(with(&testbed.urls(), &arguments));
    assert_eq!(running.event("lost").await["reason"], "max_hold");
    running.event("stopped").await;
    assert_eq!(running.end().await.0, Some(79));
    free(&testbed).await;
}

/// macOS denies a signal to a group of zombies, as if the group belonged to another user.
#[tokio::test]
async fn a_killed_worker_that_is_reaped_late_counts_as_stopped() {
    // The worker's parent leaves the group, and learns of the worker's death from the pipe.
    let script = r#"
        $SIG{TERM} = "IGNORE";
        exec "sleep", 600 if fork;
        open my $worker, "-|", "sleep", 600 or die;
        setpgrp;
        syswrite STDOUT, "ready\n";
        <$worker>;
        select undef, undef, undef, 0.2;
        close $worker"#;
    let testbed = testbed().await;
    let options = ["run", "--json", "--ttl", "18s", "--kill-after", "200ms"];
    let mut command = with(&testbed.urls(), &options);
    command.args(["r", "--", "perl", "-e", script]);
    // Perl's warning of a missing locale would stand between the events.
    command.env("PERL_BADLANG", "0");
    let mut running = Running::start(command);
    assert_eq!(running.line().await, "ready");
    leave_one_key(&testbed).await;
    assert_eq!(running.event("stopped").await["killed"], true);
    assert_eq!(running.end().await.0, Some(79));
    free(&testbed).await;
}

/// The reverse of `sudo`: a user without the right to signal others runs a command as another user.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn unkillable_command_of_other_user_is_reported_needs_root() {
    let testbed = testbed().await;
    let mut command = program("setpriv", &testbed.urls());
    command
        .args(["--bounding-set=-kill", env!("CARGO_BIN_EXE_quorlock")])
        .args(["run", "--json", "--ttl", "18s", "--kill-after", "1s", "r", "--"])
        .args(["setpriv", "--reuid=65534", "--clear-groups"])
        .args(["sh", "-c", "echo ready; exec sleep 600"]);
    let mut running = Running::start(command);
    let pid = running.event("started").await["pid"].as_i64().unwrap();
    let group = Group(Pid::from_raw(pid.try_into().unwrap()).unwrap());
    assert_eq!(running.line().await, "ready");
    running.signal(Signal::USR1);
    let warning = running.event("log").await;
    assert!(
        warning["message"].as_str().unwrap().contains("another user"),
        "{warning}"
    );
    leave_one_key(&testbed).await;
    running.event("lost").await;
    assert_eq!(running.event("not_stopped").await["reason"], "other_user");
    drop(group);
    assert_eq!(running.end().await.0, Some(79));
    assert!(has_key(testbed.nodes().last().unwrap()).await);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn command_does_not_outlive_lock_if_cli_is_killed() {
    let testbed = testbed().await;
    let folder = testbed.folder().to_owned();
    let arguments = [
        "run",
        "--json",
        "--kill-after",
        "100ms",
        "r",
        "--",
        "sh",
        "-c",
        &stubborn(&folder),
    ];
    let mut running = Running::start(with(&testbed.urls(), &arguments));
    running.event("started").await;
    let pids = stubborn_pids(&folder).await;
    running.child.kill().await.unwrap();
    eventually("all processes of the command are gone", || async {
        !pids.iter().any(|&pid| alive(pid))
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn command_does_not_outlive_lock_if_cli_is_stopped() {
    let testbed = testbed().await;
    let folder = testbed.folder().to_owned();
    let arguments = [
        "run",
        "--json",
        "--ttl",
        "6s",
        "r",
        "--",
        "sh",
        "-c",
        &stubborn(&folder),
    ];
    let mut running = Running::start(with(&testbed.urls(), &arguments));
    running.event("started").await;
    let pids = stubborn_pids(&folder).await;
    running.signal(Signal::STOP);
    let check = seen_alive(&pids);
    let other = finish(with(
        &testbed.urls(),
        &["run", "--wait", "forever", "r", "--", "sh", "-c", &check],
    ))
    .await;
    assert_eq!(text(&other.stdout), "");
    running.signal(Signal::CONT);
    assert_eq!(running.event("lost").await["reason"], "paused");
    assert_eq!(running.end().await.0, Some(79));
}

#[tokio::test]
async fn unread_stderr_does_not_block() {
    let testbed = testbed().await;
    let (reader, mut writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while std::io::Write::write(&mut writer, &[b'x'; 512]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    // Longer than a TTL.
    let mut command = with(
        &testbed.urls(),
        &["run", "-vv", "--ttl", "6s", "r", "--", "sleep", "7"],
    );
    let mut child = command.stderr(writer).spawn().unwrap();
    let status = tokio::time::timeout(PATIENCE, child.wait())
        .await
        .expect("the tool did not end in time");
    assert_eq!(status.unwrap().code(), Some(0));
    drop(reader);
}

/// Deletes the lock's key on all nodes but the last one, once each node has it.
async fn leave_one_key(testbed: &Testbed) {
    for node in testbed.nodes() {
        eventually("the node has the key", async || has_key(node).await).await;
    }
    for node in &testbed.nodes()[..testbed.nodes().len() - 1] {
        node.command(&["DEL", "quorlock:r"]).await.unwrap();
    }
}

async fn has_key(node: &TestNode) -> bool {
    common::tell(node, &["EXISTS", "quorlock:r"]).await.as_int() == Some(1)
}

#[tokio::test]
async fn the_remaining_keys_stay_while_the_command_stops() {
    let testbed = Testbed::start(3).await.unwrap();
    // Among the events, bash would report the `sleep` that TERM has ended.
    let script = format!(
        "exec 2>&-; trap 'echo stopping; {WAIT_FOR_A_LINE}; exit' TERM; echo ready; {WAIT_FOR_A_LINE}"
    );
    let arguments = [
        "run",
        "--json",
        "--ttl",
        "24s",
        "--kill-after",
        "11s",
        "--signal",
        "command",
    ];
    let mut command = with(&testbed.urls(), &arguments);
    command.args(["r", "--", "bash", "-c", &script]);
    let mut running = Running::start(command);
    assert_eq!(running.line().await, "ready");
    leave_one_key(&testbed).await;
    assert_eq!(running.event("lost").await["reason"], "gone");
    assert_eq!(running.line().await, "stopping");
    assert!(has_key(&testbed.nodes()[2]).await);
    running.close_input();
    assert_eq!(running.end().await.0, Some(79));
    free(&testbed).await;
}

#[tokio::test]
async fn hold_keeps_remaining_keys_until_input_closes() {
    let testbed = Testbed::start(3).await.unwrap();
    let mut running = Running::start(with(&testbed.urls(), &["hold", "--ttl", "24s", "r"]));
    assert!(running.line().await.contains("acquired"));
    leave_one_key(&testbed).await;
    assert!(running.line().await.contains("gone"));
    // Another process starts and ends, which takes longer than a deletion would.
    finish(with(&testbed.urls(), &["show", "r"])).await;
    assert!(has_key(&testbed.nodes()[2]).await);
    running.close_input();
    assert_eq!(running.end().await.0, Some(79));
    free(&testbed).await;
}

/// Starts a holder that ends with its input, and gives `command` to each node before the first renewal. Returns the holder's exit
/// code and messages.
async fn end_after(words: &[&str], command: &[&str]) -> (Option<i32>, String) {
    let testbed = Testbed::start(3).await.unwrap();
    let mut holder = with(&testbed.urls(), words);
    // A holder checks its lease when it has subscribed to announcements. Without that right, only the release can notice.
    for node in testbed.nodes() {
        common::tell(node, &["ACL", "SETUSER", "default", "-subscribe"]).await;
    }
    holder.env("QUORLOCK_TTL", "30s");
    let mut running = Running::start(holder);
    running.line().await;
    for node in testbed.nodes() {
        eventually("the node has the key", async || has_key(node).await).await;
        common::tell(node, command).await;
    }
    running.close_input();
    running.end().await
}

const HOLDERS: [&[&str]; 4] = [
    &["run", "r", "--", "sh", "-c", "echo held; cat"],
    &[
        "run",
        "--once-per",
        "365d",
        "r",
        "--",
        "sh",
        "-c",
        "echo held; cat",
    ],
    &["lead", "r", "--", "sh", "-c", "echo held; cat"],
    &["hold", "r"],
];

#[tokio::test]
async fn a_release_that_finds_another_holder_is_a_loss() {
    let ends = HOLDERS.map(|words| end_after(words, &["SET", "quorlock:r", "a rival", "PX", "60000"]));
    for (code, said) in futures_util::future::join_all(ends).await {
        assert_eq!(code, Some(79), "{said}");
        assert!(said.contains("another client"), "{said}");
    }
}

#[tokio::test]
async fn a_release_that_finds_no_key_suggests_no_overlap() {
    let (code, said) = end_after(HOLDERS[0], &["DEL", "quorlock:r"]).await;
    assert_eq!(code, Some(0), "{said}");
    assert!(!said.contains("another client"), "{said}");
}
