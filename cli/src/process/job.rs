//! The user's command as a running job.
//!
//! The command runs in its own process group, gets the terminal's foreground if there is a terminal, and is
//! watched by a reaper process. Like a shell, [`Job`] forwards signals and handles suspend and resume.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, getpid, kill_process, waitid};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep_until, timeout};

use super::ctrl_c::CtrlCDetector;
use super::group::ProcessTree;
use super::held_stops::{HeldStops, SENDING_TIME, Stop};
use super::orphans::{self, Awaited};
use super::procfs::{self, Process, ProcessId, SignalSets};
use super::reaper::{Reaper, clock};
use super::signals::{ORDERLY_STOP, Signals};
use super::stop::{self, Event, Facts, Member};
use super::terminal::Terminal;
use super::{command, suspension};
use crate::args::Recipient;
use crate::exit::Failure;
use crate::exit::end::End;
use crate::output::event::OTHER_USER_ADVICE;

/// How long to wait for SIGCONT after [`suspension::suspend`] returns. If none arrives, the kernel did not
/// suspend this process.
const SUSPEND_TIMEOUT: Duration = Duration::from_millis(100);
/// How often to check whether all of the command's processes have exited. This is a fallback: the last
/// process is an adopted orphan, so its exit normally raises SIGCHLD.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A command that has been started. The command's pid cannot be reused until [`Job::reap`] is called.
#[derive(Debug)]
pub(crate) struct Job {
    /// The command's pid, which is also its process group ID.
    group: Pid,
    processes: ProcessTree,
    recipient: Recipient,
    reaper: Reaper,
    terminal: Option<Terminal>,
    ctrl_c_detector: Option<CtrlCDetector>,
    /// Whether the command got Ctrl-C from the terminal. Only set when the command is reaped.
    has_seen_ctrl_c: bool,
    /// Whether the processes that the command left behind have been sent SIGTERM.
    is_terminating: bool,
    /// Whether those processes get SIGKILL.
    is_killing: bool,
    /// See [`Job::spare_workers`].
    spares_workers: bool,
    held_stops: HeldStops,
    /// The processes that have [had a stop signal](stop::Delivery::informed).
    informed: BTreeSet<ProcessId>,
    /// When this process last got a service's stop, or the service got Ctrl-C, as a reading of [`clock`].
    last_stop_at: Option<Duration>,
    has_group_had_term: bool,
    has_forwarded_interrupt: bool,
    /// SIGCHLD: a child process has exited or stopped.
    child_signals: unix::Signal,
    /// SIGCONT and SIGWINCH.
    job_control_signals: Signals,
    /// Keeps [`orphans::reap`] from taking the command's exit status. `None` once the command has been
    /// reaped.
    awaited: Option<Awaited>,
    /// The command's exit status. Only set when the command is reaped.
    reaped_status: Option<Ended>,
    /// When the command was reaped, as a reading of [`clock`].
    reaped_at: Option<Duration>,
    /// Set after this process has tried to suspend itself: when to resume the command if no SIGCONT has
    /// arrived.
    resume_at: Option<Instant>,
}

/// A change in the state of a [`Job`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// The command itself has exited. Other processes in its group may still be running.
    Ended(Ended),
    /// This process has been resumed after a suspension. Call [`Job::resume`] to resume the command too.
    Resumed,
    /// All of the command's processes have exited. Reported only after [`Job::reap`].
    Gone,
}

/// The command's exit status: an exit code, or the number of the signal that killed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Code(i32),
    Signal(i32),
}

impl Job {
    /// Starts `command` with `environment` applied, watched by `reaper`. A value of `None` removes the variable, which may have
    /// been inherited from an enclosing `quorlock run`.
    pub(crate) async fn start(
        command: &[OsString],
        environment: &[(&str, Option<&str>)],
        recipient: Recipient,
        mut reaper: Reaper,
    ) -> Result<Job, Failure> {
        reaper.ready().await?;
        let child_signals = unix::signal(SignalKind::child())
            .map_err(|error| Failure::system("watch child processes", &error))?;
        let terminal = Terminal::open();
        let job_control_signals = Signals::listen(&[Signal::CONT, Signal::WINCH])?;
        let (group, awaited) =
            orphans::spawn(|| command::spawn(command, environment), |&pid| Some(as_u32(pid)))?;
        reaper.watch(group);
        let processes = ProcessTree::of(group, getpid(), reaper.pid());
        let ctrl_c_detector = if terminal.is_some() {
            CtrlCDetector::start(group)
        } else {
            None
        };
        let mut job = Job {
            group,
            processes,
            ctrl_c_detector,
            has_seen_ctrl_c: false,
            is_terminating: false,
            is_killing: false,
            spares_workers: false,
            held_stops: HeldStops::default(),
            informed: BTreeSet::new(),
            last_stop_at: None,
            has_group_had_term: false,
            has_forwarded_interrupt: false,
            recipient,
            reaper,
            terminal,
            child_signals,
            job_control_signals,
            awaited: Some(awaited),
            reaped_status: None,
            reaped_at: None,
            resume_at: None,
        };
        if job.terminal.as_ref().is_some_and(Terminal::is_wanted) {
            // Hand over the foreground, and resume the command in case the kernel has already stopped it for
            // using the terminal from the background.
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

    /// Prepares to find out who else gets the stop signals of a service.
    pub(crate) fn watch_stops(&mut self) {
        if self.recipient == Recipient::Service {
            self.held_stops.start_witnesses(&self.reaper);
        }
    }

    /// Forwards a signal that this process received, but holds a service's stop back for
    /// [`Job::forward_due_stops`].
    pub(crate) fn receive(&mut self, signal: Signal) {
        if self.is_stop_of_service(signal) {
            self.last_stop_at = Some(clock());
            self.held_stops.hold(signal);
        } else {
            self.forward(signal);
        }
    }

    pub(crate) fn next_stop_due(&self) -> Option<Instant> {
        self.held_stops.next_due()
    }

    pub(crate) fn forward_due_stops(&mut self) {
        while let Some(stop) = self.held_stops.take_due(&self.reaper) {
            self.forward_with(stop.signal, Some(stop));
        }
    }

    /// See [`HeldStops::note_stray_signals`]. Call this regularly.
    pub(crate) fn note_stray_signals(&mut self) {
        self.held_stops.note_stray_signals(&self.reaper);
    }

    fn is_stop_of_service(&self, signal: Signal) -> bool {
        self.recipient == Recipient::Service && ORDERLY_STOP.contains(&signal)
    }

    /// Forwards a signal at once to the command or its process group, as `--signal` selects.
    pub(crate) fn forward(&mut self, signal: Signal) {
        let stop = Stop::new(signal);
        self.forward_with(signal, self.is_stop_of_service(signal).then_some(stop));
    }

    fn forward_with(&mut self, signal: Signal, stop: Option<Stop>) {
        self.has_forwarded_interrupt |= signal == Signal::INT;
        let is_permitted = match (self.recipient, stop) {
            // Drop SIGTSTP once the command has exited: nothing would resume the processes that it left
            // behind.
            _ if self.is_reaped() && signal == Signal::TSTP => true,
            _ if self.is_reaped() && !self.spares_workers => {
                self.processes.signal_orphans(signal);
                self.signal(signal)
            }
            (_, Some(stop)) => self.forward_stop(stop),
            _ if self.is_reaped() => self.deliver(Event::Forward(signal), None),
            // SIGTSTP (Ctrl-Z) goes to the whole group in any case.
            (Recipient::Command | Recipient::Service, _) if signal != Signal::TSTP => {
                kill_process(self.group, signal) != Err(Errno::PERM)
            }
            _ => self.signal(signal),
        };
        if !is_permitted {
            tracing::warn!("a signal cannot be passed on to the command: {OTHER_USER_ADVICE}");
        }
    }

    fn forward_stop(&mut self, stop: Stop) -> bool {
        // A process may have outlived an earlier stop, and must then learn of this one when the command ends.
        if !self.is_reaped() {
            self.informed.clear();
        }
        self.deliver(Event::Stop(stop.signal, stop.audience), Some(stop.listed_at))
    }

    /// Signals the processes that `stop.rs` chooses for `event`. Another sender may have missed the processes
    /// that have started since `listed_at`. Returns `false` if a recipient belongs to another user.
    fn deliver(&mut self, event: Event, listed_at: Option<Duration>) -> bool {
        let processes = self.processes.list();
        let delivery = stop::decide(Facts {
            event,
            has_foreground: self.terminal.as_ref().is_some_and(Terminal::has_foreground),
            has_group_had_term: self.has_group_had_term,
            command: (!self.is_reaped()).then_some(self.group.as_raw_pid()),
            members: &self.describe(&processes, event, listed_at),
        });
        let informed = processes
            .iter()
            .filter(|process| delivery.informed.contains(&process.pid));
        self.informed.extend(informed.map(Process::id));
        let mut is_permitted = !delivery.is_for_group || self.signal(event.signal());
        for pid in delivery.recipients.into_iter().filter_map(Pid::from_raw) {
            is_permitted &= kill_process(pid, event.signal()) != Err(Errno::PERM);
            // A suspended process cannot handle SIGTERM.
            if event == Event::ParentEnded && !self.reaper.is_killing() {
                let _ = kill_process(pid, Signal::CONT);
            }
        }
        is_permitted
    }

    /// Reads what [`stop::decide`] must know of `processes`.
    fn describe(&self, processes: &[Process], event: Event, listed_at: Option<Duration>) -> Vec<Member> {
        let mut members = Vec::from_iter(processes.iter().map(|process| Member {
            pid: process.pid,
            parent: process.parent,
            is_in_other_group: process.group != self.group.as_raw_pid(),
            is_new: listed_at.is_some_and(|time| process.started_at() >= time),
            is_informed: self.informed.contains(&process.id()),
            ..Member::default()
        }));
        // The other facts cost three files for each process. These events can be frequent, and need none.
        if matches!(event, Event::Forward(_) | Event::ParentEnded) {
            return members;
        }
        let own_cgroups = procfs::cgroups("self");
        for member in &mut members {
            let signals = SignalSets::of(member.pid);
            member.is_in_other_cgroup = procfs::cgroups(member.pid) != own_cgroups;
            member.is_shell = procfs::is_shell(member.pid);
            member.catches_term = signals.is_caught(Signal::TERM);
            member.ignores_stop = signals.is_known().then(|| signals.is_ignored(event.signal()));
        }
        members
    }

    /// Sends `signal` to the whole group. Returns `false` if all its processes belong to another user.
    fn signal(&mut self, signal: Signal) -> bool {
        if signal == Signal::CONT && self.reaper.is_killing() {
            return true;
        }
        self.has_group_had_term |= signal == Signal::TERM;
        self.processes.signal_group(signal)
    }

    pub(crate) fn processes(&mut self) -> &mut ProcessTree {
        &mut self.processes
    }

    /// Returns whether the reaped command got Ctrl-C from the terminal.
    pub(crate) fn has_seen_ctrl_c(&self) -> bool {
        self.has_seen_ctrl_c
    }

    /// Returns for how long the reaped command went on after its last stop. Zero without a stop, or if the stop
    /// came after the command's end.
    pub(crate) fn outlived_stop_by(&self) -> Duration {
        let times = self.reaped_at.zip(self.last_stop_at);
        times.map_or(Duration::ZERO, |(end, stop)| end.saturating_sub(stop))
    }

    /// Sets whether the reaped command's children take its place. They then get the forwarded signals, and
    /// SIGTERM unless they have had a stop. Their workers get no SIGTERM while their parent runs.
    /// `--signal group` spares no process.
    pub(crate) fn spare_workers(&mut self, spares_workers: bool) {
        self.spares_workers = spares_workers && self.recipient != Recipient::Group;
    }

    /// Sends SIGTERM to the processes that the reaped command left behind, unless they were already sent
    /// SIGTERM.
    pub(crate) fn terminate_rest(&mut self) {
        if self.is_terminating {
            return;
        }
        self.is_terminating = true;
        self.terminate_new_orphans();
        self.resume_all();
    }

    /// Makes [`Job::change`] send SIGKILL to the processes that the reaped command left behind. It repeats the
    /// signal, because a process can fork between the scan and the signal.
    pub(crate) fn kill_rest(&mut self) {
        self.is_killing = true;
    }

    fn terminate_new_orphans(&mut self) {
        if self.spares_workers {
            // A stop that is held back may turn out to have reached them.
            if self.next_stop_due().is_none() {
                self.deliver(Event::ParentEnded, None);
            }
            return;
        }
        if !self.has_group_had_term {
            self.signal(Signal::TERM);
        }
        self.processes
            .terminate_new_orphans(&|| !self.reaper.is_killing());
    }

    /// Sends SIGTERM to the children of each shell that has taken the command's place, and on through further shells.
    pub(crate) fn terminate_behind_shells(&mut self) {
        if self.spares_workers {
            self.deliver(Event::ShellsOverdue, None);
        }
    }

    /// Resumes the processes that have just been sent SIGTERM, because a suspended process cannot handle that signal.
    pub(crate) fn resume_all(&self) {
        self.processes
            .signal_known(Signal::CONT, &|| !self.reaper.is_killing());
    }

    /// Resumes the command. First hands it the terminal's foreground, if this process has the foreground.
    pub(crate) fn resume(&mut self) {
        self.resume_at = None;
        if let Some(terminal) = &mut self.terminal
            && terminal.is_wanted()
        {
            terminal.lend(self.group);
        }
        self.signal(Signal::CONT);
    }

    /// Returns the command's exit status without reaping it. `None` while the command runs, and after it has
    /// been reaped.
    pub(crate) fn ended(&self) -> Option<Ended> {
        if self.is_reaped() {
            return None; // the pid may have been reused
        }
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(self.group), peek).ok()??;
        match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => Some(Ended::Code(code)),
            (None, Some(number)) => Some(Ended::Signal(number)),
            (None, None) => None,
        }
    }

    /// Waits for the job's next state change. If job control suspends the command, suspends this process too.
    /// Cancel safe.
    pub(crate) async fn change(&mut self) -> Change {
        if self.is_reaped() {
            self.wait_until_gone().await;
            return Change::Gone;
        }
        loop {
            if let Some(ended) = self.ended() {
                return Change::Ended(ended);
            }
            if let Some(signal) = self.stopped()
                && !self.reaper.is_killing()
            {
                self.suspend(signal);
            }
            let resume_timeout = async {
                match self.resume_at {
                    Some(until) => sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                signal = self.job_control_signals.next() => match signal {
                    Signal::CONT => {
                        self.resume_at = None;
                        return Change::Resumed;
                    }
                    // The terminal sends SIGWINCH (resize) to this process group while it has the foreground.
                    // Forward the signal to the command.
                    other => {
                        self.signal(other);
                    }
                },
                _ = self.child_signals.recv() => {
                    if let Some(detector) = &mut self.ctrl_c_detector {
                        detector.reap();
                    }
                    orphans::reap();
                }
                () = resume_timeout => {
                    self.resume_at = None;
                    return Change::Resumed;
                }
            }
        }
    }

    /// Returns the signal that stopped (suspended) the command. Each stop is reported only once.
    fn stopped(&self) -> Option<Signal> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let number = waitid(WaitId::Pid(self.group), options)
            .ok()?
            .as_ref()
            .and_then(WaitIdStatus::stopping_signal)?;
        Signal::from_named_raw(number)
    }

    /// Handles the command being stopped by `signal`. After a job-control stop, this process suspends itself
    /// too, so that the shell takes the terminal back.
    fn suspend(&mut self, signal: Signal) {
        let Some(terminal) = &mut self.terminal else {
            return warn_command_stopped(signal);
        };
        match signal {
            Signal::TTIN | Signal::TTOU if terminal.lend(self.group) => {
                self.signal(Signal::CONT);
            }
            Signal::TTIN | Signal::TTOU | Signal::TSTP => {
                terminal.take_back(false);
                // The kernel does not suspend this process if no shell could resume it. The command must then
                // be resumed after a timeout, but only after SIGTSTP: after SIGTTIN or SIGTTOU it would just
                // be stopped again.
                self.resume_at = (signal == Signal::TSTP).then(|| Instant::now() + SUSPEND_TIMEOUT);
                suspension::suspend();
            }
            // The stop did not come from job control (SIGSTOP), so this process keeps running.
            _ => warn_command_stopped(signal),
        }
    }

    /// Cleans up after the command has exited: lets the reaper exit, and takes the terminal back. Returns how this process should
    /// exit.
    pub(crate) fn finish(&mut self, ended: Ended) -> End {
        self.reaper.dismiss();
        self.reap();
        let had_terminal = self.take_terminal_back(matches!(ended, Ended::Signal(_)));
        match ended {
            Ended::Code(number) if self.has_seen_ctrl_c => End::Caught(exit_code(number)),
            Ended::Code(number) => End::Code(exit_code(number)),
            Ended::Signal(number) => End::of_command(number, had_terminal),
        }
    }

    /// Takes the terminal's foreground back, and returns whether the command had it. `restore_modes` also
    /// restores the terminal modes.
    pub(crate) fn take_terminal_back(&mut self, restore_modes: bool) -> bool {
        self.terminal
            .as_mut()
            .is_some_and(|terminal| terminal.take_back(restore_modes))
    }

    /// Reaps the command after it has exited, and records whether it got Ctrl-C from the terminal.
    pub(crate) fn reap(&mut self) {
        if let Some(pressed_at) = self.ctrl_c_detector.take().and_then(CtrlCDetector::end) {
            self.has_seen_ctrl_c = !self.has_forwarded_interrupt;
            // Only the last stop counts.
            if self.recipient == Recipient::Service && self.last_stop_at <= Some(pressed_at) {
                self.last_stop_at = Some(pressed_at);
                // The detector wakes up a little late, so a young process may have started after the signal.
                self.deliver(Event::CtrlC, Some(pressed_at.saturating_sub(SENDING_TIME)));
            }
        }
        self.reaped_status = self.reaped_status.or(self.ended());
        // Reap only once, because another child may reuse the pid afterwards.
        if let Some(_awaited) = self.awaited.take() {
            self.reaped_at = Some(clock());
            let _ = waitid(
                WaitId::Pid(self.group),
                WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
            );
        }
    }

    pub(crate) fn reaped_status(&self) -> Option<Ended> {
        self.reaped_status
    }

    pub(crate) fn is_reaped(&self) -> bool {
        self.awaited.is_none()
    }

    /// Waits until all processes that the command left behind have exited.
    async fn wait_until_gone(&mut self) {
        while self.processes.is_running(&|| true) {
            orphans::reap();
            if self.is_killing {
                self.processes.signal(Signal::KILL);
            } else if self.is_terminating {
                self.terminate_new_orphans();
            }
            // These processes are in no shell's job table, so nothing else would resume them after Ctrl-Z.
            if self.terminal.is_some() {
                self.signal(Signal::CONT);
            }
            let _ = timeout(POLL_INTERVAL, self.child_signals.recv()).await;
        }
        orphans::reap();
    }
}

fn exit_code(status: i32) -> u8 {
    u8::try_from(status).unwrap_or(u8::MAX)
}

fn as_u32(pid: Pid) -> u32 {
    pid.as_raw_pid().unsigned_abs()
}

fn warn_command_stopped(signal: Signal) {
    let name = match signal {
        Signal::TSTP => "TSTP",
        Signal::TTIN => "TTIN",
        Signal::TTOU => "TTOU",
        _ => "STOP",
    };
    tracing::warn!(
        "the command was stopped by {name}, and keeps the lock meanwhile: send it CONT to resume it"
    );
}
