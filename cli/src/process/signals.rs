//! Receives the Unix signals sent to this process, and remembers which ones have arrived.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;

use futures_util::FutureExt;
use nix::sys::signal::{SigSet, SigmaskHow};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::procfs::SignalSets;
use super::suspension::{self, Suspension};
use crate::exit::Failure;

/// Signals that are forwarded to the command instead of terminating this process. Signals raised by program
/// faults, such as SIGSEGV, are not included.
const FORWARDED: &[Signal] = &[
    Signal::TERM,
    Signal::INT,
    Signal::HUP,
    Signal::QUIT,
    // From systemd's watchdog. This process's own `abort` still ends it, because that call outlasts a handler.
    Signal::ABORT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::IO,
    #[cfg(target_os = "linux")]
    Signal::POWER,
    #[cfg(target_os = "linux")]
    Signal::STKFLT,
];

/// Unblocks all signals, in case the parent process left some blocked. This process must receive SIGTERM, and
/// the SIGCHLD that reports the command's exit.
pub(crate) fn unblock() {
    let _ = SigSet::all().thread_unblock();
}

/// Runs `work` with these signals blocked in this thread.
pub(super) fn with_blocked<T>(signals: SigSet, work: impl FnOnce() -> T) -> T {
    let previous_mask = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let output = work();
    if let Ok(previous_mask) = previous_mask {
        let _ = previous_mask.thread_set_mask(); // restoring a previously valid mask cannot fail
    }
    output
}

/// A listener for a set of signals. It sees the signals that arrive after its creation.
#[derive(Debug)]
pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The source of SIGTSTP (Ctrl-Z), if this listener handles that signal.
    suspension: Option<Suspension>,
    /// The signals received so far, without duplicates.
    received: Vec<Signal>,
    /// The first SIGINT or SIGQUIT that was drained by [`Signals::drain`] instead of being returned to a
    /// caller.
    unread_interrupt: Option<Signal>,
}

/// The signals that users and service managers send to terminate a command.
pub(crate) const END: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// The signals after which a service must stop. Many services treat SIGHUP as a request to reload their configuration.
pub(crate) const STOP: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::ABORT];

/// The signals that ask a service for an orderly stop. ABRT is not among them: a watchdog sends it to a
/// service that hangs.
pub(crate) const ORDERLY_STOP: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];

impl Signals {
    /// Listens for `signals`, except those that this process inherited as ignored (under `nohup`, or after
    /// `&` in a script). Those stay ignored, so that the command inherits them as ignored too.
    pub(crate) fn listen(signals: &[Signal]) -> Result<Signals, Failure> {
        let mut streams = Vec::new();
        for &signal in signals {
            if !is_ignored(signal) {
                let stream = unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(listen_failure)?;
                streams.push((signal, stream));
            }
        }
        Ok(Signals {
            streams,
            suspension: None,
            received: Vec::new(),
            unread_interrupt: None,
        })
    }

    /// Listens for all signals that must be forwarded to a command: [`FORWARDED`], and SIGTSTP (Ctrl-Z).
    pub(crate) fn for_command() -> Result<Signals, Failure> {
        Ok(Signals {
            suspension: Some(Suspension::listen().map_err(listen_failure)?),
            ..Signals::listen(FORWARDED)?
        })
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if let Poll::Ready(Some(())) = stream.poll_recv(context) {
                    if !self.received.contains(signal) {
                        self.received.push(*signal);
                    }
                    return Poll::Ready(*signal);
                }
            }
            match &mut self.suspension {
                Some(suspension) => suspension.poll(context).map(|()| Signal::TSTP),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Returns whether a termination signal ([`END`] or [`STOP`]) has been received.
    pub(crate) fn has_termination_signal(&mut self) -> bool {
        self.has_received(&END) || self.has_received(&STOP)
    }

    /// Returns whether any of `signals` has been received since this listener was created.
    pub(crate) fn has_received(&mut self, signals: &[Signal]) -> bool {
        self.drain();
        signals.iter().any(|signal| self.received.contains(signal))
    }

    /// Returns the first SIGINT or SIGQUIT that arrived while no caller was waiting in [`Signals::next`], if
    /// any.
    pub(crate) fn interrupt(&mut self) -> Option<Signal> {
        self.drain();
        self.unread_interrupt
    }

    /// Returns the signals that have been consumed so far.
    pub(crate) fn received(&self) -> &[Signal] {
        &self.received
    }

    /// Consumes and records all pending signals, without waiting.
    pub(crate) fn drain(&mut self) {
        while let Some(signal) = self.next().now_or_never() {
            self.note_interrupt(signal);
        }
    }

    fn note_interrupt(&mut self, signal: Signal) {
        if matches!(signal, Signal::INT | Signal::QUIT) {
            self.unread_interrupt.get_or_insert(signal);
        }
    }

    /// Waits for a termination signal ([`END`]). [`Signals::interrupt`] still returns a SIGINT or SIGQUIT afterwards.
    pub(crate) async fn termination(&mut self) {
        loop {
            if let Err(signal) = self.or(pending::<()>()).await
                && END.contains(&signal)
            {
                return self.note_interrupt(signal);
            }
        }
    }

    /// Runs `work` until it completes or a signal arrives. A signal cancels `work` and is returned as the
    /// error. Ctrl-Z is the exception: it suspends this process, and `work` continues afterwards.
    pub(crate) async fn or<W: Future>(&mut self, work: W) -> Result<W::Output, Signal> {
        self.or_ignoring(&[], work).await
    }

    /// As [`Signals::or`], but the `ignored` signals do not cancel `work`.
    pub(crate) async fn or_ignoring<W: Future>(
        &mut self,
        ignored: &[Signal],
        work: W,
    ) -> Result<W::Output, Signal> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                signal = self.next() => match signal {
                    Signal::TSTP => suspension::suspend(),
                    signal if ignored.contains(&signal) => {}
                    signal => return Err(signal),
                },
                done = &mut work => return Ok(done),
            }
        }
    }
}

fn listen_failure(error: io::Error) -> Failure {
    Failure::system("listen to signals", &error)
}

/// Returns whether this process ignores `signal`. Always `false` on systems without `/proc`.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    SignalSets::of("self").is_ignored(signal)
}
