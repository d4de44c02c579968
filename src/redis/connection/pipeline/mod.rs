//! The request pipeline of one node: a queue in front of one connection (T1).
//!
//! A lone request is written at once, from the caller's task. Under load, requests are queued, and go out together as one batch (T2). The
//! server replies in order, so each reply belongs to the oldest call in flight. A *call* is one execution of the lock script, or a group of
//! *plain* acquires, which use ordinary commands such as `SET` instead of the script.
//!
//! The node's state machine shares the pipeline's mutex, so a request is checked and queued atomically.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | accepts requests |
//! | `send.rs` | writes a batch, as a script call and plain commands |
//! | `batches.rs` | how large a batch may be, and how many may be in flight |
//! | `scripted_cells.rs` | the locks whose acquires skip the plain commands, and use the script |
//! | `serve.rs` | the loop of the connection's task: reads replies, sends the queue, and detects overdue replies |
//! | `replies.rs` | hands each reply to its caller, or repeats the request |
//! | `abandoned.rs` | abandoned connections from which the server may still execute a plain `SET` |
//! | `machine.rs` | passes events to the node's state machine, and answers questions about the node |
//! | `state.rs` | the data behind the mutex |
//! | `call.rs` | a request, and a call in flight |
//! | `votes.rs` | delays a vote until the replicas have it, or after a failover |

mod abandoned;
mod batches;
mod call;
mod machine;
mod replies;
mod scripted_cells;
mod send;
mod serve;
mod state;
pub(crate) mod votes;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use tokio_util::bytes::BytesMut;

use super::link::Link;
use super::link::time::ServerTime;
use crate::node::Fault;
use crate::protocol::node::eligibility::VoteKind;
use crate::protocol::node::machine::NodeMachine;
use crate::redis::scripts::Script;
use crate::redis::scripts::lock::Parking;
use crate::redis::scripts::table::TableAccess;
use crate::redis::wire::resp::Value;
use crate::request::context::forked_fault;
use crate::request::{Acquire, Load, Operation, Responder};
use crate::sys::changes::ChangeCount;
use crate::sys::metrics::NodeMeter;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use batches::{EARLY_BATCH_SIZE, MAX_BATCH_SIZE, MIN_BATCHES};
use call::{PendingRequest, Route};
use state::State;
use votes::VoteGate;

pub(crate) struct Pipeline {
    state: Mutex<State>,
    /// Incremented whenever requests may be executed out of order. Written only while `state` is locked.
    generation: AtomicU64,
    /// A copy of the state machine's epoch, which is incremented when the node's earlier votes stop counting, as after a flush. With this
    /// copy, counting a vote needs no mutex. Written only while `state` is locked.
    epoch: AtomicU64,
    /// A copy of the node's adaptive concurrency limit, as of the last reply: how many requests may be queued or in flight (O6).
    capacity: AtomicUsize,
    /// How many deletions the background cleanup has yet to send. They count towards the node's load.
    expected_deletions: AtomicUsize,
    /// Signals to the waiters of the whole node set that this node's health may have changed.
    health_changes: Arc<ChangeCount>,
    time: Arc<ServerTime>,
    meter: NodeMeter,
    votes: VoteGate,
    /// fred writes each command to the socket on its own, so one script call for a batch is faster than plain commands.
    is_through_fred: bool,
    runtime: Runtime,
}

impl Pipeline {
    pub(crate) fn new(
        has_discovery: bool,
        time: Arc<ServerTime>,
        health_changes: Arc<ChangeCount>,
        votes: VoteGate,
        is_through_fred: bool,
        runtime: Runtime,
    ) -> Self {
        let node = NodeMachine::new(has_discovery, || fastrand::u32(..));
        Pipeline {
            state: Mutex::new(State::new(node)),
            generation: AtomicU64::new(0),
            epoch: AtomicU64::new(0),
            capacity: AtomicUsize::new(MIN_BATCHES * MAX_BATCH_SIZE),
            expected_deletions: AtomicUsize::new(0),
            health_changes,
            meter: NodeMeter::new(time.node()),
            time,
            votes,
            is_through_fred,
            runtime,
        }
    }

    /// Sends or queues the request before returning.
    ///
    /// A caller that gives up closes no connection. A request that was already sent is still executed (T3).
    pub(crate) fn submit(&self, responder: Responder) {
        let operation = &responder.request().operation;
        // The parent would read a forked child's reply. A daemon, whose parent has exited, may still release (L12).
        if self.runtime.has_lost_threads() && !matches!(operation, Operation::Release { .. }) {
            return responder.answer(Err(forked_fault()));
        }
        let mut state = self.state();
        // A caller abandons its acquire before it submits the key's deletion. Checking under the mutex ensures that the acquire is never
        // resent after that deletion, which would leave the key behind (A6).
        if responder.is_abandoned() {
            return;
        }
        // One such retry would otherwise let all later calls wait longer for a silent node.
        if !matches!(
            operation,
            Operation::Extend {
                is_long_retry: true,
                ..
            }
        ) {
            state.longest_timeout = state.longest_timeout.max(Some(responder.timeout));
        }
        // Fail fast, rather than hold the request for the next connection: the other nodes can decide meanwhile (A3, A8).
        if let Some(fault) = state.node.offline_fault().cloned() {
            drop(state);
            return responder.answer(Err(fault));
        }
        let eligibility = state.node.eligibility();
        let mut rejection = None;
        let mut deadline = 0;
        let mut guard = None;
        if !responder.request().is_unconditional() {
            let uptime = self.time.uptime(responder.made);
            let mut timeout = responder.timeout;
            if let Some(vote) = vote_of(operation) {
                rejection = eligibility.rejects(vote, uptime);
                timeout = eligibility.limit_timeout(vote, timeout, uptime);
            }
            deadline = self.time.deadline(uptime, timeout);
            guard = Some(eligibility.guard.clone());
        }
        let mut route = Route::Script;
        if let Operation::Acquire(Acquire {
            guard: own_window, ..
        }) = operation
        {
            // An acquire whose vote would not count fails here. A renewal whose vote would not count is still sent, to keep the key alive,
            // and only its confirmation is discarded.
            if let Some(fault) = rejection {
                let fault = state.prefer_guard_fault(fault, *own_window);
                drop(state);
                return responder.answer(Err(fault));
            }
            // The acquires of a multi-lock need the script, which executes them atomically (C1). So does an acquire with an unchecked
            // key (A11), or a resent one: its first copy could set a lost key again before the `MGET`, and so hide that the owner lacked
            // the key when the fencing counter advanced (F1).
            if state.open_batches == 0 && !responder.needs_review() && !self.is_through_fred {
                route = Route::Any;
            }
        }
        let request = PendingRequest {
            deadline,
            guard,
            rejection: rejection.map(Box::new),
            route,
            parking: self.parking(&state, &responder),
            omits_optional_keys: false,
            responder,
        };
        // A release that hands the lock to a local waiter is queued, so that it shares a batch with that waiter's acquire.
        if state.is_idle() && !request.precedes_local_waiter() {
            self.send(&mut state, vec![request], false);
        } else {
            state.enqueue(request);
            if state.queue.len() >= EARLY_BATCH_SIZE && state.in_flight.is_empty() && state.may_send() {
                self.send_queued(&mut state);
            }
        }
    }

    /// Decides whether this request may use parking: the node keeps a refused acquire, and the holder's release executes it (P1).
    fn parking(&self, state: &State, responder: &Responder) -> Parking {
        let has_table = |link: &Arc<Link>| link.target().table != TableAccess::Forbidden;
        if !responder.request().concerns_parking()
            || state.is_parking_forbidden
            || !state.link().is_some_and(has_table)
        {
            Parking::Forbidden
        } else if state.node.eligibility().guard.may_evict || self.votes.holds_back_grant(responder) {
            Parking::Unsuitable
        } else {
            Parking::Allowed
        }
    }

    /// Queues all new requests until the returned guard is dropped, so that they are sent together.
    pub(crate) fn batch(&self) -> impl Send + '_ {
        self.state().open_batches += 1;
        BatchGuard(self)
    }

    /// Sends commands over `link`, bypassing the queue, and waits for their replies. Fails if `link` was replaced.
    pub(crate) async fn ask(&self, link: &Arc<Link>, commands: &[BytesMut]) -> Result<Vec<Value>, Fault> {
        if self.runtime.has_lost_threads() {
            return Err(forked_fault());
        }
        let receivers = self.state().send_commands(link, commands);
        let mut replies = Vec::with_capacity(receivers.len());
        for receiver in receivers {
            replies.push(
                receiver
                    .await
                    .unwrap_or_else(|_| Err(Fault::connection_ended()))?,
            );
        }
        Ok(replies)
    }

    /// Sends a command over `link`, and discards its reply.
    pub(crate) fn send_and_forget(&self, link: &Arc<Link>, command: BytesMut) {
        drop(self.state().send_commands(link, &[command]));
    }

    /// Sends one command over the current connection, and waits for its reply.
    pub(crate) async fn ask_one(&self, command: BytesMut) -> Result<Value, Fault> {
        self.ask_over(&self.connected()?, command).await
    }

    /// Runs a script other than the lock script over the current connection. The first call uses `EVAL`,
    /// which saves the round trip of `SCRIPT LOAD`, and later calls use `EVALSHA` (T13). A user who may not
    /// load scripts always sends the text.
    ///
    /// After `NOSCRIPT`, the call is repeated with `EVAL`, so commands that were sent in the meantime overtake it. A caller that depends on
    /// the order must await or drop this future before its next command.
    pub(crate) async fn run_script(
        &self,
        script: &'static Script,
        keys: &[String],
        arguments: &[String],
    ) -> Result<Value, Fault> {
        let link = self.connected()?;
        let is_cached = link.record_call(script);
        if is_cached {
            match self.ask_over(&link, script.by_digest(keys, arguments)).await {
                Err(Fault::NoScript) => {}
                reply => return reply,
            }
        }
        self.ask_over(&link, script.by_text(keys, arguments)).await
    }

    async fn ask_over(&self, link: &Arc<Link>, command: BytesMut) -> Result<Value, Fault> {
        let mut replies = self.ask(link, &[command]).await?;
        replies.pop().ok_or_else(Fault::connection_ended)
    }

    /// Returns a number that changes whenever requests may be executed out of order: the connection was replaced, or a request was resent.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    /// Returns how many requests may be queued or in flight: at most two batches more than the node's latency
    /// allows in flight (O6).
    pub(crate) fn capacity(&self) -> usize {
        self.capacity.load(SeqCst)
    }

    pub(crate) fn expect_deletions(&self, count: usize) {
        self.expected_deletions.store(count, SeqCst);
    }

    /// Returns the node's load for admission control, or `None` without a connection. `waker` is woken by the next reply.
    pub(crate) fn load(&self, waker: Option<&Waker>) -> Option<Load> {
        let endpoint = &self.votes.endpoint;
        let grant_fault = self.left_out(endpoint.rules.guard(endpoint.window.seen()));
        let mut state = self.state();
        state.link()?;
        if let Some(waker) = waker {
            state.awaits_room = Some(waker.clone());
        }
        let requests = state.queue.len() + state.flight.requests + self.expected_deletions.load(SeqCst);
        Some(Load {
            requests,
            room: self.capacity() as isize - requests as isize,
            round_trip: state.round_trips.shortest().unwrap_or_default(),
            grants_locks: grant_fault.is_none(),
            is_overdue: state.node.is_suspect(),
            last_reply: state.last_reply,
        })
    }

    /// Returns how long the latest reply took, if the node is connected.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let state = self.state();
        state.link().and(state.round_trips.latest())
    }

    /// Returns the node's latency, measured as the shortest recent round trip, if the node is connected.
    pub(crate) fn min_round_trip(&self) -> Option<Duration> {
        let state = self.state();
        state.link().and(state.round_trips.shortest())
    }

    pub(crate) fn time(&self) -> &Arc<ServerTime> {
        &self.time
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Pauses sending while one caller queues a multi-lock's requests, so that the server executes them in one script call (C1).
struct BatchGuard<'a>(&'a Pipeline);

impl Drop for BatchGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.open_batches -= 1;
        // Threads take turns to queue multi-locks, so another batch is open only if its thread is stuck (C1). Send regardless of
        // `open_batches`, so that a stuck thread cannot delay these requests.
        while state.has_room() && !state.queue.is_empty() {
            self.0.send_queued(&mut state);
        }
        // This batch came from one caller, so it does not indicate load. The next lone request may still be written at once.
        state.is_batching = !state.queue.is_empty();
    }
}

/// Returns the kind of vote that a request asks for. `None` for requests that need no recent heartbeat, such as releases.
fn vote_of(operation: &Operation) -> Option<VoteKind> {
    match *operation {
        Operation::Acquire(Acquire { lease_ttl, guard, .. }) => Some(VoteKind::Grant {
            lease_ttl,
            is_guarded: guard.is_some(),
        }),
        Operation::Extend {
            lease_ttl,
            is_guarded,
            ..
        } => Some(VoteKind::Renewal {
            lease_ttl,
            is_guarded,
        }),
        // No wildcard, so that a new operation needs a decision here.
        Operation::Repair { .. } | Operation::Raise { .. } | Operation::Reserve { .. } => None,
        Operation::Release { .. } | Operation::Delete(_) | Operation::ChangeQueue(_) => None,
        Operation::Mark { .. } | Operation::Proclaim { .. } | Operation::CheckIncarnation => None,
        Operation::SendControlMessage { .. } | Operation::Announce(_) => None,
    }
}

#[cfg(all(test, feature = "testbed"))]
mod tests;
