//! The shutdown of a server whose response streams own leases.
//!
//! A server such as axum or tonic waits for its open streams, and it is `drain` that cancels their tokens. If `drain` came after
//! the server, the server would wait until the deadline. The price of draining early is that open requests get no new locks.
//!
//! * End a stream with an error when its lease's `cancellation_token()` is cancelled, so that the reader does not take the
//!   response for complete.
//! * A server does not poll a stream whose reader has stopped reading. That stream keeps its lock, and does not see the token. So
//!   give the lease a `max_hold`.
//! * Under actix-web, build the server with `disable_signals()`, and spawn the server. At your own signal, call `stop(true)` on
//!   the server's handle, but do not await that call, because it waits for the streams. Keep `shutdown_timeout` below the limit
//!   of `drain`, so that the server drops an unread stream in time.

/// Tell the server to stop first. `server` is its task.
pub(crate) async fn shut_down(
    redlock: &quorlock::Redlock,
    server: impl Future,
    limit: std::time::Duration,
) -> anyhow::Result<()> {
    let (stopped, drained) = tokio::join!(tokio::time::timeout(limit, server), redlock.drain(limit));
    drained?;
    anyhow::ensure!(
        stopped.is_ok(),
        "requests are still open at the shutdown's deadline"
    );
    Ok(())
}
