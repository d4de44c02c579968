//! Sends one request to all nodes, and counts the votes (A2 to A4).
//!
//! Entry points: [`Round::start`] sends, [`Round::verdict`] and [`Round::settle`] wait. `outstanding.rs` is one request to one
//! node, `overdue.rs` the wait for nodes whose votes count again in a moment. This folder knows nothing of locks, leases or
//! waiting.

mod outstanding;
mod overdue;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::time::Instant;

use crate::lock::context::Context;
use crate::node::votes::{NodeVote, Votes, vote};
use crate::node::{Answer, Fault, Node, Nodes, Reply, Request};
use crate::protocol::group::{self, Barrier, Share, Stance};
use crate::protocol::quorum::{Tallies, Verdict, Vote};
use crate::sys::clock::Moment;
use crate::sys::metrics;
use crate::sys::timer::sleep_until;

use outstanding::take_next;
pub(crate) use outstanding::{Outstanding, ask, next_of};
pub(crate) use overdue::{may_retry, wait_for_emptied};

/// One request to all nodes, with the answers so far.
///
/// Dropping it takes back no request that was sent, and closes no connection (T3).
pub(crate) struct Round {
    nodes: Nodes,
    /// Read before the first byte is sent: validity counts from here (A5, E1). `started` is the same moment for timers.
    pub(crate) t0: Moment,
    pub(crate) started: Instant,
    /// Each node's state at that moment.
    pub(crate) before: Vec<NodeBaseline>,
    pub(crate) budget: Duration,
    context: Context,
    answers: Vec<Option<Answer>>,
    /// The nodes that were asked once more because the first request was lost (A8).
    lost: Vec<bool>,
    /// Why nodes have refused, where a group is involved.
    barriers: Vec<(usize, Barrier)>,
    tally: Tallies,
    /// The request for the joining nodes, until the members have said yes (N9).
    deferred: Option<Box<Request>>,
    /// When the nodes were last asked, and how long the latest answer took.
    asked: Instant,
    round_trip: Duration,
    /// Requests without an answer: few, so all are polled whenever one is ready.
    outstanding: Vec<Outstanding>,
}

/// A node's state before a request is sent to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeBaseline {
    /// How far its clock was known to have been put forward.
    pub(crate) advanced: Duration,
    /// The number of the connection in use. The request goes over this one or a later one.
    pub(crate) connection: Option<u64>,
    /// How much later than its budget the request may still act.
    pub(crate) late_by: Option<Duration>,
    epoch: u64,
}

impl NodeBaseline {
    pub(crate) fn of(node: &Arc<dyn Node>) -> NodeBaseline {
        NodeBaseline {
            advanced: node.clock_advanced(),
            connection: node.connection(),
            late_by: node.late_by(),
            epoch: node.epoch(),
        }
    }
}

impl Round {
    /// Sends a request to all nodes (A2). On return, the request has its place in every node's pipeline.
    pub(crate) fn start(nodes: &Nodes, request: &Request, budget: Duration, context: &Context) -> Round {
        let mut round = Round::new(nodes, budget, context);
        round.send(request);
        round
    }

    /// Returns a round that sends nothing yet. Its time runs from now on.
    pub(crate) fn new(nodes: &Nodes, budget: Duration, context: &Context) -> Round {
        let (t0, started) = (context.clock.now(), Instant::now());
        Round {
            nodes: nodes.clone(),
            t0,
            started,
            before: nodes.iter().map(NodeBaseline::of).collect(),
            budget,
            context: context.clone(),
            answers: vec![None; nodes.len()],
            lost: vec![false; nodes.len()],
            barriers: Vec::new(),
            tally: Tallies::new(nodes.lists()),
            deferred: None,
            asked: started,
            round_trip: Duration::ZERO,
            outstanding: Vec::with_capacity(nodes.len()),
        }
    }

    /// Sends the request to all nodes.
    pub(crate) fn send(&mut self, request: &Request) {
        let to = |number| ask(&self.nodes, number, request.clone(), self.budget, &self.context);
        self.outstanding.extend((0..self.nodes.len()).map(to));
    }

    /// Sends the request to the members. Nodes that are joining get it once a quorum of the members has said yes. So a contender
    /// sets no keys where a holder has yet to copy its own (N9).
    pub(crate) fn send_to_members_first(&mut self, request: Request) {
        let members = self.nodes.lists().members();
        self.deferred = (members.end < self.nodes.len()).then(|| Box::new(request.clone()));
        let to = |number| ask(&self.nodes, number, request.clone(), self.budget, &self.context);
        self.outstanding.extend(members.map(to));
    }

    /// Returns the numbers of the nodes that were asked.
    pub(crate) fn asked(&self) -> Range<usize> {
        match self.deferred {
            Some(_) => self.nodes.lists().members(),
            None => 0..self.nodes.len(),
        }
    }

    /// Sends the request again to nodes that hold another token, within the rest of the budget. Their earlier answers are void.
    pub(crate) fn ask_again(&mut self, request: &Request) {
        self.asked = Instant::now();
        let left = (self.started + self.budget).saturating_duration_since(self.asked);
        let is_held = |answer: &Option<Answer>| matches!(answer, Some(Ok(Reply::Held { .. })));
        for number in 0..self.nodes.len() {
            if is_held(&self.answers[number]) {
                self.answers[number] = None;
                self.barriers.retain(|(node, _)| *node != number);
                let call = ask(&self.nodes, number, request.clone(), left, &self.context);
                self.outstanding.push(call);
            }
        }
        self.count_again();
    }

    /// Waits for the next answer, and returns its node. `None` if all have come. Cancel safe.
    pub(crate) async fn next_answer(&mut self) -> Option<usize> {
        let (call, answer) = take_next(&mut self.outstanding).await?;
        let number = call.number;
        self.round_trip = self.asked.elapsed();
        self.nodes.mark_responsive(number);
        self.lost[number] |= call.lost.is_some();
        self.barriers
            .extend(call.barrier.map(|barrier| (number, barrier)));
        self.record(number, answer);
        if let Some(request) = self
            .deferred
            .take_if(|_| self.tally.members.verdict() == Verdict::Won)
        {
            let joining = self.nodes.members().len()..self.nodes.len();
            let left = self.budget.saturating_sub(self.started.elapsed());
            let to = |number| ask(&self.nodes, number, (*request).clone(), left, &self.context);
            self.outstanding.extend(joining.map(to));
        }
        Some(number)
    }

    /// Returns whether the request was sent to this node once more (A8). A copy may then still arrive after the answer.
    pub(crate) fn was_sent_twice(&self, number: usize) -> bool {
        let is_out = |call: &Outstanding| call.number == number && call.lost.is_some();
        self.lost[number] || self.outstanding.iter().any(is_out)
    }

    /// Marks nodes without an answer as unresponsive for a while.
    pub(crate) fn mark_unresponsive(&self, a_while: Duration) {
        let until = Instant::now() + a_while;
        self.outstanding
            .iter()
            .for_each(|call| self.nodes.mark_unresponsive(call.number, until));
    }

    /// Returns whether all nodes without an answer are marked unresponsive, perhaps by another attempt.
    pub(crate) fn only_unresponsive_are_left(&self) -> bool {
        self.outstanding
            .iter()
            .all(|call| self.nodes.is_unresponsive(call.number))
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

    pub(crate) fn until(&self, moment: Instant) -> impl Future<Output = ()> + Send + use<> {
        sleep_until(&self.context.runtime, moment)
    }

    /// Waits for the verdict, and for no node longer than its budget (A4). Never returns [`Verdict::Pending`].
    ///
    /// Cancel safe: answers that have come stay counted.
    pub(crate) async fn verdict(&mut self) -> Verdict {
        self.settle(|tally| tally.verdict() != Verdict::Pending).await;
        self.tally.verdict()
    }

    /// Voids the votes of nodes that were emptied or replaced since they were asked: they may grant the same
    /// lock to another client. Returns whether there were any.
    pub(crate) fn void_stale_votes(&mut self) -> bool {
        let stale: Vec<usize> = (0..self.answers.len())
            .filter(|node| self.is_stale(*node))
            .collect();
        for node in &stale {
            self.answers[*node] = Some(Err(stale_vote()));
        }
        self.count_again();
        !stale.is_empty()
    }

    /// Returns whether a node has said yes, and was emptied or replaced since.
    pub(crate) fn is_stale(&self, node: usize) -> bool {
        let is_yes = |answer: &Answer| vote(answer) == Vote::Yes;
        self.answers[node].as_ref().is_some_and(is_yes) && self.nodes[node].epoch() != self.before[node].epoch
    }

    fn count_again(&mut self) {
        let mut tally = Tallies::new(self.nodes.lists());
        for (number, answer) in self.answers.iter().enumerate() {
            answer
                .iter()
                .for_each(|answer| tally.record(number, vote(answer)));
        }
        self.tally = tally;
    }

    /// Waits until `settled` returns true, or the nodes' budget is over. Nodes without an answer have then failed.
    pub(crate) async fn settle(&mut self, settled: impl Fn(&Tallies) -> bool) {
        let deadline = self.until(self.started + self.budget);
        tokio::pin!(deadline);
        while !settled(&self.tally) {
            tokio::select! {
                // Answers first: an answer that came in time counts even if this task runs late.
                biased;
                heard = self.next_answer() => if heard.is_none() {
                    return;
                },
                // One timer enforces the budget of all nodes (A3, T3).
                () = &mut deadline => {
                    self.give_up();
                    return;
                }
            }
        }
        // Answers that have come by now tell an outage from a holder, and which nodes need no clean-up.
        while let Some(Some(_)) = self.next_answer().now_or_never() {}
    }

    /// Stops waiting for answers. The clean-up still needs to know which requests were sent twice.
    pub(crate) fn abandon(&mut self) {
        for call in self.outstanding.drain(..) {
            self.lost[call.number] |= call.lost.is_some();
        }
    }

    /// Frees the memory of the answers: a lease keeps its round.
    pub(crate) fn forget_answers(&mut self) {
        (self.answers, self.lost, self.outstanding) = (Vec::new(), Vec::new(), Vec::new());
    }

    /// Takes out the requests without an answer, so that another task can wait for them.
    pub(crate) fn take_outstanding(&mut self) -> Vec<Outstanding> {
        std::mem::take(&mut self.outstanding)
    }

    /// Counts nodes without an answer as failed. Returns their numbers.
    pub(crate) fn give_up(&mut self) -> Vec<usize> {
        let silent: Vec<usize> = self
            .asked()
            .filter(|number| self.answers[*number].is_none())
            .collect();
        for number in &silent {
            self.record(*number, Err(Fault::Timeout { after: self.budget }));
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

    /// Returns a node's answer; `None` if it has not come.
    pub(crate) fn answer(&self, number: usize) -> Option<&Answer> {
        self.answers[number].as_ref()
    }

    /// Returns a node's reply; `None` if it has not come, or the node has failed.
    pub(crate) fn reply(&self, number: usize) -> Option<Reply> {
        self.answers[number].as_ref()?.as_ref().ok().copied()
    }

    /// Returns what has stopped a request for `share`. `None` if that is no matter of a group.
    pub(crate) fn barrier(&self, share: Option<Share>) -> Option<Barrier> {
        let stance = |number| match self.answer(number) {
            None | Some(Ok(Reply::Granted { .. })) => Stance::Open,
            Some(Ok(_)) => {
                let said = self.barriers.iter().find(|(node, _)| *node == number);
                Stance::Refused(said.map(|(_, barrier)| *barrier))
            }
            Some(Err(_)) => Stance::Failed,
        };
        group::barrier(share, &Vec::from_iter(self.nodes.lists().members().map(stance)))
    }

    pub(crate) fn votes(&self) -> Votes {
        let vote = |(node, answer): (&Arc<dyn Node>, &Option<Answer>)| NodeVote {
            node: node.name().clone(),
            answer: answer.clone(),
        };
        Votes::of_lists(
            self.nodes.iter().zip(&self.answers).map(vote).collect(),
            self.nodes.lists(),
        )
    }
}

/// Returns the fault that replaces a void vote. The node may have the key, so the request counts as possibly executed.
fn stale_vote() -> Fault {
    Fault::ConnectionLost {
        reason: "the node was emptied since it voted, or is another server now".into(),
    }
}
