//! A process that does nothing and blocks all signals, so that `/proc` shows which signals it has got.
//!
//! It is `cat`, so that `pidof quorlock` does not find it. If its parent is killed, it exits at the end of its
//! stdin.
//!
//! It stays in its parent's process group. In another group, it would keep that group from being orphaned.
//! Ctrl-Z could then suspend a group that no shell can resume, and at the process's exit the kernel would send
//! SIGHUP to the whole group if any member is stopped.

use std::process::{Child, Command, Stdio};

use nix::sys::signal::SigSet;

use super::procfs::{Process, ProcessId};
use super::signals::with_blocked;

/// The parent's handle to an idle process, which ends when the handle is dropped.
#[derive(Debug)]
pub(super) struct IdleProcess {
    child: Child,
    id: Option<ProcessId>,
}

impl IdleProcess {
    /// Returns `None` if the system has no `cat`. Needs a usable `/proc`.
    pub(super) fn start() -> Option<IdleProcess> {
        let mut cat = Command::new("cat");
        cat.env_clear() // the environment may contain passwords
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = with_blocked(SigSet::all(), || cat.spawn()).ok()?;
        let id = Process::read(child.id().cast_signed()).map(|process| process.id());
        Some(IdleProcess { child, id })
    }

    /// Returns `None` if the process was killed, and has been reaped among the orphans.
    pub(super) fn pid(&self) -> Option<i32> {
        Process::find(self.id?).map(|process| process.pid)
    }
}

impl Drop for IdleProcess {
    fn drop(&mut self) {
        if self.pid().is_some() {
            let _ = self.child.kill().and_then(|()| self.child.wait());
        }
    }
}
