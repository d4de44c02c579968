//! A node's connection attempt. Once it has begun a TLS handshake, it goes on even if the state machine stops waiting for it (T11).

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::node::Fault;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::timeouts::HANDSHAKE_LIMIT;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::{Link, Opened};
use crate::redis::wire::handshake::Handshakes;

/// Runs at most one attempt at a time.
pub(super) struct Attempts {
    endpoint: Arc<Endpoint>,
    running: Option<Attempt>,
}

struct Attempt {
    opening: BoxFuture<'static, Result<Opened, Fault>>,
    handshakes: Handshakes,
    started: Instant,
    /// Whether the state machine expects the outcome.
    is_awaited: bool,
    /// The connect timeout while the attempt is awaited, and otherwise the limit for a handshake.
    timer: Pin<Box<Sleep>>,
}

pub(super) enum Ended {
    Awaited(Result<Opened, Fault>),
    /// The attempt has succeeded after it had timed out or was cancelled.
    Late(Opened),
}

impl Attempts {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Attempts {
        Attempts {
            endpoint,
            running: None,
        }
    }

    /// Starts an attempt, or waits again for the attempt that is still running.
    pub(super) fn start(&mut self, previous: Option<Arc<Link>>, rejected: Option<IncarnationId>) {
        let timer = Box::pin(sleep(self.endpoint.timeout));
        if let Some(attempt) = &mut self.running {
            debug_assert!(!attempt.is_awaited, "one connection attempt at a time");
            attempt.is_awaited = true;
            attempt.timer = timer;
            return;
        }
        let endpoint = self.endpoint.clone();
        let opening =
            async move { Link::open_without_timeout(&endpoint, previous.as_deref(), rejected).await };
        let handshakes = Handshakes::new(self.endpoint.time.shortest_round_trip());
        self.running = Some(Attempt {
            opening: handshakes.track(self.endpoint.progress.track(opening)).boxed(),
            handshakes,
            started: Instant::now(),
            is_awaited: true,
            timer,
        });
    }

    /// Ends the attempt, unless it has a handshake to finish.
    pub(super) fn stop_waiting(&mut self) {
        let Some(attempt) = &mut self.running else {
            return;
        };
        let limit = attempt.started + HANDSHAKE_LIMIT;
        if attempt.handshakes.is_empty() || limit <= Instant::now() {
            self.running = None;
            return;
        }
        attempt.is_awaited = false;
        attempt.timer = Box::pin(sleep_until(limit));
    }

    /// Ends an attempt that only finishes its handshake.
    pub(super) fn abort_unless_awaited(&mut self) {
        self.running.take_if(|attempt| !attempt.is_awaited);
    }

    /// Waits for an outcome that concerns the state machine. Cancel safe.
    pub(super) async fn ended(&mut self) -> Ended {
        let Some(attempt) = &mut self.running else {
            return pending().await;
        };
        let is_awaited = attempt.is_awaited;
        let outcome = tokio::select! {
            biased;
            outcome = &mut attempt.opening => {
                self.running = None;
                outcome
            }
            () = &mut attempt.timer => {
                let fault = self.endpoint.progress.missed(attempt.timer.deadline());
                self.stop_waiting();
                Err(fault)
            }
        };
        match outcome {
            outcome if is_awaited => Ended::Awaited(outcome),
            Ok(opened) => Ended::Late(opened),
            Err(_) => pending().await,
        }
    }
}
