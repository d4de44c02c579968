//! The task that deletes leftover keys on one node.
//!
//! While the node replies, many deletions are in flight at once. After a failure, the task probes the node with one deletion at a time,
//! with exponential backoff. A key is given up once it has expired.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::leftover::{Leftover, deletes_at_once, for_late_send};
use crate::node::Fault;
use crate::protocol::backoff::Backoff;
use crate::request::broadcast::Broadcast;
use crate::request::key::{NextStep, NodeId, TrackedKey};
use crate::request::operation::Request;
use crate::request::outcome::{Answer, Outcome};
use crate::request::outstanding::Outstanding;
use crate::request::voters::voter::Voter;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::keys";

/// How many deletions may be in flight to a node that reports no concurrency limit.
const DEFAULT_MAX_IN_FLIGHT: usize = 128;
/// The maximum length of `CleanupWorker::recent_keys`.
const RECENT_KEYS: usize = 128;
/// How long the cleanup waits before it deletes a key again that a plain `SET` on an abandoned connection may still set. The time counts
/// from the node's answer on a new connection (A12).
const PLAIN_SET_DELAY: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of deletions queued for a node. Beyond that, the oldest are dropped if the node fails, or if their keys have expired.
const MAX_QUEUED: usize = 100_000;

/// The backoff state of a node whose last deletion failed.
#[derive(Clone, Copy)]
struct Outage {
    failures: u32,
    retry_at: Instant,
}

/// Deletes keys on one node.
pub(super) struct CleanupWorker {
    node: Arc<dyn Voter>,
    backoff: Backoff,
    /// Deletions that are ready to be sent.
    queued: VecDeque<Leftover>,
    /// Deletions whose reply was not final, because a delayed acquire could still set the key. Each deletion is queued again once no such
    /// acquire can be executed any more. Sorted by that time.
    deferred: VecDeque<(Instant, Leftover)>,
    outage: Option<Outage>,
    /// Mirrors `outage.is_some()` for `Cleanup::delete`.
    pub(super) is_failing: Arc<AtomicBool>,
    /// The keys that delayed or retried deletions have removed most recently. These references keep the keys tracked: the node may have
    /// refused an acquire because of such a key, and the acquire may read that refusal only after the deletion. The acquire must then
    /// still recognise the key as this client's leftover.
    recent_keys: VecDeque<Arc<TrackedKey>>,
}

impl CleanupWorker {
    pub(super) fn new(node: Arc<dyn Voter>) -> Self {
        CleanupWorker {
            node,
            backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            queued: VecDeque::new(),
            deferred: VecDeque::new(),
            outage: None,
            is_failing: Arc::default(),
            recent_keys: VecDeque::new(),
        }
    }

    /// Runs until the channel is closed and every key is gone.
    pub(super) async fn run(mut self, mut leftovers: mpsc::UnboundedReceiver<Leftover>) {
        let mut in_flight = FuturesUnordered::new();
        let mut is_open = true;
        while is_open || !(in_flight.is_empty() && self.deferred.is_empty() && self.queued.is_empty()) {
            let now = Instant::now();
            while let Some((_, leftover)) = self.deferred.pop_front_if(|(due, _)| *due <= now) {
                self.queued.push_back(leftover);
            }
            while in_flight.len() < self.max_in_flight(now) {
                let Some(leftover) = self.queued.pop_front() else {
                    break;
                };
                if leftover.expired_at > now || !leftover.was_sent {
                    in_flight.push(delete(self.node.clone(), leftover));
                }
            }
            // With no deletion left to probe the node with, assume that it has recovered.
            if in_flight.is_empty() && self.queued.is_empty() && self.outage.take().is_some() {
                self.is_failing.store(false, Relaxed);
            }
            // Queued deletions count towards the node's load, which delays new acquires. They do not count during an outage, because a node
            // whose deletions fail may still grant locks.
            let expected = if self.outage.is_none() {
                self.queued.len()
            } else {
                0
            };
            self.node.expect_deletions(expected);
            let wake_at = self.next_timer(in_flight.is_empty());
            tokio::select! {
                biased;
                Some((leftover, sent, answer)) = in_flight.next() => self.handle_answer(leftover, sent, &answer),
                leftover = leftovers.recv(), if is_open => match leftover {
                    Some(leftover) if leftover.in_flight.is_some() => in_flight.push(delete(self.node.clone(), leftover)),
                    Some(leftover) => self.enqueue(leftover),
                    None => is_open = false,
                },
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
                // The channel is closed, and the last queued keys have just expired.
                else => {}
            }
        }
    }

    /// Returns how many deletions may be in flight.
    fn max_in_flight(&self, now: Instant) -> usize {
        match self.outage {
            None => max_in_flight(&self.node),
            Some(outage) if outage.retry_at <= now => 1,
            Some(_) => 0,
        }
    }

    /// Returns when the next retry or the next deferred deletion is due. `is_idle` says that no deletion is in flight.
    fn next_timer(&self, is_idle: bool) -> Option<Instant> {
        let retry_at = match self.outage {
            // While a deletion that tests a failing node is in flight, no other deletion is sent, so its reply is awaited instead
            // of a timer.
            Some(outage) if is_idle && !self.queued.is_empty() => Some(outage.retry_at),
            _ => None,
        };
        let next_deferred = self.deferred.front().map(|(due, _)| *due);
        retry_at.into_iter().chain(next_deferred).min()
    }

    fn handle_answer(&mut self, mut leftover: Leftover, sent: Instant, answer: &Answer) {
        let step = deletion_answered(&leftover.tracked, &self.node, answer, sent);
        match answer {
            Ok(outcome) => self.handle_outcome(&mut leftover, outcome),
            Err(fault) if step == NextStep::Retry => return self.handle_fault(leftover, fault),
            Err(_) => {
                leftover.direct_send = None;
                self.end_outage();
            }
        }
        let due = match step {
            NextStep::RepeatAt(due) => due,
            // One more deletion, in case the client is shutting down. A client that keeps running also repeats the deletion after later
            // heartbeats.
            NextStep::AwaitPlainSet if !leftover.has_awaited_plain_set => {
                leftover.has_awaited_plain_set = true;
                // The TTL of a delayed `SET` begins when the node executes it, so this deletion is sent even after `expired_at`.
                leftover.was_sent = false;
                (Instant::now() + PLAIN_SET_DELAY).min(leftover.expired_at)
            }
            _ => return,
        };
        let index = self.deferred.partition_point(|(other, _)| *other <= due);
        self.deferred.insert(index, (due, leftover));
    }

    fn end_outage(&mut self) {
        if self.outage.take().is_some() {
            log::debug!(target: LOG_TARGET, node = &**self.node.name(), "node replies again; deleting leftover keys");
        }
        self.is_failing.store(false, Relaxed);
    }

    fn handle_outcome(&mut self, leftover: &mut Leftover, outcome: &Outcome) {
        self.end_outage();
        let was_sent_by_caller = leftover.direct_send.take().is_some();
        let is_deleted = matches!(outcome, Outcome::Released { .. }) && deletes_at_once(&leftover.request);
        if is_deleted && !was_sent_by_caller {
            leftover.tracked.lock().on(leftover.node).was_deleted_late = true;
            self.recent_keys.truncate(RECENT_KEYS - 1);
            self.recent_keys.push_front(leftover.tracked.clone());
        }
        if let Some(listener) = leftover.listener.take() {
            listener.answered(outcome);
        }
    }

    fn handle_fault(&mut self, leftover: Leftover, fault: &Fault) {
        let now = Instant::now();
        // A failure before the retry is due belongs to a deletion that was sent before the outage was noticed. It adds no backoff.
        if self.outage.is_none_or(|outage| outage.retry_at <= now) {
            self.back_off(&leftover, fault, now);
        }
        if leftover.expired_at > now {
            self.enqueue(leftover);
        }
    }

    fn back_off(&mut self, failed: &Leftover, fault: &Fault, now: Instant) {
        let failures = self.outage.map_or(0, |outage| outage.failures).saturating_add(1);
        let after_backoff = now + self.backoff.delay(failures, fastrand::u32(..));
        if self.outage.is_none() {
            log::debug!(target: LOG_TARGET, node = &**self.node.name(), %fault, "cannot delete leftover keys; will retry");
        }
        self.queued.retain(|leftover| leftover.expired_at > now);
        // Wake up no later than the next key's expiry, because a shutdown may be waiting for that key.
        let retry_at = self
            .queued
            .iter()
            .chain([failed])
            .map(|leftover| leftover.expired_at)
            .filter(|expired_at| *expired_at > now)
            .fold(after_backoff, Instant::min);
        self.outage = Some(Outage { failures, retry_at });
        self.is_failing.store(true, Relaxed);
        for leftover in &mut self.queued {
            leftover.forget_waiters();
        }
    }

    fn enqueue(&mut self, mut leftover: Leftover) {
        leftover.direct_send = None;
        if self.outage.is_some() {
            leftover.forget_waiters();
        }
        self.queued.push_back(leftover);
        let may_drop = |oldest: &Leftover| self.outage.is_some() || oldest.expired_at <= Instant::now();
        while self.queued.len() > MAX_QUEUED && self.queued.front().is_some_and(may_drop) {
            self.queued.pop_front();
        }
    }
}

/// Sends the leftover's deletion unless one is in flight, and awaits the reply. Returns the leftover, when the deletion was sent, and the reply.
async fn delete(node: Arc<dyn Voter>, mut leftover: Leftover) -> (Leftover, Instant, Answer) {
    leftover.was_sent = true;
    let (sent, deletion) = match leftover.in_flight.take() {
        Some(in_flight) => *in_flight,
        None => send(
            &node,
            &leftover.tracked,
            &for_late_send(&leftover.request),
            leftover.timeout,
        ),
    };
    leftover.unblock_waiter();
    let answer = match timeout(leftover.timeout, deletion).await {
        Ok((_, answer)) => answer,
        Err(_) => Err(Fault::Timeout {
            after: leftover.timeout,
        }),
    };
    (leftover, sent, answer)
}

/// Returns how many deletions may be in flight to a healthy node. Deletions may use the node's whole concurrency limit, and so delay new
/// acquires (O1). The bound keeps a renewal from waiting behind the deletions of many leases that were dropped together.
pub(super) fn max_in_flight(node: &Arc<dyn Voter>) -> usize {
    node.delivery().capacity.unwrap_or(DEFAULT_MAX_IN_FLIGHT)
}

/// Sends a deletion. Returns the time just before it was sent, and the pending request.
pub(super) fn send(
    node: &Arc<dyn Voter>,
    tracked: &Arc<TrackedKey>,
    request: &Request,
    timeout: Duration,
) -> (Instant, Outstanding) {
    let now = Instant::now();
    let mut deletion = Outstanding::of(Broadcast::new(request.clone(), Some(tracked.clone()), 1));
    deletion.submit(0, node, now, timeout);
    (now, deletion)
}

/// Passes the answer to a deletion to the key's state machine, which decides whether to delete again.
pub(crate) fn deletion_answered(
    tracked: &TrackedKey,
    node: &Arc<dyn Voter>,
    answer: &Answer,
    sent: Instant,
) -> NextStep {
    let connection = node.delivery().connection;
    tracked.update(NodeId::of(node), |key| {
        key.deletion_answered(answer, sent, connection)
    })
}
