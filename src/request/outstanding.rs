//! The caller's end of a [`Broadcast`]: sends the request to nodes, and takes their answers. The caller enforces the timeout.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::broadcast::{Broadcast, Responder};
use super::key::{NodeId, PerNode, TrackedKey};
use super::operation::{Request, SendersView};
use super::outcome::Answer;
use super::voters::nodes::Nodes;
use super::voters::voter::Voter;
use crate::node::Fault;

/// The nodes that owe an answer to one request. Dropping this cancels the request where it is not sent yet (T3).
///
/// As a future, it yields the next node's number and answer.
pub(crate) struct Outstanding {
    broadcast: Arc<Broadcast>,
    numbers: PerNode<usize>,
}

impl Outstanding {
    /// Sends nothing. The request names the view, so that a node can reject an outdated client (N2).
    #[inline(always)]
    pub(crate) fn new(nodes: &Nodes, mut request: Request, tracked: Option<Arc<TrackedKey>>) -> Outstanding {
        let view = nodes.view();
        request.view = SendersView {
            id: view.id,
            origin: view.origin,
            floor: view.floor,
        };
        Outstanding::of(Broadcast::new(request, tracked, nodes.len()))
    }

    pub(crate) fn of(broadcast: Arc<Broadcast>) -> Outstanding {
        Outstanding {
            broadcast,
            numbers: PerNode::new(),
        }
    }

    pub(crate) fn request(&self) -> &Request {
        &self.broadcast.request
    }

    pub(crate) fn numbers(&self) -> &[usize] {
        &self.numbers
    }

    /// Notes the request with its tracked key, and then queues it on these nodes' connections. With a
    /// `refusal`, each node fails with that fault instead.
    pub(crate) fn send(
        &mut self,
        nodes: &Nodes,
        numbers: Range<usize>,
        now: Instant,
        timeout: Duration,
        refusal: Option<&Fault>,
    ) {
        if let Some(tracked) = &self.broadcast.tracked
            && let Some(key_ttl) = self.request().key_ttl()
        {
            let (mut tracked, deadline) = (tracked.lock(), now + timeout);
            tracked.may_last_until(deadline + key_ttl);
            if self.request().is_write() {
                for node in &nodes[numbers.clone()] {
                    let delivery = node.delivery();
                    tracked.on(NodeId::of(node)).write_sent(
                        now,
                        deadline,
                        delivery.late_by,
                        delivery.connection,
                    );
                }
            }
        }
        for number in numbers {
            let node = &nodes[number];
            // A server that lost its data is not the member that the node set names, so it may only execute deletions (N10).
            let is_excluded = !self.request().is_unconditional() && nodes.excludes(number);
            let responder = self.expect(number, NodeId::of(node), now, timeout);
            match is_excluded.then_some(&Fault::NoMember).or(refusal) {
                Some(fault) => responder.answer(Err(fault.clone())),
                None => node.submit(responder),
            }
        }
    }

    /// Hands the request to one node, without the checks and notes of [`send`](Self::send).
    pub(crate) fn submit(&mut self, number: usize, node: &Arc<dyn Voter>, now: Instant, timeout: Duration) {
        node.submit(self.expect(number, NodeId::of(node), now, timeout));
    }

    /// Returns the way by which one more node answers.
    fn expect(&mut self, number: usize, node: NodeId, now: Instant, timeout: Duration) -> Responder {
        self.numbers.push(number);
        self.broadcast.responder(number, node, now, timeout)
    }

    /// Takes an answer. If there is none, `waker` is woken after `needed` more answers, or by any but a "yes".
    pub(crate) fn take(&mut self, needed: usize, waker: Option<&Waker>) -> Option<(usize, Answer)> {
        if self.numbers.is_empty() {
            return None;
        }
        let (number, answer) = self
            .broadcast
            .take(&self.numbers, needed.min(self.numbers.len()), waker)?;
        self.numbers.retain(|other| *other != number);
        Some((number, answer))
    }

    /// Moves the chosen nodes to a new value.
    pub(crate) fn split_off(&mut self, is_chosen: impl Fn(usize) -> bool) -> Outstanding {
        let numbers = self.numbers.extract_if(.., |number| is_chosen(*number)).collect();
        Outstanding {
            broadcast: self.broadcast.clone(),
            numbers,
        }
    }

    /// Runs `callback`, which must not block, once all nodes have answered or one has failed. That needs no
    /// task.
    pub(crate) fn when_answered(self, callback: impl FnOnce(Outstanding) + Send + 'static) {
        self.broadcast
            .clone()
            .call_after(self.numbers.len(), move || callback(self));
    }

    /// Lets the request continue. Only the tracked key learns the answers.
    pub(crate) fn detach(mut self) {
        if !std::mem::take(&mut self.numbers).is_empty() {
            self.broadcast.forget_wakers();
        }
    }
}

impl Future for Outstanding {
    type Output = (usize, Answer);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.take(1, Some(cx.waker())).map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        for number in &self.numbers {
            self.broadcast.abandon(*number);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;
    use crate::request::{Operation, Outcome};

    fn asked() -> (Outstanding, [Responder; 3]) {
        let broadcast = Broadcast::new(Request::new("a".into(), Operation::CheckIncarnation), None, 4);
        let (node, mut outstanding) = (NodeId::of(&broadcast), Outstanding::of(broadcast));
        let responders =
            std::array::from_fn(|number| outstanding.expect(number, node, Instant::now(), Duration::ZERO));
        (outstanding, responders)
    }

    fn count_ends(outstanding: Outstanding) -> Arc<AtomicUsize> {
        let ends = Arc::new(AtomicUsize::new(0));
        let counted = ends.clone();
        outstanding.when_answered(move |_| _ = counted.fetch_add(1, Relaxed));
        ends
    }

    #[test]
    fn each_end_notices_the_other() {
        let (mut outstanding, [first, second, third]) = asked();
        assert_eq!(outstanding.take(1, None), None);
        first.answer(Ok(Outcome::Missing));
        assert_eq!(outstanding.take(1, None), Some((0, Ok(Outcome::Missing))));
        drop(second);
        assert!(matches!(
            outstanding.take(1, None),
            Some((1, Err(Fault::ConnectionLost { .. })))
        ));
        assert!(!third.is_abandoned());
        drop(outstanding);
        assert!(third.is_abandoned());
    }

    #[test]
    fn callback_runs_at_the_last_answer() {
        let (mut outstanding, [first, second, third]) = asked();
        let empty = outstanding.split_off(|_| false);
        first.answer(Ok(Outcome::Missing));
        let ends = count_ends(outstanding);
        second.answer(Ok(Outcome::Missing));
        assert_eq!(ends.load(Relaxed), 0);
        third.answer(Ok(Outcome::Missing));
        assert_eq!(ends.load(Relaxed), 1);
        assert_eq!(count_ends(empty).load(Relaxed), 1);
    }

    #[test]
    fn callback_runs_once_at_the_first_fault() {
        let (outstanding, [first, second, _third]) = asked();
        let ends = count_ends(outstanding);
        first.answer(Err(Fault::TooLate));
        assert_eq!(ends.load(Relaxed), 1);
        second.answer(Err(Fault::TooLate));
        assert_eq!(ends.load(Relaxed), 1);
    }
}
