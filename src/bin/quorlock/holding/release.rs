//! Reports the outcome of releasing a lock after the work has finished.

use quorlock::{LeaseHandle, ReleaseOutcome};

use crate::exit::{self, Failure};
use crate::output::event::Event;
use crate::output::report::Report;

/// Reports the outcome of a release. Fails if the nodes' replies show that another client acquired the lock
/// before this lease's deadline.
pub(crate) fn report_release(
    lease: &LeaseHandle,
    outcome: &ReleaseOutcome,
    report: &Report,
) -> Result<(), Failure> {
    report.event(&Event::Released { lease, outcome });
    let Some(lost) = lease.taken_over() else {
        return Ok(());
    };
    let resource = lost.resource;
    let message = format!(
        "another client took {resource} before its release, so the two clients' work may have overlapped"
    );
    Err(Failure::new(exit::LOST, message))
}
