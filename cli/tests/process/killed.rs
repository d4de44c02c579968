//! How the reaper finds and ends the processes of a command whose tool is killed or stopped.

use std::os::unix::fs::symlink;

use quorlock::testbed::Testbed;

use crate::one_node;
use crate::support::{Running, program, unshare};

/// Begins a command. The tool passes signals on only after it has instructed the reaper.
const AWAIT_REAPER: &str = r#"
    trap 'is_watched=1' USR1; kill -USR1 $PPID
    until [ "$is_watched" ]; do sleep 0.02; done 2>/dev/null
    set -e"#;

/// Runs `script` as the first process of a pid namespace, with the tool in `$0` and `command` in `$1`. Returns the sorted output.
async fn output_in_namespace(testbed: &Testbed, script: &str, command: &str) -> Vec<String> {
    let mut unshare = unshare(&testbed.urls());
    unshare.current_dir(testbed.folder());
    unshare.args(["--pid", "--fork", "--mount-proc", "--kill-child"]);
    unshare.args(["sh", "-c", script, env!("CARGO_BIN_EXE_quorlock")]);
    unshare.arg(format!("{AWAIT_REAPER}\n{command}"));
    let output = Running::start(unshare).rest().await;
    let mut lines = Vec::from_iter(output.lines().map(str::to_owned));
    lines.sort();
    lines
}

/// Returns a command that runs `prepare`, and then sends `signal` to the tool.
///
/// The workers have sessions of their own, and only KILL ends them.
fn command_with_workers(prepare: &str, signal: &str) -> String {
    format!(
        r#"
        mkfifo ready
        worker='$| = 1; $SIG{{TERM}} = sub {{ print "TERM for $ARGV[0]\n" }}; open READY, ">ready"; close READY; sleep 600 while 1'
        {prepare}
        setsid perl -e "$worker" child &
        cat ready
        trap 'echo TERM for command; setsid sh -c "trap \"\" TERM; exec sleep 600" &' TERM
        kill -{signal} $PPID
        while :; do wait || true; done"#
    )
}

/// Runs `prepare`, kills the tool, and waits until all processes have closed the output. Returns their lines, sorted.
async fn output_after_kill(prepare: &str) -> Vec<String> {
    // The namespace lasts as long as `cat`, so its end kills none of the workers.
    let script = r#""$0" run -q r -- bash -c "$1" | cat"#;
    output_in_namespace(&one_node().await, script, &command_with_workers(prepare, "KILL")).await
}

const FRESH_ORPHAN: &str = r#"( (setsid perl -e "$worker" "the orphan's child"; true) & ); cat ready"#;
const TERM_FOR_ALL: [&str; 3] = [
    "TERM for child",
    "TERM for command",
    "TERM for the orphan's child",
];

#[tokio::test]
async fn signals_do_not_wait_for_the_hosts_other_processes_needs_namespaces() {
    // Reading this one process takes longer than reading any number of others.
    let output = output_after_kill("mkfifo endless; mount --bind endless /proc/1/stat").await;
    assert_eq!(output, ["TERM for child", "TERM for command"]);
}

#[tokio::test]
async fn the_child_of_a_fresh_orphan_is_ended_needs_namespaces() {
    assert_eq!(output_after_kill(FRESH_ORPHAN).await, TERM_FOR_ALL);
}

#[tokio::test]
async fn the_child_of_an_orphan_is_ended_although_the_stopped_tool_is_hidden_needs_namespaces() {
    // The command gets its own pipe, because the stopped tool keeps the tool's output open.
    let script =
        r#"mkfifo output; "$0" run -q --ttl 12s r -- bash -c "exec >output; $1" >/dev/null & cat output"#;
    // The reaper sees as little of the tool as under `hidepid`.
    let prepare = format!("mount -t tmpfs none /proc/$PPID; {FRESH_ORPHAN}");
    let command = command_with_workers(&prepare, "STOP");
    let output = output_in_namespace(&one_node().await, script, &command).await;
    assert_eq!(output, TERM_FOR_ALL);
}

#[tokio::test]
async fn all_processes_are_ended_without_children_files_needs_namespaces() {
    // An outer lock holds the command back until the reaper's `children` files are hidden.
    let hide = r#"
        "$0" run -q --wait 1m r -- bash -c "$1" &
        until reaper=$(cat /proc/$!/task/*/children | tr -d ' ') && grep -qsx lock-guard /proc/$reaper/comm; do
            sleep 0.02
        done
        mount -t tmpfs none /proc/$reaper/task"#;
    let testbed = one_node().await;
    std::fs::write(testbed.folder().join("hide"), hide).unwrap();
    let script = r#""$0" run -q r -- sh -c "$(cat hide)" "$0" "$1" | cat"#;
    let output = output_in_namespace(&testbed, script, &command_with_workers("", "KILL")).await;
    assert_eq!(output, ["TERM for child", "TERM for command"]);
}

#[tokio::test]
async fn another_users_process_that_stops_with_its_child_is_resumed_needs_root() {
    // Like `sudo`, the command belongs to another user, and stops itself when its child stops.
    let relay = r#"
        $SIG{TERM} = 'IGNORE'; $| = 1;
        my $worker = fork or sleep 600;
        kill KILL => getppid;
        POSIX::setuid(65534) or die;
        waitpid $worker, POSIX::WUNTRACED();
        kill STOP => $$;
        print "resumed\n""#;
    let testbed = one_node().await;
    let mut command = program("setpriv", &testbed.urls());
    command.args([
        "--bounding-set=-kill",
        env!("CARGO_BIN_EXE_quorlock"),
        "run",
        "r",
        "--",
    ]);
    command.args([
        "bash",
        "-c",
        &format!("{AWAIT_REAPER}\nexec perl -MPOSIX -e \"$0\""),
        relay,
    ]);
    assert_eq!(Running::start(command).rest().await, "resumed\n");
}

/// Runs a command whose children take minutes to list, as if it had a vast number of threads, and then runs `scenario`.
/// Returns the sorted output of the scenario, the tool and the command, once they all have ended.
///
/// The command has a child in another session. Only after `speed_up` can the reaper find that child.
async fn output_with_slow_scan(scenario: &str) -> Vec<String> {
    let testbed = one_node().await;
    let threads = testbed.folder().join("threads");
    std::fs::create_dir(&threads).unwrap();
    for thread in 0..1000 {
        symlink(testbed.folder(), threads.join(thread.to_string())).unwrap();
    }
    let command = r#"
        trap '' TERM; trap 'echo the command has resumed' CONT
        reaper=$(cat /proc/$PPID/task/*/children | tr ' ' '\n' | grep -vx $$)
        mount --bind threads /proc/$$/task
        setsid sleep 600 &
        echo $PPID $reaper $$ $! >pids
        until [ -e finish ]; do sleep 0.02; done
        kill -KILL $!; wait 2>/dev/null"#;
    let script = format!(
        r#"
        # Each thread's `children` file is this FIFO, which lets one reader pass in each turn.
        mkfifo pids slow; ln slow children
        while sleep 0.2; do : <>slow; done >/dev/null &
        speed_up() {{ echo $child >fast; mv fast children; }}
        await_stop() {{ until grep -q '^State:.T' /proc/$1/status; do sleep 0.02; done; }}
        {{ "$0" run -q --ttl 12s r -- bash -c "$1" 2>&1; echo "exit code $?"; }} | cat &
        read -r tool reaper command child <pids
        {scenario}
        wait $!"#
    );
    output_in_namespace(&testbed, &script, command).await
}

#[tokio::test]
async fn a_slow_scan_neither_lets_the_command_work_nor_loses_its_child_needs_namespaces() {
    let output = output_with_slow_scan("kill -KILL $tool; await_stop $command; speed_up").await;
    assert!(output.contains(&"exit code 137".to_owned()), "{output:?}");
}

#[tokio::test]
async fn a_slow_scan_does_not_end_a_command_whose_lease_is_renewed_needs_namespaces() {
    // Longer than the TTL, so a scan ends at a time for KILL that is out of date.
    let output = output_with_slow_scan("sleep 14; speed_up; touch finish").await;
    assert_eq!(output, ["exit code 0"]);
}

#[tokio::test]
async fn the_tool_neither_resumes_nor_reports_a_command_that_the_reaper_has_stopped_needs_namespaces() {
    // The reaper is held up between its STOP and its KILL, so the tool meets the stopped command.
    let scenario = "kill -STOP $tool; await_stop $command; kill -STOP $reaper; speed_up; kill -CONT $tool
        while kill -0 $tool 2>/dev/null; do sleep 0.02; done";
    let output = output_with_slow_scan(scenario).await.join("\n");
    assert!(output.contains("exit code 79"), "{output}");
    assert!(!output.contains("resume"), "{output}");
}
