//! Carries out a [`LeftoverPlan`], each step at its time. A signal may change the plan meanwhile.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ending::{LeftoverPlan, Subcommand, TIMED_OUT};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;
use crate::process::group::Reach;
use crate::process::job::{Ended, Job};
use crate::process::systemd::{Phase, Systemd};

/// How long `lead` lets its command's other processes exit by themselves before it names them. A `tee` that logs the command's
/// output, for example, exits just after the command.
const EXIT_DELAY: Duration = Duration::from_millis(200);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The wait for the processes that a command has left behind.
pub(super) struct LeftoverWait {
    began: Instant,
    /// When to tell the user of the processes. `None` once that is done.
    notice_after: Option<Duration>,
}

impl LeftoverWait {
    pub(super) fn begin(notice_after: Duration) -> LeftoverWait {
        LeftoverWait {
            began: Instant::now(),
            notice_after: Some(notice_after),
        }
    }

    /// Takes the steps that are due, and returns the time of the next step. `notify` gets the pids for the notice.
    pub(super) fn advance(
        &mut self,
        plan: LeftoverPlan,
        job: &mut Job,
        systemd: &Systemd,
        notify: impl FnOnce(&[i32]),
    ) -> Option<Instant> {
        job.processes().set_reach(plan.reach);
        let waited = self.began.elapsed();
        if self.notice_after.take_if(|time| *time <= waited).is_some() {
            notify(&job.processes().running());
        }
        if plan.terminate_after <= waited {
            job.terminate_rest();
        }
        let is_fed = plan.feed_for.is_none_or(|time| waited < time);
        systemd.enter(if is_fed { Phase::Busy } else { Phase::Hung });
        let steps = [self.notice_after, Some(plan.terminate_after), plan.feed_for];
        let next = steps.into_iter().flatten().filter(|time| *time > waited).min()?;
        Some(self.began + next)
    }
}

/// Prints also with `--quiet`, because these processes may block the lock for ever.
pub(super) fn print_notice(pids: &[i32], resource: &str, subcommand: Subcommand, report: &Report) {
    let limit = match subcommand {
        Subcommand::Run => "--max-hold limits that time",
        Subcommand::Lead => {
            "systemd's WatchdogSec limits that time after a crash, as --max-hold does for `run`"
        }
    };
    // Only Linux tells which processes a group has.
    let pids = if pids.is_empty() {
        String::new()
    } else {
        format!(": pids {pids:?}")
    };
    report.print(&Event::Log {
        weight: EventLevel::Notice,
        text: &format!(
            "the command has ended, but {resource} stays locked until its other processes have exited on TERM{pids}; {limit}"
        ),
    });
}

/// Names the processes that outlast the lock after a code of `timeout`. Each may be a daemon, or a worker that `su -c` has started.
pub(super) fn name_survivors_of_run(job: &mut Job, ended: Ended, resource: &str, report: &Report) {
    let code = match ended {
        Ended::Code(code) if Subcommand::Run.timeout_codes().contains(&code) => code,
        _ => return,
    };
    // The other codes often have other causes, and cron would mail the notice.
    if report.is_quiet() && code != TIMED_OUT {
        return;
    }
    let advice = "if they belong to the job, limit the job with --max-hold, which ends all its processes";
    name_survivors(job, &timed_out(code), resource, advice, report);
}

/// Names all processes that outlast a leader's command. Call it before the release: a service manager kills those processes only
/// when `lead` exits, so they would run beside the next leader during the wait.
pub(crate) async fn name_survivors_of_lead(job: &mut Job, resource: &str, report: &Report) {
    let deadline = Instant::now() + EXIT_DELAY;
    // `Job::change` waits too, but may signal the daemons that the ending has spared.
    while Instant::now() < deadline {
        if survivors(job).is_empty() {
            return;
        }
        sleep(EXIT_POLL_INTERVAL).await;
    }
    let finding = match job.reaped_status() {
        Some(Ended::Code(TIMED_OUT)) => timed_out(TIMED_OUT),
        _ => "the command has ended, but its other processes".to_owned(),
    };
    let advice = "the next leader may run beside them, so keep the service in the foreground, and let a wrapper script `exec` it";
    name_survivors(job, &finding, resource, advice, report);
}

fn timed_out(code: i32) -> String {
    format!("the command has ended with {code}, as after a timeout, but its processes in other sessions")
}

fn survivors(job: &mut Job) -> Vec<i32> {
    job.processes().set_reach(Reach::All);
    job.processes().running()
}

fn name_survivors(job: &mut Job, finding: &str, resource: &str, advice: &str, report: &Report) {
    let pids = survivors(job);
    if !pids.is_empty() {
        report.print(&Event::Log {
            weight: EventLevel::Notice,
            text: &format!("{finding} continue without the lock on {resource}: pids {pids:?}; {advice}"),
        });
    }
}
