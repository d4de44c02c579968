//! The witness: a process in the command's group that dies of Ctrl-C.
//!
//! While the command has the terminal, Ctrl-C reaches neither this process nor the script around it. If the command catches the
//! signal, only the witness's death shows that it came.

use std::ffi::OsString;
use std::io::{copy, sink, stdin};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitCode};

use nix::sys::signal::{SigSet, Signal::SIGINT};
use rustix::process::{Pid, Signal};

use crate::guard::this_program;
use crate::orphans::{self, Awaited};

/// Makes this program a witness.
const ARGUMENT: &str = "witness";

/// Runs the witness if this process is to be one, until its parent has ended.
pub(crate) fn run_if_requested(words: &[OsString]) -> Option<ExitCode> {
    matches!(words, [_, argument] if argument == ARGUMENT).then(|| {
        let mut others = SigSet::all();
        others.remove(SIGINT);
        let _ = others.thread_set_mask();
        let _ = copy(&mut stdin(), &mut sink());
        ExitCode::SUCCESS
    })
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

    /// Ends the witness. Returns whether Ctrl-C had done so.
    pub(crate) fn end(mut self) -> bool {
        let _ = self.child.kill(); // fails only if it has ended
        let status = self.child.wait();
        status.is_ok_and(|status| status.signal() == Some(Signal::INT.as_raw()))
    }
}
