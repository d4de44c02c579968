//! Runs the credentials command with `sh -c`, below a helper process that is a copy of this executable.
//!
//! The command may start an agent that other programs then share. `quorlock` adopts orphans, and would take
//! that agent for a process of the job. So the helper adopts the command's orphans instead, and stays as long
//! as they do, or until `quorlock` exits. The helper itself is in the process group of `quorlock`, which is
//! never part of the job.
//!
//! The helper writes the outcome to its stdout, as one line of JSON. A byte on its stdin means that `quorlock`
//! has given up the command, and the end of its stdin means that `quorlock` has exited, even by `kill -9`.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::future::pending;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::process::{ExitCode, Output, Stdio};

use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, WaitOptions, getpgrp, getpid, wait};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use crate::exit;
use crate::process::group::ProcessTree;
use crate::process::{orphans, reaper};

/// The hidden argument that makes this executable run as the helper.
const ROLE: &str = "credentials";
/// Passes the command to the helper, whose arguments any user could read for as long as an agent lives.
const SCRIPT_VARIABLE: &str = "_QUORLOCK_SCRIPT";
/// The shell's `$0`, with which it begins its own messages.
const SHELL_NAME: &str = "quorlock-sh";
/// The most bytes that the command may write to stdout, and likewise to stderr.
const MAX_OUTPUT_BYTES: u64 = 1_000_000;

/// The command's stdout, whose first line is not empty, or why the command has failed.
type Outcome = Result<String, String>;

/// Runs `script` until the shell has exited. Dropping the future kills the command's processes.
pub(super) async fn run(script: &str) -> Outcome {
    let cannot_start = |error: io::Error| format!("its helper process cannot start: {error}");
    let program = reaper::this_program(ROLE).map_err(cannot_start)?;
    // Unlike the other helpers, this one needs the environment and the working directory.
    let mut command = Command::new(program.get_program());
    command
        .arg0("quorlock-credentials")
        .arg(ROLE)
        .env(SCRIPT_VARIABLE, script);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let (mut helper, awaited) = orphans::spawn(|| command.spawn(), Child::id).map_err(cannot_start)?;
    let (stdin, stdout) = (helper.stdin.take(), helper.stdout.take());
    let (_is_wanted, unwanted) = oneshot::channel::<()>();
    tokio::spawn(async move {
        let (mut stdin, _awaited) = (stdin, awaited);
        let give_up = async {
            let _ = unwanted.await;
            if let Some(stdin) = &mut stdin {
                let _ = stdin.write_u8(0).await; // fails if the helper has exited
            }
        };
        let _ = tokio::join!(give_up, helper.wait());
    });
    let mut line = String::new();
    if let Some(stdout) = stdout {
        let _ = BufReader::new(stdout).read_line(&mut line).await;
    }
    serde_json::from_str(&line).unwrap_or_else(|_| Err("its helper process has ended early".into()))
}

/// Runs the helper, if `args` start this executable as that.
pub(crate) fn run_if_requested(args: &[OsString]) -> Option<ExitCode> {
    if args.get(1)? != ROLE {
        return None;
    }
    let script = std::env::var_os(SCRIPT_VARIABLE)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let served = runtime.and_then(|runtime| {
        let served = runtime.block_on(serve(&script));
        runtime.shutdown_background();
        served
    });
    Some(served.map_or_else(
        |error| {
            report(&Err(format!("sh: {error}")));
            ExitCode::from(exit::SYSTEM)
        },
        |()| ExitCode::SUCCESS,
    ))
}

async fn serve(script: &OsStr) -> io::Result<()> {
    let mut parent = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    orphans::adopt();
    let mut shell = spawn_shell(script)?;
    // The helper must survive a signal to the group of `quorlock`. The shell must not inherit this mask.
    let _ =
        (Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | SigSet::from(Signal::SIGQUIT)).thread_block();
    let pipes = shell.stdout.take().zip(shell.stderr.take());
    let (mut out, mut err) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let reading = async { tokio::try_join!(read(&mut out, &mut stdout), read(&mut err, &mut stderr)) };
    // The end of the output does not count, because an agent may keep the pipes open.
    let status = tokio::select! {
        status = shell.wait() => status,
        Err(error) = reading => Err(error),
        _ = parent.read_u8() => Err(io::ErrorKind::TimedOut.into()),
    };
    if let Some(pid) = shell.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
        let mut processes = ProcessTree::of(pid, getpid(), 0);
        // A daemon that has left both the shell and its group stays.
        processes.forget_parent();
        processes.kill();
        let _ = shell.start_kill();
    }
    let output = status.and_then(|status| {
        read_rest(&out, &mut stdout)?;
        read_rest(&err, &mut stderr)?;
        Ok(Output {
            status,
            stdout,
            stderr,
        })
    });
    report(
        &output
            .map_err(|error| error.to_string())
            .and_then(|output| outcome(output, script)),
    );

    let reaping = tokio::task::spawn_blocking(|| while wait(WaitOptions::empty()).is_ok() {});
    // An agent would die of SIGPIPE, or block, if nobody read its output.
    let discarding = async {
        let _ = tokio::join!(discard(out), discard(err));
        pending().await
    };
    tokio::select! {
        _ = reaping => {}
        _ = discard(parent) => {}
        () = discarding => {}
    }
    Ok(())
}

fn spawn_shell(script: &OsStr) -> io::Result<Child> {
    let mut command = Command::new("sh");
    // Without the blank, the shell would take a leading dash for an option, and quote it under another name.
    let script = [OsStr::new(" "), script].join(OsStr::new(""));
    command
        .arg("-c")
        .arg(script)
        .arg(SHELL_NAME)
        .env_remove(SCRIPT_VARIABLE);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // Only the terminal's foreground group can ask for a passphrase.
    let is_in_foreground =
        File::open("/dev/tty").is_ok_and(|tty| rustix::termios::tcgetpgrp(tty) == Ok(getpgrp()));
    if !is_in_foreground {
        command.process_group(0);
    }
    command.spawn()
}

fn report(outcome: &Outcome) {
    // Fails if `quorlock` no longer waits.
    let _ = writeln!(io::stdout(), "{}", serde_json::json!(outcome));
}

/// Reads to the end, and fails as soon as the output is too long. `bytes` is up to date if the future is dropped.
async fn read(pipe: impl AsyncRead + Unpin, bytes: &mut Vec<u8>) -> io::Result<()> {
    pipe.take(MAX_OUTPUT_BYTES + 1).read_to_end(bytes).await?;
    check_length(bytes)
}

/// Reads what a pipe has now. tokio has made the pipe non-blocking, but may not have seen those bytes yet.
fn read_rest(pipe: impl AsFd, bytes: &mut Vec<u8>) -> io::Result<()> {
    let pipe = File::from(pipe.as_fd().try_clone_to_owned()?);
    match pipe.take(MAX_OUTPUT_BYTES + 1).read_to_end(bytes) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => check_length(bytes),
    }
}

fn check_length(output: &[u8]) -> io::Result<()> {
    if output.len() as u64 > MAX_OUTPUT_BYTES {
        return Err(io::Error::other("the output is longer than 1 MB"));
    }
    Ok(())
}

async fn discard(mut pipe: impl AsyncRead + Unpin) {
    let _ = copy(&mut pipe, &mut sink()).await;
}

/// Describes a failed command by its exit status and its stderr. The shell's own messages are left out, because
/// they quote the command, which may be or contain a password.
///
/// A command that prints no password has failed too, because a pipeline has only its last program's status.
fn outcome(output: Output, script: &OsStr) -> Outcome {
    let failure = if output.status.success() {
        let stdout = String::from_utf8(output.stdout).map_err(|_| "the output is not UTF-8")?;
        if stdout.lines().next().is_some_and(|line| !line.is_empty()) {
            return Ok(stdout);
        }
        "no password in the first line of the output".to_owned()
    } else {
        output.status.to_string()
    };
    let stderr = String::from_utf8_lossy(&output.stderr);
    let mut parts = stderr.split(SHELL_NAME);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    // If the command has several lines, a quote may have them too, so the end of the shell's message is unknown.
    if !script.as_encoded_bytes().contains(&b'\n') {
        kept.extend(parts.filter_map(|part| Some(part.split_once('\n')?.1)));
    }
    let of_shell = match output.status.code() {
        _ if !stderr.contains(SHELL_NAME) => "",
        Some(127) => "sh cannot find a program of the command",
        _ => "sh reports an error that quotes the command: run the command with `sh -c` to see it",
    };
    let parts = [&*failure, kept.trim(), of_shell];
    Err(Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": "))
}
