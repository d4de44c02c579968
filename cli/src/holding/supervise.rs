//! Runs the user's command while a lease is held, and stops the command before the lease expires.
//!
//! [`Supervision`] forwards signals to the command and watches the lease. If the lease is not renewed in time, the command gets
//! SIGTERM and then SIGKILL, both before the lease's deadline (see [`Times`]). The reaper sends these signals if this process is
//! killed or stalls. `ending.rs` decides what follows the end of the command or of the lease.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use quorlock::{LeaseHandle, LossReason, Lost};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::ending::{CommandState, Decision, Facts, LeaseState, LeftoverPlan, Subcommand, decide};
use super::leftovers::{LeftoverWait, name_survivors, print_notice, select_recipients};
use super::nested;
use super::times::Times;
use crate::args::variables::{
    CREDENTIALS_COMMAND, FENCING_TOKEN, HOLDERS, NODES, PERMIT, READ_TOKEN, RESOURCE,
};
use crate::args::{LockTimes, Recipient, Supervised};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel, StopCause};
use crate::output::report::Report;
use crate::process::group::{KILL_RETRY_INTERVAL, KILL_TIMEOUT, Reach};
use crate::process::job::{Change, Ended, Job};
use crate::process::orphans;
use crate::process::reaper::Reaper;
use crate::process::signals::Signals;
use crate::process::systemd::{self, Phase, Systemd};

/// How long to wait for the library to report why a lease is expiring, before using a generic error message.
const LOSS_REASON_TIMEOUT: Duration = Duration::from_millis(200);

/// How a supervised command finished.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The command finished while the lease was held.
    Ended(End),
    /// The lease was lost, so the command was sent SIGTERM and, if necessary, SIGKILL.
    Lost {
        /// `false` if some of the command's processes are still running.
        is_stopped: bool,
        /// Whether `--max-hold` has ended the lease.
        is_time_limit: bool,
    },
}

/// Starts the command with environment variables that describe the lease, plus `extra_variables`. Fails if
/// the lease is too close to its deadline.
pub(crate) async fn start(
    job: &Supervised,
    extra_variables: &[(&str, Option<&str>)],
    lease: &LeaseHandle,
    times: Times,
    reaper: Reaper,
    systemd: &Systemd,
) -> Result<Job, Failure> {
    let token = lease.fencing_token().map(|token| token.to_string());
    let read_token = lease.read_token().map(|token| token.to_string());
    let permit = lease.permit().map(|number| number.to_string());
    let holders = nested::holders(lease);
    let mut environment = vec![
        (HOLDERS, Some(holders.as_str())),
        (RESOURCE, Some(lease.resource())),
        (FENCING_TOKEN, token.as_deref()),
        (READ_TOKEN, read_token.as_deref()),
        (PERMIT, permit.as_deref()),
    ];
    environment.extend(extra_variables);
    environment.extend(systemd.variables());
    if job.hide_nodes {
        environment.extend([(NODES, None), (CREDENTIALS_COMMAND, None)]);
    }
    still_held(lease, times).await?;
    orphans::adopt();
    let command = systemd::with_sockets(&job.command);
    let recipient = job.signal.unwrap_or(Recipient::Service);
    let mut job = Job::start(&command, &environment, recipient, reaper).await?;
    systemd.enter(Phase::Running { pid: job.pid() });
    // Send the times for SIGTERM and SIGKILL to the reaper immediately. Until it has them, it would not stop the command if this
    // process were suspended.
    schedule_reaper(&job, times, Instant::from_std(lease.deadline()));
    job.watch_stops();
    Ok(job)
}

/// Fails if the lease is too close to its deadline to start the command, for example because this process was
/// suspended after acquiring the lock.
pub(crate) async fn still_held(lease: &LeaseHandle, times: Times) -> Result<(), Failure> {
    if lease.remaining() > times.lead() {
        return Ok(());
    }
    // The timeout covers a renewal that succeeds right now, after which `expiring` would not resolve. The
    // command is not started in that case either.
    let lost = tokio::select! {
        biased;
        lost = lease.expiring(times.lead()) => format!("lease on {:?} lost: {}", lost.resource, lost.reason),
        () = sleep(LOSS_REASON_TIMEOUT) => format!("the lease on {} was about to end", lease.resource()),
    };
    Err(Failure::new(
        exit::LOST,
        format!("the command was not run: {lost}"),
    ))
}

/// What a command is supervised with.
#[derive(Clone, Copy)]
pub(crate) struct Supervision<'a> {
    pub(crate) subcommand: Subcommand,
    /// The command line and its options, as the user has given them.
    pub(crate) supervised: &'a Supervised,
    pub(crate) options: &'a LockTimes,
    pub(crate) lease: &'a LeaseHandle,
    pub(crate) times: Times,
    pub(crate) systemd: &'a Systemd,
    pub(crate) report: &'a Report,
}

/// Why the supervision has woken up.
enum Wakeup {
    /// The lease has ended, or is about to.
    Expiring(Lost),
    /// An operator has asked the holder to stop.
    Broken,
    /// The reaper has signalled the command, because this process did not run in time.
    Stalled,
    Signal(Signal),
    Job(Change),
    Timer,
}

impl Supervision<'_> {
    /// Supervises `job` until the lock may be released. `on_exit` is called when the command itself has ended.
    pub(crate) async fn run(self, job: &mut Job, signals: &mut Signals, on_exit: impl Fn()) -> Outcome {
        let Supervision { lease, times, .. } = self;
        let mut deadline = DeadlineWatch::start(job, times, lease);
        let mut asked_to_stop = pin!(lease.asked_to_stop());
        let mut command = CommandState::Running;
        let mut leftovers: Option<LeftoverWait> = None;
        let mut next_step = None;
        loop {
            let next_check = deadline.next_check();
            let timers = [next_step, job.next_stop_due()].into_iter().flatten();
            let mut wakeup = tokio::select! {
                biased;
                lost = lease.expiring(times.lead()) => Wakeup::Expiring(lost),
                () = &mut asked_to_stop => Wakeup::Broken,
                change = job.change() => match change {
                    // The lease expired before the command exited, but the lease's timer has not fired yet, for
                    // example after a suspension. Awaiting `lost` lets the timer run and supply the reason.
                    Change::Ended(_) | Change::Gone if !lease.is_held() => Wakeup::Expiring(lease.lost().await),
                    change => Wakeup::Job(change),
                },
                signal = signals.next() => Wakeup::Signal(signal),
                () = sleep_until(timers.fold(next_check, Instant::min)) => Wakeup::Timer,
            };
            match wakeup {
                Wakeup::Job(Change::Resumed) => job.resume(),
                Wakeup::Signal(signal) => {
                    // The signal itself may change the set of processes that get it.
                    if let Decision::AwaitLeftovers(plan) = self.decide(command, &wakeup, job, signals) {
                        select_recipients(plan, job);
                    }
                    job.receive(signal);
                }
                Wakeup::Timer => {
                    deadline.follow_renewal(job, lease, self.report);
                    job.note_stray_signals();
                }
                _ => {}
            }
            deadline.note_lateness(next_check);

            // If the lease has expired, the outcome is a lost lease even though the command has exited.
            if let Some(next) = next_state(command, job, &wakeup)
                && lease.is_held()
            {
                command = next;
                if job.reaper().has_acted() {
                    wakeup = Wakeup::Stalled;
                }
                job.reap();
                // A pending request to stop must not be overlooked. Otherwise the loop goes on, and forwards the pending signals.
                if matches!(
                    self.decide(command, &wakeup, job, signals),
                    Decision::Release(_)
                        | Decision::AwaitLeftovers(LeftoverPlan {
                            reach: Reach::Session,
                            ..
                        })
                ) {
                    signals.drain();
                }
                self.systemd.enter(Phase::Busy);
                on_exit();
            }

            match self.decide(command, &wakeup, job, signals) {
                Decision::KeepRunning => job.forward_due_stops(),
                Decision::Release(ended) => {
                    let end = job.finish(ended);
                    // Not earlier, because a stop for all processes can end the command before this process reads it.
                    if let Some(number) = self.facts(command, &wakeup, job, signals).unexpected_signal()
                        && !end.is_from_terminal()
                    {
                        self.report_fatal_signal(number);
                    }
                    name_survivors(job, ended, lease.resource(), self.report);
                    if leftovers.is_some_and(|wait| wait.has_failed()) {
                        return Outcome::Ended(End::Code(exit::IN_BACKGROUND));
                    }
                    return Outcome::Ended(end);
                }
                Decision::AwaitLeftovers(plan) => {
                    let wait = leftovers.get_or_insert_with(LeftoverWait::begin);
                    let ended = job.reaped_status();
                    let notify = |pids: &[i32]| {
                        print_notice(pids, plan, ended, lease.resource(), self.subcommand, self.report)
                    };
                    next_step = wait.advance(plan, job, self.systemd, notify);
                }
                Decision::StopAll => {
                    self.report_loss(&wakeup, deadline.paused);
                    let latest = times.kill_at(Instant::from_std(lease.deadline()));
                    return Outcome::Lost {
                        is_stopped: stop_command(job, latest, times, signals, self.report).await,
                        is_time_limit: matches!(&wakeup, Wakeup::Expiring(lost) if lost.reason == LossReason::MaxHold),
                    };
                }
            }
        }
    }

    fn decide(self, command: CommandState, wakeup: &Wakeup, job: &Job, signals: &Signals) -> Decision {
        decide(self.facts(command, wakeup, job, signals))
    }

    fn facts<'s>(self, command: CommandState, wakeup: &Wakeup, job: &Job, signals: &'s Signals) -> Facts<'s> {
        let program = self.supervised.command.first().map(Path::new);
        Facts {
            subcommand: self.subcommand,
            kill_after: self.times.kill_after,
            is_kill_after_given: self.supervised.kill_after.is_some(),
            is_recipient_given: self.supervised.signal.is_some(),
            command,
            is_command_timeout: program.is_some_and(|path| path.ends_with("timeout")),
            signals: signals.received(),
            has_seen_ctrl_c: job.has_seen_ctrl_c(),
            outlived_stop_by: job.outlived_stop_by(),
            lease: match wakeup {
                Wakeup::Expiring(_) if self.lease.is_held() => LeaseState::Expiring,
                Wakeup::Expiring(_) | Wakeup::Broken | Wakeup::Stalled => LeaseState::Lost,
                Wakeup::Signal(_) | Wakeup::Job(_) | Wakeup::Timer => LeaseState::Held,
            },
        }
    }

    /// Prints also with `--quiet`, because a killed command says nothing, and cron mails only output.
    fn report_fatal_signal(self, number: i32) {
        let name = match nix::sys::signal::Signal::try_from(number) {
            Ok(signal) => signal.to_string(),
            Err(_) => format!("signal {number}"),
        };
        self.report.event(&Event::Log {
            weight: EventLevel::Error,
            text: &format!("the command was killed by {name}"),
        });
    }

    fn report_loss(self, cause: &Wakeup, paused: Option<Duration>) {
        let lease = self.lease;
        self.report.event(&match cause {
            Wakeup::Expiring(lost) => Event::Lost {
                lost,
                deadline: lease.deadline(),
                paused,
            },
            Wakeup::Broken => Event::Broken { lease },
            _ => Event::Stalled {
                resource: lease.resource(),
            },
        });
        if let Wakeup::Expiring(lost) = cause {
            self.times.explain_loss(lost, self.options, self.report);
        }
    }
}

/// Returns the command's state, if that has changed.
fn next_state(command: CommandState, job: &Job, wakeup: &Wakeup) -> Option<CommandState> {
    match (command, wakeup) {
        (CommandState::Running, _) => job.ended().map(CommandState::Ended),
        (CommandState::Ended(ended), Wakeup::Job(Change::Gone)) => Some(CommandState::Gone(ended)),
        _ => None,
    }
}

/// Passes each new deadline of the lease on to the reaper.
struct DeadlineWatch {
    times: Times,
    known: Instant,
    /// How late this process last woke up, if the delay was long enough to lose the lease. Used to explain a loss.
    paused: Option<Duration>,
}

impl DeadlineWatch {
    fn start(job: &Job, times: Times, lease: &LeaseHandle) -> DeadlineWatch {
        let known = Instant::from_std(lease.deadline());
        schedule_reaper(job, times, known);
        DeadlineWatch {
            times,
            known,
            paused: None,
        }
    }

    /// Checks are frequent enough that the reaper gets each new deadline well before it would signal the command.
    fn next_check(&self) -> Instant {
        (Instant::now() + self.times.ttl / 8).min(self.times.term_at(self.known))
    }

    fn follow_renewal(&mut self, job: &Job, lease: &LeaseHandle, report: &Report) {
        let deadline = Instant::from_std(lease.deadline());
        if deadline != self.known {
            schedule_reaper(job, self.times, deadline);
        }
        if deadline > self.known {
            // The lease survived the pause, so a later loss must not be blamed on that pause.
            self.paused = None;
            report.event(&Event::Renewed {
                resource: lease.resource(),
                valid: lease.remaining(),
            });
        }
        self.known = deadline;
    }

    fn note_lateness(&mut self, due: Instant) {
        let lateness = due.elapsed();
        if lateness >= self.times.lead() {
            self.paused = Some(lateness);
        }
    }
}

/// Schedules the backup signals of the reaper. They are due slightly after this process would send its own: SIGTERM by half of
/// `kill_after`, SIGKILL by half of the margin.
fn schedule_reaper(job: &Job, times: Times, deadline: Instant) {
    job.reaper().schedule(
        Some((times.term_at(deadline) + times.kill_after / 2).into_std()),
        (times.kill_at(deadline) + times.margin / 2).into_std(),
    );
}

/// Stops all of the command's processes: sends SIGTERM now, and SIGKILL after `kill_after` or at `latest`,
/// whichever is earlier. Returns whether all of them have ended.
async fn stop_command(
    job: &mut Job,
    latest: Instant,
    times: Times,
    signals: &mut Signals,
    report: &Report,
) -> bool {
    let now = Instant::now();
    let kill_at = latest.min(now + times.kill_after);
    job.reaper()
        .schedule(None, (kill_at + times.margin / 2).into_std());
    job.processes().set_reach(Reach::All);
    let is_term_denied = !job.processes().signal(Signal::TERM);
    if kill_at > now {
        job.resume_all();
    }
    let mut killed = false;
    let mut first_kill_at = None;
    let mut next_kill = kill_at;
    loop {
        tokio::select! {
            biased;
            // Polled first: after a suspension SIGKILL is overdue, but all processes may already have exited
            // on SIGTERM.
            change = job.change() => match change {
                // The command itself has exited. Its remaining processes still have until `kill_at`.
                Change::Ended(_) => job.reap(),
                Change::Resumed => job.resume(),
                Change::Gone => break,
            },
            () = sleep_until(next_kill) => {
                let is_same_user = job.processes().signal(Signal::KILL);
                // A later KILL may be permitted only because the processes have ended by themselves.
                if first_kill_at.is_none() {
                    killed = is_same_user;
                }
                // macOS also denies a signal to a group of zombies. There, a denial shows another user only if the command has
                // outlived a denied TERM, or if the denial lasts.
                let has_outlived_denial = is_term_denied && !job.is_reaped();
                let is_denial_final = !is_same_user && (cfg!(target_os = "linux") || has_outlived_denial);
                if is_denial_final || first_kill_at.get_or_insert_with(Instant::now).elapsed() >= KILL_TIMEOUT {
                    job.take_terminal_back(true);
                    report.event(&Event::NotStopped { is_same_user });
                    return false;
                }
                next_kill = Instant::now() + KILL_RETRY_INTERVAL;
            }
            signal = signals.next() => job.forward(signal),
        }
    }
    job.reaper().dismiss();
    job.take_terminal_back(true);
    let cause = stop_cause(job);
    report.event(&Event::Stopped { killed, cause });
    true
}

/// Only the exit status shows what has ended the command, because the command may have ended while this process did not run.
fn stop_cause(job: &Job) -> StopCause {
    let Some(Ended::Signal(number)) = job.reaped_status() else {
        return StopCause::Unknown;
    };
    match Signal::from_named_raw(number) {
        Some(Signal::KILL) => StopCause::Kill,
        // The reaper may have needed KILL for the command's other processes.
        Some(Signal::TERM) if !job.reaper().has_acted() => StopCause::Term,
        _ => StopCause::Unknown,
    }
}
