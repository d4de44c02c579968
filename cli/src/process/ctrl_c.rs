//! Detects Ctrl-C while the command has the terminal.
//!
//! The terminal sends SIGINT only to its foreground process group. While that is the command's group, Ctrl-C
//! reaches neither this process nor the script that started it, and a command that catches SIGINT leaves no
//! trace of the signal. So a helper process, the detector, joins the command's group with signals blocked.
//! When its stdin is closed, the detector prints when the terminal last sent SIGINT, if it has.

use std::ffi::OsString;
use std::io::{Write, copy, sink, stdin, stdout};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitCode, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal::SIGINT};
use rustix::process::{Pid, Signal, kill_process};

use super::orphans::{self, Awaited};
use super::reaper::{clock, parse_micros, this_program};
use super::signals::with_blocked;

/// The hidden command-line argument that makes this executable run as the Ctrl-C detector.
const ROLE: &str = "witness";

/// If `args` selects the detector role, runs the detector until its stdin is closed and returns its exit
/// code. Returns `None` for any other command line.
pub(crate) fn run_if_requested(args: &[OsString]) -> Option<ExitCode> {
    if !matches!(args, [_, argument] if argument == ROLE) {
        return None;
    }
    let mut blocked = SigSet::all();
    // Without Linux's `signalfd`, the sender of a pending signal cannot be read. So leave SIGINT unblocked:
    // any SIGINT then kills the detector, and the parent takes that as Ctrl-C.
    if !cfg!(target_os = "linux") {
        blocked.remove(SIGINT);
    }
    let _ = blocked.thread_set_mask();
    let pressed_at = last_ctrl_c();
    // The detector lasts until its input ends, even if it cannot read signals.
    let _ = copy(&mut stdin(), &mut sink());
    if let Some(time) = pressed_at {
        let _ = writeln!(stdout(), "{}", time.as_micros());
    }
    Some(ExitCode::SUCCESS)
}

/// Waits until stdin is closed. Returns when the kernel last sent SIGINT for the terminal, as opposed to a
/// SIGINT from a process such as `timeout -s INT`.
#[cfg(target_os = "linux")]
fn last_ctrl_c() -> Option<Duration> {
    use nix::sys::signalfd::{SfdFlags, SignalFd};
    use rustix::event::{PollFd, PollFlags, poll};
    use rustix::io::retry_on_intr;

    let interrupts = SignalFd::with_flags(&SIGINT.into(), SfdFlags::SFD_NONBLOCK).ok()?;
    let input = stdin();
    let mut pressed_at = None;
    loop {
        let mut sources = [
            PollFd::new(&input, PollFlags::IN),
            PollFd::new(&interrupts, PollFlags::IN),
        ];
        let result = retry_on_intr(|| poll(&mut sources, None));
        if matches!(interrupts.read_signal(), Ok(Some(signal)) if signal.ssi_code == nix::libc::SI_KERNEL) {
            pressed_at = Some(clock());
        }
        if result.is_err() || !sources[0].revents().is_empty() {
            return pressed_at;
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn last_ctrl_c() -> Option<Duration> {
    None
}

/// The parent's handle to a running detector: a helper process in the command's process group that notices Ctrl-C.
#[derive(Debug)]
pub(crate) struct CtrlCDetector {
    child: Child,
    /// Keeps [`orphans::reap`] from taking the detector's exit status. `None` once the detector has been
    /// reaped.
    awaited: Option<Awaited>,
}

impl CtrlCDetector {
    /// Starts the helper process that notices Ctrl-C, in process group `group`. Returns `None` if spawning fails; the command
    /// then runs without Ctrl-C detection.
    pub(crate) fn start(group: Pid) -> Option<CtrlCDetector> {
        // Spawn with all signals blocked, so that the child inherits that mask. If the command reads the terminal
        // right away, SIGTTIN stops its whole group. A child that is stopped before `exec` would make `spawn` hang.
        let (child, awaited) = orphans::spawn(
            || {
                with_blocked(SigSet::all(), || {
                    this_program(ROLE)?
                        .process_group(group.as_raw_pid())
                        .stdout(Stdio::piped())
                        .spawn()
                })
            },
            |child| Some(child.id()),
        )
        .ok()?;
        Some(CtrlCDetector {
            child,
            awaited: Some(awaited),
        })
    }

    /// Reaps the detector if it has exited. As a zombie, it would keep [`orphans::reap`] from reaching other
    /// zombies.
    pub(crate) fn reap(&mut self) {
        if self.awaited.is_some() && matches!(self.child.try_wait(), Ok(Some(_))) {
            self.awaited = None;
        }
    }

    /// Makes the detector exit, and returns when Ctrl-C was last pressed, as a reading of [`clock`]. Outside
    /// Linux that time is not known, and counts as now.
    pub(crate) fn end(self) -> Option<Duration> {
        // Resume the detector, in case the command has stopped its whole process group.
        if self.awaited.is_some() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::CONT);
        }
        // This call first closes the detector's stdin, which makes the detector exit.
        let output = self.child.wait_with_output().ok()?;
        if output.status.signal() == Some(Signal::INT.as_raw()) {
            return Some(clock());
        }
        parse_micros(str::from_utf8(&output.stdout).ok().map(str::trim))
    }
}
