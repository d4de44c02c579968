//! A loop that extends its own lock. Each `extend` shows that the loop is alive, so a standby takes over one TTL
//! after the loop hangs. Write your own work in the place of the round.

use quorlock::ExtendError;
use std::time::Duration;
use tokio::time::sleep;

async fn poll_for_lock(redlock: &quorlock::Redlock, ttl: Duration) -> quorlock::Result<quorlock::Lease> {
    loop {
        let request = redlock.lock("scheduler").ttl(ttl).watchdog(false);
        match request.try_acquire().await {
            Ok(lease) => return Ok(lease),
            Err(error) if error.is_held() => {}
            Err(error) if error.is_retryable() => eprintln!("no lock yet: {error}"),
            Err(error) => return Err(error.into()), // such as after `drain`
        }
        sleep(Duration::from_secs(1)).await;
    }
}

pub(crate) async fn schedule(redlock: &quorlock::Redlock, ttl: Duration) -> quorlock::Result<()> {
    loop {
        let lease = poll_for_lock(redlock, ttl).await?;
        let stop = lease.cancellation_token(); // for `drain` and `quorlock break`
        while !stop.is_cancelled() {
            match lease.extend().await {
                Ok(_) => sleep(Duration::from_secs(1)).await, // one round of your loop, including its pause
                // The lease is still valid.
                Err(ExtendError::NoQuorum { .. }) => sleep(Duration::from_millis(200)).await,
                Err(_) => break,
            }
        }
        eprintln!("standing by: {}", lease.release().await);
        sleep(Duration::from_secs(1)).await;
    }
}
