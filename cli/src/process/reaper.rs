//! The reaper: a watchdog process that stops the user's command if the main `quorlock` process cannot.
//!
//! The reaper runs the same executable. It reads one instruction per line from a pipe whose only writer is
//! the main process, its parent:
//!
//! | line | meaning |
//! |---|---|
//! | `group PGID PARENT_PID` | the process group to watch |
//! | `times TERM KILL` | when to send SIGTERM and SIGKILL, in microseconds of [`clock`]; `-` for no SIGTERM |
//! | `idle` | start an [`IdleProcess`], in place of any earlier one |
//! | `done` | exit without sending signals |
//!
//! If the parent exits for any reason, including `kill -9`, the kernel closes the pipe. The reaper then sends
//! SIGTERM to the command's processes, and SIGKILL after the grace period or just before the lease expires,
//! whichever comes first. If the parent is alive but stalled (stopped or swapped out), the reaper sends the
//! signals at the most recently scheduled times, slightly after the parent should have sent them.
//!
//! Each step scans the command's processes once, and then sends the signal that is due. SIGTERM waits for that scan, because SIGTERM
//! can end a process that is the only link to its children. SIGKILL waits for nothing: see [`ProcessTree::kill`].
//!
//! The reaper must never signal an unrelated process group that reuses the group ID. So the parent dismisses
//! the reaper as soon as it has reaped the command, or the last process that it waits for has exited. If the
//! parent has died, the reaper checks every few milliseconds that the group still exists.
//!
//! The command is unprotected between its start and the first instructions. That takes microseconds, or on a
//! busy machine until the parent is scheduled again.

use std::ffi::OsString;
use std::io::{self, BufRead, Write, stdin, stdout};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::group::ProcessTree;
use super::idle::IdleProcess;
use crate::exit::{self, Failure};

/// How often the reaper checks whether the command's processes have exited, once the main `quorlock` process has died.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest that the reaper sleeps without reading the clock. This bounds how late it stops the command after the machine
/// wakes from suspend.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The hidden command-line argument that makes this executable run as the reaper. It is not a clap subcommand, because
/// completions and manual pages would then list it.
const ROLE: &str = "guard";

/// What the reaper tells its parent, as one byte on its stdout.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
enum Progress {
    Ready,
    /// The reaper is about to send SIGTERM.
    Terminating,
    /// The reaper is about to send SIGSTOP and SIGKILL.
    Killing,
}

/// If `args` starts this executable as the reaper, returns the grace period between SIGTERM and SIGKILL. Otherwise `None`.
pub(crate) fn requested(args: &[OsString]) -> Option<Duration> {
    match args {
        [_, argument, grace] if argument == ROLE => grace.to_str()?.parse().ok().map(Duration::from_millis),
        _ => None,
    }
}

/// Returns a command that runs this executable as a helper process, with `role` as its first argument and a
/// pipe as its stdin.
pub(crate) fn this_program(role: &str) -> io::Result<Command> {
    // `/proc/self/exe` works even if the executable has been replaced or deleted since this process started.
    let own = Path::new("/proc/self/exe");
    let mut command = if own.exists() {
        Command::new(own)
    } else {
        Command::new(std::env::current_exe()?)
    };
    command
        .arg0(format!("quorlock-{role}"))
        .arg(role)
        .env_clear() // the environment may contain passwords
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Ok(command)
}

/// The parent's handle to a running reaper.
#[derive(Debug)]
pub(crate) struct Reaper {
    child: Child,
    /// The reaper's stdin.
    instructions: pipe::Sender,
    /// The reaper's stdout, on which it reports its [`Progress`].
    notifications: pipe::Receiver,
    /// The last [`Progress`] that the reaper has reported.
    progress: AtomicU8,
}

impl Reaper {
    /// Starts the reaper. If this process dies, the reaper sends the command SIGTERM, and SIGKILL at most `grace` later.
    pub(crate) fn start(grace: Duration) -> Result<Reaper, Failure> {
        Reaper::spawn(grace).map_err(start_failure)
    }

    fn spawn(grace: Duration) -> io::Result<Reaper> {
        let mut child = this_program(ROLE)?
            .arg(grace.as_millis().to_string())
            .process_group(0)
            .stdout(Stdio::piped())
            .spawn()?;
        let ends = child.stdin.take().zip(child.stdout.take());
        let (instructions, ready) = ends.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Reaper {
            child,
            instructions: pipe::Sender::from_owned_fd(instructions.into())?,
            notifications: pipe::Receiver::from_owned_fd(ready.into())?,
            progress: AtomicU8::new(Progress::Ready as u8),
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the reaper has started and is reading instructions.
    pub(crate) async fn ready(&mut self) -> Result<(), Failure> {
        self.notifications
            .read_u8()
            .await
            .map(drop)
            .map_err(start_failure)
    }

    /// Sends the reaper the process group that it must stop if this process dies or stalls.
    pub(crate) fn watch(&self, group: Pid) {
        self.send_or_warn(format!(
            "group {} {}\n",
            group.as_raw_nonzero(),
            std::process::id()
        ));
    }

    /// Lets the reaper start an [`IdleProcess`], which lasts until the next call or the reaper's exit.
    pub(super) fn start_idle_child(&self) {
        let _ = self.send("idle\n"); // the other instructions warn of a reaper that has exited
    }

    /// Sets when the reaper sends SIGTERM and SIGKILL to the command, replacing any earlier times. `term` is `None` if SIGTERM
    /// has already been sent.
    pub(crate) fn schedule(&self, term: Option<Instant>, kill: Instant) {
        let term = term.map_or("-".to_owned(), |term| {
            to_shared_clock(term).as_micros().to_string()
        });
        self.send_or_warn(format!("times {term} {}\n", to_shared_clock(kill).as_micros()));
    }

    /// Returns whether the reaper has signalled the command because this process stalled past the scheduled time.
    pub(crate) fn has_acted(&self) -> bool {
        self.has_reached(Progress::Terminating)
    }

    /// Returns whether the reaper has begun to kill the command. The command is stopped meanwhile, and must not be resumed.
    pub(crate) fn is_killing(&self) -> bool {
        self.has_reached(Progress::Killing)
    }

    fn has_reached(&self, progress: Progress) -> bool {
        // Read the pipe directly, because tokio may not have seen its readiness event yet.
        let mut byte = [0];
        while rustix::io::read(&self.notifications, &mut byte) == Ok(1) {
            self.progress.store(byte[0], Relaxed);
        }
        self.progress.load(Relaxed) >= progress as u8
    }

    /// Instructs the reaper to exit without signalling the command.
    pub(crate) fn dismiss(&self) {
        let _ = self.send("done\n"); // fails if the reaper has already exited
    }

    fn send_or_warn(&self, line: String) {
        if let Err(error) = self.send(&line)
            && !self.has_acted()
        {
            tracing::warn!(
                %error,
                "the reaper process exited; if it was killed from outside, the command will survive quorlock being killed"
            );
        }
    }

    /// Sends one instruction to the reaper without blocking. The pipe buffers hundreds of instructions, so it only fills up if
    /// the reaper is stopped or dead.
    fn send(&self, line: &str) -> io::Result<()> {
        self.instructions.try_write(line.as_bytes()).map(drop)
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        self.dismiss();
        // Wait briefly for the reaper to exit, and reap it. If it exits later, init reaps it after this process has exited.
        let deadline = Instant::now() + Duration::from_millis(100);
        while let Ok(None) = self.child.try_wait()
            && Instant::now() < deadline
        {
            thread::sleep(Duration::from_micros(200));
        }
    }
}

fn start_failure(error: io::Error) -> Failure {
    Failure::system("start the reaper process", &error)
}

/// Converts `instant` to a reading of [`clock`]. Unlike an `Instant`, such a reading can be sent to another
/// process.
fn to_shared_clock(instant: Instant) -> Duration {
    let clock_now = clock();
    let now = Instant::now();
    match instant.checked_duration_since(now) {
        Some(ahead) => clock_now + ahead,
        None => clock_now.saturating_sub(now - instant),
    }
}

/// Reads the system clock on which lease deadlines are measured. This clock keeps counting while the machine
/// is suspended.
pub(super) fn clock() -> Duration {
    #[cfg(target_os = "linux")]
    let id = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let id = ClockId::Monotonic;
    time(id)
}

/// Returns the current reading of the given system clock.
pub(crate) fn time(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

/// The state of the reaper, built from the latest instructions of its parent, the main `quorlock` process.
#[derive(Debug, Default)]
struct Watchdog {
    /// The command's processes. `None` until the command has started.
    processes: Option<ProcessTree>,
    /// When to send SIGTERM, as a reading of [`clock`]. `None` if SIGTERM is not scheduled or was already
    /// sent.
    term: Option<Duration>,
    /// When to send SIGKILL, as a reading of [`clock`].
    kill: Option<Duration>,
    /// Whether the parent has exited.
    is_orphaned: bool,
    is_dismissed: bool,
    idle_child: Option<IdleProcess>,
}

/// What the reaper reads from its stdin.
enum Input {
    Line(String),
    /// End of file: the parent has exited.
    Closed,
}

/// The main function of the reaper. Returns when the reaper is instructed to exit or has stopped the command.
pub(crate) fn run(grace: Duration) -> ExitCode {
    // Change the process name, so that `pkill quorlock` does not also kill the reaper, which must then stop the user's command.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(c"lock-guard");
    // Block all signals: the reaper must survive a signal sent to every process of a service, such as systemd's SIGTERM.
    let _ = nix::sys::signal::SigSet::all().thread_block();
    let (sender, instructions) = channel();
    // `sender` outlives the reader, so that waiting for an instruction still takes its time after the parent's exit.
    let readers_sender = sender.clone();
    let reader = thread::Builder::new().spawn(move || read_stdin(&readers_sender));
    if reader.is_err() || notify_parent(Progress::Ready).is_err() {
        return ExitCode::from(exit::SYSTEM);
    }
    Watchdog::default().run(&instructions, grace);
    ExitCode::SUCCESS
}

/// Forwards the parent's instructions to a channel, so that the main thread can wait for them with a timeout.
fn read_stdin(sender: &Sender<Input>) {
    for line in stdin().lock().lines() {
        let Ok(line) = line else { break };
        let _ = sender.send(Input::Line(line));
    }
    let _ = sender.send(Input::Closed);
}

/// Reports `progress` to the parent. Fails if the parent has exited.
fn notify_parent(progress: Progress) -> io::Result<()> {
    let mut out = stdout().lock();
    out.write_all(&[progress as u8])?;
    out.flush()
}

/// Returns whether `time` is set, and has come.
fn is_due(time: Option<Duration>) -> bool {
    time.is_some_and(|time| time <= clock())
}

impl Watchdog {
    /// Applies the parent's instructions, and sends SIGTERM and SIGKILL when they are due.
    fn run(&mut self, instructions: &Receiver<Input>, grace: Duration) {
        let mut next = None;
        loop {
            let first = next
                .take()
                .or_else(|| instructions.recv_timeout(self.time_to_next_step()).ok());
            for input in first.into_iter().chain(instructions.try_iter()) {
                self.apply(input);
            }
            if self.is_dismissed {
                return;
            }
            let Some(processes) = &mut self.processes else {
                if self.is_orphaned {
                    return; // no command was started
                }
                continue;
            };
            let kill = self.kill;
            let has_time = || !is_due(kill);
            // Scan also while the parent lives. If the parent is killed, the orphans that it adopted are reparented, and can then
            // only be found by their remembered pids.
            if !processes.is_running(&has_time) && self.is_orphaned {
                return;
            }
            // The lease may have been renewed during a long scan.
            next = instructions.try_recv().ok();
            if next.is_some() {
                continue;
            }
            if is_due(self.kill) {
                let _ = notify_parent(Progress::Killing);
                processes.kill();
                return;
            }
            if is_due(self.term) {
                self.term = None;
                let _ = notify_parent(Progress::Terminating);
                processes.signal_known(Signal::TERM, &has_time);
                processes.signal_known(Signal::CONT, &has_time);
            }
            if self.is_orphaned {
                let end_of_grace = clock() + grace;
                self.kill = Some(self.kill.map_or(end_of_grace, |kill| kill.min(end_of_grace)));
            }
        }
    }

    /// Returns how long to wait for an instruction before checking the clock and the processes again.
    fn time_to_next_step(&self) -> Duration {
        let Some(due) = [self.term, self.kill].into_iter().flatten().min() else {
            return Duration::MAX;
        };
        // A timeout does not count the time that the machine is suspended, so wake up regularly to read the clock.
        let interval = if self.is_orphaned {
            POLL_INTERVAL
        } else {
            CLOCK_CHECK_INTERVAL
        };
        due.saturating_sub(clock()).min(interval)
    }

    /// Applies one instruction from the parent. Unknown instructions are ignored.
    fn apply(&mut self, input: Input) {
        let Input::Line(line) = input else {
            self.is_orphaned = true;
            if let Some(processes) = &mut self.processes {
                processes.forget_parent();
            }
            // SIGTERM is due now, unless it was already sent and only SIGKILL is still scheduled.
            if self.term.is_some() || self.kill.is_none() {
                self.term = Some(clock());
            }
            return;
        };
        let mut fields = line.split_whitespace();
        match fields.next() {
            Some("done") => self.is_dismissed = true,
            Some("idle") => {
                self.idle_child = None; // the parent expects at most one child
                self.idle_child = IdleProcess::start();
            }
            Some("group") => {
                let group = parse_pid(fields.next());
                let parent = parse_pid(fields.next());
                self.processes = group
                    .zip(parent)
                    .map(|(group, parent)| ProcessTree::of(group, parent, std::process::id()));
            }
            Some("times") => {
                self.term = parse_micros(fields.next());
                self.kill = parse_micros(fields.next());
            }
            _ => {}
        }
    }
}

fn parse_pid(field: Option<&str>) -> Option<Pid> {
    Pid::from_raw(field?.parse().ok()?)
}

pub(super) fn parse_micros(field: Option<&str>) -> Option<Duration> {
    field?.parse().ok().map(Duration::from_micros)
}
