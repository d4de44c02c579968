//! `quorlock lead`: takes part in a leader election, and runs a child command while this process is the leader.
//!
//! If leadership is lost, the command is terminated and the process campaigns again. `health.rs` answers HTTP health
//! checks, and `rejection.rs` names a wrong password or certificate.

mod health;
mod rejection;

use std::time::Duration;

use quorlock::cli::BuilderExt;
use quorlock::{Election, ElectionState, Leadership, LeaseHandle, Redlock};
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::args::variables::PERIOD;
use crate::args::{Lead, LockTimes, Supervised, Wait};
use crate::connect::password_files::LateFiles;
use crate::connect::{late_nodes, locking, nodes};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire::not_acquired;
use crate::holding::ending::Subcommand;
use crate::holding::release::Releaser;
use crate::holding::supervise::{Outcome, Supervision, start};
use crate::holding::times::Times;
use crate::holding::{nested, ready};
use crate::output::event::{Event, EventLevel};
use crate::output::http;
use crate::output::report::Report;
use crate::process::command;
use crate::process::reaper::Reaper;
use crate::process::signals::{STOP, Signals};
use crate::process::systemd::{Phase, Systemd};
use crate::process::terminal::Terminal;
use crate::survey::election;
use rejection::Rejection;

/// How long a leader waits before campaigning again after `quorlock break` asked it to stop. Without the delay, it
/// would usually win back the lock that it has just released.
const YIELD_DELAY: Duration = Duration::from_secs(2);
/// A candidate that is not elected within this time tells systemd that it is ready. Otherwise the service does so itself.
const STANDBY_DELAY: Duration = Duration::from_secs(1);
const OUTAGE_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn lead(arguments: Lead, late_files: &LateFiles, report: &Report) -> Result<End, Failure> {
    let (name, job) = (&arguments.election, &arguments.job);
    let times = Times::new(arguments.times.ttl, job.kill_after, None)?;
    command::check_exists(&job.command)?;
    let client_name = arguments
        .name
        .unwrap_or_else(|| command::client_name("lead", &job.command));
    let builder = locking::with_times(
        nodes::builder_for(&arguments.existing)?
            .name(client_name)
            .short_keys()
            .passing_states_within(Some(Duration::MAX))
            .for_resources([name]),
        &arguments.times,
    );
    builder.check_resource(name).map_err(Failure::usage)?;
    let listening = match arguments.listen {
        Some(address) => Some(http::listen(address).await?),
        None => None,
    };
    let ignored_by_standby = ignored_by_standby();
    let mut signals = Signals::for_command()?;
    let rejection = Rejection::new(&arguments.existing.nodes);
    let systemd = Systemd::start(true, rejection.beside(late_files.obstacles()));
    let connect = nodes::connect_to_any(builder, late_nodes::LOCK_GRACE);
    let redlock = match signals.or_ignoring(ignored_by_standby, connect).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let candidate = Candidate {
        redlock: &redlock,
        election: redlock
            .election(name)
            .note(&arguments.contender.note)
            .head_start(arguments.contender.head_start),
        lease: watch::Sender::new(None),
        name,
        job,
        lock_times: &arguments.times,
        times,
        ignored_by_standby,
        systemd,
        rejection,
        report,
    };
    let health_server = listening.map(|(listener, address)| {
        candidate.log(
            EventLevel::Detail,
            &format!("answering probes at http://{address}/healthz"),
        );
        let probes = health::serve(listener, redlock.clone(), candidate.lease.subscribe());
        AbortOnDropHandle::new(tokio::spawn(probes))
    });
    let mut releaser = Releaser::new(&redlock, report);
    let end = candidate.serve(&mut releaser, &mut signals).await;
    drop(health_server);
    releaser.clean_up().await;
    candidate.systemd.finish(false).await;
    // SIGINT or SIGQUIT may have arrived after the child command exited. The signal then takes precedence over the exit
    // code.
    Ok(signals.interrupt().map_or(end?, End::by))
}

/// Returns the signals that ask a service to reload or to reopen its logs. Operators send them on all hosts,
/// but a standby has no service. Call this at the start, because a terminal cannot be opened after it has
/// hung up.
fn ignored_by_standby() -> &'static [Signal] {
    if Terminal::open().is_some() {
        // HUP may mean that the user has closed the terminal.
        &[Signal::USR1, Signal::USR2]
    } else {
        &[Signal::HUP, Signal::USR1, Signal::USR2]
    }
}

/// This process as a participant in the election.
struct Candidate<'a> {
    redlock: &'a Redlock,
    election: Election,
    /// The lease under which the command runs, for `/leader`.
    lease: watch::Sender<Option<LeaseHandle>>,
    name: &'a str,
    job: &'a Supervised,
    lock_times: &'a LockTimes,
    times: Times,
    ignored_by_standby: &'static [Signal],
    systemd: Systemd,
    rejection: Rejection,
    report: &'a Report,
}

impl Candidate<'_> {
    /// Campaigns, and runs the child command for each term that this process wins. Returns when the command exits on
    /// its own, a signal stops this process, or the command cannot be terminated.
    async fn serve(&self, releaser: &mut Releaser<'_>, signals: &mut Signals) -> Result<End, Failure> {
        loop {
            // Start the reaper now, so that its start-up overlaps with the campaign.
            let reaper = Reaper::start(self.times.kill_after)?;
            let campaign = nested::refuse(
                self.redlock,
                self.name,
                nested::Wanted::default(),
                Some(Wait::Forever),
                self.report,
                self.stand_by(),
            );
            let leadership = match signals.or_ignoring(self.ignored_by_standby, campaign).await {
                Ok(leadership) => leadership?,
                Err(signal) => return Ok(End::by(signal)),
            };
            let lease = &leadership.handle();
            let (times, reaper) = self.times.fitted(reaper, lease, self.job.kill_after, None)?;
            self.report.event(&Event::Acquired { lease });
            self.log(
                EventLevel::Notice,
                &format!("leading {} in term {}", self.name, leadership.term()),
            );
            let mut job = match start(self.job, &[(PERIOD, None)], lease, times, reaper, &self.systemd).await
            {
                Err(failure) if failure.code == exit::LOST => {
                    self.log(EventLevel::Warning, &failure.message);
                    continue;
                }
                job => job?,
            };
            self.lease.send_replace(Some(lease.clone()));
            self.report.event(&Event::Started { pid: job.pid() });
            let supervision = Supervision {
                subcommand: Subcommand::Lead,
                supervised: self.job,
                options: self.lock_times,
                lease,
                times,
                systemd: &self.systemd,
                report: self.report,
            };
            let end_term = || drop(self.lease.send_replace(None));
            let outcome = supervision.run(&mut job, signals, end_term).await;
            end_term();
            self.systemd.enter(Phase::Busy);
            match outcome {
                Outcome::Lost { is_stopped: true, .. } if !signals.has_received(&STOP) => {
                    let was_asked_to_stop = lease.is_held();
                    drop(leadership);
                    if was_asked_to_stop
                        && let Err(signal) = signals
                            .or_ignoring(self.ignored_by_standby, sleep(YIELD_DELAY))
                            .await
                    {
                        return Ok(End::by(signal));
                    }
                }
                Outcome::Lost {
                    is_stopped: false, ..
                } => {
                    // The child command could not be killed. Skip the destructor, which would delete the keys: until
                    // they expire, the remaining keys help to keep the next leader from starting.
                    std::mem::forget(leadership);
                    return Ok(End::Code(exit::LOST));
                }
                Outcome::Lost { .. } => {
                    releaser
                        .release(lease, leadership.resign(), true, signals)
                        .await?;
                    return Ok(End::Code(exit::LOST));
                }
                Outcome::Ended(end) => {
                    releaser
                        .release(lease, leadership.resign(), false, signals)
                        .await?;
                    return Ok(end);
                }
            }
        }
    }

    /// Campaigns until this process is elected, and tells systemd if that takes a while.
    async fn stand_by(&self) -> Result<Leadership, Failure> {
        let announce = async {
            sleep(STANDBY_DELAY).await;
            self.systemd.enter(Phase::StandingBy);
            self.rejection.follow(self.redlock, self.report).await
        };
        tokio::select! {
            biased;
            leadership = self.campaign() => {
                self.rejection.show(None);
                leadership
            }
            never = announce => match never {},
        }
    }

    /// Campaigns until this process is elected, and meanwhile logs each change of leader.
    async fn campaign(&self) -> Result<Leadership, Failure> {
        // Wait until the restart guard has ended on enough nodes. An error is ignored, because the campaign retries anyway.
        let _ = ready::wait_out(self.redlock, self.name, Duration::MAX, self.report).await;

        let campaign = async {
            self.check_window().await?;
            self.election
                .campaign()
                .await
                .map_err(|error| not_acquired(&error))
        };
        tokio::select! {
            biased;
            leadership = campaign => leadership,
            Err(failure) = election::follow(&self.election, |state: &ElectionState| {
                self.report_state(state);
                Ok(true)
            }) => Err(failure),
        }
    }

    /// Fails if the guard window leaves a TTL that is too short for `--kill-after`.
    async fn check_window(&self) -> Result<(), Failure> {
        while let Some(window) = locking::window_below_ttl(self.redlock, self.lock_times) {
            if self.redlock.ready_in().is_some() {
                return Times::shortened_to(window, self.job.kill_after, None).map(drop);
            }
            // The nodes that are down may store a longer window.
            sleep(OUTAGE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reports why this process is not the leader yet.
    fn report_state(&self, state: &ElectionState) {
        // A vacancy is not worth reporting, because this process or another candidate is about to fill it.
        if *state == ElectionState::Vacant {
            return;
        }
        if !matches!(state, ElectionState::Led(_))
            && let Some(why) = &ready::obstacle(self.redlock)
        {
            self.report.event(&Event::Waiting {
                resource: self.name,
                why,
            });
            return;
        }
        self.log(
            EventLevel::Notice,
            &format!("standing by: {}", election::words(self.name, state)),
        );
    }

    fn log(&self, weight: EventLevel, text: &str) {
        self.report.event(&Event::Log { weight, text });
    }
}
