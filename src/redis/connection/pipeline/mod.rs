//! The request pipeline of one node: a queue in front of one connection (T1).
//!
//! An idle pipeline writes a request at once, from the caller's task. Requests that arrive while it is busy are queued, and go out
//! together as one script call (T2). The server replies in order, so each reply belongs to the oldest call in flight.
//!
//! The node's state machine shares the pipeline's mutex, so a request is checked and queued atomically.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | accepts and sends requests |
//! | `replies.rs` | reads replies, and hands each to its caller |
//! | `machine.rs` | passes events to the node's state machine, and answers questions about the node |
//! | `state.rs` | the data behind the mutex |
//! | `call.rs` | a request, and a call in flight |
//! | `batch.rs` | holds one caller's requests back, so that they share a call |

mod batch;
mod call;
mod machine;
mod replies;
mod state;

use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::bytes::BytesMut;

use super::link::Link;
use super::link::time::ServerTime;
use crate::node::{Action, Answer, Fault, Request};
use crate::protocol::node::admission::Vote;
use crate::protocol::node::machine::NodeMachine;
use crate::redis::scripts::lock;
use crate::redis::wire::resp::Value;
use crate::sys::changes::ChangeCount;
use crate::sys::metrics::NodeMeter;
use crate::sys::mutex::lock;
use call::{Call, InFlight, PendingRequest, connection_ended, fail_all};
use state::{MIN_PRUNE_LENGTH, State};

/// The maximum number of requests in one script call. It keeps a call well below a millisecond of the server's time.
const MAX_BATCH_SIZE: usize = 128;

pub(crate) struct Pipeline {
    state: Mutex<State>,
    /// Rises whenever the order of requests is lost. Written only while `state` is locked.
    generation: AtomicU64,
    /// A copy of the state machine's counter that rises when earlier votes become void, so that counting a vote needs no
    /// mutex. Written only while `state` is locked.
    epoch: AtomicU64,
    /// Signals to the waiters of the whole node set that this node's health may have changed.
    health_changes: Arc<ChangeCount>,
    time: Arc<ServerTime>,
    meter: NodeMeter,
}

impl Pipeline {
    pub(crate) fn new(has_discovery: bool, time: Arc<ServerTime>, health_changes: Arc<ChangeCount>) -> Self {
        let node = NodeMachine::new(has_discovery, || fastrand::u32(..));
        Pipeline {
            state: Mutex::new(State::new(node)),
            generation: AtomicU64::new(0),
            epoch: AtomicU64::new(0),
            health_changes,
            meter: NodeMeter::new(time.node()),
            time,
        }
    }

    /// Sends or queues the request before returning, and returns a future of its reply.
    ///
    /// Dropping the future closes no connection. A request that was already sent is still executed (T3).
    pub(crate) fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'static, Answer> {
        let mut state = self.state();
        // Fail fast, rather than hold the request for the next connection: the other nodes can decide meanwhile (A3, A8).
        if let Some(fault) = state.node.offline_fault() {
            return ready(Err(fault.clone())).boxed();
        }
        let now = Instant::now();
        let uptime = self.time.uptime(now);
        let admission = state.node.admission();
        let mut rejection = None;
        let mut server_timeout = timeout;
        if let Some(vote) = vote_of(&request.action) {
            rejection = admission.rejects(vote, uptime);
            server_timeout = admission.limit_timeout(vote, timeout, uptime);
        }
        // An acquire whose vote would not count fails here. Such a renewal is still sent, to keep the key alive, and only
        // its confirmation is discarded.
        if let (Action::Acquire { guard, .. }, Some(fault)) = (request.action, &rejection) {
            return ready(Err(state.prefer_guard_fault(fault.clone(), guard))).boxed();
        }
        let (reply, receiver) = oneshot::channel();
        let request = PendingRequest {
            request,
            deadline: self.time.deadline(uptime, server_timeout),
            timeout,
            guard: admission.guard.clone(),
            rejection: rejection.map(Box::new),
            reply,
        };
        // A release that hands the lock to a local waiter is queued, so that it shares a call with that waiter's acquire.
        if state.is_idle() && !request.hands_lock_over() {
            self.send(&mut state, vec![request], false, now);
        } else {
            state.enqueue(request);
        }
        receiver
            .map(|received| received.unwrap_or_else(|_| Err(connection_ended())))
            .boxed()
    }

    /// Sends plain commands over `link`, bypassing the queue, and waits for their replies. Fails if `link` was replaced.
    pub(crate) async fn ask(&self, link: &Arc<Link>, commands: &[BytesMut]) -> Result<Vec<Value>, Fault> {
        let receivers = self.state().send_commands(link, commands);
        let mut replies = Vec::with_capacity(receivers.len());
        for receiver in receivers {
            replies.push(receiver.await.unwrap_or_else(|_| Err(connection_ended()))?);
        }
        Ok(replies)
    }

    /// Sends one plain command over the current connection, and waits for its reply.
    pub(crate) async fn ask_one(&self, command: BytesMut) -> Result<Value, Fault> {
        let mut replies = self.ask(&self.connected()?, &[command]).await?;
        replies.pop().ok_or_else(connection_ended)
    }

    /// Returns a number that changes whenever the order of requests is lost: the connection was replaced, or a request was resent.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    pub(crate) fn time(&self) -> &Arc<ServerTime> {
        &self.time
    }

    /// Sends the oldest queued requests as one call, and skips those whose callers have given up.
    fn send_queued(&self, state: &mut State) {
        let mut requests = Vec::with_capacity(state.queue.len().min(MAX_BATCH_SIZE));
        while requests.len() < MAX_BATCH_SIZE {
            match state.queue.pop_front() {
                Some(request) if request.is_abandoned() => {}
                Some(request) => requests.push(request),
                None => {
                    state.prune_at = MIN_PRUNE_LENGTH;
                    break;
                }
            }
        }
        if !requests.is_empty() {
            self.send(state, requests, false, Instant::now());
        }
    }

    /// Writes one script call to the connection. The state stays locked meanwhile, so no other request can overtake these.
    fn send(&self, state: &mut State, requests: Vec<PendingRequest>, has_script_text: bool, now: Instant) {
        let Some((link, writer)) = &mut state.socket else {
            return fail_all(requests, &state.offline_fault());
        };
        let call = Call {
            requests,
            has_script_text,
            sent: self.time.micros_at(now),
        };
        let digest = if has_script_text { None } else { link.digest() };
        lock::encode(digest, link.target(), call.items(), writer.next_command());
        state.track(InFlight::call(call, now));
        state.flush();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Returns the kind of vote that a request asks for. `None` for requests that need no recent heartbeat, such as releases.
fn vote_of(action: &Action) -> Option<Vote> {
    match *action {
        Action::Acquire { ttl, guard, .. } => Some(Vote::Grant {
            ttl,
            is_guarded: guard.is_some(),
        }),
        Action::Extend { ttl, guarded } => Some(Vote::Renewal {
            ttl,
            is_guarded: guarded,
        }),
        _ => None,
    }
}

#[cfg(all(test, feature = "testbed"))]
mod tests;
