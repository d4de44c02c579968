//! Reapers: small shell processes that kill a testbed's servers and remove its directory, even if this process
//! crashes.
//!
//! A reaper reads a pipe whose only writer is this process. If this process exits for any reason (return,
//! panic, `kill -9`), the kernel closes the pipe. The reaper then reads end of file and cleans up.
//!
//! The scripts follow these rules:
//! * A reaper and its server share a process group of their own. Ctrl-C on the terminal does not reach that
//!   group, and killing the group also kills any process that the server forked.
//! * A reaper ignores signals that would terminate it before it has cleaned up. That includes SIGHUP, which
//!   the kernel sends to the group if this process dies while a process of the group is stopped.
//! * A reaper signals only its own child, the server. The server's pid can be reused once it is reaped, which
//!   dash does only on `wait` but bash does immediately. So before each signal, the shell function `mine`
//!   checks in `/proc`, where available, that the pid's parent is the reaper.
//! * The server does not inherit the reaper's pipes, so a stopped server cannot keep them open.

use std::{
    ffi::OsStr,
    io::{self, BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::polling;

const LOG_TARGET: &str = module_path!();

/// Starts the server and prints its pid. Then sends the server each signal named on stdin, and kills the
/// server when stdin is closed.
const SERVER_SCRIPT: &str = r#"
trap '' HUP INT QUIT TERM PIPE
"$@" </dev/null >&2 &
pid=$!
exec 2>/dev/null
mine() {
    [ -r "/proc/$pid/status" ] || return 0
    while read -r key value; do
        if [ "$key" = PPid: ]; then [ "$value" = "$$" ]; return; fi
    done <"/proc/$pid/status"
}
echo "$pid"
while read -r signal; do
    if mine && kill -s "$signal" "$pid"; then echo done; else echo gone; fi
done
mine && kill -s KILL "$pid"
wait "$pid"
kill -s KILL 0
"#;

/// Removes a directory when stdin is closed. Retries, because servers that are being killed may still write to
/// the directory.
const FOLDER_SCRIPT: &str = r#"
trap '' HUP INT QUIT TERM PIPE
read -r _
for _ in 1 2 3 4 5 6 7 8 9 10; do
    rm -rf -- "$1" 2>/dev/null && exit 0
    sleep 0.1
done
exit 1
"#;

/// How long a reaper may take to exit before its whole process group is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A shell process that cleans up even if this process crashes. Dropping this value makes that process kill its server or remove
/// its directory, and blocks until that is done.
#[derive(Debug)]
pub(crate) struct Reaper {
    child: Child,
    /// The reaper's stdin. Closing this pipe starts the cleanup.
    lifeline: Option<ChildStdin>,
    /// The reaper's stdout. `None` once [`Reaper::finish`] has run.
    replies: Option<BufReader<ChildStdout>>,
}

impl Reaper {
    /// Starts `server` with `arguments` in the directory `cwd`, as the child of a reaper. Returns the reaper, the server's pid, and
    /// a pipe with the server's output. That pipe closes when the server and all its forks have exited. Blocks until the reaper
    /// has forked the server.
    pub(crate) fn server(
        server: &Path,
        arguments: &[impl AsRef<OsStr>],
        cwd: &Path,
    ) -> io::Result<(Reaper, u32, ChildStderr)> {
        let mut command = shell(SERVER_SCRIPT);
        command
            .arg(server)
            .args(arguments)
            .current_dir(cwd)
            .stderr(Stdio::piped());
        let mut reaper = Reaper::spawn(command)?;
        let output = reaper.child.stderr.take().ok_or_else(reaper_exited)?;
        let pid = reaper.read_reply()?.parse().map_err(|_| reaper_exited())?;
        Ok((reaper, pid, output))
    }

    /// Starts a reaper that removes `folder` when the returned value is dropped or this process dies.
    pub(crate) fn folder(folder: &Path) -> io::Result<Reaper> {
        let mut command = shell(FOLDER_SCRIPT);
        command.arg(folder).stderr(Stdio::null());
        Reaper::spawn(command)
    }

    fn spawn(mut command: Command) -> io::Result<Reaper> {
        let mut child = command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let lifeline = child.stdin.take();
        let replies = child.stdout.take().map(BufReader::new);
        Ok(Reaper {
            child,
            lifeline,
            replies,
        })
    }

    /// Sends a signal (`STOP`, `CONT`) to the server. Returns `false` if the server has exited.
    pub(crate) fn signal(&mut self, signal: &str) -> io::Result<bool> {
        let lifeline = self.lifeline.as_mut().ok_or_else(reaper_exited)?;
        lifeline.write_all(format!("{signal}\n").as_bytes())?;
        Ok(self.read_reply()? == "done")
    }

    fn read_reply(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.replies
            .as_mut()
            .ok_or_else(reaper_exited)?
            .read_line(&mut line)?;
        if line.is_empty() {
            Err(reaper_exited())
        } else {
            Ok(line.trim_end().to_owned())
        }
    }

    /// Closes the reaper's stdin, which makes it kill its server or remove its directory. Returns without waiting.
    pub(crate) fn release(&mut self) {
        self.lifeline = None;
    }

    /// Kills the server or removes the directory, and waits for the reaper to exit. Usually blocks for milliseconds, and at most for
    /// about two seconds.
    pub(crate) fn end(mut self) -> io::Result<()> {
        self.finish()
    }

    fn finish(&mut self) -> io::Result<()> {
        self.release();
        if self.replies.take().is_none() {
            return Ok(()); // `end` has already run, and this call comes from `drop`
        }
        let pid = Pid::from_child(&self.child);
        let began = Instant::now();
        // Poll without reaping. Until `wait` below reaps the reaper, its pid and process group ID cannot be reused, so killing
        // the group is safe.
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while waitid(WaitId::Pid(pid), peek)?.is_none() && began.elapsed() < EXIT_TIMEOUT {
            thread::sleep(polling::pause(began.elapsed()));
        }
        match kill_process_group(pid, Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH | rustix::io::Errno::PERM) => {} // macOS returns EPERM if only zombies are left
            Err(error) => return Err(error.into()),
        }
        self.child.wait().map(drop)
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        if let Err(error) = self.finish() {
            tracing::warn!(target: LOG_TARGET, %error, "a testbed process could not be ended properly");
        }
    }
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(script).arg("quorlock-testbed");
    command
}

fn reaper_exited() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the reaper process has ended")
}
