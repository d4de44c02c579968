//! Adopts and reaps orphans: descendants of the command whose own parent has exited.
//!
//! On Linux this process becomes a child subreaper, so orphans are reparented to it instead of to init. It
//! must then reap them without consuming the exit status of a child that other code is waiting for.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The pids of children whose exit status other code will collect. [`reap`] must not reap these children.
static AWAITED: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// A guard that keeps [`reap`] from reaping one child, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct Awaited(i32);

impl Drop for Awaited {
    fn drop(&mut self) {
        awaited().remove(&self.0);
    }
}

/// Spawns a child with `start`, and protects its exit status from [`reap`]. `pid` returns the child's pid, or
/// `None` if the child has already been reaped.
pub(crate) fn spawn<C, E>(
    start: impl FnOnce() -> Result<C, E>,
    pid: impl FnOnce(&C) -> Option<u32>,
) -> Result<(C, Awaited), E> {
    // Lock before spawning, so that `reap` cannot reap the child before its pid is registered.
    let mut awaited = awaited();
    let child = start()?;
    let pid = pid(&child)
        .and_then(|pid| i32::try_from(pid).ok())
        .unwrap_or_default();
    awaited.insert(pid);
    Ok((child, Awaited(pid)))
}

/// Makes this process a child subreaper, so that orphaned descendants are reparented to it and can still be
/// found. Does nothing outside Linux.
pub(crate) fn adopt() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Reaps orphans that have exited. Stops at the first zombie that is protected by an [`Awaited`] guard,
/// because `waitid` would return that zombie again and again.
#[cfg(target_os = "linux")]
pub(crate) fn reap() {
    use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
    use rustix::process::{child_subreaper, getpid};

    let is_subreaper = getpid().is_init() || child_subreaper().is_ok_and(|pid| pid.is_some());
    if !is_subreaper {
        return;
    }
    let awaited = awaited();
    let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    while let Some(pid) = waitid(Id::All, peek).ok().and_then(|status| status.pid())
        && !awaited.contains(&pid.as_raw())
    {
        let _ = waitpid(pid, Some(WaitPidFlag::WNOHANG)); // does not block, because the process has exited
    }
}

/// Does nothing: outside Linux, orphans are reparented to init, which reaps them.
#[cfg(not(target_os = "linux"))]
pub(crate) fn reap() {}

fn awaited() -> MutexGuard<'static, BTreeSet<i32>> {
    AWAITED.lock().unwrap_or_else(PoisonError::into_inner)
}
