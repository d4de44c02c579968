//! Reads a lock's holders for a decision that a failed read must not make.

use std::time::Duration;

use quorlock::cli::InspectionExt;
use quorlock::{Inspection, Redlock};
use tokio::time::sleep;

/// The pause after a request that too few nodes have answered.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Inspects the lock until its holders are known, without a time limit. Returns `None` if the name is invalid.
pub(super) async fn until_known(redlock: &Redlock, resource: &str) -> Option<Inspection> {
    loop {
        let lock = redlock.inspect(resource).await.ok()?;
        if !lock.is_holder_count_uncertain() {
            return Some(lock);
        }
        sleep(RETRY_DELAY).await;
    }
}
