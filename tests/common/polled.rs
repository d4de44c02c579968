//! Calls that are dropped before they end.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// Polls the future this many times at most, then drops it. Returns `None` if it was dropped.
pub async fn polled<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    let (mut future, mut left) = (pin!(future), polls);
    std::future::poll_fn(|cx| {
        let Some(fewer) = left.checked_sub(1) else {
            return std::task::Poll::Ready(None);
        };
        left = fewer;
        future.as_mut().poll(cx).map(Some)
    })
    .await
}

/// As [`polled`], but also polls every 3 ms. Only a quorum of grants wakes a call, so otherwise it would
/// never be dropped between two replies.
pub async fn polled_often<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    let often = async {
        let mut future = pin!(future);
        loop {
            if let Ok(output) = timeout(Duration::from_millis(3), &mut future).await {
                return output;
            }
        }
    };
    polled(often, polls).await
}
