//! Repeats the read and the write of a completion mark, so that a short outage neither skips a job nor repeats it (L5).

use std::time::Duration;

use tokio::time::Instant;

use crate::error::PeriodError;
use crate::lock::lease::LeaseHandle;
use crate::node::Fault;
use crate::node::votes::Votes;
use crate::schedule::occurrence::{Occurrence, Standing};
use crate::sys::timer::sleep_until;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// No retry begins later than this. Covers an outage of five seconds, and the new connection.
const RETRY_LIMIT: Duration = Duration::from_secs(10);

impl LeaseHandle {
    /// As [`begin`](Self::begin), but repeats a read that has failed in an outage.
    pub(crate) async fn begin_with_retries(&self, occurrence: &Occurrence) -> Result<Standing, PeriodError> {
        // A client that is shutting down should begin no more work.
        let should_stop =
            |votes: &Votes| self.shared.clients.first.is_shut_down() || !votes.any_fault(Fault::may_pass);
        let finding = self.retry(|| self.read_progress(occurrence), should_stop).await?;
        self.count_attempt(occurrence, finding).await
    }

    /// As [`finish`](Self::finish), but repeats a failed write until `should_stop` returns `true`.
    pub(crate) async fn finish_with_retries(
        &self,
        occurrence: &Occurrence,
        mut should_stop: impl FnMut() -> bool,
    ) -> Result<(), PeriodError> {
        let should_stop = |votes: &Votes| should_stop() || self.is_refused_during_drain(votes);
        self.retry(|| self.finish(occurrence), should_stop).await
    }

    /// Returns whether the client is draining, and every quorum needs a node that is full or denies a
    /// permission. Unlike an outage, such a refusal is likely to outlast the drain. Those nodes would accept
    /// the release, so repeating the write would only keep the lock blocked for its TTL.
    fn is_refused_during_drain(&self, votes: &Votes) -> bool {
        let is_refusal = |fault: &Fault| matches!(fault, Fault::NoPermission { .. } | Fault::OutOfMemory);
        self.shared.leases.stop.is_cancelled() && !votes.have_quorum_without(is_refusal)
    }

    /// Repeats `request` while it finds no quorum and the lease is held. Fails with the first votes, which best show the cause.
    async fn retry<T, F>(
        &self,
        request: impl Fn() -> F,
        mut should_stop: impl FnMut(&Votes) -> bool,
    ) -> Result<T, PeriodError>
    where
        F: Future<Output = Result<T, PeriodError>>,
    {
        let started = Instant::now();
        let mut first_votes = None;
        loop {
            let votes = match request().await {
                Err(PeriodError::NoQuorum { votes }) => votes,
                outcome => return outcome,
            };
            let is_key_gone = votes.no() >= votes.quorum();
            let mut may_retry = || self.is_held() && started.elapsed() <= RETRY_LIMIT && !should_stop(&votes);
            if !is_key_gone && may_retry() {
                sleep_until(self.shared.runtime(), Instant::now() + RETRY_DELAY).await;
                if may_retry() {
                    first_votes.get_or_insert(votes);
                    continue;
                }
            }
            let votes = first_votes.unwrap_or(votes);
            return Err(PeriodError::NoQuorum { votes });
        }
    }
}
