//! What the nodes store about the last run of a job of `quorlock run --once-per`.
//!
//! A record is only information for operators. It never decides whether work runs.

use std::cmp::max_by_key;
use std::num::NonZeroU8;
use std::time::{Duration, SystemTime};

use super::owner::OwnerToken;
use crate::schedule::occurrence::Occurrence;
use crate::schedule::recurrence::Recurrence;

/// A job's last run, and the two times that outlast a run. Times go by the nodes' clocks, because a host
/// whose clock is ahead would otherwise store a success that no later one can replace.
#[derive(Clone, Debug)]
pub struct JobRecord {
    /// The start of the first recorded run.
    pub first_start: SystemTime,
    /// The end of the last run that counts as done.
    pub last_success: Option<SystemTime>,
    /// The job's periods, as of the last run.
    pub recurrence: Recurrence,
    /// The period that the last run counts for.
    pub period: Occurrence,
    /// The name of the last run's host.
    pub host: String,
    /// The last run's `--name`. Never the default name, which contains the command.
    pub name: Option<String>,
    /// The `--overdue-after` of the last run that has succeeded, or else of the last run.
    pub overdue_after: Option<Duration>,
    /// When the last run began.
    pub started: SystemTime,
    /// When and how the last run ended. `None` unless the run has reported that.
    pub end: Option<(SystemTime, RunEnd)>,
    /// The last run's limit of attempts.
    pub max_attempts: Option<NonZeroU8>,
    /// The time by the host's own clock that has selected `period`.
    pub(crate) invoked: SystemTime,
    /// Larger for a later run: the fencing token, or else the start in microseconds.
    pub(crate) order: u64,
    pub(crate) owner: OwnerToken,
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunEnd {
    /// The run counts as done.
    Succeeded,
    /// The run does not count as done. The code is 0 if the command has ended quietly after a signal.
    Exited(u8),
    /// The lease was lost.
    Lost,
    /// `--max-hold` has ended the run.
    TimeLimit,
}

/// What one node has under the key of a job's record.
#[derive(Clone, Debug)]
pub enum StoredJob<R = JobRecord> {
    /// There is no such key.
    Missing,
    /// The value has an unknown format.
    Unreadable,
    /// The node's copy of the record.
    Record(Box<R>),
}

/// One node's record, on its way to another node.
#[derive(Clone, Debug)]
pub struct RecordCopy {
    /// The stored text. Decoding and encoding it would lose the fields of later releases, and the name of a
    /// time zone that this host does not know.
    pub(crate) text: String,
    /// The time until the record expires.
    pub(crate) remaining: Duration,
}

impl JobRecord {
    /// Merges two nodes' copies, by the rules with which `store_job.lua` merges a report into a copy.
    pub(crate) fn merge(self, other: JobRecord) -> JobRecord {
        let first_start = self.first_start.min(other.first_start);
        let recency = |record: &JobRecord| (record.order, record.end.is_some());
        let succeeded = max_by_key(&self, &other, |record| (record.last_success, recency(record)));
        let (last_success, overdue_after) = (succeeded.last_success, succeeded.overdue_after);
        let newer = max_by_key(self, other, recency);
        JobRecord {
            first_start,
            last_success,
            overdue_after,
            ..newer
        }
    }
}
