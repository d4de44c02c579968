//! What all users' reads share: they wait for admission (O1), and outlast a freeze of this process (H9).
//!
//! After a freeze, timeouts have passed, replies are old, the heartbeat has expired, and the servers may have closed the connections.
//! None of that is an outage, and a read is safe to repeat. But a busy process looks frozen, too, so an answer that is still good is kept.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::node::{Fault, NodeState};
use crate::request::admission::{Demand, Lane, Shed};
use crate::request::context::Context;
use crate::request::health::{self, Health};
use crate::request::{NodeHealth, Nodes};
use crate::sys::clock::Moment;
use crate::sys::timer::timeout;

/// How often a pending read looks at the clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time between two looks at the clock is a freeze. A shorter one leaves a read most of its timeout.
const SHORTEST_FREEZE: Duration = Duration::from_millis(500);
/// Enough for a closed connection, an expired heartbeat and a late request in a row. The limit lets a read end in a process that
/// keeps freezing, and on a server that keeps closing connections.
pub(super) const MAX_REPETITIONS: usize = 3;

/// Notices that the process has stood still: it was frozen, suspended or very busy.
pub(super) struct FreezeWatch<'a> {
    context: &'a Context,
    last_look: Moment,
    /// When the latest freeze ended.
    pub(super) thawed: Option<Moment>,
}

impl<'a> FreezeWatch<'a> {
    pub(super) fn start(context: &'a Context) -> Self {
        FreezeWatch {
            context,
            last_look: context.clock.now(),
            thawed: None,
        }
    }

    /// Awaits `work`, and looks at the clock meanwhile.
    pub(super) async fn during<W: Future>(&mut self, work: W) -> W::Output {
        let mut work = pin!(work);
        loop {
            let output = timeout(&self.context.runtime, CLOCK_CHECK_INTERVAL, &mut work).await;
            self.look();
            if let Some(output) = output {
                return output;
            }
        }
    }

    fn look(&mut self) -> Moment {
        let now = self.context.clock.now();
        if now.since(self.last_look) > SHORTEST_FREEZE {
            self.thawed = Some(now);
        }
        self.last_look = now;
        now
    }
}

/// The nodes to read from, and the terms of the read.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) context: &'a Context,
    pub(super) nodes: &'a Nodes,
    pub(super) timeout: Duration,
    pub(super) if_overloaded: IfOverloaded,
}

/// What happens to a repeated read that is not admitted in time (O4).
#[derive(Clone, Copy, PartialEq)]
pub(super) enum IfOverloaded {
    Fail,
    Wait,
}

impl Source<'_> {
    /// Returns the time that the read has left of its `limit`. A caller with a time limit waits for half of that time at most.
    async fn admit_repetition(self, limit: Duration) -> Result<Duration, Fault> {
        let admitting = await_admission(self.context);
        if self.if_overloaded == IfOverloaded::Wait {
            admitting.await;
            return Ok(limit);
        }
        let started = Instant::now();
        match timeout(&self.context.runtime, limit / 2, admitting).await {
            Some(()) => Ok(limit - started.elapsed().min(limit / 2)),
            None if self.context.admission.has_quorum_replied_since(started) => Err(Fault::Overloaded),
            None => Err(Fault::Timeout { after: self.timeout }),
        }
    }
}

/// One node's latest answer.
pub(super) struct Answer<T> {
    pub(super) result: Result<T, Fault>,
    pub(super) sent: Moment,
    repetitions: usize,
    /// The rest of the read's time, if the node has got over the fault in `result`.
    time_for_retry: Option<Duration>,
}

type Read<'a, T> = dyn Fn(usize) -> BoxFuture<'a, Result<T, Fault>> + Send + Sync + 'a;

/// The same read on several nodes. No other layer repeats a read.
pub(super) struct Reads<'a, T> {
    source: Source<'a>,
    read: Arc<Read<'a, T>>,
    /// Returns the shortest TTL that a value reports.
    ttl_of: fn(&T) -> Option<Duration>,
    pending: FuturesUnordered<BoxFuture<'a, (usize, Answer<T>)>>,
    /// By the node's number.
    answers: Vec<Option<Answer<T>>>,
    pub(super) freezes: FreezeWatch<'a>,
}

impl<'a, T: Send + 'a> Reads<'a, T> {
    /// Prepares the reads from the nodes with these numbers. The caller has obtained their admission.
    pub(super) fn new(
        source: Source<'a>,
        numbers: impl IntoIterator<Item = usize>,
        ttl_of: fn(&T) -> Option<Duration>,
        read: impl Fn(usize) -> BoxFuture<'a, Result<T, Fault>> + Send + Sync + 'a,
    ) -> Self {
        let reads = Reads {
            source,
            read: Arc::new(read),
            ttl_of,
            pending: FuturesUnordered::new(),
            answers: source.nodes.iter().map(|_| None).collect(),
            freezes: FreezeWatch::start(source.context),
        };
        for node in numbers {
            reads.ask(node, 0, source.timeout);
        }
        reads
    }

    /// Waits for a further answer, and returns its node. Earlier answers may be withdrawn meanwhile, and come again. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<usize> {
        loop {
            let (node, answer) = self.freezes.during(self.pending.next()).await?;
            self.answers[node] = Some(answer);
            self.repeat_where_needed();
            if self.answers[node].is_some() {
                return Some(node);
            }
        }
    }

    /// As `next`, but hands the answer over, so that this node is not read again. Cancel safe.
    pub(super) async fn take_next(&mut self) -> Option<(usize, Result<T, Fault>)> {
        let node = self.next().await?;
        Some((node, self.answers[node].take()?.result))
    }

    /// Waits until each node has an answer that stands.
    pub(super) async fn settle(&mut self) {
        self.repeat_where_needed();
        while self.next().await.is_some() {}
    }

    /// Waits for all answers, and returns them in the order of their nodes.
    pub(super) async fn all(mut self) -> Vec<Result<T, Fault>> {
        self.settle().await;
        self.answers
            .into_iter()
            .flatten()
            .map(|answer| answer.result)
            .collect()
    }

    pub(super) fn answer(&self, node: usize) -> Option<&Answer<T>> {
        self.answers[node].as_ref()
    }

    /// Returns how many nodes have yet to answer.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Withdraws the answers that a brief fault or a freeze has spoilt, and asks those nodes again. Returns whether there were any.
    pub(super) fn repeat_where_needed(&mut self) -> bool {
        let now = self.freezes.look();
        let pending_before = self.pending();
        for node in 0..self.answers.len() {
            if let Some(answer) = &self.answers[node]
                && answer.repetitions < MAX_REPETITIONS
                && let Some(limit) = self.time_for_repetition(answer, now)
            {
                self.ask(node, answer.repetitions + 1, limit);
                self.answers[node] = None;
            }
        }
        self.pending() > pending_before
    }

    /// Returns `None` if the answer stands.
    fn time_for_repetition(&self, answer: &Answer<T>, now: Moment) -> Option<Duration> {
        // Without a freeze, an old answer comes from a slow node, and the next one would be as old.
        let Some(thawed) = self.freezes.thawed.filter(|thawed| *thawed > answer.sent) else {
            return answer.time_for_retry;
        };
        let timeout = self.source.timeout;
        let is_spoilt = match &answer.result {
            Ok(value) => (self.ttl_of)(value).is_some_and(|ttl| now.since(answer.sent) > ttl),
            // A node that hangs gets one timeout after the freeze, and not two.
            Err(Fault::Timeout { .. }) => return timeout.checked_sub(now.since(thawed)),
            Err(_) => answer.time_for_retry.is_some(),
        };
        (is_spoilt || thawed.since(answer.sent) >= timeout).then_some(timeout)
    }

    fn ask(&self, node: usize, repetitions: usize, limit: Duration) {
        let source = self.source;
        let Source { context, nodes, .. } = source;
        let read = self.read.clone();
        let asking = async move {
            let admitted = match repetitions {
                0 => Ok(limit),
                // Boxed, so that this rare case does not make every read's future larger.
                _ => Box::pin(source.admit_repetition(limit)).await,
            };
            let limit = admitted.clone().unwrap_or_default();
            let sent = context.clock.now();
            let time_left = || limit.saturating_sub(context.clock.now().since(sent));
            let result = match admitted {
                Ok(limit) => timeout(&context.runtime, limit, read(node))
                    .await
                    .unwrap_or(Err(Fault::Timeout {
                        after: source.timeout,
                    }))
                    .map_err(|fault| {
                        fault.or_timeout(source.timeout.saturating_sub(time_left()), source.timeout)
                    }),
                Err(shed) => Err(shed),
            };
            let mut time_for_retry = None;
            if repetitions < MAX_REPETITIONS
                && let Some(fault) = result.as_ref().err().cloned()
                && Box::pin(recovers(context, nodes, node, &fault, time_left())).await
            {
                time_for_retry = Some(time_left());
            }
            (
                node,
                Answer {
                    result,
                    sent,
                    repetitions,
                    time_for_retry,
                },
            )
        };
        self.pending.push(asking.boxed());
    }
}

/// Returns whether the node gets over `fault` within `limit`. Waits only while the node is recovering.
async fn recovers(context: &Context, nodes: &Nodes, node: usize, fault: &Fault, limit: Duration) -> bool {
    let has_recovered: fn(&NodeHealth) -> bool = match fault {
        Fault::Unregistered | Fault::TooLate => |health| health.is_up() && !health.is_recovering,
        _ if fault.is_connection_closed() => NodeHealth::is_up,
        _ => return false,
    };
    let is_settled = |health: &Health| {
        let health = &health.nodes[node];
        // A node in its first connection attempt may be dead, and the client has already waited for a quorum.
        has_recovered(health) || !health.is_recovering || health.state == NodeState::Connecting
    };
    let health = health::wait_until(&context.runtime, &context.set, nodes, limit, is_settled).await;
    health.nodes[node].is_monitored && has_recovered(&health.nodes[node])
}

/// Waits for the admission of a user's read, for as long as the read itself may take (O4).
pub(super) async fn admit(context: &Context) -> Result<(), Fault> {
    admit_within(context, Some(context.read_timeout)).await
}

/// Waits for the admission of a read that is never shed.
pub(super) async fn await_admission(context: &Context) {
    let admitted = admit_within(context, None).await;
    debug_assert!(admitted.is_ok());
}

async fn admit_within(context: &Context, limit: Option<Duration>) -> Result<(), Fault> {
    let started = Instant::now();
    let demand = Demand {
        lane: Lane::Reads,
        // The key, and its queue or the node's incarnation.
        requests: 2,
        started,
        limit,
        keeps_place: false,
        has_had_turn: false,
        request_timeout: context.read_timeout,
    };
    match context.admission.admit(demand).await {
        Ok(_) => Ok(()),
        Err(Shed::Overload) => Err(Fault::Overloaded),
        Err(Shed::Outage) => Err(Fault::Timeout {
            after: context.read_timeout,
        }),
    }
}
