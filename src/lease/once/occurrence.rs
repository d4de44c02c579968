//! Work that is done once for an occurrence: counts its attempts, and marks it as done (L6).

use std::time::SystemTime;

use super::period::{read_marks, set_mark};
use crate::error::PeriodError;
use crate::lease::LeaseHandle;
use crate::node::SetMark;
use crate::schedule::occurrence::{Doubt, Occurrence, Progress, Standing};
use crate::schedule::period;

impl LeaseHandle {
    /// Asks the nodes whether the work of `occurrence` is to be done, as [`is_done`](Self::is_done) does for a period. If so, and
    /// attempts are limited, counts this attempt on a quorum.
    ///
    /// # Errors
    /// [`PeriodError`] if it is not known whether the work is done, or if the attempt was not counted. Do not begin the work then.
    ///
    /// # Cancel safety
    /// If the future is dropped, or fails, the attempt may count.
    pub async fn begin(&self, occurrence: &Occurrence) -> Result<Standing, PeriodError> {
        if let Some(period) = occurrence.period {
            if self.is_done(period).await? {
                return Ok(Standing::Done);
            } else if occurrence.attempts.is_none() {
                return Ok(Standing::Open { attempts_left: None });
            }
        }
        let (marks, complete) = read_marks(&self.state, Some(&occurrence.key)).await;
        let all: Vec<Progress> = marks.into_iter().map(|mark| occurrence.progress(mark)).collect();
        let furthest = all.iter().copied().max().unwrap_or(Progress::Attempts(0));
        let settled = match (furthest, occurrence.attempts) {
            (Progress::Done, _) => Standing::Done,
            (_, None) => return complete.map(|()| Standing::Open { attempts_left: None }),
            (Progress::Attempts(begun), Some(most)) => {
                complete?;
                if begun < most.get() {
                    if occurrence
                        .start()
                        .is_some_and(|start| start + occurrence.life <= SystemTime::now())
                    {
                        return Err(PeriodError::Forgotten);
                    }
                    self.note(occurrence, Progress::Attempts(begun + 1)).await?;
                    let attempts_left = Some(most.get() - begun - 1);
                    return Ok(Standing::Open { attempts_left });
                }
                Standing::NoAttemptLeft
            }
        };
        // Nodes that were down, or have lost the mark, get it now.
        if all.iter().any(|progress| *progress != furthest) {
            let repaired = self.note(occurrence, furthest).await;
            tracing::debug!(resource = self.resource(), ?repaired, "mark set on more nodes");
        }
        Ok(settled)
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
            None => self.note(occurrence, Progress::Done).await,
        }
    }

    /// Returns [`Doubt::Clock`] if, by the nodes' clocks, a start at `started` was in another period than `occurrence`. Asks no node.
    pub fn clock_doubt(&self, occurrence: &Occurrence, started: SystemTime) -> Option<Doubt> {
        // Not `Nodes::time`: that may be this host's clock, which is being checked.
        let mut clocks: Vec<u64> = self
            .state
            .nodes()
            .iter()
            .filter_map(|node| node.clock())
            .collect();
        clocks.sort_unstable();
        let there = period::moment(clocks.get(clocks.len() / 2)? / 1_000)?;
        occurrence.by_other_clocks(started, SystemTime::now(), there)
    }

    async fn note(&self, occurrence: &Occurrence, progress: Progress) -> Result<(), PeriodError> {
        let set = SetMark {
            mark: occurrence.mark(progress),
            ttl: occurrence.life,
            latest_plausible_ms: occurrence.mark(Progress::Done).end_ms,
        };
        set_mark(&self.state, Some(&occurrence.key), set).await
    }
}
