//! One request that goes to several nodes, with a place for each node's answer.
//!
//! It does the work of one oneshot channel and one copy of the request for each node. A node holds a
//! [`Responder`], and the caller a [`PendingAnswer`].

use std::pin::Pin;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicPtr};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::request::{Answer, Request};
use crate::protocol::node::fault::Fault;
use crate::sys::mutex::lock;

/// A request, and the nodes' answers to it.
pub(crate) struct Broadcast {
    pub(crate) request: Request,
    /// When the caller made the request.
    pub(crate) made: Instant,
    /// How long after `made` the caller waits for an answer.
    pub(crate) timeout: Duration,
    /// The request's bytes. The first node encodes them, and the others copy them.
    pub(crate) encoded: OnceLock<Encoded>,
    /// One for each node, by the node's number.
    slots: Box<[Slot]>,
    /// Identifies the first waker in `waiters`, or is null. A task polls each node's answer in turn, and this saves it the mutex.
    registered: AtomicPtr<()>,
    waiters: Mutex<Waiters>,
}

/// Bytes in up to three parts, which go to different places of a batch.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// Where the first and the second part end.
    pub(crate) ends: [usize; 2],
}

#[derive(Default)]
struct Slot {
    /// Whether the node was asked, and the caller has not given up.
    is_wanted: AtomicBool,
    answer: OnceLock<Answer>,
}

/// Whom to notify of an answer. Every answer wakes all tasks, of which there is seldom more than one.
#[derive(Default)]
struct Waiters {
    first: Option<Waker>,
    others: Vec<Waker>,
    on_end: Option<Box<dyn FnOnce() + Send>>,
}

impl Encoded {
    pub(crate) fn parts(&self) -> [&[u8]; 3] {
        let [first, second] = self.ends;
        [
            &self.bytes[..first],
            &self.bytes[first..second],
            &self.bytes[second..],
        ]
    }
}

impl Broadcast {
    /// Returns a request for nodes with numbers below `nodes`. Sends nothing.
    pub(crate) fn new(request: Request, made: Instant, timeout: Duration, nodes: usize) -> Arc<Broadcast> {
        Arc::new(Broadcast {
            request,
            made,
            timeout,
            encoded: OnceLock::new(),
            slots: (0..nodes).map(|_| Slot::default()).collect(),
            registered: AtomicPtr::default(),
            waiters: Mutex::default(),
        })
    }

    /// Returns both ends of the way by which this node answers. Call it once for each node.
    pub(crate) fn channel(self: &Arc<Self>, node: usize) -> (Responder, PendingAnswer) {
        self.slots[node].is_wanted.store(true, Relaxed);
        let end = || End {
            broadcast: self.clone(),
            node,
        };
        (Responder(end()), PendingAnswer(end()))
    }

    /// Runs `callback` as soon as a node fails, or the last node answers; only nodes with a [`PendingAnswer`] count. It runs in the
    /// answering node's task, or here if that has happened already. So it must not block.
    pub(crate) fn on_end(&self, callback: impl FnOnce() + Send + 'static) {
        let mut waiters = lock(&self.waiters);
        if self.has_ended() {
            drop(waiters);
            callback();
        } else {
            debug_assert!(waiters.on_end.is_none(), "a broadcast has one callback");
            waiters.on_end = Some(Box::new(callback));
        }
    }

    fn has_ended(&self) -> bool {
        let wanted = self.slots.iter().filter(|slot| slot.is_wanted.load(Acquire));
        let mut answers = wanted.map(|slot| slot.answer.get());
        answers.clone().any(|answer| matches!(answer, Some(Err(_)))) || answers.all(|answer| answer.is_some())
    }

    fn answer(&self, node: usize, answer: Answer) {
        let slot = &self.slots[node];
        if !slot.is_wanted.load(Acquire) || slot.answer.set(answer).is_err() {
            return;
        }
        let mut waiters = lock(&self.waiters);
        self.registered.store(std::ptr::null_mut(), Release);
        let (first, others) = (waiters.first.take(), std::mem::take(&mut waiters.others));
        let callback = waiters.on_end.take_if(|_| self.has_ended());
        drop(waiters);
        for waker in first.into_iter().chain(others) {
            waker.wake();
        }
        if let Some(callback) = callback {
            callback();
        }
    }

    /// Makes sure that the next answer wakes `waker`.
    fn register(&self, waker: &Waker) {
        let id = waker.data().cast_mut();
        if !id.is_null() && self.registered.load(Acquire) == id || waker.will_wake(Waker::noop()) {
            return;
        }
        let mut waiters = lock(&self.waiters);
        if waiters.first.is_none() {
            waiters.first = Some(waker.clone());
            self.registered.store(id, Release);
        } else if !waiters
            .first
            .iter()
            .chain(&waiters.others)
            .any(|known| known.will_wake(waker))
        {
            waiters.others.push(waker.clone());
        }
    }
}

struct End {
    broadcast: Arc<Broadcast>,
    node: usize,
}

impl End {
    fn slot(&self) -> &Slot {
        &self.broadcast.slots[self.node]
    }
}

/// A node's duty to answer a request. Dropping it answers that the connection has ended.
///
/// Answering may run the caller's code, which may send further requests. So a node must not hold its own mutex meanwhile.
pub struct Responder(End);

impl Responder {
    pub(crate) fn broadcast(&self) -> &Broadcast {
        &self.0.broadcast
    }

    /// Returns whether the caller has dropped its [`PendingAnswer`].
    pub(crate) fn is_abandoned(&self) -> bool {
        !self.0.slot().is_wanted.load(Acquire)
    }

    pub(crate) fn answer(self, answer: Answer) {
        self.0.broadcast.answer(self.0.node, answer);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.0.slot().answer.get().is_none() && !self.is_abandoned() {
            let reason = "the connection has ended".into();
            self.0
                .broadcast
                .answer(self.0.node, Err(Fault::ConnectionLost { reason }));
        }
    }
}

/// The future of one node's answer. Dropping it abandons the request on that node.
pub(crate) struct PendingAnswer(End);

impl Future for PendingAnswer {
    type Output = Answer;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answer> {
        let answer = &self.0.slot().answer;
        if answer.get().is_none() {
            self.0.broadcast.register(cx.waker());
        }
        // Read again, because the answer may have arrived just before the waker was registered.
        answer.get().cloned().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        self.0.slot().is_wanted.store(false, Release);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::future::FutureExt;

    use super::*;
    use crate::node::{Action, OwnerToken, Reply};

    fn channels() -> (Arc<Broadcast>, [(Responder, PendingAnswer); 3]) {
        let request = Request::new("a".into(), OwnerToken::from(1), Action::Mark { set: None });
        let broadcast = Broadcast::new(request, Instant::now(), Duration::ZERO, 4);
        let channels = std::array::from_fn(|node| broadcast.channel(node));
        (broadcast, channels)
    }

    fn count_ends(broadcast: &Broadcast) -> Arc<AtomicUsize> {
        let ends = Arc::new(AtomicUsize::new(0));
        let counted = ends.clone();
        broadcast.on_end(move || _ = counted.fetch_add(1, Relaxed));
        ends
    }

    #[test]
    fn each_end_notices_the_other() {
        let (_, [(first, mut answered), (second, lost), (third, abandoned)]) = channels();
        assert_eq!((&mut answered).now_or_never(), None);
        first.answer(Ok(Reply::Missing));
        assert_eq!(answered.now_or_never(), Some(Ok(Reply::Missing)));
        drop(second);
        assert!(matches!(
            lost.now_or_never(),
            Some(Err(Fault::ConnectionLost { .. }))
        ));
        assert!(!third.is_abandoned());
        drop(abandoned);
        assert!(third.is_abandoned());
    }

    #[test]
    fn callback_runs_at_the_last_answer() {
        let (broadcast, [(first, _a), (second, _b), (third, _c)]) = channels();
        first.answer(Ok(Reply::Missing));
        let ends = count_ends(&broadcast);
        second.answer(Ok(Reply::Missing));
        assert_eq!(ends.load(Relaxed), 0);
        third.answer(Ok(Reply::Missing));
        assert_eq!(ends.load(Relaxed), 1);
        assert_eq!(count_ends(&broadcast).load(Relaxed), 1);
    }

    #[test]
    fn callback_runs_once_at_the_first_fault() {
        let (broadcast, [(first, _a), (second, _b), _third]) = channels();
        let ends = count_ends(&broadcast);
        first.answer(Err(Fault::TooLate));
        assert_eq!(ends.load(Relaxed), 1);
        second.answer(Err(Fault::TooLate));
        assert_eq!(ends.load(Relaxed), 1);
    }
}
