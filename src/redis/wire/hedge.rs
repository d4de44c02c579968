//! Repeats a slow attempt without giving up on it.
//!
//! A client cannot tell a slow server from a connection that has died. Giving up early would exclude the slow server, and waiting for
//! the whole timeout would delay the retry by seconds. So a second attempt runs beside the first, and the earlier result counts (T4).

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};

use super::handshake::may_dial_again;
use super::stage::Progress;
use crate::node::Fault;
use crate::protocol::timeouts::MIN_CONNECT_RETRY_DELAY;
use crate::sys::mutex::lock;

/// A connection attempt is repeated after this multiple of the last successful attempt's duration, or of the previous delay.
const GROWTH_FACTOR: u32 = 4;

/// Awaits `first`. From `delay` on, also awaits `second`, and returns the earlier result.
pub(crate) async fn hedge<T>(
    first: impl Future<Output = T>,
    delay: Duration,
    second: impl Future<Output = T>,
) -> T {
    // A timeout names the stage of the first attempt, which has had the whole time.
    let second = Progress::default().track(async {
        sleep(delay).await;
        second.await
    });
    tokio::select! {
        biased;
        outcome = first => outcome,
        outcome = second => outcome,
    }
}

/// Awaits `attempt`, and starts another beside it every `interval`. Only the first and the latest attempt go on.
pub(crate) async fn hedge_every<F: Future>(interval: Duration, attempt: impl Fn() -> F) -> F::Output {
    let retries = async {
        loop {
            if let Ok(outcome) = timeout(interval, attempt()).await {
                return outcome;
            }
        }
    };
    hedge(attempt(), interval, retries).await
}

/// As `hedge_every`, for attempts that dial one server. Starts none while that server is busy with an earlier one's handshake (T11).
pub(crate) async fn hedge_dials<F: Future>(interval: Duration, dial: impl Fn() -> F) -> F::Output {
    let next_turn = || async {
        sleep(interval).await;
        while !may_dial_again(None).await {}
    };
    let retries = async {
        next_turn().await;
        loop {
            tokio::select! {
                biased;
                outcome = dial() => return outcome,
                () = next_turn() => {}
            }
        }
    };
    hedge(dial(), Duration::ZERO, retries).await
}

/// Hedges connection attempts that take much longer than the last successful one. The caller applies the connect timeout.
pub(crate) struct ConnectHedge {
    delay: Mutex<Duration>,
    /// Limits the delays, because an attempt with a handshake may outlast it (T11).
    connect_timeout: Duration,
}

impl ConnectHedge {
    /// No attempt is hedged until a connection has opened.
    pub(crate) fn new(connect_timeout: Duration) -> ConnectHedge {
        ConnectHedge {
            delay: Mutex::new(connect_timeout),
            connect_timeout,
        }
    }

    /// Returns how long an attempt runs alone.
    pub(crate) fn delay(&self) -> Duration {
        *lock(&self.delay)
    }

    /// Opens a connection to a known address.
    pub(crate) async fn open<T, C>(&self, connect: impl Fn() -> C) -> Result<T, Fault>
    where
        C: Future<Output = Result<T, Fault>>,
    {
        self.find_and_open(|| ready(Ok(())), |()| None, |()| connect())
            .await
    }

    /// Opens a connection by the route that `find` returns. Each attempt finds its own route, because the server may have moved. Only
    /// `connect` is timed, because a provider of credentials may always be slow.
    pub(crate) async fn find_and_open<R, T, F, C>(
        &self,
        find: impl Fn() -> F,
        peer_of: impl Fn(&R) -> Option<SocketAddr>,
        connect: impl Fn(R) -> C,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<R, Fault>>,
        C: Future<Output = Result<T, Fault>>,
    {
        let timed = |route| async {
            let started = Instant::now();
            let opened = connect(route).await?;
            *lock(&self.delay) = (started.elapsed() * GROWTH_FACTOR).max(MIN_CONNECT_RETRY_DELAY);
            Ok(opened)
        };
        let next_route = || async {
            loop {
                let Ok(route) = find().await else {
                    sleep(MIN_CONNECT_RETRY_DELAY).await;
                    continue;
                };
                if may_dial_again(peer_of(&route)).await {
                    return route;
                }
            }
        };
        let route = find().await?;
        let retries = async {
            let mut limit = self.delay().saturating_mul(GROWTH_FACTOR);
            let mut route = next_route().await;
            loop {
                let overdue = sleep(limit.min(self.connect_timeout));
                route = tokio::select! {
                    biased;
                    outcome = timed(route) => {
                        if outcome.is_ok() {
                            return outcome;
                        }
                        // The first attempt may still succeed, for example if it has got the server's last free connection.
                        sleep(MIN_CONNECT_RETRY_DELAY).await;
                        next_route().await
                    }
                    route = overdue.then(|()| next_route()) => {
                        limit = limit.saturating_mul(GROWTH_FACTOR);
                        route
                    }
                };
            }
        };
        hedge(timed(route), self.delay().min(self.connect_timeout), retries).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
    const NEVER: u64 = 1_000_000;

    /// Opens a connection whose attempts take these milliseconds in turn. Returns when each attempt began, and when one succeeded.
    async fn open(hedge: &ConnectHedge, times: &[u64]) -> (Vec<u128>, u128) {
        let started = Instant::now();
        let attempts = Mutex::new(Vec::new());
        let connect = || async {
            let time = times[lock(&attempts).len()];
            lock(&attempts).push(started.elapsed().as_millis());
            sleep(Duration::from_millis(time)).await;
            Ok(())
        };
        hedge.open(connect).await.unwrap();
        (attempts.into_inner().unwrap(), started.elapsed().as_millis())
    }

    async fn after_quick_connection() -> ConnectHedge {
        let hedge = ConnectHedge::new(CONNECT_TIMEOUT);
        open(&hedge, &[1]).await;
        hedge
    }

    #[tokio::test(start_paused = true)]
    async fn dead_attempts_are_repeated_early() {
        let hedge = after_quick_connection().await;
        assert_eq!(
            open(&hedge, &[NEVER, NEVER, 1]).await,
            (vec![0, 600, 3_000], 3_001)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn server_that_became_slow_loses_no_time() {
        let hedge = after_quick_connection().await;
        assert_eq!(open(&hedge, &[6_000; 3]).await, (vec![0, 600, 3_000], 6_000));
        assert_eq!(open(&hedge, &[6_000]).await, (vec![0], 6_000));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_second_attempt_leaves_the_first() {
        let hedge = after_quick_connection().await;
        let started = Instant::now();
        let connect = || async {
            if !started.elapsed().is_zero() {
                return Err(Fault::Loading);
            }
            sleep(Duration::from_secs(2)).await;
            Ok(())
        };
        assert_eq!(hedge.open(connect).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn first_connection_is_not_hedged() {
        let hedge = ConnectHedge::new(CONNECT_TIMEOUT);
        assert_eq!(open(&hedge, &[9_000]).await, (vec![0], 9_000));
    }

    #[tokio::test(start_paused = true)]
    async fn early_failure_keeps_delay() {
        let hedge = after_quick_connection().await;
        let refused = || ready(Err::<(), _>(Fault::Loading));
        assert_eq!(hedge.open(refused).await, Err(Fault::Loading));
        assert_eq!(hedge.delay(), MIN_CONNECT_RETRY_DELAY);
    }
}
