//! Tracks the TLS handshakes of a connection attempt, so that a busy server gets no second one (T11).
//!
//! A handshake costs a server as much as hundreds of requests, even if the client abandons it. The record is a task-local value for the
//! same reason as the stage (`stage.rs`).
//!
//! While a handshake is running, the node's next connection attempt waits for it, and a parallel attempt
//! (T10) starts only if the server is idle. A connection for a poll or for `WAIT` waits, too, until its query
//! times out.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::protocol::timeouts::{BUSY_CHECK_INTERVAL, IDLE_SERVER_DELAY};
use crate::sys::mutex::lock;

tokio::task_local! {
    static HANDSHAKES: Handshakes;
}

/// The servers with which an attempt has begun a handshake. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct Handshakes {
    servers: Arc<Mutex<Vec<SocketAddr>>>,
    /// The shortest round trip that the node has had, or zero. Opening a TCP connection shows only the latency to a proxy.
    round_trip: Duration,
}

impl Handshakes {
    pub(crate) fn new(round_trip: Option<Duration>) -> Handshakes {
        Handshakes {
            servers: Arc::default(),
            round_trip: round_trip.unwrap_or_default(),
        }
    }

    /// Runs `attempt`, and records the handshakes that it begins.
    pub(crate) fn track<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        HANDSHAKES.scope(self.clone(), Box::pin(attempt))
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.servers).is_empty()
    }

    fn find(&self, peer: Option<SocketAddr>) -> Option<SocketAddr> {
        let is_wanted = |server: &SocketAddr| peer.is_none_or(|peer| peer == *server);
        lock(&self.servers).iter().copied().find(is_wanted)
    }
}

/// Records that the calling attempt begins a handshake. Does nothing outside of [`Handshakes::track`].
#[cfg(any(feature = "_tls", feature = "fred"))]
pub(crate) fn begin(server: SocketAddr) {
    let _ = HANDSHAKES.try_with(|handshakes| lock(&handshakes.servers).push(server));
}

/// Returns whether the calling attempt may dial `peer` again (`None`: the same server as before). A refusal takes until the next check
/// is due.
pub(super) async fn may_dial_again(peer: Option<SocketAddr>) -> bool {
    let Ok(handshakes) = HANDSHAKES.try_with(Handshakes::clone) else {
        return true;
    };
    let Some(server) = handshakes.find(peer) else {
        return true;
    };
    let next_check = Instant::now() + BUSY_CHECK_INTERVAL;
    match timeout_at(next_check, is_idle(server, handshakes.round_trip)).await {
        // An idle server would have answered the handshake, so that connection has died.
        Ok(Ok(true)) => true,
        // A dial that is refused costs the server nothing, and shows that the server has left the address (T12).
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => true,
        _ => {
            sleep_until(next_check).await;
            false
        }
    }
}

/// Returns whether a TLS server rejects plain text at once, which takes no cryptography. The server may log
/// an error. A nearby proxy hides the latency of a server that has never replied, so that server can look
/// busy, and a first handshake that dies there may cost the whole `HANDSHAKE_LIMIT`.
async fn is_idle(server: SocketAddr, known_round_trip: Duration) -> io::Result<bool> {
    let started = Instant::now();
    let mut stream = TcpStream::connect(server).await?;
    let round_trip = started.elapsed().max(known_round_trip);
    stream.write_all(b"PING\r\n").await?;
    let rejection = timeout(2 * round_trip + IDLE_SERVER_DELAY, stream.read_u8()).await;
    Ok(rejection.is_ok())
}
