//! Waits for the admission of an attempt (O1, O4).

use super::{Acquire, log_failure};
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::node::votes::{NodeVote, Votes};
use crate::request::admission::{Demand, Lane};
use crate::sys::metrics::OutcomeGuard;
use crate::sys::spans;

impl Acquire {
    /// Returns the admission that this new call must wait for, if any. The caller can drop the acquire meanwhile, which is many times
    /// larger than a waiting call.
    pub(crate) fn try_admit(&mut self, is_queued: bool) -> Option<Demand> {
        self.is_admitted = self.context.admission.try_admit(1);
        // A task behind this client's holder or waiters sends nothing yet.
        if self.is_admitted || (is_queued && self.queues.is_busy(&self.queue_id)) {
            return None;
        }
        Some(self.demand(1))
    }

    /// Ends a new call that was not admitted, and logs that.
    pub(crate) fn shed(self, pending: OutcomeGuard) -> AcquireError {
        let span = spans::acquire(&self.resource, self.settings.label);
        let _entered = span.enter();
        let error = self.overloaded();
        pending.ended(error.kind());
        log_failure(&error);
        error
    }

    /// Waits until an attempt for this many resources may be sent.
    pub(super) async fn admit(&self, resources: u16) -> Result<(), AttemptFailure> {
        // The attempts of a tie-break are further steps of the one that was split.
        if self.is_admitted || self.retry.deadline.is_in_overtime() {
            return Ok(());
        }
        self.admit_again(resources).await
    }

    /// Waits until the attempt that has `failed` may be repeated. Attempts that have waited for the nodes would otherwise all be sent
    /// at once.
    pub(super) async fn admit_retry(
        &self,
        failed: &AttemptFailure,
        resources: u16,
    ) -> Result<(), AttemptFailure> {
        match failed.kind {
            FailureKind::NoQuorum => self.admit_again(resources).await,
            _ => Ok(()),
        }
    }

    async fn admit_again(&self, resources: u16) -> Result<(), AttemptFailure> {
        let outcome = self.context.admission.admit(self.demand(resources)).await;
        outcome.map_err(|_| AttemptFailure::after(FailureKind::Shed, &self.no_votes()))
    }

    fn demand(&self, requests: u16) -> Demand {
        let lane = if self.retry.is_contended() {
            Lane::Waiters
        } else {
            Lane::NewAcquires
        };
        Demand {
            lane,
            requests,
            started: self.retry.deadline.started(),
            until: self.retry.deadline.limit_of_admission(),
        }
    }

    pub(super) fn overloaded(&self) -> AcquireError {
        AcquireError::Overloaded {
            resource: self.resource.clone(),
            attempts: self.retry.attempts(),
            waited: self.retry.waited(),
        }
    }

    fn no_votes(&self) -> Votes {
        let nodes = self.context.nodes();
        let votes = nodes.iter().map(|node| NodeVote {
            node: node.name().clone(),
            answer: None,
        });
        Votes::of_lists(votes.collect(), nodes.lists())
    }
}
