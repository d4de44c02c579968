//! One request that goes to several nodes, with a place for each node's answer.
//!
//! It does the work of one oneshot channel and one copy of the request for each node, in a single allocation. A node holds a
//! [`Responder`], and the caller a [`PendingAnswer`].

use std::pin::Pin;
use std::sync::{Arc, Mutex};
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
    state: Mutex<State>,
}

type Callback = Box<dyn FnOnce() + Send>;

struct State {
    /// One for each node, by the node's number.
    slots: Vec<Slot>,
    on_end: Option<Callback>,
}

enum Slot {
    /// Nobody waits for this node: it was not asked, its answer was taken, or the caller has given up.
    Closed,
    Waiting(Option<Waker>),
    Answered(Answer),
}

impl State {
    /// Returns whether a node has failed, or all have answered.
    fn has_ended(&self) -> bool {
        self.slots
            .iter()
            .any(|slot| matches!(slot, Slot::Answered(Err(_))))
            || !self.slots.iter().any(|slot| matches!(slot, Slot::Waiting(_)))
    }
}

impl Broadcast {
    /// Returns a request for nodes with numbers below `nodes`. Sends nothing.
    pub(crate) fn new(request: Request, made: Instant, timeout: Duration, nodes: usize) -> Arc<Broadcast> {
        Arc::new(Broadcast {
            request,
            made,
            timeout,
            state: Mutex::new(State {
                slots: (0..nodes).map(|_| Slot::Closed).collect(),
                on_end: None,
            }),
        })
    }

    /// Returns both ends of the way by which this node answers. Call it once for each node.
    pub(crate) fn channel(self: &Arc<Self>, node: usize) -> (Responder, PendingAnswer) {
        lock(&self.state).slots[node] = Slot::Waiting(None);
        let end = || End {
            broadcast: self.clone(),
            node,
            is_open: true,
        };
        (Responder(end()), PendingAnswer(end()))
    }

    /// Runs `callback` as soon as a node fails, or the last node answers. It runs in the answering node's task, or here if that has
    /// happened already. So it must not block.
    pub(crate) fn on_end(&self, callback: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.state);
        if state.has_ended() {
            drop(state);
            callback();
        } else {
            debug_assert!(state.on_end.is_none(), "a broadcast has one callback");
            state.on_end = Some(Box::new(callback));
        }
    }

    fn answer(&self, node: usize, answer: Answer) {
        let mut state = lock(&self.state);
        let Slot::Waiting(waker) = &mut state.slots[node] else {
            return;
        };
        let waker = waker.take();
        state.slots[node] = Slot::Answered(answer);
        let mut callback = None;
        if state.on_end.is_some() && state.has_ended() {
            callback = state.on_end.take();
        }
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        if let Some(callback) = callback {
            callback();
        }
    }
}

struct End {
    broadcast: Arc<Broadcast>,
    node: usize,
    /// Cleared once the answer has passed this end.
    is_open: bool,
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
        matches!(lock(&self.0.broadcast.state).slots[self.0.node], Slot::Closed)
    }

    pub(crate) fn answer(mut self, answer: Answer) {
        self.0.is_open = false;
        self.0.broadcast.answer(self.0.node, answer);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.0.is_open && !self.is_abandoned() {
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

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answer> {
        let End {
            broadcast,
            node,
            is_open,
        } = &mut self.0;
        let slot = &mut lock(&broadcast.state).slots[*node];
        if let Slot::Waiting(waker) = slot {
            if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                *waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        *is_open = false;
        match std::mem::replace(slot, Slot::Closed) {
            Slot::Answered(answer) => Poll::Ready(answer),
            // The answer was taken before.
            Slot::Closed | Slot::Waiting(_) => Poll::Pending,
        }
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        if self.0.is_open {
            // The waker is dropped after the mutex is released, because it may own a task.
            let _slot = std::mem::replace(
                &mut lock(&self.0.broadcast.state).slots[self.0.node],
                Slot::Closed,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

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
