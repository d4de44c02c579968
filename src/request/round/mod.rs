//! A round: one request that is sent to all nodes at once, and the count of their replies (A2 to A4).
//!
//! [`Round::send_to`] sends the request. An acquire calls it through [`Round::send_to_members_first`].
//! [`Round::verdict`] and [`Round::settle`] wait until enough nodes have replied, or until the
//! request times out. This module does not depend on claims, leases or waiting.
//! `overdue.rs` decides whether a failed round is worth repeating.

mod overdue;

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::context::Context;
use super::key::{PerNode, TrackedKey};
use super::operation::Request;
use super::outcome::{Answer, Outcome, Refusal, public_answer, vote};
use super::outstanding::Outstanding;
use super::voters::nodes::Nodes;
use super::voters::voter::Baseline;
use crate::node::votes::{NodeVote, Votes};
use crate::node::{Fault, ParkedGrant, QueuePlace};
use crate::protocol::group::{self, AttemptResponse, RefusalReason, Share};
use crate::protocol::quorum::{Tallies, Verdict, Vote, quorum};
use crate::sys::clock::Moment;
use crate::sys::timer::{Timer, sleep_until};
use crate::sys::{log, metrics};

pub(crate) use overdue::{has_returned_node, may_retry, wait_for_flushed_node, wait_for_returning_node};

/// One request to all nodes, with the answers so far.
///
/// Dropping a round does not undo requests that were already sent, and does not close any connection (T3).
pub(crate) struct Round {
    nodes: Nodes,
    /// The time just before the request was sent. A lease's validity counts from here (A5, E1).
    pub(crate) t0: Moment,
    /// The same time as `t0`, for use with timers.
    pub(crate) started: Instant,
    /// Each node's count of data losses (its epoch) and the sum of its clock's forward jumps, at that time. A later data loss makes the
    /// node's vote void, and a later jump makes its key expire earlier.
    pub(crate) baselines: PerNode<Baseline>,
    /// The request timeout, which counts from `started` for all nodes.
    pub(crate) timeout: Duration,
    /// When the nodes that have not answered count as failed.
    pub(crate) ends: Instant,
    context: Context,
    /// Room for more nodes would make each future that has a round larger.
    answers: SmallVec<Option<Answer>, 1>,
    tally: Tallies,
    /// Whether nodes that are joining the node set have yet to get the request (N9).
    is_deferred: bool,
    /// When the request was last sent.
    sent_at: Instant,
    /// The nodes that were asked after `started`, and when.
    later_requests: Vec<(Range<usize>, Instant)>,
    /// How long the latest reply took.
    round_trip: Duration,
    /// For how long the request has waited for a release to execute it, if the nodes have parked it (P9).
    pub(crate) parked_for: Option<Duration>,
    pub(crate) outstanding: Outstanding,
}

/// Sends a request to some nodes. The caller enforces the timeout. `tracked` is the key that the request sets.
pub(crate) fn ask(
    nodes: &Nodes,
    numbers: Range<usize>,
    request: Request,
    tracked: Option<Arc<TrackedKey>>,
    timeout: Duration,
) -> Outstanding {
    let mut outstanding = Outstanding::new(nodes, request, tracked);
    outstanding.send(nodes, numbers, Instant::now(), timeout, None);
    outstanding
}

impl Round {
    /// Sends a request to all nodes (A2). When this returns, the request is queued on every node's connection.
    pub(crate) fn start(nodes: &Nodes, request: &Request, timeout: Duration, context: &Context) -> Round {
        let mut round = Round::new(nodes, request.clone(), None, timeout, context);
        round.send_to(0..nodes.len());
        round
    }

    /// Returns a round that has not sent anything yet. Its timeout starts now. `tracked` is the key that the request sets or extends.
    pub(crate) fn new(
        nodes: &Nodes,
        request: Request,
        tracked: Option<Arc<TrackedKey>>,
        timeout: Duration,
        context: &Context,
    ) -> Round {
        let started = Instant::now();
        let t0 = context.clock.now_at(started);
        // Filled in place, because smallvec's `collect` is not inlined, and copies the whole inline buffer.
        let (mut baselines, mut answers) = (PerNode::new(), SmallVec::new());
        nodes.iter().for_each(|node| baselines.push(node.baseline()));
        answers.resize_with(nodes.len(), || None);
        Round {
            nodes: nodes.clone(),
            t0,
            started,
            baselines,
            timeout,
            ends: started + timeout,
            context: context.clone(),
            answers,
            tally: Tallies::new(nodes.lists()),
            is_deferred: false,
            sent_at: started,
            later_requests: Vec::new(),
            round_trip: Duration::ZERO,
            parked_for: None,
            outstanding: Outstanding::new(nodes, request, tracked),
        }
    }

    /// Sends the request to these nodes, with the rest of the round's timeout. This only queues the request on each node's connection,
    /// and awaits no reply, so the nodes work in parallel.
    pub(crate) fn send_to(&mut self, numbers: Range<usize>) {
        let timeout = self.ends.saturating_duration_since(self.sent_at);
        if self.sent_at > self.started {
            self.later_requests.push((numbers.clone(), self.sent_at));
        }
        let refusal = (self.context.only_observes && self.outstanding.request().acquire().is_some())
            .then(|| Fault::disconnected("this client was built with observe(), and cannot take locks"));
        self.outstanding
            .send(&self.nodes, numbers, self.sent_at, timeout, refusal.as_ref());
    }

    /// Sends the request to the members of the node set. Nodes that are joining get it only once a quorum of the members has granted
    /// it. Otherwise a contender could set keys on new nodes before the current holder has copied its own key there (N9).
    pub(crate) fn send_to_members_first(&mut self) {
        let members = self.nodes.lists().members();
        self.is_deferred = members.end < self.nodes.len();
        self.send_to(members);
    }

    /// Returns the numbers of the nodes that were asked.
    pub(crate) fn asked(&self) -> Range<usize> {
        if self.is_deferred {
            self.nodes.lists().members()
        } else {
            0..self.nodes.len()
        }
    }

    /// After `pause`, resends the request to the nodes whose answer satisfies `is_repeated`, and forgets those answers. The round's timeout
    /// does not restart. Returns `false`, and keeps the answers, if new answers would come too late.
    pub(crate) async fn repeat_after(&mut self, pause: Duration, is_repeated: fn(&Answer) -> bool) -> bool {
        let (end, round_trip) = (self.ends, self.round_trip);
        let next = Instant::now() + pause;
        if !pause.is_zero() && next + round_trip < end {
            self.sleep_until(next).await;
        }
        // The task may have woken late.
        if next.max(Instant::now()) + round_trip >= end {
            return false;
        }
        self.repeat(is_repeated);
        true
    }

    /// Resends the request at once, as [`repeat_after`](Self::repeat_after) does, but with a whole new timeout.
    pub(crate) fn restart(&mut self, is_repeated: fn(&Answer) -> bool) {
        self.ends = Instant::now() + self.timeout;
        self.repeat(is_repeated);
    }

    fn repeat(&mut self, is_repeated: fn(&Answer) -> bool) {
        self.sent_at = Instant::now();
        for number in 0..self.nodes.len() {
            if self.answer(number).is_some_and(is_repeated) {
                self.answers[number] = None;
                self.send_to(number..number + 1);
            }
        }
        self.recount();
    }

    /// Waits for the next answer, and returns the node's number. Returns `None` if no request is outstanding. Cancel safe.
    pub(crate) async fn next_answer(&mut self) -> Option<usize> {
        if self.is_over() {
            return None;
        }
        let (number, answer) = (&mut self.outstanding).await;
        self.round_trip = self.sent_at.elapsed();
        self.accept(number, answer);
        Some(number)
    }

    /// Takes the answers that have arrived. `cx` is woken when a quorum has answered, or sooner by a refusal or a fault.
    fn take_answers(&mut self, cx: &mut task::Context<'_>) {
        let mut has_answer = false;
        while let Some((number, answer)) = self.outstanding.take(self.missing_for_quorum(), Some(cx.waker()))
        {
            self.accept(number, answer);
            has_answer = true;
        }
        // Grants from a minority do not wake the task. So if the timeout has woken the task, the elapsed time is not a round-trip time.
        if has_answer
            && let Some(elapsed) = Some(self.sent_at.elapsed()).filter(|elapsed| *elapsed < self.timeout)
        {
            self.round_trip = elapsed;
        }
    }

    /// Takes the answers that have arrived. If a quorum had already answered, the later answers do not change the measured round trip.
    pub(crate) fn take_late_answers(&mut self, cx: &mut task::Context<'_>) {
        let quorum_round_trip = self.tally.responsive().map(|_| self.round_trip);
        self.take_answers(cx);
        self.round_trip = quorum_round_trip.unwrap_or(self.round_trip);
    }

    /// Returns how many more members must answer before a quorum has answered.
    fn missing_for_quorum(&self) -> usize {
        let members = self.nodes.members().len();
        quorum(members).saturating_sub(members - self.tally.members.pending())
    }

    fn accept(&mut self, number: usize, answer: Answer) {
        self.nodes.mark_responsive(number);
        if let Ok(Outcome::Granted {
            other_limit: Some(other_limit),
            ..
        }) = answer
        {
            self.warn_of_other_limit(other_limit);
        }
        self.record(number, answer);
        if self.is_deferred && self.tally.members.verdict() == Verdict::Won {
            self.is_deferred = false;
            self.sent_at = Instant::now();
            self.send_to(self.nodes.members().len()..self.nodes.len());
        }
    }

    /// Counts a grant that a release has made for the parked request, and that has arrived by pub/sub. The grant replaces the refusal of
    /// the node that replied with the same nonce, if there is such a node (P8).
    pub(crate) fn accept_parked(&mut self, ParkedGrant { nonce, counter }: ParkedGrant) {
        let (request, grant) = (self.outstanding.request(), Outcome::granted(counter));
        let node = self.asked().find(|node| self.nonce(*node) == Some(nonce));
        if let Some(node) = node.filter(|_| counter.is_some() == request.counting().is_some()) {
            self.answers[node] = Some(grant.check_counter(request).map(|()| grant));
            self.recount();
        }
    }

    /// Warns, once for each semaphore and limit, that clients disagree about the number of permits.
    fn warn_of_other_limit(&self, other_limit: u16) {
        let request @ Request { key, .. } = self.outstanding.request();
        if let Some(Share::Permit { limit, .. }) = request.share()
            && self.context.history().mark_other_limit(key, other_limit)
        {
            log::warn!(
                target: "quorlock::acquire",
                key = &**key,
                "this client's limit of permits is {limit}, and another one's is {other_limit}. The larger limit holds until \
                 all clients of the semaphore agree."
            );
        }
    }

    /// Returns the nodes that were asked, and have not answered.
    pub(crate) fn silent(&self) -> impl Iterator<Item = usize> {
        self.asked().filter(|number| self.answers[*number].is_none())
    }

    /// Returns when the request was last sent to this node.
    pub(crate) fn asked_at(&self, number: usize) -> Instant {
        let latest = self
            .later_requests
            .iter()
            .rfind(|(asked, _)| asked.contains(&number));
        latest.map_or(self.started, |(_, at)| *at)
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
        self.outstanding.numbers().is_empty()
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

    /// Waits until an answer or the request timeout changes the tally. Cancel safe.
    pub(crate) async fn await_answer(&mut self) {
        let before = self.tally;
        self.settle(|tally| *tally != before).await;
    }

    /// Turns a "yes" into a fault if the node was flushed or replaced since it was asked, because such a node may grant the same lock to
    /// another client. Returns whether there was such a node.
    pub(crate) fn void_stale_votes(&mut self) -> bool {
        let mut has_stale_vote = false;
        for node in 0..self.answers.len() {
            if self.is_stale(node) {
                let reason = "the node was flushed or replaced after it replied";
                self.answers[node] = Some(Err(Fault::VoidVote { reason }));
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
        self.answer(node).map(vote) == Some(Vote::Yes) && self.has_lost_data(node)
    }

    /// Returns whether a node has been flushed or replaced since it was asked.
    pub(crate) fn has_lost_data(&self, node: usize) -> bool {
        self.nodes[node].baseline().epoch != self.baselines[node].epoch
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
        let mut deadline = pin!(Timer::at(self.ends));
        poll_fn(|cx| {
            // Take the answers before checking the timer, so that a timely answer counts even if this task is scheduled late. Answers
            // beyond those that decide the round help to distinguish an outage from a held lock, and can make a deletion unnecessary.
            self.take_answers(cx);
            if is_settled(&self.tally) || self.is_over() {
                return Poll::Ready(());
            }
            // One timer enforces the timeout of all nodes (A3, T3).
            ready!(deadline.as_mut().poll(&self.context.runtime, cx));
            self.time_out();
            Poll::Ready(())
        })
        .await;
    }

    /// Cancels the unanswered requests.
    pub(crate) fn abandon(&mut self) {
        drop(self.outstanding.split_off(|_| true));
    }

    /// Records a timeout for each node that has not answered. Returns the numbers of these nodes.
    pub(crate) fn time_out(&mut self) -> Vec<usize> {
        let silent: Vec<usize> = self.silent().collect();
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

    /// Returns a node's outcome; `None` if it has not arrived, or the node has failed.
    pub(crate) fn outcome(&self, number: usize) -> Option<Outcome> {
        self.answers[number].as_ref()?.as_ref().ok().copied()
    }

    pub(crate) fn refusal(&self, number: usize) -> Option<Refusal> {
        match self.outcome(number)? {
            Outcome::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }

    /// Returns the place in a node's queue, if that node has refused a waiter.
    pub(crate) fn place(&self, number: usize) -> Option<QueuePlace> {
        self.refusal(number)?.place
    }

    /// Returns the nonce under which a node has parked the request, if it has.
    pub(crate) fn nonce(&self, number: usize) -> Option<u64> {
        self.outcome(number)?.nonce()
    }

    /// Returns why a request for `share` was refused, if readers, a waiting writer or a semaphore are the cause.
    pub(crate) fn refusal_reason(&self, share: Option<Share>) -> Option<RefusalReason> {
        let responses: Vec<AttemptResponse> = self
            .nodes
            .lists()
            .members()
            .map(|number| self.response(number))
            .collect();
        group::refusal_reason(share, &responses)
    }

    fn response(&self, number: usize) -> AttemptResponse {
        match self.answer(number) {
            None | Some(Ok(Outcome::Granted { .. })) => AttemptResponse::Open,
            Some(Ok(_)) => {
                AttemptResponse::Refused(self.refusal(number).and_then(|refusal| refusal.refusal_reason))
            }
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
                answer: answer.as_ref().map(public_answer),
            });
        Votes::of_lists(votes.collect(), self.nodes.lists())
    }
}
