//! `quorlock lead`: runs a command whenever this process leads.

mod health;

use std::time::Duration;

use quorlock::{Election, ElectionState, Leadership, Redlock};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::args::variables::PERIOD;
use crate::args::{Lead, Supervised, Wait};
use crate::connect::locking;
use crate::connect::nodes::{self, CLEAN_UP, clean_up};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire::not_acquired;
use crate::holding::release::report_release;
use crate::holding::supervise::{Outcome, Times, start, supervise};
use crate::holding::{nested, ready};
use crate::output::event::{Event, Weight};
use crate::output::http;
use crate::output::report::Report;
use crate::process::command;
use crate::process::reaper::Reaper;
use crate::process::signals::{STOP, Signals};
use crate::survey::election;
use health::Health;

/// How long a leader that was asked to stop lets other candidates go first. It would otherwise win the race for its own lock.
const STAND_BACK: Duration = Duration::from_secs(2);

pub(crate) async fn lead(arguments: Lead, report: &Report) -> Result<End, Failure> {
    let (name, job) = (&arguments.election, &arguments.job);
    let times = Times::new(arguments.times.ttl, job.kill_after, None)?;
    command::look_for(&job.command)?;
    let client = arguments
        .name
        .unwrap_or_else(|| command::client_name("lead", &job.command));
    let builder = locking::with_times(
        nodes::builder_for(&arguments.existing)?
            .name(client)
            .for_resources([name]),
        &arguments.times,
    );
    builder.check_resource(name).map_err(Failure::usage)?;
    let listening = match arguments.listen {
        Some(address) => Some(http::listen(address).await?),
        None => None,
    };
    let mut signals = Signals::for_command()?;
    let redlock = match signals.or(nodes::connect_to_any(builder)).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    locking::check_window(
        redlock.guard_window(),
        &arguments.times,
        redlock.has_restart_guard(),
        report,
    );
    let candidate = Candidate {
        redlock: &redlock,
        election: redlock.election(name),
        name,
        job,
        times,
        report,
    };
    let probes = listening.map(|(listener, address)| {
        candidate.say(
            Weight::Detail,
            &format!("answering probes at http://{address}/healthz"),
        );
        AbortOnDropHandle::new(tokio::spawn(http::serve(listener, Health(redlock.clone()))))
    });
    let end = candidate.serve(&mut signals).await;
    drop(probes);
    clean_up(&redlock, CLEAN_UP).await;
    // A signal may have come after the command's end.
    Ok(signals.interrupt().map_or(end?, End::by))
}

struct Candidate<'a> {
    redlock: &'a Redlock,
    election: Election,
    name: &'a str,
    job: &'a Supervised,
    times: Times,
    report: &'a Report,
}

impl Candidate<'_> {
    /// Serves one term after the other, until the command ends by itself or a signal comes.
    async fn serve(&self, signals: &mut Signals) -> Result<End, Failure> {
        loop {
            // The reaper gets ready during the campaign.
            let reaper = Reaper::start(self.times.kill_after)?;
            let leadership = match signals
                .or(nested::refuse(
                    self.redlock,
                    self.name,
                    nested::Wanted::default(),
                    Some(Wait::Forever),
                    self.report,
                    self.stand_by(),
                ))
                .await
            {
                Ok(leadership) => leadership?,
                Err(signal) => return Ok(End::by(signal)),
            };
            let lease = &leadership.handle();
            let (times, reaper) = self.times.fitted(reaper, lease, self.job.kill_after, None)?;
            self.report.event(&Event::Acquired { lease });
            self.say(
                Weight::Notice,
                &format!("leading {} in term {}", self.name, leadership.term()),
            );
            let mut job = match start(self.job, &[(PERIOD, None)], lease, times, reaper).await {
                Err(failure) if failure.code == exit::LOST => {
                    self.say(Weight::Warning, &failure.message);
                    continue;
                }
                job => job?,
            };
            self.report.event(&Event::Started { pid: job.pid() });
            match supervise(&mut job, lease, times, signals, self.report).await {
                Outcome::Lost { is_stopped: true } if !signals.has_received(&STOP) => {
                    let gives_up = lease.is_held();
                    drop(leadership);
                    if gives_up && let Err(signal) = signals.or(sleep(STAND_BACK)).await {
                        return Ok(End::by(signal));
                    }
                }
                Outcome::Lost { is_stopped: false } => {
                    // The command is still running. Without a resignation, the remaining keys keep the next one out until they expire.
                    std::mem::forget(leadership);
                    return Ok(End::Code(exit::LOST));
                }
                Outcome::Lost { .. } => return Ok(End::Code(exit::LOST)),
                Outcome::Ended(end) => {
                    report_release(lease, &leadership.resign().await, self.report)?;
                    return Ok(end);
                }
            }
        }
    }

    /// Campaigns, and reports who leads meanwhile.
    async fn stand_by(&self) -> Result<Leadership, Failure> {
        // The campaign goes on even if this wait fails.
        let _ = ready::wait_out(self.redlock, self.name, Duration::MAX, self.report).await;
        let show = |state: &ElectionState| {
            // A vacancy is about to be filled.
            if *state == ElectionState::Vacant {
                return Ok(true);
            }
            if !matches!(state, ElectionState::Led(_))
                && let Some(why) = &ready::obstacle(self.redlock)
            {
                self.report.event(&Event::Waiting {
                    resource: self.name,
                    why,
                });
                return Ok(true);
            }
            self.say(
                Weight::Notice,
                &format!("standing by: {}", election::words(self.name, state)),
            );
            Ok(true)
        };
        tokio::select! {
            biased;
            leadership = self.election.campaign() => leadership.map_err(|error| not_acquired(&error)),
            Err(failure) = election::follow(&self.election, show) => Err(failure),
        }
    }

    fn say(&self, weight: Weight, text: &str) {
        self.report.event(&Event::Log { weight, text });
    }
}
