//! One request that goes to several nodes, and their answers. Each node holds a [`Responder`].

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::key::{KeyMachine, NodeId, PerNode, TrackedKey, answer_after_resend};
use super::operation::Request;
use super::outcome::{Answer, vote};
use crate::protocol::node::fault::Fault;
use crate::protocol::quorum::Vote;
use crate::sys::mutex::lock;

pub(crate) struct Broadcast {
    pub(crate) request: Request,
    /// The request's bytes. The first node encodes them, and the others copy them.
    pub(crate) encoded: OnceLock<Encoded>,
    /// The keys that the request sets or extends.
    pub(crate) tracked: Option<Arc<TrackedKey>>,
    /// For each node's number: whether the caller has given up.
    is_abandoned: PerNode<AtomicBool>,
    arrivals: Mutex<Arrivals>,
}

#[derive(Default)]
struct Arrivals {
    answers: PerNode<(usize, Answer)>,
    /// The number of answers that wakes the caller. A refusal or a fault wakes it sooner.
    needed: usize,
    wakers: SmallVec<[Waker; 1]>,
    callback: Option<Box<dyn FnOnce() + Send>>,
}

/// Bytes in up to two parts, which go to different places of a batch.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    pub(crate) end_of_first: usize,
}

impl Broadcast {
    /// Returns a request for nodes with numbers below `nodes`. Sends nothing.
    pub(crate) fn new(request: Request, tracked: Option<Arc<TrackedKey>>, nodes: usize) -> Arc<Broadcast> {
        Arc::new(Broadcast {
            request,
            encoded: OnceLock::new(),
            tracked,
            is_abandoned: (0..nodes).map(|_| AtomicBool::new(false)).collect(),
            arrivals: Mutex::default(),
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
    }

    /// Takes an answer of one of these nodes. If there is none, `waker` is woken after `needed` answers, or by any but a "yes".
    pub(super) fn take(
        &self,
        numbers: &[usize],
        needed: usize,
        waker: Option<&Waker>,
    ) -> Option<(usize, Answer)> {
        let mut arrivals = lock(&self.arrivals);
        if let Some(index) = arrivals
            .answers
            .iter()
            .position(|(number, _)| numbers.contains(number))
        {
            return Some(arrivals.answers.remove(index));
        }
        let waker = waker?;
        arrivals.needed = needed;
        if !arrivals.wakers.iter().any(|known| known.will_wake(waker)) {
            arrivals.wakers.push(waker.clone());
        }
        None
    }

    /// Runs `callback` after `needed` answers or a fault: in the answering node's task, or here if that has happened already.
    pub(super) fn call_after(&self, needed: usize, callback: impl FnOnce() + Send + 'static) {
        let mut arrivals = lock(&self.arrivals);
        arrivals.wakers.clear();
        if arrivals.answers.len() >= needed || arrivals.answers.iter().any(|(_, answer)| answer.is_err()) {
            drop(arrivals);
            return callback();
        }
        arrivals.needed = needed;
        arrivals.callback = Some(Box::new(callback));
    }

    pub(super) fn forget_wakers(&self) {
        lock(&self.arrivals).wakers.clear();
    }

    fn deliver(&self, number: usize, answer: Answer) {
        let (is_yes, is_fault) = (vote(&answer) == Vote::Yes, answer.is_err());
        let mut arrivals = lock(&self.arrivals);
        arrivals.answers.push((number, answer));
        let is_enough = arrivals.answers.len() >= arrivals.needed;
        if is_yes && !is_enough {
            return;
        }
        let wakers = std::mem::take(&mut arrivals.wakers);
        let callback = arrivals.callback.take_if(|_| is_enough || is_fault);
        drop(arrivals);
        wakers.into_iter().for_each(Waker::wake);
        if let Some(callback) = callback {
            callback();
        }
    }
}

/// A node's duty to answer a request. Dropping it answers that the connection has ended.
///
/// Answering may run the caller's code, which may send further requests. So a node must not hold its own mutex meanwhile.
pub(crate) struct Responder {
    pub(crate) broadcast: Arc<Broadcast>,
    number: usize,
    pub(crate) node: NodeId,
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

    /// Returns whether the request must not be sent any more (T3).
    pub(crate) fn is_abandoned(&self) -> bool {
        self.broadcast.is_abandoned[self.number].load(Acquire)
            || (self.is_acquire()
                && self
                    .broadcast
                    .tracked
                    .as_ref()
                    .is_some_and(|tracked| tracked.is_given_up()))
    }

    pub(crate) fn is_acquire(&self) -> bool {
        self.request().acquire().is_some()
    }

    /// Returns whether a write of this owner was resent to this node, or has left an unchecked key there.
    pub(crate) fn needs_review(&self) -> bool {
        self.broadcast
            .tracked
            .as_ref()
            .is_some_and(|tracked| tracked.needs_review(self.node))
    }

    /// Passes an event to the request's key on this node. `None` if the request sets no key.
    pub(crate) fn update_key<T>(&self, event: impl FnOnce(&mut KeyMachine) -> T) -> Option<T> {
        Some(self.broadcast.tracked.as_ref()?.update(self.node, event))
    }

    /// Returns whether a request that has failed with `fault` is to be resent on the node's new connection (A8).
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
        if !self.is_abandoned() {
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
