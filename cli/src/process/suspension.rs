//! Handles Ctrl-Z (SIGTSTP) so that the shell sees this process stopped by SIGTSTP, with status 148.
//!
//! The shell sees that status only if the signal's default action runs, and installing a handler would
//! replace the default action. On Linux, SIGTSTP is therefore blocked in all threads and read from a
//! `signalfd`. Other systems have no `signalfd`, so they use a handler and stop the process with SIGTTOU
//! instead.

use std::io;
use std::task::{Context, Poll};

use rustix::process::{Signal, kill_current_process_group};

#[cfg(not(target_os = "linux"))]
pub(crate) use with_handler::Suspension;
#[cfg(target_os = "linux")]
pub(crate) use with_signalfd::Suspension;

/// Blocks SIGTSTP (Ctrl-Z) on Linux. Call this before starting other threads, so that they inherit the signal
/// mask.
pub(crate) fn block() {
    let _ = Suspension::blocked_signals().thread_block();
}

/// Suspends this process group, and returns when the group is resumed. Returns immediately if the group is
/// orphaned: the kernel discards the stop signal when no shell could resume the group.
pub(crate) fn suspend() {
    let _ = kill_current_process_group(Suspension::STOP_SIGNAL);
    let _ = Suspension::blocked_signals().thread_unblock(); // on Linux, the pending signal stops this process here
    block();
}

#[cfg(target_os = "linux")]
mod with_signalfd {
    use std::io::ErrorKind;
    use std::os::fd::AsFd;
    use std::task::ready;

    use nix::sys::signal::SigSet;
    use nix::sys::signalfd::{SfdFlags, SignalFd};
    use tokio::net::unix::pipe;

    use super::*;

    /// The size of `signalfd_siginfo`, which a `signalfd` yields for each signal.
    const SIGINFO_SIZE: usize = 128;

    /// A stream of the SIGTSTP (Ctrl-Z) signals sent to this process.
    #[derive(Debug)]
    pub(crate) struct Suspension(pipe::Receiver);

    impl Suspension {
        pub(crate) const STOP_SIGNAL: Signal = Signal::TSTP;

        pub(crate) fn blocked_signals() -> SigSet {
            SigSet::from_iter([nix::sys::signal::Signal::SIGTSTP])
        }

        pub(crate) fn listen() -> io::Result<Suspension> {
            let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
            let requests = SignalFd::with_flags(&Self::blocked_signals(), flags)?;
            // A `signalfd` is not a pipe, but tokio's pipe receiver can poll and read it all the same.
            pipe::Receiver::from_owned_fd_unchecked(requests.as_fd().try_clone_to_owned()?).map(Suspension)
        }

        /// Returns `Ready` once for each SIGTSTP received.
        pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
            loop {
                let readable = ready!(self.0.poll_read_ready(context));
                match readable.and_then(|()| self.0.try_read(&mut [0; SIGINFO_SIZE])) {
                    Ok(_) => return Poll::Ready(()),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(_) => return Poll::Pending, // the runtime is shutting down
                }
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod with_handler {
    use nix::sys::signal::SigSet;
    use tokio::signal::unix::{self, SignalKind};

    use super::*;

    /// A stream of the SIGTSTP (Ctrl-Z) signals sent to this process. The process then stops itself with
    /// SIGTTOU, so the shell sees status 150.
    #[derive(Debug)]
    pub(crate) struct Suspension(unix::Signal);

    impl Suspension {
        pub(crate) const STOP_SIGNAL: Signal = Signal::TTOU;

        pub(crate) fn blocked_signals() -> SigSet {
            SigSet::empty()
        }

        pub(crate) fn listen() -> io::Result<Suspension> {
            unix::signal(SignalKind::from_raw(Signal::TSTP.as_raw())).map(Suspension)
        }

        /// Returns `Ready` when a SIGTSTP has been received.
        pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
            self.0.poll_recv(context).map(drop)
        }
    }
}
