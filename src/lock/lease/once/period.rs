//! Work that is done once in a period: asks the nodes whether it is done, and marks it (L5).

use std::sync::Arc;
use std::time::Duration;

use crate::error::PeriodError;
use crate::lock::lease::LeaseHandle;
use crate::lock::lease::renew::renew;
use crate::lock::lease::state::LeaseState;
use crate::lock::round::Round;
use crate::node::{Reply, SetMark};
use crate::protocol::quorum::Verdict;
use crate::schedule::occurrence::MarkKey;
use crate::schedule::period::{DoneMark, Period};
use crate::sys::timer::timeout;

const LOG_TARGET: &str = "quorlock::lease::once::period";

/// How long to wait for all nodes (the TTL, if that is shorter).
const BUDGET: Duration = Duration::from_secs(1);

impl LeaseHandle {
    /// Asks the nodes whether this resource's work is [marked as done](Self::mark_done) in `period`, or in a later one of the same
    /// length. Waits up to a second for all connected nodes (less with a shorter TTL), then for a quorum until the node budget is over.
    /// Sets the mark on nodes that lack it, which may take as long again.
    ///
    /// Ask under the lock: as long as the lease is held, no other holder marks a period. The mark is lost if every node that has
    /// it loses its data. It expires one period after the marked one ends. Use one period length per resource: a mark of another
    /// length replaces this one.
    ///
    /// # Errors
    /// [`PeriodError`] if no node has the mark, and either no quorum answers that it has the lock, or a node has a mark of an
    /// unknown format.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn is_done(&self, period: Period) -> Result<bool, PeriodError> {
        let now = self.state.wall_time();
        let (mut marks, complete) = read_marks(&self.state, None).await;
        for mark in &mut marks {
            *mark = mark.filter(|mark| period.is_done_by(*mark, now));
        }
        let Some(latest) = marks.iter().flatten().max_by_key(|mark| mark.end_ms) else {
            return complete.map(|()| false);
        };
        // Nodes that were down when the period was marked, or have lost the mark, get it now.
        if marks.iter().any(|mark| mark.as_ref() != Some(latest)) {
            let repaired = mark_all(&self.state, period, *latest).await;
            tracing::debug!(target: LOG_TARGET, resource = self.resource(), ?repaired, "mark set on more nodes");
        }
        Ok(true)
    }

    /// Marks this resource's work as done in `period`, on all nodes. Call it when the work has succeeded, before the release. A mark
    /// of a later period stays.
    ///
    /// # Errors
    /// [`PeriodError`] if no quorum of nodes confirms. A later holder may then do the work once more in this period. The call may be
    /// repeated while the lease is held.
    ///
    /// # Cancel safety
    /// If the future is dropped, some nodes may have the mark. A later holder that meets one of them takes the work for done.
    pub async fn mark_done(&self, period: Period) -> Result<(), PeriodError> {
        mark_all(&self.state, period, period.mark()).await
    }
}

async fn mark_all(lease: &Arc<LeaseState>, period: Period, mark: DoneMark) -> Result<(), PeriodError> {
    let now = lease.wall_time();
    let set = SetMark {
        mark,
        ttl: mark.ttl(now),
        latest_plausible_ms: period.latest_plausible_mark(now).end_ms,
    };
    set_mark(lease, None, set).await
}

/// The key of an occurrence's mark. `None` for a period of fixed length.
type Key<'a> = Option<&'a Arc<MarkKey>>;

/// Returns the marks of the nodes that answer, and an error if a quorum's mark could have been missed.
pub(crate) async fn read_marks(
    lease: &Arc<LeaseState>,
    key: Key<'_>,
) -> (Vec<Option<DoneMark>>, Result<(), PeriodError>) {
    let round = ask(lease, key, None).await;
    let votes = round.votes();
    let complete = match round.tally().members.verdict() {
        _ if votes.unknown_format().is_some() => Err(PeriodError::UnknownFormat { votes }),
        Verdict::Won => Ok(()),
        _ => Err(PeriodError::NoQuorum { votes }),
    };
    (marks_of(&round), complete)
}

/// Returns the marks of the nodes that have answered.
pub(super) fn marks_of(round: &Round) -> Vec<Option<DoneMark>> {
    let marks = (0..round.answers().len()).filter_map(|node| match round.reply(node) {
        Some(Reply::Mark { mark }) => Some(mark),
        _ => None,
    });
    marks.collect()
}

/// Returns how long a node may take to read or set a mark.
pub(super) fn budget(lease: &LeaseState) -> Duration {
    let settings = lease.settings();
    settings.node_budget.max(settings.ttl.min(BUDGET))
}

pub(crate) async fn set_mark(lease: &Arc<LeaseState>, key: Key<'_>, set: SetMark) -> Result<(), PeriodError> {
    let round = ask(lease, key, Some(set)).await;
    match round.tally().verdict() == Verdict::Won {
        true => Ok(()),
        false => Err(PeriodError::NoQuorum { votes: round.votes() }),
    }
}

/// Reads the mark on all nodes, or sets it.
async fn ask(lease: &Arc<LeaseState>, key: Key<'_>, set: Option<SetMark>) -> Round {
    let round = ask_once(lease, key, set).await;
    // New nodes take no mark until a renewal has copied the key there.
    match round.tally().verdict() != Verdict::Won && lease.is_of_earlier_view() && renew(lease).await.is_ok()
    {
        true => ask_once(lease, key, set).await,
        false => round,
    }
}

async fn ask_once(lease: &LeaseState, key: Key<'_>, set: Option<SetMark>) -> Round {
    let budget = budget(lease);
    let mut round = lease.ask_mark(key.cloned(), set, budget);
    // Wait for all nodes, but only briefly. After that, a quorum is enough.
    let all = round.settle(|_| false);
    if timeout(lease.runtime(), BUDGET.min(budget), all).await.is_none() {
        round.settle(|tally| tally.verdict() != Verdict::Pending).await;
    }
    round
}
