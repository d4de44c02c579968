//! Reports the start and the end of a run of `quorlock run --once-per` to the job's record.
//!
//! Nothing waits for a report, so no fault of a record can delay a job or a release. A report still arrives
//! before the process ends, because the release follows it on each connection.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{BoxFuture, FutureExt};

use crate::lock::lease::LeaseHandle;
use crate::lock::lease::shared::SharedLease;
use crate::node::Fault;
use crate::node::job_record::{JobRecord, RunEnd};
use crate::protocol::quorum::quorum;
use crate::schedule::occurrence::Occurrence;
use crate::schedule::recurrence::Recurrence;

/// Keeps the nodes informed about one run of a scheduled job.
pub struct RunRecorder {
    lease: Arc<SharedLease>,
    record: JobRecord,
    /// Each node's answer to the latest report.
    answers: Vec<BoxFuture<'static, Result<(), Fault>>>,
}

impl RunRecorder {
    /// Reports that `host` begins the work of `period`, which is the period that contains `invoked`.
    pub fn start(
        lease: &LeaseHandle,
        host: String,
        name: Option<String>,
        recurrence: Recurrence,
        overdue_after: Option<Duration>,
        period: Occurrence,
        invoked: SystemTime,
    ) -> RunRecorder {
        // Tokens follow the nodes' time, so runs with and without a token can be compared.
        let now = lease.shared.nodes().time();
        let started = UNIX_EPOCH + Duration::from_micros(now.get());
        let mut recorder = RunRecorder {
            lease: lease.shared.clone(),
            record: JobRecord {
                first_start: started,
                last_success: None,
                recurrence,
                max_attempts: period.attempts,
                period,
                host,
                name,
                overdue_after,
                started,
                end: None,
                invoked,
                order: lease.fencing_token().unwrap_or(now).get(),
                owner: lease.owner(),
            },
            answers: Vec::new(),
        };
        recorder.report();
        recorder
    }

    /// Reports the run's end. Call it before the release.
    pub fn end(&mut self, end: RunEnd) {
        let ended = UNIX_EPOCH + Duration::from_micros(self.lease.nodes().time().get());
        self.record.end = Some((ended, end));
        self.record.last_success = (end == RunEnd::Succeeded).then_some(ended);
        self.report();
    }

    /// Repeats the latest report unless a quorum has confirmed it. Call it after the release, which may have
    /// outlasted an outage that the report fell into.
    pub fn repeat_if_unconfirmed(mut self) {
        let needed = quorum(self.answers.len());
        let answers = self.answers.drain(..).filter_map(FutureExt::now_or_never);
        if answers.flatten().count() < needed {
            self.report();
        }
    }

    fn report(&mut self) {
        let nodes = self.lease.nodes();
        let answers = nodes
            .iter()
            .map(|node| node.admin().store_job(&self.lease.key, &self.record));
        self.answers = answers.collect();
    }
}

impl fmt::Debug for RunRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunRecorder").finish_non_exhaustive()
    }
}
