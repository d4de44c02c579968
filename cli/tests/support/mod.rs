//! Runs the tool and examines its effects.

mod connect_timeout;
pub(crate) mod ports;
pub(crate) mod schema;
pub(crate) mod terminal;

use std::ffi::OsStr;
use std::future::Future;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, SystemTime};

use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

pub(crate) use common::alive;
use common::keys;
pub(crate) use common::program::{isolate, program};
pub(crate) use connect_timeout::keep_default_connect_timeout;
use schema::Printed;

/// How long to wait for what must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Lets bash wait for a line, or for a signal that it traps.
///
/// A plain `read` misses a signal that comes just before it, and a `read` with a timeout drops a line that comes just as the time
/// ends. `read -t 0` only looks for input.
pub(crate) const WAIT_FOR_A_LINE: &str = "until read -t 0; do sleep 0.02; done; read -r _";

/// Makes `run` connect to every node before it acquires, however slow the machine is. A long grace alone is not enough, because
/// the connect timeout ends the grace.
pub(crate) const AWAIT_ALL_NODES: &str = "--connect-grace=1m --connect-timeout=1m";

/// Returns the tool as a command. If the test fails, the tool is killed and ends its command.
pub(crate) fn quorlock(urls: &[String]) -> Command {
    let mut command = program(env!("CARGO_BIN_EXE_quorlock"), urls);
    connect_timeout::lengthen(&mut command);
    command
}

pub(crate) fn with(urls: &[String], arguments: &[&str]) -> Command {
    let mut command = quorlock(urls);
    command.args(arguments);
    command
}

/// Returns a program that finds the tool on its `PATH`.
pub(crate) fn with_tool_on_path(name: impl AsRef<OsStr>, urls: &[String]) -> Command {
    let mut command = program(name, urls);
    command.env("PATH", path_with_tool());
    connect_timeout::lengthen(&mut command);
    command
}

/// Returns a `PATH` that begins with the tool's folder.
pub(crate) fn path_with_tool() -> String {
    let folder = Path::new(env!("CARGO_BIN_EXE_quorlock")).parent().unwrap();
    format!("{}:{}", folder.display(), std::env::var("PATH").unwrap())
}

pub(crate) fn is_on_path(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap();
    std::env::split_paths(&path).any(|folder| folder.join(name).exists())
}

/// Lets a script call `valkey-cli` if this machine has no `redis-cli`.
pub(crate) fn with_installed_cli(script: &str) -> String {
    if is_on_path("redis-cli") {
        script.to_owned()
    } else {
        script.replace("redis-cli", "valkey-cli")
    }
}

/// Returns `unshare`, which needs a user namespace unless root runs it.
pub(crate) fn unshare(urls: &[String]) -> Command {
    let mut command = program("unshare", urls);
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command
}

pub(crate) async fn finish(mut command: Command) -> Output {
    command.stdin(Stdio::null());
    let output = timeout(PATIENCE, command.output())
        .await
        .expect("the tool did not end in time")
        .unwrap();
    if let Some(printed) = Printed::by(&command) {
        text(&output.stdout)
            .lines()
            .for_each(|line| printed.check_stdout(line));
        text(&output.stderr)
            .lines()
            .for_each(|line| printed.check_stderr(line));
    }
    output
}

/// Runs the tool. Returns its exit code, and standard output followed by standard error.
pub(crate) async fn outcome(urls: &[String], arguments: &[&str]) -> (i32, String) {
    outcome_of(with(urls, arguments)).await
}

async fn outcome_of(command: Command) -> (i32, String) {
    let output = finish(command).await;
    (
        output.status.code().unwrap(),
        text(&output.stdout) + &text(&output.stderr),
    )
}

/// As [`outcome`], for arguments that blanks separate.
pub(crate) async fn tool(urls: &[String], line: &str) -> (i32, String) {
    outcome_of(with_line(urls, line)).await
}

fn with_line(urls: &[String], line: &str) -> Command {
    let words = line.split(' ').filter(|word| !word.is_empty());
    with(urls, &Vec::from_iter(words))
}

/// As [`tool`], and checks the exit code. A command that must find no quorum keeps the default connect timeout.
pub(crate) async fn ends(urls: &[String], line: &str, code: i32) -> String {
    let mut command = with_line(urls, line);
    if code == 69 {
        command.env_remove(connect_timeout::VARIABLE);
    }
    let (ended, said) = outcome_of(command).await;
    assert_eq!(ended, code, "{line}: {said}");
    said
}

/// Returns the document that a successful command prints.
pub(crate) async fn json(urls: &[String], arguments: &[&str]) -> Value {
    let output = finish(with(urls, &[&["--json"], arguments].concat())).await;
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(0), "{out}{err}");
    serde_json::from_str(&out).unwrap_or_else(|_| panic!("no JSON: {out}{err}"))
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) struct Running {
    pub(crate) child: Child,
    out: Lines<BufReader<ChildStdout>>,
    err: Lines<BufReader<ChildStderr>>,
    /// `None`: text.
    printed: Option<Printed>,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Running {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let out = BufReader::new(child.stdout.take().unwrap()).lines();
        let err = BufReader::new(child.stderr.take().unwrap()).lines();
        Running {
            child,
            out,
            err,
            printed: Printed::by(&command),
        }
    }

    /// Returns the next line of standard output, or `None` at its end.
    pub(crate) async fn out(&mut self) -> Option<String> {
        let line = next(&mut self.out).await?;
        if let Some(printed) = &self.printed {
            printed.check_stdout(&line);
        }
        Some(line)
    }

    async fn err(&mut self) -> Option<String> {
        let line = next(&mut self.err).await?;
        if let Some(printed) = &self.printed {
            printed.check_stderr(&line);
        }
        Some(line)
    }

    pub(crate) async fn line(&mut self) -> String {
        match self.out().await {
            Some(line) => line,
            None => panic!(
                "the output ended before the expected line; the next message: {:?}",
                self.err().await
            ),
        }
    }

    /// Returns the next line of standard error.
    pub(crate) async fn said(&mut self) -> String {
        self.err().await.expect("the tool said nothing more")
    }

    /// Returns the next event of this name.
    pub(crate) async fn event(&mut self, name: &str) -> serde_json::Value {
        let mut others = Vec::new();
        while let Some(line) = self.err().await {
            let event: serde_json::Value =
                serde_json::from_str(&line).unwrap_or_else(|_| panic!("no JSON: {line}"));
            if event["event"] == name {
                return event;
            }
            others.push(line);
        }
        panic!("no event {name:?}, but {others:#?}");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    }

    pub(crate) async fn send_line(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    pub(crate) fn close_input(&mut self) {
        drop(self.child.stdin.take());
    }

    pub(crate) async fn rest(&mut self) -> String {
        let mut rest = String::new();
        while let Some(line) = self.out().await {
            rest.push_str(&line);
            rest.push('\n');
        }
        rest
    }

    /// Returns the exit code (128+n after signal n) and the rest of standard error.
    pub(crate) async fn end(mut self) -> (Option<i32>, String) {
        let mut rest = String::new();
        while let Some(line) = self.err().await {
            rest.push_str(&line);
            rest.push('\n');
        }
        let status = timeout(PATIENCE, self.child.wait())
            .await
            .expect("the tool did not end in time")
            .unwrap();
        let by_signal = status.signal().map(|number| 128 + number);
        (status.code().or(by_signal), rest)
    }
}

async fn next<R: AsyncRead + Unpin>(lines: &mut Lines<BufReader<R>>) -> Option<String> {
    timeout(PATIENCE, lines.next_line())
        .await
        .expect("neither a line nor the end of the output came in time")
        .unwrap()
}

/// Holds `resource` until the input is closed.
pub(crate) async fn holder(urls: &[String], resource: &str) -> Running {
    let mut run = with(urls, &["run", resource, "--", "sh", "-c", "echo held; cat"]);
    run.env("QUORLOCK_CONNECT_TIMEOUT", "1m");
    let mut holder = Running::start(run);
    assert_eq!(holder.line().await, "held");
    holder
}

/// A process group, killed when dropped. A quorlock in it then ends its command.
pub(crate) struct Group(pub(crate) Pid);

impl Drop for Group {
    fn drop(&mut self) {
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

pub(crate) async fn eventually<F: Future<Output = bool>>(what: &str, is: impl FnMut() -> F) {
    common::within(PATIENCE, what, is).await;
}

pub(crate) async fn on_all(testbed: &Testbed, command: &[&str]) {
    for node in testbed.nodes() {
        common::tell(node, command).await;
    }
}

/// Waits until every node has the lock's key. A holder starts its work as soon as a quorum has the key.
pub(crate) async fn spread(testbed: &Testbed, resource: &str) {
    let key = format!("quorlock:{resource}");
    for node in testbed.nodes() {
        eventually("the node has the lock's key", async || {
            common::tell(node, &["EXISTS", &key]).await.as_int() == Some(1)
        })
        .await;
    }
}

/// Waits until no node has a lock: deletions may be late.
pub(crate) async fn free(testbed: &Testbed) {
    for node in testbed.nodes() {
        eventually("nothing is left on the nodes", async || keys(node).await == 0).await;
    }
}

pub(crate) fn marked(mark: &str) -> Vec<String> {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    processes
        .filter(|process| {
            let environment = std::fs::read(process.path().join("environ")).unwrap_or_default();
            environment
                .split(|&byte| byte == 0)
                .any(|variable| variable == mark.as_bytes())
        })
        .map(|process| process.file_name().to_string_lossy().into_owned())
        .collect()
}

/// Returns the numbers written to a file so far, one a line.
pub(crate) fn numbers(file: &Path) -> Vec<u128> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n')?.parse().ok())
        .collect()
}

pub(crate) async fn at_least(count: usize, file: &Path) -> Vec<u128> {
    eventually("the file has enough numbers", || async {
        numbers(file).len() >= count
    })
    .await;
    numbers(file)
}

pub(crate) fn nanos(time: &serde_json::Value) -> u128 {
    let time = humantime::parse_rfc3339(time.as_str().unwrap()).unwrap();
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos()
}
