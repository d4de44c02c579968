//! Fans one request out to several nodes, and collects their answers. Each node answers through its own [`Responder`].

use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::task::yield_now;
use tokio::time::Instant;
use tokio_util::bytes::BytesMut;

use super::key::{KeyMachine, NodeId, PerNode, TrackedKey, answer_after_resend};
use super::operation::{Operation, Request};
use super::outcome::{Answer, vote};
use crate::protocol::node::fault::Fault;
use crate::protocol::quorum::Vote;
use crate::sys::mutex::lock;

/// The state that a request's caller shares with the nodes. A node's *number* is its index among the caller's nodes.
pub(crate) struct Broadcast {
    pub(crate) request: Request,
    /// The request's bytes. The first node encodes them, and the others copy them.
    pub(crate) encoded: OnceLock<Encoded>,
    /// What the client knows about the owner's key on each node, so that every key that may exist gets deleted.
    pub(crate) tracked: Option<Arc<TrackedKey>>,
    /// Whether the caller has stopped waiting for a node's answer, indexed by the node's number.
    is_abandoned: PerNode<AtomicBool>,
    received: Mutex<ReceivedAnswers>,
}

#[derive(Default)]
struct ReceivedAnswers {
    answers: PerNode<(usize, Answer)>,
    /// The number of answers that wakes the caller. A refusal or a fault wakes it sooner.
    needed: usize,
    wakers: SmallVec<Waker, 1>,
    callback: Option<Callback>,
    /// What nodes want done when the caller stops waiting for them, with the nodes' numbers.
    cancellers: Vec<(usize, Callback)>,
    /// Whether a caller that waits must yield once before it takes an answer.
    must_yield: bool,
}

type Callback = Box<dyn FnOnce() + Send>;

/// A request's encoded bytes. A plain acquire has two parts: arguments for its `SET`, and arguments for the batch's `BITFIELD`.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) bytes: BytesMut,
    pub(crate) first_part_len: usize,
}

impl Broadcast {
    /// Creates a broadcast for the nodes with the numbers `0..nodes`. Sends nothing.
    #[inline(always)]
    pub(crate) fn new(request: Request, tracked: Option<Arc<TrackedKey>>, nodes: usize) -> Arc<Broadcast> {
        let mut is_abandoned = PerNode::new();
        is_abandoned.resize_with(nodes, AtomicBool::default);
        Arc::new(Broadcast {
            request,
            encoded: OnceLock::new(),
            tracked,
            is_abandoned,
            received: Mutex::default(),
        })
    }

    pub(crate) fn responder(
        self: &Arc<Self>,
        number: usize,
        node: NodeId,
        made: Instant,
        timeout: Duration,
    ) -> Responder {
        Responder {
            broadcast: self.clone(),
            number,
            node,
            made,
            timeout,
            first_fault: None,
            is_answered: false,
        }
    }

    pub(super) fn abandon(&self, number: usize) {
        self.is_abandoned[number].store(true, Release);
        let cancellers: Vec<_> = lock(&self.received)
            .cancellers
            .extract_if(.., |(own, _)| *own == number)
            .collect();
        for (_, cancel) in cancellers {
            cancel();
        }
    }

    /// Removes and returns an answer from one of the nodes in `numbers`. If there is none yet, `waker` is woken once `needed` answers have
    /// arrived, or as soon as an answer is not a "yes" vote.
    pub(super) fn take(
        &self,
        numbers: &[usize],
        needed: usize,
        waker: Option<&Waker>,
    ) -> Option<(usize, Answer)> {
        let mut received = lock(&self.received);
        if let Some(waker) = waker
            && std::mem::take(&mut received.must_yield)
        {
            drop(received);
            // Unlike an ordinary wake-up, this lets the runtime's timers and other tasks run first.
            let _ = pin!(yield_now()).poll(&mut Context::from_waker(waker));
            return None;
        }
        if let Some(index) = received
            .answers
            .iter()
            .position(|(number, _)| numbers.contains(number))
        {
            return Some(received.answers.remove(index));
        }
        let waker = waker?;
        received.needed = needed;
        if !received.wakers.iter().any(|known| known.will_wake(waker)) {
            received.wakers.push(waker.clone());
        }
        None
    }

    /// Runs `callback` once `needed` answers or a fault have arrived. It runs in the task of the node that answers, or in this call if the
    /// answers are there already.
    pub(super) fn call_after(&self, needed: usize, callback: impl FnOnce() + Send + 'static) {
        let mut received = lock(&self.received);
        received.wakers.clear();
        if received.answers.len() >= needed || received.answers.iter().any(|(_, answer)| answer.is_err()) {
            drop(received);
            return callback();
        }
        received.needed = needed;
        received.callback = Some(Box::new(callback));
    }

    pub(super) fn forget_wakers(&self) {
        lock(&self.received).wakers.clear();
    }

    fn deliver(&self, number: usize, answer: Answer) {
        let (is_yes, is_fault) = (vote(&answer) == Vote::Yes, answer.is_err());
        let mut received = lock(&self.received);
        received.answers.push((number, answer));
        let is_enough = received.answers.len() >= received.needed;
        if is_yes && !is_enough {
            return;
        }
        let wakers = std::mem::take(&mut received.wakers);
        let callback = received.callback.take_if(|_| is_enough || is_fault);
        drop(received);
        wakers.into_iter().for_each(Waker::wake);
        if let Some(callback) = callback {
            callback();
        }
    }
}

/// The handle through which one node answers a request. If it is dropped without an answer, the caller is told that the connection has
/// ended.
///
/// Answering may run the caller's code, which may send further requests. So a node must not hold its own mutex while it answers.
pub(crate) struct Responder {
    pub(crate) broadcast: Arc<Broadcast>,
    number: usize,
    pub(crate) node: NodeId,
    /// When the request was submitted to this node, or resent.
    pub(crate) made: Instant,
    /// How long after `made` the caller waits for an answer.
    pub(crate) timeout: Duration,
    /// If the request was resent, why its first copy failed (A8). Boxed, because responders are moved often.
    first_fault: Option<Box<Fault>>,
    is_answered: bool,
}

impl Responder {
    pub(crate) fn request(&self) -> &Request {
        &self.broadcast.request
    }

    /// Returns whether the caller has given up, so that the request must be dropped instead of sent (T3). An acquire is also abandoned once
    /// its owner has begun to delete the keys.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.broadcast.is_abandoned[self.number].load(Acquire)
            || (self.is_acquire()
                && self
                    .broadcast
                    .tracked
                    .as_ref()
                    .is_some_and(|tracked| tracked.is_given_up()))
    }

    /// Runs `cancel` when the caller stops waiting for this node. Call this within `submit`, before the
    /// caller can give up.
    #[cfg(feature = "simulation")]
    pub(crate) fn on_abandon(&self, cancel: impl FnOnce() + Send + 'static) {
        let mut received = lock(&self.broadcast.received);
        received.cancellers.push((self.number, Box::new(cancel)));
    }

    /// Makes the caller yield once. Call this before a reply within `submit`: a call that returns a lease
    /// spends no cooperative budget (T14), so a loop of such calls would starve the other tasks.
    #[cfg(feature = "mock")]
    pub(crate) fn make_caller_yield(&self) {
        lock(&self.broadcast.received).must_yield = true;
    }

    pub(crate) fn is_acquire(&self) -> bool {
        self.request().acquire().is_some()
    }

    /// Returns whether a write of this owner was resent to this node, or has left an *unchecked* key there: a key that has not passed the
    /// client's checks, and so must not count as a vote (A11). Acquires then need the script, and answers need [`KeyMachine::review`].
    pub(crate) fn needs_review(&self) -> bool {
        self.broadcast
            .tracked
            .as_ref()
            .is_some_and(|tracked| tracked.needs_review(self.node))
    }

    /// Applies `event` to the state machine of the request's key on this node. Returns `None` if the request has no tracked key.
    pub(crate) fn update_key<T>(&self, event: impl FnOnce(&mut KeyMachine) -> T) -> Option<T> {
        Some(self.broadcast.tracked.as_ref()?.update(self.node, event))
    }

    /// Prepares to resend a request that has failed with `fault`, and returns whether it may be resent. A request is resent only once, only
    /// after a lost connection, and within its original timeout (A8).
    pub(crate) fn prepare_resend(&mut self, fault: &Fault) -> bool {
        let now = Instant::now();
        let time_left = self.timeout.saturating_sub(now - self.made);
        let is_wanted = matches!(fault, Fault::ConnectionLost { .. })
            && self.first_fault.is_none()
            && !time_left.is_zero()
            && !self.is_abandoned();
        if !is_wanted || (self.request().is_write() && self.update_key(KeyMachine::resend) != Some(true)) {
            return false;
        }
        (self.made, self.timeout) = (now, time_left);
        self.first_fault = Some(Box::new(fault.clone()));
        true
    }

    pub(crate) fn answer(mut self, answer: Answer) {
        self.finish(answer);
    }

    fn finish(&mut self, mut answer: Answer) {
        self.is_answered = true;
        let request = &self.broadcast.request;
        if let Some(first) = self.first_fault.take() {
            answer = answer_after_resend(*first, answer, request.is_unconditional());
        }
        if let Ok(outcome) = &answer
            && let Err(fault) = outcome.check_counter(request)
        {
            answer = Err(fault);
        }
        if request.is_write() {
            self.update_key(|key| key.write_answered(&answer, self.is_acquire()));
        }
        if matches!(request.operation, Operation::Extend { .. })
            && let (Some(tracked), Ok(outcome)) = (&self.broadcast.tracked, &answer)
        {
            tracked.extension_answered(self.node, *outcome);
        }
        if !self.is_abandoned() {
            let answer = answer.map_err(|fault| fault.or_timeout(self.made.elapsed(), self.timeout));
            self.broadcast.deliver(self.number, answer);
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.is_answered && !self.is_abandoned() {
            self.finish(Err(Fault::connection_ended()));
        }
    }
}
