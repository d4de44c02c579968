//! Work that runs once in each period of a fixed length. The resource has one completion mark, which names the last period that is
//! done (L5).

use std::sync::Arc;

use futures_util::future::FutureExt;

use super::marks::{read_marks, set_mark};
use crate::error::PeriodError;
use crate::lock::lease::LeaseHandle;
use crate::lock::lease::shared::SharedLease;
use crate::request::SetMark;
use crate::schedule::period::{DoneMark, Period};
use crate::sys::coop::cooperative;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::lease";

impl LeaseHandle {
    /// Asks the nodes whether this resource's work is [marked as done](Self::mark_done) in `period`, or in a later one of the same
    /// length. Waits up to a second for all connected nodes (less with a shorter TTL), then for a quorum until the request times out.
    /// Sets the mark on nodes that lack it, which may take as long again.
    ///
    /// Ask under the lock: as long as the lease is held, no other holder marks a period. The mark is lost if every node that has
    /// it loses its data. It expires one period after the marked one ends. Use one period length per resource: a mark of another
    /// length replaces this one.
    ///
    /// # Errors
    /// [`PeriodError`] if no node has the mark, and either no quorum answers that it has the lock, or a node has a mark of an
    /// unknown format. [`PeriodError::ClockAhead`] if this host's clock is far ahead of the nodes' clocks.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn is_done(&self, period: Period) -> Result<bool, PeriodError> {
        cooperative(self.read_is_done(period)).boxed().await
    }

    pub(super) async fn read_is_done(&self, period: Period) -> Result<bool, PeriodError> {
        self.check_clock(&period.into())?;
        let now = self.shared.wall_time();
        let (mut marks, completeness) = read_marks(&self.shared, None).await;
        for mark in &mut marks {
            *mark = mark.filter(|mark| period.is_done_by(*mark, now));
        }
        let Some(latest) = marks.iter().flatten().max_by_key(|mark| mark.end_ms) else {
            return completeness.map(|()| false);
        };
        // Copy the completion mark to nodes that were down when it was set, or that have lost it.
        if marks.iter().any(|mark| mark.as_ref() != Some(latest)) {
            let repaired = mark_all(&self.shared, period, *latest).await;
            log::debug!(target: LOG_TARGET, resource = self.resource(), ?repaired, "copied the completion mark to more nodes");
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
    /// If the future is dropped, some nodes may have the mark. A later holder that reads one of them treats the work as done.
    pub async fn mark_done(&self, period: Period) -> Result<(), PeriodError> {
        cooperative(mark_all(&self.shared, period, period.mark()))
            .boxed()
            .await
    }
}

async fn mark_all(lease: &Arc<SharedLease>, period: Period, mark: DoneMark) -> Result<(), PeriodError> {
    let now = lease.wall_time();
    let set = SetMark {
        mark,
        ttl: mark.ttl(now),
        latest_plausible_ms: period.latest_plausible_mark(now).end_ms,
    };
    set_mark(lease, None, set).await
}
