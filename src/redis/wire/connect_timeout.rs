//! An adaptive timeout for opening a connection.
//!
//! A connection can die while it is being opened. Waiting for the whole connect timeout would then delay the retry by
//! seconds. So an attempt that takes much longer than the last successful one is abandoned early (T4).

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::node::Fault;
use crate::protocol::timeouts::MIN_ADAPTIVE_CONNECT_TIMEOUT;
use crate::sys::mutex::lock;

/// The next timeout is this multiple of the last successful attempt's duration, or of the timeout that has just
/// expired.
const GROWTH_FACTOR: u32 = 4;

/// A timeout for opening a connection, which follows the duration of earlier attempts.
pub(crate) struct AdaptiveTimeout {
    /// The timeout for the next attempt.
    limit: Mutex<Duration>,
    /// The configured connect timeout, which is the upper bound of `limit`.
    connect_timeout: Duration,
}

impl AdaptiveTimeout {
    /// The timeout starts at `connect_timeout`, and adapts once a connection has opened.
    pub(crate) fn new(connect_timeout: Duration) -> AdaptiveTimeout {
        AdaptiveTimeout {
            limit: Mutex::new(connect_timeout),
            connect_timeout,
        }
    }

    /// Runs `opening` under the current timeout, and adapts the timeout for the next attempt.
    pub(crate) async fn wait_for<T>(
        &self,
        opening: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let limit = *lock(&self.limit);
        let started = Instant::now();
        let opened = match timeout(limit, opening).await {
            Ok(opened) => opened,
            Err(_) if limit == self.connect_timeout => Err(too_late(limit)),
            Err(_) => Err(Fault::disconnected(
                "no answer to the first commands within the usual time",
            )),
        };
        // An early failure leaves the timeout unchanged: it does not show how long a successful attempt takes.
        match &opened {
            Ok(_) => self.set((started.elapsed() * GROWTH_FACTOR).max(MIN_ADAPTIVE_CONNECT_TIMEOUT)),
            Err(_) if started.elapsed() >= limit => self.set(limit * GROWTH_FACTOR),
            Err(_) => {}
        }
        opened
    }

    fn set(&self, limit: Duration) {
        *lock(&self.limit) = limit.min(self.connect_timeout);
    }
}

/// Returns the fault for a connection that did not open within `limit`.
pub(crate) fn too_late(limit: Duration) -> Fault {
    let limit = humantime::format_duration(limit);
    Fault::disconnected(format!("no answer to the first commands within {limit}"))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

    async fn opens_after(adaptive: &AdaptiveTimeout, time: Duration) -> bool {
        let opening = async {
            sleep(time).await;
            Ok(())
        };
        adaptive.wait_for(opening).await.is_ok()
    }

    /// Returns how long the timeout waits for a connection that never opens.
    async fn time_to_give_up(adaptive: &AdaptiveTimeout) -> Duration {
        let started = Instant::now();
        adaptive
            .wait_for(pending::<Result<(), Fault>>())
            .await
            .unwrap_err();
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_grows_after_each_expiry() {
        let adaptive = AdaptiveTimeout::new(CONNECT_TIMEOUT);
        assert_eq!(time_to_give_up(&adaptive).await, CONNECT_TIMEOUT);
        assert!(opens_after(&adaptive, Duration::from_millis(1)).await);
        let mut waited = Vec::new();
        for _ in 0..4 {
            waited.push(time_to_give_up(&adaptive).await.as_millis());
        }
        assert_eq!(waited, [600, 2_400, 5_000, 5_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_server_gets_long_timeout() {
        let adaptive = AdaptiveTimeout::new(CONNECT_TIMEOUT);
        assert!(opens_after(&adaptive, Duration::from_secs(1)).await);
        assert!(opens_after(&adaptive, Duration::from_secs(3)).await);
        assert_eq!(time_to_give_up(&adaptive).await, CONNECT_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn early_failure_keeps_timeout() {
        let adaptive = AdaptiveTimeout::new(CONNECT_TIMEOUT);
        assert!(opens_after(&adaptive, Duration::ZERO).await);
        let refused = async { Err::<(), _>(Fault::Loading) };
        assert_eq!(adaptive.wait_for(refused).await, Err(Fault::Loading));
        assert_eq!(time_to_give_up(&adaptive).await, MIN_ADAPTIVE_CONNECT_TIMEOUT);
    }

    /// The message must not state the adaptive timeout. No option sets that value, and it varies, which would defeat
    /// the suppression of repeated log messages.
    #[tokio::test(start_paused = true)]
    async fn message_omits_adaptive_timeout() {
        let adaptive = AdaptiveTimeout::new(CONNECT_TIMEOUT);
        assert!(opens_after(&adaptive, Duration::from_millis(223)).await);
        let mut faults = Vec::new();
        for _ in 0..3 {
            let never = pending::<Result<(), Fault>>();
            faults.push(adaptive.wait_for(never).await.unwrap_err().to_string());
        }
        let adaptive_message = "not connected: no answer to the first commands within the usual time";
        assert_eq!(
            faults,
            [
                adaptive_message,
                adaptive_message,
                "not connected: no answer to the first commands within 5s"
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn capped_by_connect_timeout() {
        let adaptive = AdaptiveTimeout::new(Duration::from_millis(100));
        assert!(opens_after(&adaptive, Duration::ZERO).await);
        assert_eq!(time_to_give_up(&adaptive).await, Duration::from_millis(100));
    }
}
