//! The tool as a container's first process, to which the kernel delivers only signals that have a handler.

use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::one_node;
use crate::support::{PATIENCE, Running, ends, unshare};

fn start_as_pid_1(urls: &[String], line: &str) -> Running {
    let mut command = unshare(urls);
    command.args(["--pid", "--fork", "--mount-proc", "--kill-child"]);
    command.arg(env!("CARGO_BIN_EXE_quorlock")).args(line.split(' '));
    command.env("QUORLOCK_CONNECT_TIMEOUT", "2m");
    Running::start(command)
}

async fn ends_on_term(container: Running, line: &str, expected: i32) -> String {
    ends_on(Signal::TERM, container, line, expected).await
}

/// Sends `signal` to the child of `unshare`, and checks its exit code. Returns its standard error.
async fn ends_on(signal: Signal, container: Running, line: &str, expected: i32) -> String {
    let parent = format!("PPid:\t{}\n", container.child.id().unwrap());
    let child = std::fs::read_dir("/proc").unwrap().flatten().find(|process| {
        std::fs::read_to_string(process.path().join("status")).is_ok_and(|status| status.contains(&parent))
    });
    let pid = child.unwrap().file_name().to_str().unwrap().parse().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    let (code, said) = container.end().await;
    assert_eq!(code, Some(expected), "{line}: {said}");
    said
}

#[tokio::test]
async fn term_ends_each_command_that_waits_for_a_node_needs_namespaces() {
    let testbed = one_node().await;
    let handle = ends(&testbed.urls(), "acquire -q job", 0).await;
    for (line, code) in [
        ("run job -- true", 143),
        ("lead job -- true", 143),
        ("hold job", 143),
        ("acquire job", 143),
        ("extend HANDLE", 143),
        ("release HANDLE", 143),
        ("wait job", 143),
        ("leader job", 143),
        ("status", 143),
        ("doctor", 143),
        ("init --yes", 143),
        ("window", 143),
        ("members", 143),
        ("members change --to URL", 143),
        ("members copy-marks", 143),
        ("show job", 143),
        ("locks", 143),
        ("break job", 143),
        ("bench", 143),
        ("leader --watch job", 0),
        ("exporter --listen 127.0.0.1:0", 0),
        ("top", 0),
    ] {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("redis://{}", silent.local_addr().unwrap());
        let line = line
            .replace("URL", &testbed.urls()[0])
            .replace("HANDLE", handle.trim());
        let container = start_as_pid_1(&[url], &line);
        let _connection = timeout(PATIENCE, silent.accept()).await.expect(&line).unwrap();
        ends_on_term(container, &line, code).await;
    }
}

#[tokio::test]
async fn term_stops_a_leaders_service_behind_its_script_needs_namespaces() {
    let testbed = one_node().await;
    let mut container = start_as_pid_1(&testbed.urls(), "lead job -- sh");
    let service = r#"trap "echo stopped >&2; exit" TERM; echo ready; while :; do sleep 0.02; done"#;
    container.send_line(&format!("sh -c '{service}'; exit")).await;
    container.line().await;
    let stderr = ends_on_term(container, "lead", 143).await;
    assert!(stderr.lines().any(|line| line == "stopped"), "{stderr}");
}

/// gVisor's `/proc/PID/status` has no signal masks. A shell starts a background process with INT ignored.
#[tokio::test]
async fn int_stops_a_background_service_whose_signal_masks_are_hidden_needs_namespaces() {
    let (testbed, status) = (one_node().await, tempfile::NamedTempFile::new().unwrap());
    let mut container = start_as_pid_1(&testbed.urls(), "lead job -- sh");
    let service = r#"trap "echo stopped >&2; exit" TERM
        grep -v -e ^Sig -e ^Shd /proc/$$/status >"$0"; mount --bind "$0" /proc/$$/status; echo "mount: $?"
        while :; do sleep 0.02; done"#;
    let script = format!("sh -c '{service}' '{}' & wait", status.path().display());
    container.send_line(&script).await;
    assert_eq!(container.line().await, "mount: 0");
    let stderr = ends_on(Signal::INT, container, "lead", 130).await;
    assert!(stderr.lines().any(|line| line == "stopped"), "{stderr}");
}

#[tokio::test]
async fn term_ends_a_testbed_needs_namespaces() {
    let mut container = start_as_pid_1(&[], "testbed -n 1");
    container.line().await;
    ends_on_term(container, "testbed", 0).await;
}
