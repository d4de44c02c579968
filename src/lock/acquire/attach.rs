//! Goes on with a lease that another process has detached, or releases it (H6).

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;
use tracing::Span;

use crate::error::{AttachError, LossReason, Lost, ReleaseOutcome};
use crate::lock::context::Context;
use crate::lock::keys::claim::Claim;
use crate::lock::keys::cleanup::Cleanup;
use crate::lock::lease::renew::heal_missing;
use crate::lock::lease::state::{LeaseState, Taken};
use crate::lock::lease::{DetachedLease, Lease, release};
use crate::lock::round::{Round, may_retry};
use crate::lock::waiting::{QueueId, Queues};
use crate::node::votes::{NodeVote, Votes};
use crate::node::{Fault, KeyState, Node, NodeState, Nodes, Reply};
use crate::options::{LockSettings, MAX_TTL};
use crate::protocol::fencing::credible;
use crate::protocol::quorum::Standing;
use crate::protocol::token::FencingToken;
use crate::sys::spans;
use crate::sys::timer::timeout;

use super::attempt::start;
use super::failure::SharedFailure;

/// How long an attach waits for slow nodes and for heals, beyond two round trips.
const HEAL_WAIT: Duration = Duration::from_millis(500);
/// How far ahead of the nodes' clocks a counter may start, in microseconds (F5).
const STARTS_AHEAD: u64 = 1_000_000;

/// A detached lease, and what is needed to attach it.
pub(crate) struct Attach<'a> {
    pub(crate) context: &'a Context,
    pub(crate) cleanup: &'a Cleanup,
    pub(crate) queues: &'a Queues<Arc<SharedFailure>>,
    pub(crate) key: Arc<str>,
    pub(crate) settings: LockSettings,
    pub(crate) detached: &'a DetachedLease,
}

impl Attach<'_> {
    /// Asks the nodes to keep the lock. If a quorum confirms, the lease is held from before the request was sent (E1).
    pub(crate) async fn attach(self) -> Result<Lease, AttachError> {
        let (mut settings, began) = (self.settings, Instant::now());
        let (context, budget) = (self.context, settings.node_budget);
        let clock = &context.clock;
        let min_until = clock.now() + self.least();
        let max_until = self
            .detached
            .max_until
            .and_then(|until| clock.now().checked_add(self.time_to(until)));
        let check_max_hold = || match max_until {
            Some(until) if clock.now() >= until => Err(self.lost(LossReason::MaxHold)),
            _ => Ok(()),
        };
        check_max_hold()?;
        let (mut claim, mut round) = self.extension().await;
        if round.tally().standing() == Standing::Unclear
            && !round.tally().needs_copies()
            && may_retry(&round.votes(), budget, context).await
        {
            (claim, round) = self.extension().await;
        }
        if round.tally().members.standing() == Standing::Confirmed {
            self.check_token(round.nodes().clone(), round.votes()).await?;
            let needs_copies = round.tally().lacks_only_target();
            let valid_until = round.t0 + settings.first_validity();
            let valid_until = max_until.map_or(valid_until, |until| until.min(valid_until));
            let limit = match needs_copies {
                true => 2 * budget,
                // The caller may exit at once, so the heals must have arrived. But a node that hangs must not use up the lease.
                false => (HEAL_WAIT + 2 * round.round_trip()).min(valid_until.since(clock.now()) / 4),
            };
            let heal =
                |_: &Round, node| (clock.now() < valid_until).then(|| claim.heal_detached(node, &settings));
            let heals = heal_missing(&self.detached.resource, &mut round, heal, |_, _| ());
            timeout(&context.runtime, limit, heals).await;
            round.void_stale_votes();
            if needs_copies {
                // The heals have copied the key to the new nodes, which can now confirm (N9).
                (claim, round) = self.extension().await;
            }
        }
        let votes = round.votes();
        match round.tally().standing() {
            Standing::Confirmed => {}
            Standing::Refused => return Err(self.lost(LossReason::Gone(votes)).into()),
            Standing::Unclear | Standing::Pending => return Err(AttachError::NoQuorum { votes }),
        }
        check_max_hold()?;
        let most = max_until.map(|until| until.since(claim.t0()));
        settings.max_hold = most
            .map(|most| settings.cap_at_max_hold(most))
            .or(settings.max_hold);
        let expiries = claim.expiries(&votes, &settings);
        let deadline = claim.t0() + settings.first_validity();
        if clock.now() >= deadline.min(claim.kept_until(&expiries)) {
            return Err(AttachError::NoQuorum { votes });
        }
        let id = QueueId::new(&self.key, &settings);
        let (holder, slot) = self.queues.got(id, claim.owner(), round.round_trip());
        claim.take_over(Some(holder));
        let (resource, token) = (self.detached.resource.clone(), self.detached.token);
        claim.hold(spans::hold(
            &Span::current(),
            &resource,
            settings.label,
            token.map(u64::from),
        ));
        let taken = Taken::now(1, began.elapsed(), context);
        let state = LeaseState::new(resource, settings, votes, token, expiries, claim, taken);
        state.keep_for(min_until.since(state.started));
        Ok(start(state, slot))
    }

    /// Sends one extension, and waits until enough nodes have answered. The claim deletes nothing if it is dropped.
    async fn extension(&self) -> (Box<Claim>, Round) {
        let mut claim = self.claim(self.detached.token);
        let mut round = claim.extend_detached(&self.settings);
        round.settle(|tally| tally.standing() != Standing::Pending).await;
        round.void_stale_votes();
        (claim, round)
    }

    /// Fails if the handle's token exceeds the counter of every confirming node. Such a token would raise counters by a heal,
    /// and make stores refuse later holders.
    ///
    /// Each quorum has a node that was certified for the token (F3), or healed with it (E4). Where the counter is gone, the token is
    /// compared with the clock, from which that counter would start (F5).
    async fn check_token(&self, nodes: Nodes, votes: Votes) -> Result<(), AttachError> {
        let Some(token) = self.detached.token else {
            return Ok(());
        };
        let time = nodes.time();
        let mut reads = FuturesUnordered::new();
        for (node, vote) in nodes.iter().zip(votes.iter()) {
            if vote.answer == Some(Ok(Reply::Extended)) {
                reads.push(node.inspect(Arc::from([self.key.clone()])));
            }
        }
        let counter = |states: Vec<KeyState>| FencingToken::new(states.first()?.counter?.value?);
        let check = async {
            let mut all_read = true;
            while let Some(read) = reads.next().await {
                all_read &= read.is_ok();
                let counter = read
                    .ok()
                    .and_then(counter)
                    .filter(|counter| credible(*counter, time));
                if token.get() <= counter.map_or(time.get() + STARTS_AHEAD, FencingToken::get) {
                    return Some(true);
                }
            }
            all_read.then_some(false)
        };
        let is_issued = timeout(&self.context.runtime, self.settings.node_budget, check).await;
        match is_issued.flatten() {
            Some(true) => Ok(()),
            Some(false) => Err(AttachError::NotIssued { token }),
            None => Err(AttachError::NoQuorum { votes }),
        }
    }

    /// Deletes the keys, as a release does.
    pub(crate) async fn release(self) -> ReleaseOutcome {
        if let Some(votes) = self.unknown_nodes() {
            return ReleaseOutcome::Uncertain(votes);
        }
        // Without the token: nothing has checked it.
        let (mut claim, least) = (self.claim(None), self.least());
        claim.take_over(None);
        claim.keep_for(least);
        release::on_all_lists(claim, true, Instant::now() + least)
            .await
            .outcome
    }

    /// Returns the faults of the nodes that this client may not connect to (N13), if no quorum is left without them. A release then
    /// deletes nothing, so a client with all URLs still finds the lease held.
    fn unknown_nodes(&self) -> Option<Votes> {
        let nodes = self.context.nodes();
        let vote = |node: &Arc<dyn Node>| NodeVote {
            node: node.name().clone(),
            answer: match node.status() {
                NodeState::Down(Fault::OtherNodes(conflict)) if conflict.agreed.is_some() => {
                    Some(Err(Fault::OtherNodes(conflict)))
                }
                _ => None,
            },
        };
        let votes: Vec<NodeVote> = nodes.iter().map(vote).collect();
        let knows_enough = nodes.lists().have_quorum(|node| votes[node].answer.is_none());
        (!knows_enough).then(|| Votes::of_lists(votes, nodes.lists()))
    }

    /// Returns what is left of the minimum hold.
    fn least(&self) -> Duration {
        self.time_to(self.detached.min_until.unwrap_or(0)).min(MAX_TTL)
    }

    /// Returns the time until a limit of the handle; zero if it has passed.
    fn time_to(&self, limit_ms: u64) -> Duration {
        let time = Duration::from_micros(self.context.nodes().time().get());
        Duration::from_millis(limit_ms).saturating_sub(time)
    }

    fn claim(&self, token: Option<FencingToken>) -> Box<Claim> {
        Claim::of_detached(
            self.context,
            self.cleanup,
            self.key.clone(),
            self.detached.owner,
            token,
            &self.settings,
        )
    }

    fn lost(&self, reason: LossReason) -> Lost {
        Lost {
            resource: self.detached.resource.clone(),
            reason,
        }
    }
}
