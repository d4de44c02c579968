//! Waits for the admission of an attempt (O1, O4).

use std::task::Waker;

use tokio::time::Instant;

use super::AcquireCall;
use super::answer::log_failure;
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::node::votes::{NodeVote, Votes};
use crate::node::{Fault, NodeState};
use crate::request::Voter;
use crate::request::admission::waiting::WaitingCall;
use crate::request::admission::{Admission, Demand, Lane, Shed};
use crate::sys::metrics::OutcomeGuard;
use crate::sys::spans;

impl AcquireCall {
    /// Gives a new call a place in the backlog, or sheds the call. The guard times the call for the metrics.
    #[inline(always)]
    pub(crate) fn join_backlog(self, task: &Waker) -> Result<(WaitingCall, OutcomeGuard), AcquireError> {
        let metric = OutcomeGuard::acquire(self.settings.label);
        match self.context.admission.join(self.demand(1), task) {
            Ok(waiting) => Ok((waiting, metric)),
            Err(shed) => Err(self.shed(shed, metric)),
        }
    }

    /// Ends a new call that was not admitted, and logs that.
    pub(crate) fn shed(self, shed: Shed, metric: OutcomeGuard) -> AcquireError {
        let span = spans::acquire(&self.resource, self.settings.label);
        let _entered = span.enter();
        let error = match shed {
            // Most calls of an overload end here, so the nodes' votes are not collected.
            Shed::Overload => AcquireError::Overloaded {
                resource: self.resource,
                attempts: 0,
                waited: self.retry.waited(),
            },
            Shed::Outage => self.error(self.not_admitted(shed), None),
        };
        metric.ended(error.kind());
        log_failure(&span, &error);
        error
    }

    /// Waits until an attempt for this many resources may be sent, unless the call has an `earlier` admission left.
    pub(super) async fn admit(&self, earlier: Option<Admission>, resources: u16) -> Result<Admission, Shed> {
        match earlier {
            Some(admission) => Ok(admission),
            // Boxed, so that the future of a call that was admitted at once is small.
            None => Box::pin(self.context.admission.admit(self.demand(resources))).await,
        }
    }

    /// Waits for a further admission of a call whose earlier one has lapsed.
    pub(super) async fn admit_again(&self, resources: u16) -> Result<Admission, Shed> {
        let demand = Demand {
            has_had_turn: true,
            ..self.demand(resources)
        };
        self.context.admission.admit(demand).await
    }

    /// Waits until the attempt that has `failed` may be repeated. Attempts that have waited for the nodes would otherwise all be sent
    /// at once.
    pub(super) async fn admit_retry(
        &self,
        failed: &AttemptFailure,
        resources: u16,
    ) -> Result<Admission, AttemptFailure> {
        if failed.kind != FailureKind::NoQuorum {
            return Ok(Admission::for_further_step());
        }
        let admitted = self.admit_again(resources).await;
        admitted.map_err(|shed| self.not_admitted(shed))
    }

    pub(super) fn demand(&self, requests: u16) -> Demand {
        let (lane, started) = if self.retry.is_contended() {
            // Old waiters that poll must not keep a younger one from its turn on another lock.
            (Lane::Waiters, Instant::now())
        } else {
            (Lane::NewAcquires, self.retry.deadline.started())
        };
        Demand {
            lane,
            requests,
            started,
            limit: self
                .retry
                .deadline
                .limit_of_admission()
                .map(|until| until - started),
            // The lock may be kept free for a waiter.
            keeps_place: lane == Lane::Waiters || !self.retry.head_start.is_zero(),
            has_had_turn: self.retry.attempts() > 0,
            request_timeout: self.settings.request_timeout,
        }
    }

    pub(super) fn not_admitted(&self, shed: Shed) -> AttemptFailure {
        let nodes = self.context.nodes();
        let votes = nodes.iter().map(|node| NodeVote {
            node: node.name().clone(),
            answer: match shed {
                Shed::Overload => None,
                Shed::Outage => self.known_fault(&**node).map(Err),
            },
        });
        let kind = match shed {
            Shed::Overload => FailureKind::Shed,
            Shed::Outage => FailureKind::NoQuorum,
        };
        AttemptFailure::after(kind, Votes::of_lists(votes.collect(), nodes.lists()))
    }

    /// Returns how an attempt would fail on this node, as far as that is known without a request.
    fn known_fault(&self, node: &dyn Voter) -> Option<Fault> {
        let health = node.health(self.settings.guard);
        if let NodeState::Down(fault) = health.state {
            return Some(fault);
        }
        let after = self.settings.request_timeout;
        let is_silent = node
            .load(None)
            .is_none_or(|load| load.last_reply.elapsed() >= after);
        health.left_out.or(is_silent.then_some(Fault::Timeout { after }))
    }
}
