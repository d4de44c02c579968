//! Reads and sets completion marks for a lease. A node stores a mark, or confirms that it has none, only for the lock's holder (L5).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::error::PeriodError;
use crate::lock::lease::renew::renew;
use crate::lock::lease::shared::SharedLease;
use crate::protocol::quorum::Verdict;
use crate::request::round::Round;
use crate::request::{Operation, Outcome, Request, SetMark};
use crate::schedule::occurrence::MarkKey;
use crate::schedule::period::DoneMark;
use crate::sys::timer::timeout;

/// How long to wait for all nodes before a quorum is enough. A shorter TTL shortens the wait.
pub(super) const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(1);

/// The completion mark of an occurrence. `None` selects the resource's single mark for periods of a fixed length.
pub(super) type Key<'a> = Option<&'a Arc<MarkKey>>;

/// Returns the completion marks from the nodes that replied. The second value is an error if a mark that a quorum stored could
/// have been missed.
pub(super) async fn read_marks(
    lease: &Arc<SharedLease>,
    key: Key<'_>,
) -> (Vec<Option<DoneMark>>, Result<(), PeriodError>) {
    let round = ask_with_retry(lease, key, None).await;
    let votes = round.votes();
    let completeness = if votes.unknown_format().is_some() {
        Err(PeriodError::UnknownFormat { votes })
    } else if round.tally().members.verdict() == Verdict::Won {
        Ok(())
    } else {
        Err(PeriodError::NoQuorum { votes })
    };
    (marks_of(&round), completeness)
}

/// Stores a completion mark on all nodes. Fails unless a quorum confirms.
pub(super) async fn set_mark(
    lease: &Arc<SharedLease>,
    key: Key<'_>,
    set: SetMark,
) -> Result<(), PeriodError> {
    let round = ask_with_retry(lease, key, Some(set)).await;
    if round.tally().verdict() != Verdict::Won {
        return Err(PeriodError::NoQuorum { votes: round.votes() });
    }
    Ok(())
}

/// Returns the completion marks from the nodes that have replied so far.
pub(super) fn marks_of(round: &Round) -> Vec<Option<DoneMark>> {
    let marks = (0..round.nodes().len()).filter_map(|node| match round.outcome(node) {
        Some(Outcome::Mark(mark)) => Some(mark),
        _ => None,
    });
    marks.collect()
}

/// Sends a request to all nodes that reads the completion mark, or sets it if `set` is given.
pub(super) fn send(lease: &SharedLease, key: Key<'_>, set: Option<SetMark>) -> Round {
    let settings = lease.settings();
    let mark = Operation::Mark {
        owner: lease.owner,
        mark: key.cloned(),
        set,
    };
    let request = Request::new(lease.key.clone(), mark);
    lease.send(
        &request,
        settings
            .request_timeout
            .max(settings.lease_ttl.min(ALL_NODES_TIMEOUT)),
    )
}

#[inline(never)]
fn ask_with_retry<'a>(
    lease: &'a Arc<SharedLease>,
    key: Key<'a>,
    set: Option<SetMark>,
) -> BoxFuture<'a, Round> {
    Box::pin(async move {
        // Read first, because another task may renew the lease in a later view during the round.
        let renewed_version = lease.lock().view().version();
        let round = ask(lease, key, set).await;
        if round.tally().verdict() == Verdict::Won {
            return round;
        }
        // If the node set has changed, the new nodes refuse the request until a renewal has copied the lock's key to them.
        if lease.client().set.version() > renewed_version && renew(lease).await.is_ok() {
            return ask(lease, key, set).await;
        }
        round
    })
}

async fn ask(lease: &SharedLease, key: Key<'_>, set: Option<SetMark>) -> Round {
    let mut round = send(lease, key, set);
    // Wait briefly for all nodes, so that the mark reaches as many as possible. After that, a quorum is enough.
    let max_wait = ALL_NODES_TIMEOUT.min(round.timeout);
    if timeout(lease.runtime(), max_wait, round.settle(|_| false))
        .await
        .is_none()
    {
        round.settle(|tally| tally.verdict() != Verdict::Pending).await;
    }
    round
}
