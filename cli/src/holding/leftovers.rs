//! Carries out a [`LeftoverPlan`], each step at its time. A signal may change the plan meanwhile.

use tokio::time::Instant;

use super::ending::{LeftoverPlan, Subcommand, TIMED_OUT};
use crate::exit::IN_BACKGROUND;
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;
use crate::process::group::Reach;
use crate::process::job::{Ended, Job};
use crate::process::systemd::{Phase, Systemd};

/// The exit codes which suggest that a `timeout` inside the command has ended the work: the code of `timeout`
/// itself, and those that report INT, KILL and TERM.
const TIMEOUT_CODES: [i32; 4] = [TIMED_OUT, 130, 137, 143];

/// The wait for the processes that a command has left behind.
pub(super) struct LeftoverWait {
    began: Instant,
    is_notice_printed: bool,
    has_failed: bool,
    has_passed_shells: bool,
}

impl LeftoverWait {
    pub(super) fn begin() -> LeftoverWait {
        LeftoverWait {
            began: Instant::now(),
            is_notice_printed: false,
            has_failed: false,
            has_passed_shells: false,
        }
    }

    /// Returns whether processes had to be ended under a plan that [fails](LeftoverPlan::fails_if_terminated)
    /// then.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Takes the steps that are due, and returns the time of the next step. `notify` gets the pids for the notice.
    pub(super) fn advance(
        &mut self,
        plan: LeftoverPlan,
        job: &mut Job,
        systemd: &Systemd,
        notify: impl FnOnce(&[i32]),
    ) -> Option<Instant> {
        select_recipients(plan, job);
        job.forward_due_stops();
        let waited = self.began.elapsed();
        if plan.notice_after <= waited && !self.is_notice_printed {
            self.is_notice_printed = true;
            notify(&job.processes().running());
        }
        if plan.terminate_after <= waited {
            if plan.fails_if_terminated && !self.has_failed {
                self.has_failed = job.processes().is_running(&|| true);
            }
            job.terminate_rest();
        }
        if plan.pass_shells_after().is_some_and(|time| time <= waited) && !self.has_passed_shells {
            self.has_passed_shells = true;
            job.terminate_behind_shells();
        }
        if plan.kill_after.is_some_and(|time| time <= waited) {
            job.kill_rest();
        }
        let is_fed = plan.feed_for.is_none_or(|time| waited < time);
        systemd.enter(if is_fed { Phase::Busy } else { Phase::Hung });
        let steps = [
            Some(plan.notice_after),
            Some(plan.terminate_after),
            plan.pass_shells_after(),
            plan.kill_after,
            plan.feed_for,
        ];
        let next = steps.into_iter().flatten().filter(|time| *time > waited).min()?;
        Some(self.began + next)
    }
}

/// Tells `job` which of its leftover processes get signals.
pub(super) fn select_recipients(plan: LeftoverPlan, job: &mut Job) {
    job.processes().set_reach(plan.reach);
    job.spare_workers(plan.spares_workers);
}

/// Names the processes that the release waits for. Prints also with `--quiet`, because they may block the
/// lock for ever, or show a faulty service.
pub(super) fn print_notice(
    pids: &[i32],
    plan: LeftoverPlan,
    ended: Option<Ended>,
    resource: &str,
    subcommand: Subcommand,
    report: &Report,
) {
    // Only Linux tells which processes a group has.
    let pids = if pids.is_empty() {
        String::new()
    } else {
        format!(": pids {pids:?}")
    };
    let text = match subcommand {
        Subcommand::Run if plan.reach == Reach::Session => format!(
            "the command has failed, so its other processes get TERM, and {resource} stays locked until they have \
             exited{pids}; start a service with `setsid` to spare it"
        ),
        Subcommand::Run => format!(
            "the command has ended, but {resource} stays locked until its other processes have exited on TERM{pids}; \
             --max-hold limits that time"
        ),
        Subcommand::Lead if plan.kill_after.is_none() => format!(
            "the command has ended, but {resource} stays locked until its other processes have stopped{pids}; \
             --kill-after limits that time"
        ),
        Subcommand::Lead if plan.spares_workers => format!(
            "the command has ended, but {resource} stays locked until its other processes have stopped{pids}; \
             they get KILL after --kill-after"
        ),
        Subcommand::Lead => format!(
            "the command has ended, so its other processes get TERM, and KILL after --kill-after, before another host \
             leads {resource}{pids}{}",
            if plan.fails_if_terminated {
                format!("; the service must stay in the foreground, so quorlock exits with {IN_BACKGROUND}")
            } else if ended == Some(Ended::Code(0)) {
                "; a wrapper script must `exec` the service, or needs --signal group".to_owned()
            } else {
                String::new()
            }
        ),
    };
    report.print(&Event::Log {
        weight: EventLevel::Notice,
        text: &text,
    });
}

/// Names the processes that outlast the lock after a code of `timeout`. Each may be a daemon, or a worker that `su -c` has started.
pub(super) fn name_survivors(job: &mut Job, ended: Ended, resource: &str, report: &Report) {
    let code = match ended {
        Ended::Code(code) if TIMEOUT_CODES.contains(&code) => code,
        _ => return,
    };
    // The other codes often have other causes, and cron would mail the notice.
    if report.is_quiet() && code != TIMED_OUT {
        return;
    }
    job.processes().set_reach(Reach::All);
    let pids = job.processes().running();
    if !pids.is_empty() {
        report.print(&Event::Log {
            weight: EventLevel::Notice,
            text: &format!(
                "the command has ended with {code}, as after a timeout, but its processes in other sessions continue \
                 without the lock on {resource}: pids {pids:?}; if they belong to the job, limit the job with \
                 --max-hold, which ends all its processes"
            ),
        });
    }
}
