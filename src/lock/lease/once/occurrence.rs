//! Work that runs once for an occurrence: a calendar period, or a key from a scheduler. Each occurrence has its own completion mark,
//! which counts the attempts and finally says "done" (L6).

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};

use super::marks::{read_marks, set_mark};
use crate::error::PeriodError;
use crate::lock::lease::LeaseHandle;
use crate::request::SetMark;
use crate::schedule::occurrence::{Occurrence, Progress, Standing};
use crate::sys::coop::cooperative;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::lease";

/// What the read of an occurrence's mark has shown.
pub(super) enum Finding {
    /// No attempt needs to be counted.
    Final(Standing),
    /// The work may begin once a quorum has counted this attempt.
    AttemptToCount { number: u8, limit: u8 },
}

impl LeaseHandle {
    /// Asks the nodes whether the work of `occurrence` is to be done, as [`is_done`](Self::is_done) does for a period. If so, and
    /// attempts are limited, counts this attempt on a quorum.
    ///
    /// # Errors
    /// [`PeriodError`] if it is not known whether the work is done, if the attempt was not counted, or if this host's clock is
    /// [far ahead](PeriodError::ClockAhead). Do not begin the work then.
    ///
    /// # Cancel safety
    /// If the future is dropped, or fails, the attempt may count.
    pub async fn begin(&self, occurrence: &Occurrence) -> Result<Standing, PeriodError> {
        self.begin_boxed(occurrence).await
    }

    #[inline(never)]
    fn begin_boxed<'a>(&'a self, occurrence: &'a Occurrence) -> BoxFuture<'a, Result<Standing, PeriodError>> {
        Box::pin(cooperative(async move {
            let finding = self.read_progress(occurrence).await?;
            self.count_attempt(occurrence, finding).await
        }))
    }

    /// The first step of [`begin`](Self::begin). Safe to repeat.
    pub(super) async fn read_progress(&self, occurrence: &Occurrence) -> Result<Finding, PeriodError> {
        const UNLIMITED: Finding = Finding::Final(Standing::Open { attempts_left: None });
        self.check_clock(occurrence)?;
        if let Some(period) = occurrence.period {
            if self.read_is_done(period).await? {
                return Ok(Finding::Final(Standing::Done));
            } else if occurrence.attempts.is_none() {
                return Ok(UNLIMITED);
            }
        }
        let (marks, completeness) = read_marks(&self.shared, Some(&occurrence.key)).await;
        let all: Vec<Progress> = marks.iter().map(|mark| occurrence.progress(*mark)).collect();
        let furthest = all.iter().copied().max().unwrap_or(Progress::Attempts(0));
        let settled = match (furthest, occurrence.attempts) {
            (Progress::Done, _) => Standing::Done,
            (_, None) => return completeness.map(|()| UNLIMITED),
            (Progress::Attempts(attempts), Some(max_attempts)) => {
                completeness?;
                if attempts < max_attempts.get() {
                    return Ok(Finding::AttemptToCount {
                        number: attempts + 1,
                        limit: max_attempts.get(),
                    });
                }
                Standing::NoAttemptLeft
            }
        };
        // Copy the completion mark to nodes that were down when it was set, or that have lost it.
        if all.iter().any(|progress| *progress != furthest) {
            // The copies must expire together with the original mark, so that copying does not prolong it (L7). In a reply about
            // an occurrence, `length_ms` is the mark's remaining TTL.
            let copies = marks
                .iter()
                .filter(|mark| occurrence.progress(**mark) == furthest);
            let left_ms = copies.flatten().map(|mark| mark.length_ms).max().unwrap_or(0);
            let life = Duration::from_millis(left_ms);
            let repaired = self.record(occurrence, furthest, life).await;
            log::debug!(target: LOG_TARGET, resource = self.resource(), ?repaired, "copied the completion mark to more nodes");
        }
        Ok(Finding::Final(settled))
    }

    /// The second step of [`begin`](Self::begin). After a failure, another read could take this attempt for an earlier one.
    pub(super) async fn count_attempt(
        &self,
        occurrence: &Occurrence,
        finding: Finding,
    ) -> Result<Standing, PeriodError> {
        let (number, limit) = match finding {
            Finding::Final(standing) => return Ok(standing),
            Finding::AttemptToCount { number, limit } => (number, limit),
        };
        if occurrence
            .start()
            .is_some_and(|start| start + occurrence.life <= self.shared.wall_time())
        {
            return Err(PeriodError::Forgotten);
        }
        self.record(occurrence, Progress::Attempts(number), occurrence.life)
            .await?;
        let attempts_left = Some(limit - number);
        Ok(Standing::Open { attempts_left })
    }

    /// Marks the work of `occurrence` as done, on all nodes. Call it when the work has succeeded, before the release.
    ///
    /// # Errors
    /// As [`mark_done`](Self::mark_done).
    ///
    /// # Cancel safety
    /// As [`mark_done`](Self::mark_done).
    pub async fn finish(&self, occurrence: &Occurrence) -> Result<(), PeriodError> {
        match occurrence.period {
            Some(period) => self.mark_done(period).await,
            None => {
                cooperative(self.record(occurrence, Progress::Done, occurrence.life))
                    .boxed()
                    .await
            }
        }
    }

    async fn record(
        &self,
        occurrence: &Occurrence,
        progress: Progress,
        life: Duration,
    ) -> Result<(), PeriodError> {
        let set = SetMark {
            mark: occurrence.mark(progress),
            ttl: life,
            latest_plausible_ms: occurrence.mark(Progress::Done).end_ms,
        };
        set_mark(&self.shared, Some(&occurrence.key), set).await
    }
}
