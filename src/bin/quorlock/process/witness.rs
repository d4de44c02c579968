//! The witness: a process in the command's group that notices Ctrl-C.
//!
//! While the command has the terminal, Ctrl-C reaches neither this process nor the script around it. If the command catches the
//! signal, only the witness shows that it came.

use std::ffi::OsString;
use std::io::{copy, sink, stdin};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitCode};

use nix::sys::signal::{SigSet, Signal::SIGINT};
use rustix::process::{Pid, Signal, kill_process};

use super::orphans::{self, Awaited};
use super::reaper::this_program;
use super::signals::with_blocked;

/// Makes this program a witness.
const ARGUMENT: &str = "witness";
/// Its exit code after Ctrl-C.
const SAW_CTRL_C: u8 = 130;

/// Runs the witness if this process is to be one, until its input ends.
pub(crate) fn run_if_requested(words: &[OsString]) -> Option<ExitCode> {
    matches!(words, [_, argument] if argument == ARGUMENT).then(|| {
        let mut blocked = SigSet::all();
        // Outside Linux, the sender is unknown, and the witness dies of any INT.
        if !cfg!(target_os = "linux") {
            blocked.remove(SIGINT);
        }
        let _ = blocked.thread_set_mask();
        let _ = copy(&mut stdin(), &mut sink());
        ExitCode::from(if is_interrupt_from_terminal() {
            SAW_CTRL_C
        } else {
            0
        })
    })
}

/// Returns whether a pending INT is from the kernel, not from a process such as `timeout -s INT`.
#[cfg(target_os = "linux")]
fn is_interrupt_from_terminal() -> bool {
    use nix::sys::signalfd::{SfdFlags, SignalFd};
    let pending =
        SignalFd::with_flags(&SIGINT.into(), SfdFlags::SFD_NONBLOCK).and_then(|fd| fd.read_signal());
    matches!(pending, Ok(Some(signal)) if signal.ssi_code == nix::libc::SI_KERNEL)
}

#[cfg(not(target_os = "linux"))]
fn is_interrupt_from_terminal() -> bool {
    false
}

/// A witness, as its parent process sees it.
#[derive(Debug)]
pub(crate) struct Witness {
    child: Child,
    /// `None` once it is reaped.
    awaited: Option<Awaited>,
}

impl Witness {
    /// Returns `None` if the system refuses: the command runs all the same.
    pub(crate) fn start(group: Pid) -> Option<Witness> {
        let start = || this_program(ARGUMENT)?.process_group(group.as_raw_pid()).spawn();
        // It inherits the mask. A command that reads the terminal at once gets its whole group stopped, and `spawn` would then
        // never return.
        let start = || with_blocked(SigSet::all(), start);
        let (child, awaited) = orphans::spawn(start, |child| Some(child.id())).ok()?;
        Some(Witness {
            child,
            awaited: Some(awaited),
        })
    }

    /// Reaps the witness if it has ended, so that it does not keep orphans from being reaped.
    pub(crate) fn reap(&mut self) {
        self.awaited
            .take_if(|_| matches!(self.child.try_wait(), Ok(Some(_))));
    }

    /// Ends the witness. Returns whether Ctrl-C has come.
    pub(crate) fn end(mut self) -> bool {
        // The command may have stopped its whole group.
        if self.awaited.is_some() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::CONT);
        }
        // `wait` closes the input first.
        let status = self.child.wait();
        status.is_ok_and(|status| {
            status.code() == Some(SAW_CTRL_C.into()) || status.signal() == Some(Signal::INT.as_raw())
        })
    }
}
