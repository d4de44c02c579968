//! Detects Ctrl-C while the command has the terminal.
//!
//! The terminal sends SIGINT only to its foreground process group. While that is the command's group, Ctrl-C
//! reaches neither this process nor the script that started it, and a command that catches SIGINT leaves no
//! trace of the signal. So a helper process, the detector, joins the command's group with signals blocked.
//! When its stdin is closed, the detector reports through its exit status whether a SIGINT from the terminal
//! is pending.

use std::ffi::OsString;
use std::io::{copy, sink, stdin};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitCode};

use nix::sys::signal::{SigSet, Signal::SIGINT};
use rustix::process::{Pid, Signal, kill_process};

use super::orphans::{self, Awaited};
use super::reaper::this_program;
use super::signals::with_blocked;

/// The hidden command-line argument that makes this executable run as the Ctrl-C detector.
const ROLE: &str = "witness";
/// The exit code with which the detector reports that Ctrl-C was pressed.
const SAW_CTRL_C: u8 = 130;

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
    let _ = copy(&mut stdin(), &mut sink());
    let code = if has_pending_ctrl_c() { SAW_CTRL_C } else { 0 };
    Some(ExitCode::from(code))
}

/// Returns whether a SIGINT is pending that the kernel sent for the terminal, as opposed to a SIGINT from a
/// process such as `timeout -s INT`.
#[cfg(target_os = "linux")]
fn has_pending_ctrl_c() -> bool {
    use nix::sys::signalfd::{SfdFlags, SignalFd};
    let pending =
        SignalFd::with_flags(&SIGINT.into(), SfdFlags::SFD_NONBLOCK).and_then(|fd| fd.read_signal());
    matches!(pending, Ok(Some(signal)) if signal.ssi_code == nix::libc::SI_KERNEL)
}

#[cfg(not(target_os = "linux"))]
fn has_pending_ctrl_c() -> bool {
    false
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
                    this_program(ROLE)?.process_group(group.as_raw_pid()).spawn()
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

    /// Makes the detector exit, and returns whether Ctrl-C was pressed.
    pub(crate) fn end(mut self) -> bool {
        // Resume the detector, in case the command has stopped its whole process group.
        if self.awaited.is_some() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::CONT);
        }
        // `wait` first closes the detector's stdin, which makes the detector exit.
        let status = self.child.wait();
        status.is_ok_and(|status| {
            status.code() == Some(SAW_CTRL_C.into()) || status.signal() == Some(Signal::INT.as_raw())
        })
    }
}
