//! Replaces `SET sweep TOKEN NX PX 30000`, and the `DEL` or the script that follows the work. Unlike those, it renews
//! the lock, and drops the work if the lease is lost or `max_hold` is over.

use std::time::Duration;

/// Returns whether this process did the work.
pub(crate) async fn sweep(
    redlock: &quorlock::Redlock,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<bool> {
    let request = redlock.lock("sweep").max_hold(Duration::from_secs(600));
    Ok(request.try_run_unless_held(|_lease| work).await?.is_some())
}
