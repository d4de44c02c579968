//! Plays a situation on real servers, and checks each part of the promise.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use common::acquire_on_all;
use quorlock::{Lease, Redlock, RunError};
use tokio::time::{Instant, sleep};

use super::caller::{RESOURCE, Work, call, connect, occurrence};
use super::network::{Access, Network};
use super::promise::{Outcome, Violation};
use super::servers::Servers;
use super::situation::{Phase, Situation};
use super::switch::{State, Switch};
use crate::support::{PATIENCE, eventually};

/// Skips the extension in a lease's first seconds, when almost the whole TTL is left.
const BEFORE_REGULAR_RENEWAL: Duration = Duration::from_secs(5);
/// Longer than the default TTL, so only a renewal after the outage keeps the lease.
const HOLD_TIME: Duration = Duration::from_secs(31);
/// The time for a caller's last requests to reach a distant server.
const IN_FLIGHT: Duration = Duration::from_millis(300);

/// Plays a situation with today's tool or library.
pub(super) async fn assert_only_delays(situation: Situation) {
    let outcome = play(env!("CARGO_BIN_EXE_quorlock"), situation).await;
    assert!(
        outcome.violations.is_empty(),
        "{situation}: {outcome}\n{}",
        outcome.said
    );
}

/// Panics if the outage did not begin in the situation's phase.
pub(super) async fn play(tool: &str, situation: Situation) -> Outcome {
    let stage = Stage::start(situation).await;
    let network = Network::start(&stage.servers, &stage.switch).await;
    let rival = match situation.phase {
        Phase::Waiting => Some(acquire_on_all(&stage.other_host, RESOURCE).await),
        _ => None,
    };
    stage.switch.expect(&[
        Phase::Connecting,
        Phase::Waiting,
        Phase::ReadingMark,
        Phase::CountingAttempt,
    ]);

    let began = Instant::now();
    let mut caller = pin!(call(tool, situation, network.access.clone(), stage.work.clone()));
    let (ended, has_expired) = tokio::select! {
        ended = &mut caller => (ended, false),
        () = stage.direct_until_expiry(rival) => (caller.await, true),
    };
    let took = began.elapsed();
    let has_failed = ended.is_err();
    let (Ok(said) | Err(said)) = ended;
    assert!(
        stage.switch.state() != State::Before,
        "the outage never began, because the job was not seen in its phase: {said}"
    );

    stage.switch.reached(State::After).await;
    sleep(IN_FLIGHT).await;
    let violations = stage.violations(has_failed, has_expired).await;
    Outcome {
        violations,
        took,
        said,
    }
}

struct Stage {
    /// A client that bypasses the proxies.
    other_host: Redlock,
    servers: Arc<Servers>,
    switch: Arc<Switch>,
    work: Work,
}

impl Stage {
    async fn start(situation: Situation) -> Stage {
        assert!(situation.is_feasible(), "{situation} cannot occur");
        let servers = Arc::new(Servers::start(&situation).await);
        let direct = Access {
            urls: servers.testbed.urls(),
            ..Access::default()
        };
        let other_host = connect(&direct).await.unwrap();
        // A list of nodes that was never used grants no locks for some seconds if a node is missing (M8).
        let _ = acquire_on_all(&other_host, "first").await.release().await;
        Stage {
            other_host,
            switch: Switch::new(situation, servers.clone()),
            servers,
            work: Work::default(),
        }
    }

    /// Leads the job through its phases. Returns only if the job's lock then expires.
    async fn direct_until_expiry(&self, rival: Option<Lease>) {
        if let Some(rival) = rival {
            eventually("the job waits", || self.servers.have_waiter()).await;
            self.switch.job_is(Phase::Waiting);
            let _ = rival.release().await;
        }
        self.work.started.cancelled().await;
        if self.switch.situation.phase == Phase::Holding {
            sleep(BEFORE_REGULAR_RENEWAL).await;
            self.switch.expect(&[Phase::Holding]);
            self.switch.reached(State::During).await;
            sleep(HOLD_TIME).await;
        }
        self.switch.expect(&[Phase::SettingMark, Phase::Releasing]);
        self.work.may_finish.cancel();
        self.switch.reached(State::After).await;
        self.servers.lock_expires().await;
    }

    async fn violations(&self, has_failed: bool, has_expired: bool) -> Vec<Violation> {
        let mut violations = Vec::new();
        // Each of these implies the later ones.
        if !self.work.started.is_cancelled() {
            violations.push(Violation::NotStarted);
        } else if !self.work.finished.is_cancelled() {
            violations.push(Violation::LeaseLost);
        } else if !self.servers.have_mark().await {
            violations.push(Violation::NotMarked);
        } else if has_failed {
            violations.push(Violation::CallerFailed);
        }
        if has_expired || self.servers.have_lock().await {
            violations.push(Violation::NotFreed);
        }
        if violations.is_empty() && self.runs_again().await {
            violations.push(Violation::RanTwice);
        }
        violations
    }

    async fn runs_again(&self) -> bool {
        let request = self.other_host.lock(RESOURCE).within(PATIENCE);
        let job = request.run_once(occurrence(), |_| async { Ok::<_, RunError>(()) });
        job.await.unwrap().is_some()
    }
}
