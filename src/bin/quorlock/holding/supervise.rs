//! Runs the user's command while a lease is held, and stops the command before the lease expires.
//!
//! [`supervise`] forwards signals to the command and watches the lease. If the lease is not renewed in time, the command gets
//! SIGTERM and then SIGKILL, both before the lease's deadline (see [`Times`]). The reaper sends these signals if this process is
//! killed or stalls.

use std::pin::pin;
use std::time::Duration;

use quorlock::{LeaseHandle, MAX_TTL};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::nested;
use crate::args::Supervised;
use crate::args::variables::{
    CREDENTIALS_COMMAND, FENCING_TOKEN, HOLDERS, NODES, PERMIT, READ_TOKEN, RESOURCE,
};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;
use crate::process::job::{Change, Job};
use crate::process::orphans;
use crate::process::reaper::Reaper;
use crate::process::signals::{STOP, Signals};
use crate::process::systemd::{self, Phase, Systemd};

/// The minimum time between SIGKILL and the lease's deadline.
const MIN_KILL_MARGIN: Duration = Duration::from_millis(10);
/// The shortest TTL that a command can run under. Half of the TTL must cover [`MIN_KILL_MARGIN`] plus the
/// default time between SIGTERM and SIGKILL, which is a quarter of the TTL.
const MIN_TTL: Duration = Duration::from_millis(40);

/// How long to wait for the library to report why a lease is expiring, before using a generic error message.
const LOSS_REASON_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval at which SIGKILL is repeated. A process can fork between the scan of the process tree and the
/// signal, so a single round may miss the new child.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for the command's processes to exit after SIGKILL, before reporting that they cannot be
/// stopped.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// When to send SIGTERM and SIGKILL to the command, relative to the deadline of a lease that is not renewed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    ttl: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub(crate) kill_after: Duration,
    /// The time between SIGKILL and the lease's deadline. It allows for late timers, and for the processes to
    /// exit.
    margin: Duration,
}

impl Times {
    /// Computes the times from the options. Fails if SIGTERM would be due before a healthy lease is renewed,
    /// or as soon as the command starts.
    pub(crate) fn new(
        ttl: Duration,
        kill_after: Option<Duration>,
        max_hold: Option<Duration>,
    ) -> Result<Times, Failure> {
        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(Failure::usage(format!(
                "--ttl {} is out of bounds: {} to 365days",
                humantime::format_duration(ttl),
                humantime::format_duration(MIN_TTL)
            )));
        }
        let max_lease = max_hold.map_or(ttl, |max_hold| max_hold.min(ttl));
        let times = Times {
            ttl,
            kill_after: kill_after.unwrap_or_else(|| (max_lease / 4).min(Duration::from_secs(5))),
            margin: (ttl / 20).clamp(MIN_KILL_MARGIN, Duration::from_millis(500)),
        };
        let kill_after = humantime::format_duration(times.kill_after);
        let margin = humantime::format_duration(times.margin);
        // A renewal starts after a third of the TTL and may be retried until half of the TTL, so SIGTERM must
        // not be due earlier than that.
        if times.lead() > ttl / 2 {
            return Err(Failure::usage(format!(
                "--kill-after {kill_after} is too long for --ttl {}: with a margin of {margin}, it must fit into half of the TTL",
                humantime::format_duration(ttl)
            )));
        }
        if let Some(max_hold) = max_hold
            && times.lead() >= max_hold
        {
            return Err(Failure::usage(format!(
                "--max-hold {} is too short for --kill-after {kill_after} and a margin of {margin}: \
                 the command would be ended at once; use a longer --max-hold",
                humantime::format_duration(max_hold)
            )));
        }
        Ok(times)
    }

    /// Recomputes the signal times, and replaces the reaper, if the lease's TTL differs from the requested TTL. This happens when
    /// the nodes store a shorter guard window.
    pub(crate) fn fitted(
        self,
        reaper: Reaper,
        lease: &LeaseHandle,
        kill_after: Option<Duration>,
        max_hold: Option<Duration>,
    ) -> Result<(Times, Reaper), Failure> {
        if lease.ttl().as_millis() == self.ttl.as_millis() {
            return Ok((self, reaper));
        }
        let times = Times::new(lease.ttl(), kill_after, max_hold)?;
        Ok((times, Reaper::start(times.kill_after)?))
    }

    /// Returns how long before the lease's deadline the command gets SIGTERM.
    pub(crate) fn lead(&self) -> Duration {
        self.kill_after.saturating_add(self.margin)
    }

    fn kill_at(&self, deadline: Instant) -> Instant {
        earlier_by(deadline, self.margin)
    }

    fn term_at(&self, deadline: Instant) -> Instant {
        earlier_by(deadline, self.lead())
    }
}

/// How a supervised command finished.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The command finished while the lease was held.
    Ended(End),
    /// The lease was lost, so the command was sent SIGTERM and, if necessary, SIGKILL.
    Lost {
        /// `false` if some of the command's processes are still running.
        is_stopped: bool,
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
    let job = Job::start(&command, &environment, job.signal, reaper).await?;
    systemd.enter(Phase::Running { pid: job.pid() });
    // Send the times for SIGTERM and SIGKILL to the reaper immediately. Until it has them, it would not stop the command if this
    // process were suspended.
    schedule_reaper(&job, times, Instant::from_std(lease.deadline()));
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

/// Supervises `job` until the command exits, or is stopped because the lease was lost. If a signal or a timeout
/// interrupted the command, also waits for the processes that the command left behind. The exit codes `timeout_codes` mean a
/// timeout. `on_exit` is called before that wait.
pub(crate) async fn supervise(
    job: &mut Job,
    timeout_codes: &[i32],
    on_exit: impl Fn(),
    lease: &LeaseHandle,
    times: Times,
    signals: &mut Signals,
    report: &Report,
) -> Outcome {
    let mut known_deadline = Instant::from_std(lease.deadline());
    // How late this loop last woke up, if the delay was long enough to lose the lease. Used to explain a
    // loss.
    let mut paused = None;
    let mut asked_to_stop = pin!(lease.asked_to_stop());
    // The command's exit status, saved while waiting for the processes that an interrupted command left behind.
    let mut interrupted_exit = None;
    // When to report those leftover processes if they are still running.
    let mut report_leftovers_at = None;
    schedule_reaper(job, times, known_deadline);
    loop {
        let mut is_gone = false;
        // Check for renewals often enough that the reaper gets each new deadline well before it would signal the command.
        let next_check = (Instant::now() + times.ttl / 8).min(times.term_at(known_deadline));
        let lost = tokio::select! {
            biased;
            lost = lease.expiring(times.lead()) => Some(lost),
            () = &mut asked_to_stop => {
                report.event(&Event::Broken { lease });
                return stop_command(job, times.kill_at(Instant::from_std(lease.deadline())), times, signals, report).await;
            }
            change = job.change() => match change {
                Change::Resumed => {
                    job.resume();
                    None
                }
                // The lease expired before the command exited, but the lease's timer has not fired yet, for
                // example after a suspension. Awaiting `lost` lets the timer run and supply the reason.
                Change::Ended(_) | Change::Gone if !lease.is_held() => Some(lease.lost().await),
                Change::Ended(_) => None,
                Change::Gone => {
                    is_gone = true;
                    None
                }
            },
            signal = signals.next() => {
                job.forward(signal);
                None
            }
            () = sleep_until(report_leftovers_at.unwrap_or(next_check)), if report_leftovers_at.is_some() => {
                report_leftovers_at = None;
                let leftovers = job.processes().running();
                // The leftover processes have had time to react to the signal that interrupted the command.
                // They may have ignored or missed that signal, so send them SIGTERM.
                if !job.was_terminated() {
                    job.terminate_rest();
                }
                let text = format!(
                    "the command has ended, but {} stays locked until its other processes have exited: pids {leftovers:?}",
                    lease.resource()
                );
                // Also with `--quiet`, because these processes may block the lock for ever.
                report.print(&Event::Log { weight: EventLevel::Notice, text: &text });
                None
            }
            () = sleep_until(next_check) => {
                let deadline = Instant::from_std(lease.deadline());
                let is_renewed = deadline > known_deadline;
                if deadline != known_deadline {
                    known_deadline = deadline;
                    schedule_reaper(job, times, known_deadline);
                }
                if is_renewed {
                    // The lease survived the pause, so a later loss must not be blamed on that pause.
                    paused = None;
                    report.event(&Event::Renewed { resource: lease.resource(), valid: lease.remaining() });
                }
                None
            }
        };
        let lateness = Instant::now().saturating_duration_since(next_check);
        if lateness >= times.lead() {
            paused = Some(lateness);
        }
        let deadline = Instant::from_std(lease.deadline());
        let mut ended = job.ended();
        if ended.is_none() && is_gone {
            ended = interrupted_exit;
        }
        // If the lease has expired, the outcome is a lost lease even though the command has exited.
        if ended.is_some() && !lease.is_held() {
            ended = None;
        }
        match (ended, lost) {
            (Some(_), _) if job.reaper().has_acted() => {
                report.event(&Event::Stalled {
                    resource: lease.resource(),
                });
                return stop_command(job, times.kill_at(deadline), times, signals, report).await;
            }
            (Some(ended), _) => {
                job.reap();
                on_exit();
                if is_gone || !(job.was_cut_short(ended, timeout_codes) || signals.has_received(&STOP)) {
                    return Outcome::Ended(job.finish(ended));
                }
                if job.was_terminated() {
                    job.terminate_rest();
                }
                interrupted_exit = Some(ended);
                report_leftovers_at = Some(Instant::now() + times.kill_after);
            }
            (None, Some(lost)) => {
                report.event(&Event::Lost {
                    lost: &lost,
                    deadline: deadline.into_std(),
                    paused,
                });
                return stop_command(job, times.kill_at(deadline), times, signals, report).await;
            }
            (None, None) => {}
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
/// whichever is earlier.
async fn stop_command(
    job: &mut Job,
    latest: Instant,
    times: Times,
    signals: &mut Signals,
    report: &Report,
) -> Outcome {
    let now = Instant::now();
    let kill_at = latest.min(now + times.kill_after);
    job.reaper()
        .schedule(None, (kill_at + times.margin / 2).into_std());
    job.processes().signal(Signal::TERM);
    if kill_at > now {
        job.processes().signal(Signal::CONT); // a suspended process cannot handle SIGTERM until it is resumed
    }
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
                if !is_same_user || first_kill_at.get_or_insert_with(Instant::now).elapsed() >= KILL_TIMEOUT {
                    job.take_terminal_back(true);
                    report.event(&Event::NotStopped { is_same_user });
                    return Outcome::Lost { is_stopped: false };
                }
                next_kill = Instant::now() + KILL_RETRY_INTERVAL;
            }
            signal = signals.next() => job.forward(signal),
        }
    }
    job.reaper().dismiss();
    job.take_terminal_back(true);
    report.event(&Event::Stopped {
        killed: first_kill_at.is_some(),
    });
    Outcome::Lost { is_stopped: true }
}

fn earlier_by(instant: Instant, time: Duration) -> Instant {
    instant.checked_sub(time).unwrap_or(instant)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Arguments;

    #[test]
    fn longest_grace_period_leaves_a_renewal_time_within_the_validity() {
        let ttls = (0..).map(|doublings| MIN_TTL * (1 << doublings));
        for ttl in ttls.take_while(|ttl| *ttl <= MAX_TTL) {
            let longest = ttl / 2 - Times::new(ttl, None, None).unwrap().margin;
            assert!(Times::new(ttl, Some(longest + Duration::from_nanos(1)), None).is_err());
            let lead = Times::new(ttl, Some(longest), None).unwrap().lead();
            let validity = ttl - quorlock::Drift::default().over(ttl);
            // A renewal starts after a third of the TTL.
            assert!(ttl / 3 + ttl / 10 + lead < validity, "{ttl:?}");
        }
    }

    #[test]
    fn help_states_min_ttl() {
        assert!(Times::new(MIN_TTL, None, None).is_ok());
        let shorter = MIN_TTL - Duration::from_millis(1);
        for kill_after in [None, Some(Duration::ZERO)] {
            let refused = Times::new(shorter, kill_after, None).unwrap_err();
            assert!(
                refused.message.contains("--ttl 39ms is out of bounds: 40ms"),
                "{refused:?}"
            );
        }
        let mut arguments = Arguments::command();
        let run = arguments.find_subcommand_mut("run").unwrap();
        let range = format!("(run: {})", humantime::format_duration(MIN_TTL));
        assert!(run.render_long_help().to_string().contains(&range));
    }
}
