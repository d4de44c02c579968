//! A round: one request that is sent to all nodes at once, and the count of their replies (A2 to A4).
//!
//! [`Round::start`] sends the request. [`Round::verdict`] and [`Round::settle`] wait until enough nodes have replied, or until the
//! request times out. This folder does not depend on claims, leases or waiting.
//!
//! | file | job |
//! |---|---|
//! | `outstanding.rs` | the request to one node: resends it after a reconnect, and validates the reply |
//! | `overdue.rs` | after a failed round, waits for nodes that will be available again in a moment |

mod outstanding;
mod overdue;

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::time::Instant;

use crate::lock::context::Context;
use crate::node::votes::{NodeVote, Votes, vote};
use crate::node::{Answer, Detail, Fault, Node, Nodes, QueuePlace, Reply, Request};
use crate::protocol::group::{self, AttemptResponse, Barrier, Share};
use crate::protocol::quorum::{Tallies, Verdict, Vote};
use crate::sys::clock::Moment;
use crate::sys::metrics;
use crate::sys::timer::sleep_until;

pub(crate) use outstanding::{Outstanding, ask, common_broadcast};
use outstanding::{SharedRequest, take_next};
pub(crate) use overdue::{may_retry, wait_for_emptied};

/// One request to all nodes, with the answers so far.
///
/// Dropping a round does not undo requests that were already sent, and does not close any connection (T3).
pub(crate) struct Round {
    nodes: Nodes,
    /// The time just before the request was sent. A lease's validity counts from here (A5, E1).
    pub(crate) t0: Moment,
    /// The same time as `t0`, for use with timers.
    pub(crate) started: Instant,
    /// Each node's state at that time.
    pub(crate) baselines: Vec<NodeBaseline>,
    /// The request timeout, which counts from `started` for all nodes.
    pub(crate) timeout: Duration,
    context: Context,
    answers: Vec<Option<Answer>>,
    /// The nodes to which the request was resent because its connection broke (A8).
    resent_to: Vec<usize>,
    /// What the replies say about a group or a queue, with each node's number.
    details: Vec<(usize, Detail)>,
    tally: Tallies,
    /// The request for nodes that are joining the node set. It is held back until a quorum of the members has granted it (N9).
    deferred: Option<Box<Request>>,
    /// When the request was last sent.
    sent_at: Instant,
    /// How long the latest reply took.
    round_trip: Duration,
    /// The unanswered requests. There are only a few, so every wake-up polls all of them.
    outstanding: Vec<Outstanding>,
}

/// A node's state just before a request is sent to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeBaseline {
    /// How far the node's clock was known to have jumped forward.
    pub(crate) clock_advanced: Duration,
    /// The number of the connection in use. The request goes over this one or a later one.
    pub(crate) connection: Option<u64>,
    /// How long after its timeout the request may still be executed.
    pub(crate) late_by: Option<Duration>,
    /// Increases when the node is flushed or replaced, which invalidates its earlier replies.
    epoch: u64,
}

impl NodeBaseline {
    pub(crate) fn of(node: &Arc<dyn Node>) -> NodeBaseline {
        NodeBaseline {
            clock_advanced: node.clock_advanced(),
            connection: node.connection(),
            late_by: node.late_by(),
            epoch: node.epoch(),
        }
    }
}

impl Round {
    /// Sends a request to all nodes (A2). When this returns, the request is queued on every node's connection.
    pub(crate) fn start(nodes: &Nodes, request: &Request, timeout: Duration, context: &Context) -> Round {
        let mut round = Round::new(nodes, timeout, context);
        round.send_to(0..nodes.len(), request.clone());
        round
    }

    /// Returns a round that has not sent anything yet. Its timeout starts now.
    pub(crate) fn new(nodes: &Nodes, timeout: Duration, context: &Context) -> Round {
        let (t0, started) = (context.clock.now(), Instant::now());
        Round {
            nodes: nodes.clone(),
            t0,
            started,
            baselines: nodes.iter().map(NodeBaseline::of).collect(),
            timeout,
            context: context.clone(),
            answers: vec![None; nodes.len()],
            resent_to: Vec::new(),
            details: Vec::new(),
            tally: Tallies::new(nodes.lists()),
            deferred: None,
            sent_at: started,
            round_trip: Duration::ZERO,
            outstanding: Vec::with_capacity(nodes.len()),
        }
    }

    /// Sends the request to these nodes, with the rest of the round's timeout.
    fn send_to(&mut self, numbers: impl Iterator<Item = usize>, request: Request) {
        let timeout = self.timeout.saturating_sub(self.sent_at - self.started);
        let request = SharedRequest::new(&self.nodes, request, self.sent_at, timeout, &self.context);
        for number in numbers {
            self.outstanding.push(request.ask(number));
        }
    }

    /// Sends the request to the members of the node set. Nodes that are joining get it only once a quorum of the members has granted
    /// it. Otherwise a contender could set keys on new nodes before the current holder has copied its own key there (N9).
    pub(crate) fn send_to_members_first(&mut self, request: Request) {
        debug_assert!(self.outstanding.is_empty(), "a round is sent once");
        let members = self.nodes.lists().members();
        if members.end < self.nodes.len() {
            self.deferred = Some(Box::new(request.clone()));
        }
        self.send_to(members, request);
    }

    /// Returns the numbers of the nodes that were asked.
    pub(crate) fn asked(&self) -> Range<usize> {
        match self.deferred {
            Some(_) => self.nodes.lists().members(),
            None => 0..self.nodes.len(),
        }
    }

    /// Asks the refusing nodes again after `pause`. Returns `false`, and keeps their replies, if new ones would come too late.
    pub(crate) async fn ask_again_after(&mut self, pause: Duration, request: &Request) -> bool {
        self.repeat_after(pause, request, |answer| matches!(answer, Ok(Reply::Held { .. })))
            .await
    }

    /// Does the same for the nodes whose answer `is_repeated`.
    pub(crate) async fn repeat_after(
        &mut self,
        pause: Duration,
        request: &Request,
        is_repeated: fn(&Answer) -> bool,
    ) -> bool {
        let (end, round_trip) = (self.started + self.timeout, self.round_trip);
        let next = Instant::now() + pause;
        if !pause.is_zero() && next + round_trip < end {
            self.sleep_until(next).await;
        }
        // The task may have woken late.
        let is_in_time = next.max(Instant::now()) + round_trip < end;
        if is_in_time {
            self.ask_again(request, is_repeated);
        }
        is_in_time
    }

    /// Resends the request to the nodes whose answer `is_repeated`, and forgets those answers. The round's timeout does not restart.
    fn ask_again(&mut self, request: &Request, is_repeated: fn(&Answer) -> bool) {
        self.sent_at = Instant::now();
        let numbers: Vec<usize> = (0..self.nodes.len())
            .filter(|number| self.answer(*number).is_some_and(is_repeated))
            .collect();
        for number in &numbers {
            self.answers[*number] = None;
            self.details.retain(|(node, _)| node != number);
        }
        self.send_to(numbers.into_iter(), request.clone());
        self.recount();
    }

    /// Waits for the next answer, and returns the node's number. Returns `None` if no request is outstanding. Cancel safe.
    pub(crate) async fn next_answer(&mut self) -> Option<usize> {
        let (call, answer) = take_next(&mut self.outstanding).await?;
        self.round_trip = self.sent_at.elapsed();
        Some(self.accept(&call, answer))
    }

    /// Takes the answers that have arrived. The others wake `cx`.
    fn take_answers(&mut self, cx: &mut task::Context<'_>) {
        let mut has_answer = false;
        let mut index = 0;
        while let Some(call) = self.outstanding.get_mut(index) {
            let Poll::Ready((_, answer)) = call.poll_unpin(cx) else {
                index += 1;
                continue;
            };
            let call = self.outstanding.swap_remove(index);
            self.accept(&call, answer);
            has_answer = true;
        }
        if has_answer {
            self.round_trip = self.sent_at.elapsed();
        }
    }

    /// Counts an answer, and returns the node's number.
    fn accept(&mut self, call: &Outstanding, answer: Answer) -> usize {
        let number = call.node_number;
        self.nodes.mark_responsive(number);
        if call.first_fault.is_some() {
            self.resent_to.push(number);
        }
        self.details.extend(call.detail.map(|detail| (number, detail)));
        self.record(number, answer);
        if self.deferred.is_some()
            && self.tally.members.verdict() == Verdict::Won
            && let Some(request) = self.deferred.take()
        {
            let joining = self.nodes.members().len()..self.nodes.len();
            self.sent_at = Instant::now();
            self.send_to(joining, *request);
        }
        number
    }

    /// Returns whether the request was resent to this node (A8). If so, the first copy may still be executed after the reply.
    pub(crate) fn was_sent_twice(&self, number: usize) -> bool {
        self.resent_to.contains(&number)
            || self
                .outstanding
                .iter()
                .any(|call| call.node_number == number && call.first_fault.is_some())
    }

    /// Marks the nodes that have not answered as unresponsive, so that other rounds need not wait for them during `duration`.
    pub(crate) fn mark_unresponsive(&self, duration: Duration) {
        let until = Instant::now() + duration;
        for call in &self.outstanding {
            self.nodes.mark_unresponsive(call.node_number, until);
        }
    }

    /// Returns whether every node that has not answered is marked as unresponsive, by this round or another one.
    pub(crate) fn only_unresponsive_are_left(&self) -> bool {
        self.outstanding
            .iter()
            .all(|call| self.nodes.is_unresponsive(call.node_number))
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    pub(crate) fn is_over(&self) -> bool {
        self.outstanding.is_empty()
    }

    pub(crate) fn sleep_until(&self, moment: Instant) -> impl Future<Output = ()> + Send + use<> {
        sleep_until(&self.context.runtime, moment)
    }

    /// Waits until the replies decide whether a quorum agrees, or until the request times out (A4). Never returns [`Verdict::Pending`].
    ///
    /// Cancel safe: answers that have arrived stay counted.
    pub(crate) async fn verdict(&mut self) -> Verdict {
        self.settle(|tally| tally.verdict() != Verdict::Pending).await;
        self.tally.verdict()
    }

    /// Like [`verdict`](Self::verdict), but returns [`Verdict::Pending`] once a quorum has replied, and some node has refused.
    pub(crate) async fn verdict_or_contest(&mut self) -> Verdict {
        self.settle(|tally| tally.verdict() != Verdict::Pending || tally.is_contested())
            .await;
        self.tally.verdict()
    }

    /// Turns a "yes" into a fault if the node was flushed or replaced since it was asked, because such a node may grant the same lock to
    /// another client. Returns whether there was such a node.
    pub(crate) fn void_stale_votes(&mut self) -> bool {
        let mut has_stale_vote = false;
        for node in 0..self.answers.len() {
            if self.is_stale(node) {
                self.answers[node] = Some(Err(stale_vote()));
                has_stale_vote = true;
            }
        }
        if has_stale_vote {
            self.recount();
        }
        has_stale_vote
    }

    /// Returns whether a node replied "yes", and has been flushed or replaced since it was asked.
    pub(crate) fn is_stale(&self, node: usize) -> bool {
        self.answer(node).map(vote) == Some(Vote::Yes)
            && self.nodes[node].epoch() != self.baselines[node].epoch
    }

    fn recount(&mut self) {
        let mut tally = Tallies::new(self.nodes.lists());
        for (number, answer) in self.answers.iter().enumerate() {
            if let Some(answer) = answer {
                tally.record(number, vote(answer));
            }
        }
        self.tally = tally;
    }

    /// Waits until `is_settled` returns true, all nodes have answered, or the request times out. After a timeout, nodes
    /// without an answer count as failed.
    pub(crate) async fn settle(&mut self, is_settled: impl Fn(&Tallies) -> bool) {
        let mut deadline = pin!(self.sleep_until(self.started + self.timeout));
        poll_fn(|cx| {
            // Answers come first, so that one that arrived in time counts even if this task is scheduled late. Those beyond the
            // deciding one help to distinguish an outage from a held lock, and can save a clean-up.
            self.take_answers(cx);
            if is_settled(&self.tally) || self.is_over() {
                return Poll::Ready(());
            }
            // One timer enforces the timeout of all nodes (A3, T3).
            ready!(deadline.as_mut().poll(cx));
            self.time_out();
            Poll::Ready(())
        })
        .await;
    }

    /// Drops the unanswered requests, but remembers which of them were resent, because the clean-up needs to know.
    pub(crate) fn abandon(&mut self) {
        for call in self.outstanding.drain(..) {
            if call.first_fault.is_some() {
                self.resent_to.push(call.node_number);
            }
        }
    }

    /// Takes out the requests without an answer, so that another task can wait for them.
    pub(crate) fn take_outstanding(&mut self) -> Vec<Outstanding> {
        std::mem::take(&mut self.outstanding)
    }

    /// Records a timeout for each node that has not answered. Returns the numbers of these nodes.
    pub(crate) fn time_out(&mut self) -> Vec<usize> {
        let silent: Vec<usize> = self
            .asked()
            .filter(|number| self.answers[*number].is_none())
            .collect();
        for number in &silent {
            self.record(*number, Err(Fault::Timeout { after: self.timeout }));
        }
        silent
    }

    fn record(&mut self, number: usize, answer: Answer) {
        if self.answers[number].is_none() {
            self.tally.record(number, vote(&answer));
            if let Err(fault) = &answer {
                metrics::fault(self.nodes[number].name(), fault.kind());
            }
            if let Err(Fault::OtherView(view)) = &answer {
                self.context.set.learn(view);
            }
            self.answers[number] = Some(answer);
            if self.nodes.observe_clock(number) {
                self.context.clock.jumped();
            }
        }
    }

    pub(crate) fn tally(&self) -> &Tallies {
        &self.tally
    }

    pub(crate) fn answers(&self) -> impl ExactSizeIterator<Item = Option<&Answer>> {
        self.answers.iter().map(Option::as_ref)
    }

    /// Returns a node's answer; `None` if it has not arrived.
    pub(crate) fn answer(&self, number: usize) -> Option<&Answer> {
        self.answers[number].as_ref()
    }

    /// Returns a node's reply; `None` if it has not arrived, or the node has failed.
    pub(crate) fn reply(&self, number: usize) -> Option<Reply> {
        self.answers[number].as_ref()?.as_ref().ok().copied()
    }

    pub(crate) fn detail(&self, number: usize) -> Option<Detail> {
        let (_, detail) = self.details.iter().find(|(node, _)| *node == number)?;
        Some(*detail)
    }

    /// Returns the place in a node's queue, if that node has refused a waiter.
    pub(crate) fn place(&self, number: usize) -> Option<QueuePlace> {
        match self.detail(number)? {
            Detail::Refused(_, place) => place,
            _ => None,
        }
    }

    /// Returns why a request for `share` was refused, if readers, a waiting writer or a semaphore are the cause.
    pub(crate) fn barrier(&self, share: Option<Share>) -> Option<Barrier> {
        let stances: Vec<AttemptResponse> = self
            .nodes
            .lists()
            .members()
            .map(|number| self.stance(number))
            .collect();
        group::barrier(share, &stances)
    }

    fn stance(&self, number: usize) -> AttemptResponse {
        match self.answer(number) {
            None | Some(Ok(Reply::Granted { .. })) => AttemptResponse::Open,
            Some(Ok(_)) => match self.detail(number) {
                Some(Detail::Refused(barrier, _)) => AttemptResponse::Refused(barrier),
                _ => AttemptResponse::Refused(None),
            },
            Some(Err(_)) => AttemptResponse::Failed,
        }
    }

    /// Returns a snapshot of the answers so far.
    pub(crate) fn votes(&self) -> Votes {
        let votes = self
            .nodes
            .iter()
            .zip(&self.answers)
            .map(|(node, answer)| NodeVote {
                node: node.name().clone(),
                answer: answer.clone(),
            });
        Votes::of_lists(votes.collect(), self.nodes.lists())
    }
}

/// Returns the fault that replaces the "yes" of a node that was flushed or replaced since. This fault counts as possibly executed,
/// because the node may still have the key.
fn stale_vote() -> Fault {
    Fault::ConnectionLost {
        reason: "the node was flushed or replaced after it replied".into(),
    }
}
