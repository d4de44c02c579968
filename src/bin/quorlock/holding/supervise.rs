//! Runs a command under its lease: passes signals on, and ends the command before the lease ends.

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
use crate::output::event::{Event, Weight};
use crate::output::report::Report;
use crate::process::job::{Change, Job};
use crate::process::orphans;
use crate::process::reaper::Reaper;
use crate::process::signals::{STOP, Signals};

/// The least time between KILL and the deadline.
const MARGIN: Duration = Duration::from_millis(10);
/// Half of this TTL just fits [`MARGIN`] and the default time between TERM and KILL.
const SHORTEST_TTL: Duration = Duration::from_millis(40);

/// How long to wait for the reason why a lease is about to end.
const REASON_WITHIN: Duration = Duration::from_millis(200);
/// How often KILL is repeated: a process may start another while it is being found.
const KILL_AGAIN: Duration = Duration::from_millis(10);
/// How long all processes may take to end after KILL.
const KILL_TAKES: Duration = Duration::from_secs(2);

/// When to end a command if its lease is not renewed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    ttl: Duration,
    /// Between TERM and KILL.
    pub(crate) kill_after: Duration,
    /// Between KILL and the deadline: for late timers, and for processes to die.
    margin: Duration,
}

impl Times {
    /// Fails if a lease that is renewed in time would look as if it were about to end.
    pub(crate) fn new(
        ttl: Duration,
        kill_after: Option<Duration>,
        max_hold: Option<Duration>,
    ) -> Result<Times, Failure> {
        if !(SHORTEST_TTL..=MAX_TTL).contains(&ttl) {
            return Err(Failure::usage(format!(
                "--ttl {} is out of bounds: {} to 365days",
                humantime::format_duration(ttl),
                humantime::format_duration(SHORTEST_TTL)
            )));
        }
        let longest = max_hold.map_or(ttl, |most| most.min(ttl));
        let times = Times {
            ttl,
            kill_after: kill_after.unwrap_or_else(|| (longest / 4).min(Duration::from_secs(5))),
            margin: (ttl / 20).clamp(MARGIN, Duration::from_millis(500)),
        };
        let (shown, margin) = (
            humantime::format_duration(times.kill_after),
            humantime::format_duration(times.margin),
        );
        // Renewals start after a third of the TTL, and may be retried until half of it.
        if times.lead() > ttl / 2 {
            return Err(Failure::usage(format!(
                "--kill-after {shown} is too long for --ttl {}: with a margin of {margin}, it must fit into half of the TTL",
                humantime::format_duration(ttl)
            )));
        }
        if let Some(max_hold) = max_hold
            && times.lead() >= max_hold
        {
            return Err(Failure::usage(format!(
                "--max-hold {} is too short for --kill-after {shown} and a margin of {margin}: \
                 the command would be ended at once; use a longer --max-hold",
                humantime::format_duration(max_hold)
            )));
        }
        Ok(times)
    }

    /// Returns the times and a reaper for the lease's actual TTL. The set's guard window may have shortened that TTL.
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

    /// How long before the deadline the command gets TERM.
    pub(crate) fn lead(&self) -> Duration {
        self.kill_after + self.margin
    }

    fn kill_at(&self, deadline: Instant) -> Instant {
        earlier_by(deadline, self.margin)
    }

    fn term_at(&self, deadline: Instant) -> Instant {
        earlier_by(deadline, self.lead())
    }
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Ended(End),
    /// The lease was lost, so the command was ended.
    Lost {
        /// `false` if processes of the command are left.
        is_stopped: bool,
    },
}

/// Starts the command, with the variables of its lease and `more`.
pub(crate) async fn start(
    job: &Supervised,
    more: &[(&str, Option<&str>)],
    lease: &LeaseHandle,
    times: Times,
    reaper: Reaper,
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
    environment.extend(more);
    if job.hide_nodes {
        environment.extend([(NODES, None), (CREDENTIALS_COMMAND, None)]);
    }
    still_held(lease, times).await?;
    orphans::adopt();
    let job = Job::start(&job.command, &environment, job.signal, reaper).await?;
    // At once: without times, the reaper does not act if this process is stopped.
    schedule(&job, times, Instant::from_std(lease.deadline()));
    Ok(job)
}

/// Fails if the lease has no time left for a command: this process may have been stopped.
pub(crate) async fn still_held(lease: &LeaseHandle, times: Times) -> Result<(), Failure> {
    if lease.remaining() > times.lead() {
        return Ok(());
    }
    // The lease may be renewed at this very moment. It would be too late for the command all the same.
    let lost = tokio::select! {
        biased;
        lost = lease.expiring(times.lead()) => lost.to_string(),
        () = sleep(REASON_WITHIN) => format!("the lease on {} was about to end", lease.resource()),
    };
    Err(Failure::new(
        exit::LOST,
        format!("the command was not run: {lost}"),
    ))
}

/// Supervises `job` until it has ended, by itself or because the lease was lost. If a signal has cut the command short, also waits for
/// its other processes.
pub(crate) async fn supervise(
    job: &mut Job,
    lease: &LeaseHandle,
    times: Times,
    signals: &mut Signals,
    report: &Report,
) -> Outcome {
    let mut known = Instant::from_std(lease.deadline());
    // How long this loop last ran late, if that was long enough to lose a lease.
    let mut paused = None;
    let mut asked_to_stop = pin!(lease.asked_to_stop());
    // How the command has ended, if it was cut short, and when to report the processes that it has left.
    let (mut cut_short, mut overdue) = (None, None);
    schedule(job, times, known);
    loop {
        let mut is_gone = false;
        // Check often enough that the reaper learns of each renewal well before it would act.
        let check = (Instant::now() + times.ttl / 8).min(times.term_at(known));
        let lost = tokio::select! {
            biased;
            lost = lease.expiring(times.lead()) => Some(lost),
            () = &mut asked_to_stop => {
                report.event(&Event::Broken { lease });
                return end(job, times.kill_at(Instant::from_std(lease.deadline())), times, signals, report).await;
            }
            change = job.change() => match change {
                Change::Resumed => {
                    job.resume();
                    None
                }
                // The lease ended first, but its timer has not run yet: after a suspension, for instance. The timer runs only when this
                // task waits.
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
            () = sleep_until(overdue.unwrap_or(check)), if overdue.is_some() => {
                overdue = None;
                // The other processes have had time to act on the command's signal. They may also ignore it, or have missed it.
                if !job.was_terminated() {
                    job.terminate_rest();
                }
                let text = format!(
                    "the command has ended, but {} stays locked until its other processes have: pids {:?}",
                    lease.resource(),
                    job.family().running()
                );
                report.event(&Event::Log { weight: Weight::Notice, text: &text });
                None
            }
            () = sleep_until(check) => {
                let deadline = Instant::from_std(lease.deadline());
                let renewed = deadline > known;
                if deadline != known {
                    known = deadline;
                    schedule(job, times, known);
                }
                if renewed {
                    // A later loss has another cause.
                    paused = None;
                    report.event(&Event::Renewed { resource: lease.resource(), valid: lease.remaining() });
                }
                None
            }
        };
        let late = Instant::now().saturating_duration_since(check);
        if late >= times.lead() {
            paused = Some(late);
        }
        let deadline = Instant::from_std(lease.deadline());
        let ended = job
            .ended()
            .or(cut_short.filter(|_| is_gone))
            .filter(|_| lease.is_held());
        match (ended, lost) {
            (Some(_), _) if job.reaper().has_acted() => {
                report.event(&Event::HeldUp {
                    resource: lease.resource(),
                });
                return end(job, times.kill_at(deadline), times, signals, report).await;
            }
            (Some(ended), _) => {
                job.reap();
                if is_gone || !(job.was_cut_short(ended) || signals.has_received(&STOP)) {
                    return Outcome::Ended(job.finish(ended));
                }
                if job.was_terminated() {
                    job.terminate_rest();
                }
                (cut_short, overdue) = (Some(ended), Some(Instant::now() + times.kill_after));
            }
            (None, Some(lost)) => {
                report.event(&Event::Lost {
                    lost: &lost,
                    deadline: deadline.into_std(),
                    paused,
                });
                return end(job, times.kill_at(deadline), times, signals, report).await;
            }
            (None, None) => {}
        }
    }
}

/// Tells the reaper when to act if this process is late: TERM half of `kill_after` later, KILL half a margin later.
fn schedule(job: &Job, times: Times, deadline: Instant) {
    job.reaper().schedule(
        Some((times.term_at(deadline) + times.kill_after / 2).into_std()),
        (times.kill_at(deadline) + times.margin / 2).into_std(),
    );
}

/// Ends all processes of the command by `latest`.
async fn end(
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
    job.family().signal(Signal::TERM);
    if kill_at > now {
        job.family().signal(Signal::CONT); // a suspended process does not handle TERM
    }
    let mut killed = None;
    let mut next_kill = kill_at;
    loop {
        tokio::select! {
            biased;
            // First: after a suspension, KILL is overdue, but all processes may have ended on TERM.
            change = job.change() => match change {
                // The other processes have until `kill_at`, too.
                Change::Ended(_) => job.reap(),
                Change::Resumed => job.resume(),
                Change::Gone => break,
            },
            () = sleep_until(next_kill) => {
                let ours = job.family().signal(Signal::KILL);
                if !ours || killed.get_or_insert_with(Instant::now).elapsed() >= KILL_TAKES {
                    job.take_terminal_back(true);
                    report.event(&Event::NotStopped { ours });
                    return Outcome::Lost { is_stopped: false };
                }
                next_kill = Instant::now() + KILL_AGAIN;
            }
            signal = signals.next() => job.forward(signal),
        }
    }
    job.reaper().dismiss();
    job.take_terminal_back(true);
    report.event(&Event::Stopped {
        killed: killed.is_some(),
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
    fn help_states_the_shortest_ttl() {
        assert!(Times::new(SHORTEST_TTL, None, None).is_ok());
        let shorter = SHORTEST_TTL - Duration::from_millis(1);
        for kill_after in [None, Some(Duration::ZERO)] {
            let refused = Times::new(shorter, kill_after, None).unwrap_err();
            assert!(
                refused.message.contains("--ttl 39ms is out of bounds: 40ms"),
                "{refused:?}"
            );
        }
        let mut arguments = Arguments::command();
        let run = arguments.find_subcommand_mut("run").unwrap();
        let range = format!("(run: {})", humantime::format_duration(SHORTEST_TTL));
        assert!(run.render_long_help().to_string().contains(&range));
    }
}
