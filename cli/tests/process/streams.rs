//! Standard input and output that are in non-blocking mode, or that fail.

use std::io::{ErrorKind, Write};
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use quorlock::testbed::Testbed;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::one_node;
use crate::support::terminal::Terminal;
use crate::support::{PATIENCE, finish, free, holder, json, text, with};

/// Starts `hold` with this input.
fn hold(testbed: &Testbed, input: impl Into<OwnedFd>) -> Child {
    let mut command = with(&testbed.urls(), &["hold", "--wait", "forever", "job"]);
    command.stdin(input.into());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

async fn acquired(hold: &mut Child) -> Value {
    let mut lines = BufReader::new(hold.stdout.as_mut().unwrap()).lines();
    let line = timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap();
    serde_json::from_str(&line.expect("hold ended without the lock")).unwrap()
}

/// Returns the exit code and standard error.
async fn end(child: Child) -> (Option<i32>, String) {
    let output = timeout(PATIENCE, child.wait_with_output())
        .await
        .unwrap()
        .unwrap();
    (output.status.code(), text(&output.stderr))
}

async fn assert_held(testbed: &Testbed, acquired: &Value) {
    let shown = json(&testbed.urls(), &["show", "job"]).await;
    assert_eq!(shown["status"], "held");
    assert_eq!(shown["fencing_token"], acquired["fencing_token"]);
}

#[tokio::test]
async fn hold_keeps_lock_on_non_blocking_input() {
    let testbed = one_node().await;
    let (mut program, input) = UnixStream::pair().unwrap();
    input.set_nonblocking(true).unwrap();
    let mut hold = hold(&testbed, input);
    let acquired = acquired(&mut hold).await;
    program.write_all(b"ignored\n").unwrap();
    assert_held(&testbed, &acquired).await;
    drop(program);
    assert_eq!(end(hold).await, (Some(0), String::new()));
    free(&testbed).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn hold_treats_connection_reset_as_eof() {
    let testbed = one_node().await;
    let (program, mut input) = UnixStream::pair().unwrap();
    // A socket that is closed with unread data resets the connection.
    input.write_all(b"unread").unwrap();
    let mut hold = hold(&testbed, input);
    acquired(&mut hold).await;
    drop(program);
    assert_eq!(end(hold).await, (Some(0), String::new()));
    free(&testbed).await;
}

/// The program may still be working, and needs time to notice that the output has ended.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn hold_leaves_the_lock_to_expire_if_its_input_fails() {
    let testbed = one_node().await;
    let [input, peer] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    input.connect(peer.local_addr().unwrap()).unwrap();
    // The peer accepts only its own datagrams. It refuses one from the input, whose next read then fails.
    peer.connect(peer.local_addr().unwrap()).unwrap();
    let mut hold = hold(&testbed, input.try_clone().unwrap());
    let acquired = acquired(&mut hold).await;
    input.send(b"refused").unwrap();
    let (code, said) = end(hold).await;
    assert_eq!(code, Some(71), "{said}");
    assert!(said.contains("job stays locked until its TTL is over"), "{said}");
    assert_held(&testbed, &acquired).await;
}

#[tokio::test]
async fn hold_stops_waiting_if_its_input_cannot_be_read() {
    let testbed = one_node().await;
    let _holder = holder(&testbed.urls(), "job").await;
    let folder = std::fs::File::open(testbed.folder()).unwrap();
    let (code, said) = end(hold(&testbed, folder)).await;
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains("cannot read standard input"), "{said}");
}

/// Returns the reading end of a connection, and its non-blocking writing end, whose buffer is full of blanks.
fn full_output() -> (tokio::net::UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    reader.set_nonblocking(true).unwrap();
    writer.set_nonblocking(true).unwrap();
    loop {
        if let Err(error) = writer.write(&[b' '; 1_024]) {
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
            return (tokio::net::UnixStream::from_std(reader).unwrap(), writer.into());
        }
    }
}

/// Takes the command, which would keep its copies of the outputs open.
fn spawn(mut command: Command) -> Child {
    command.stdin(Stdio::piped()).spawn().unwrap()
}

async fn read_to_end(mut reader: tokio::net::UnixStream) -> String {
    let mut all = String::new();
    timeout(PATIENCE, reader.read_to_string(&mut all))
        .await
        .unwrap()
        .unwrap();
    all
}

#[tokio::test]
async fn a_result_waits_for_a_full_non_blocking_output() {
    let expected = finish(with(&[], &["completions", "bash"])).await.stdout;
    let (reader, output) = full_output();
    let mut command = with(&[], &["completions", "bash"]);
    command.stdout(output).stderr(Stdio::piped());
    let mut child = spawn(command);
    assert!(
        timeout(5 * common::MOMENT, child.wait()).await.is_err(),
        "the tool gave up"
    );
    assert_eq!(read_to_end(reader).await.trim(), text(&expected).trim());
    assert_eq!(end(child).await, (Some(0), String::new()));
}

#[tokio::test]
async fn events_wait_for_a_full_non_blocking_output() {
    let testbed = one_node().await;
    let (reader, output) = full_output();
    let arguments = ["run", "--json", "job", "--", "sh", "-c", "echo held; cat"];
    let mut command = with(&testbed.urls(), &arguments);
    command.stdout(Stdio::piped()).stderr(output);
    let mut child = spawn(command);
    // The lock was reported before the command started.
    let mut first = [0];
    child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut first)
        .await
        .unwrap();
    let mut events = BufReader::new(reader).lines();
    drop(child.stdin.take());
    let mut names = Vec::new();
    while let Some(line) = timeout(PATIENCE, events.next_line()).await.unwrap().unwrap() {
        names.push(serde_json::from_str::<Value>(&line).unwrap()["event"].clone());
    }
    assert!(names.contains(&"acquired".into()), "{names:?}");
    assert_eq!(end(child).await.0, Some(0));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn prompt_waits_on_non_blocking_terminal() {
    let testbed = one_node().await;
    let mut terminal = Terminal::start_non_blocking(&[env!("CARGO_BIN_EXE_quorlock"), "init"], |command| {
        command.env("QUORLOCK_NODES", testbed.urls().join(","));
        command.env("QUORLOCK_KEY_PREFIX", "new:");
    });
    terminal.shows("[y/N]").await;
    tokio::time::sleep(common::MOMENT).await;
    terminal.press("y\n");
    let (status, shown) = terminal.end().await;
    assert!(
        status.success() && shown.contains("the nodes now grant locks"),
        "{shown}"
    );
}
