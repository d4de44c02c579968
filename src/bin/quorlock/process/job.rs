//! The command: its own process group, with the terminal if there is one, and with a reaper.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, getpid, kill_process, waitid};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep_until, timeout};

use super::group::Family;
use super::orphans::{self, Awaited};
use super::reaper::Reaper;
use super::signals::Signals;
use super::terminal::Terminal;
use super::witness::Witness;
use super::{command, suspension};
use crate::args::Recipient;
use crate::exit::Failure;
use crate::exit::end::End;
use crate::output::event::NOT_OURS;

/// How long to wait for CONT after [`suspension::suspend`]. If none comes, this process was not suspended.
const NOT_SUSPENDED: Duration = Duration::from_millis(100);
/// How often to check whether the command's processes are gone. The last one is an orphan, whose end is normally signalled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A command that runs, or has ended and is not reaped yet. Its pid stays in use until [`Job::reap`].
#[derive(Debug)]
pub(crate) struct Job {
    /// The command's pid, which is also its group's.
    group: Pid,
    family: Family,
    recipient: Recipient,
    reaper: Reaper,
    terminal: Option<Terminal>,
    witness: Option<Witness>,
    /// Whether the terminal has sent Ctrl-C to the command. Known once the command is reaped.
    interrupted: bool,
    /// Whether the processes that the command has left were told to end.
    is_ending: bool,
    /// Each signal that was passed on, once.
    forwarded: Vec<Signal>,
    children: unix::Signal,
    control: Signals,
    /// `None` once the command is reaped.
    awaited: Option<Awaited>,
    /// When to resume the command unless CONT comes first, after this process has asked to be suspended.
    suspended: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// The command itself has ended. Other processes of its group may go on.
    Ended(Ended),
    /// The command is to go on after a suspension: call [`Job::resume`].
    Resumed,
    /// All processes of the command have ended, after [`Job::reap`].
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Code(i32),
    Signal(i32),
}

impl Job {
    /// Starts `command` under `reaper`, with these variables. A variable without a value is removed, as it may be an outer run's.
    pub(crate) async fn start(
        command: &[OsString],
        environment: &[(&str, Option<&str>)],
        recipient: Recipient,
        mut reaper: Reaper,
    ) -> Result<Job, Failure> {
        let system = |doing| move |error: io::Error| Failure::system(doing, &error);
        reaper.ready().await?;
        let children = unix::signal(SignalKind::child()).map_err(system("watch child processes"))?;
        let terminal = Terminal::open();
        let control = Signals::listen(&[Signal::CONT, Signal::WINCH])?;
        let (group, awaited) =
            orphans::spawn(|| command::spawn(command, environment), |&pid| Some(as_u32(pid)))?;
        reaper.watch(group);
        let mut job = Job {
            group,
            family: Family::of(group, getpid(), reaper.pid()),
            witness: terminal.as_ref().and_then(|_| Witness::start(group)),
            interrupted: false,
            is_ending: false,
            forwarded: Vec::new(),
            recipient,
            reaper,
            terminal,
            children,
            control,
            awaited: Some(awaited),
            suspended: None,
        };
        if job.terminal.as_ref().is_some_and(Terminal::is_wanted) {
            // The command may have used the terminal before this, and been stopped.
            job.resume();
        }
        Ok(job)
    }

    pub(crate) fn pid(&self) -> u32 {
        as_u32(self.group)
    }

    pub(crate) fn reaper(&self) -> &Reaper {
        &self.reaper
    }

    pub(crate) fn forward(&mut self, signal: Signal) {
        if !self.forwarded.contains(&signal) {
            self.forwarded.push(signal);
        }
        let allowed = match self.recipient {
            // The command is gone and cannot pass TSTP on, and nobody would resume its processes.
            _ if self.is_reaped() && signal == Signal::TSTP => true,
            _ if self.is_reaped() => {
                self.family.signal_orphans(signal);
                self.signal(signal)
            }
            // Ctrl-Z suspends all processes.
            Recipient::Command if signal != Signal::TSTP => {
                kill_process(self.group, signal) != Err(Errno::PERM)
            }
            _ => self.signal(signal),
        };
        if !allowed {
            tracing::warn!("a signal cannot be passed on to the command: {NOT_OURS}");
        }
    }

    /// Sends `signal` to the whole group. Returns `false` if all its processes belong to another user.
    fn signal(&self, signal: Signal) -> bool {
        self.family.signal_group(signal)
    }

    pub(crate) fn family(&mut self) -> &mut Family {
        &mut self.family
    }

    /// Returns whether the reaped command died of a signal or got Ctrl-C, so that it may not have waited for its processes.
    pub(crate) fn was_cut_short(&self, ended: Ended) -> bool {
        matches!(ended, Ended::Signal(_)) || self.interrupted
    }

    pub(crate) fn was_terminated(&self) -> bool {
        self.forwarded.contains(&Signal::TERM)
    }

    /// Sends TERM to the processes that the reaped command has left, unless they have had it.
    pub(crate) fn terminate_rest(&mut self) {
        if !self.was_terminated() || self.recipient == Recipient::Command {
            self.signal(Signal::TERM);
        }
        self.is_ending = true;
        self.family.terminate_new_orphans();
        self.family.signal(Signal::CONT); // a suspended process does not handle TERM
    }

    /// Resumes the command, and lends it the terminal if this process has it.
    pub(crate) fn resume(&mut self) {
        self.suspended = None;
        if let Some(terminal) = &mut self.terminal
            && terminal.is_wanted()
        {
            terminal.lend(self.group);
        }
        self.signal(Signal::CONT);
    }

    /// Returns how the command itself ended. `None` while it runs, and once it is reaped.
    pub(crate) fn ended(&self) -> Option<Ended> {
        if self.is_reaped() {
            return None; // another process may have its pid
        }
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(self.group), peek).ok()??;
        match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => Some(Ended::Code(code)),
            (None, Some(number)) => Some(Ended::Signal(number)),
            (None, None) => None,
        }
    }

    /// Waits for the next change. If job control suspends the command, suspends this process, too. Cancel safe.
    pub(crate) async fn change(&mut self) -> Change {
        if self.is_reaped() {
            self.gone().await;
            return Change::Gone;
        }
        loop {
            if let Some(ended) = self.ended() {
                return Change::Ended(ended);
            }
            if let Some(signal) = self.stopped() {
                self.suspend(signal);
            }
            let resume_by_force = async {
                match self.suspended {
                    Some(until) => sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                signal = self.control.next() => match signal {
                    Signal::CONT => {
                        self.suspended = None;
                        return Change::Resumed;
                    }
                    // A resize (WINCH) reaches this group, and is meant for the command.
                    other => {
                        self.signal(other);
                    }
                },
                _ = self.children.recv() => {
                    self.witness.iter_mut().for_each(Witness::reap);
                    orphans::reap();
                }
                () = resume_by_force => {
                    self.suspended = None;
                    return Change::Resumed;
                }
            }
        }
    }

    /// Returns the signal that has stopped the command, once for each stop.
    fn stopped(&self) -> Option<Signal> {
        let take = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let number = waitid(WaitId::Pid(self.group), take)
            .ok()?
            .as_ref()
            .and_then(WaitIdStatus::stopping_signal)?;
        Signal::from_named_raw(number)
    }

    /// Handles a stop of the command. After a stop by job control, this process stops, too: the shell then takes the terminal back.
    fn suspend(&mut self, signal: Signal) {
        let Some(terminal) = &mut self.terminal else {
            return keeps_lock_while_stopped(signal);
        };
        match signal {
            Signal::TTIN | Signal::TTOU if terminal.lend(self.group) => {
                self.signal(Signal::CONT);
            }
            Signal::TTIN | Signal::TTOU | Signal::TSTP => {
                terminal.take_back(false);
                // Without a shell that could resume it, this process does not stop. The command then has to go on, unless it
                // would be stopped again.
                self.suspended = (signal == Signal::TSTP).then(|| Instant::now() + NOT_SUSPENDED);
                suspension::suspend();
            }
            // Not by job control: this process goes on.
            _ => keeps_lock_while_stopped(signal),
        }
    }

    /// Dismisses the reaper after the command's own end. Returns how this process has to end.
    pub(crate) fn finish(&mut self, ended: Ended) -> End {
        self.reaper.dismiss();
        self.reap();
        let had_terminal = self.take_terminal_back(matches!(ended, Ended::Signal(_)));
        let code = |code| u8::try_from(code).unwrap_or(u8::MAX);
        match ended {
            Ended::Code(number) if self.interrupted => End::Caught(code(number)),
            Ended::Code(number) => End::Code(code(number)),
            Ended::Signal(number) => End::of_command(number, had_terminal),
        }
    }

    /// Returns whether the command had the terminal.
    pub(crate) fn take_terminal_back(&mut self, repair: bool) -> bool {
        self.terminal
            .as_mut()
            .is_some_and(|terminal| terminal.take_back(repair))
    }

    /// Reaps the ended command.
    pub(crate) fn reap(&mut self) {
        self.interrupted |=
            self.witness.take().is_some_and(Witness::end) && !self.forwarded.contains(&Signal::INT);
        // Only once: afterwards, another child may have the pid.
        if let Some(_awaited) = self.awaited.take() {
            let _ = waitid(
                WaitId::Pid(self.group),
                WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
            );
        }
    }

    fn is_reaped(&self) -> bool {
        self.awaited.is_none()
    }

    async fn gone(&mut self) {
        while self.family.is_running() {
            orphans::reap();
            if self.is_ending {
                self.family.terminate_new_orphans();
            }
            // No shell knows these processes, so none would resume them after Ctrl-Z.
            if self.terminal.is_some() {
                self.signal(Signal::CONT);
            }
            let _ = timeout(POLL_INTERVAL, self.children.recv()).await;
        }
        orphans::reap();
    }
}

fn as_u32(pid: Pid) -> u32 {
    pid.as_raw_pid().unsigned_abs()
}

fn keeps_lock_while_stopped(signal: Signal) {
    let name = match signal {
        Signal::TSTP => "TSTP",
        Signal::TTIN => "TTIN",
        Signal::TTOU => "TTOU",
        _ => "STOP",
    };
    tracing::warn!("the command was stopped by {name}, and keeps the lock meanwhile: CONT lets it go on");
}
