//! Resumes or releases a lease that another process has detached (H6).
//!
//! Nothing renews a detached lease, and its *handle* carries the owner token to another process. Attaching extends the keys with that
//! token. This client takes responsibility for the keys only after a quorum has confirmed the extension, so a failed attach deletes
//! nothing.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join3;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::error::{AttachError, LossReason, Lost, ReleaseOutcome};
use crate::lock::deadline::extra_time;
use crate::lock::hold::Hold;
use crate::lock::lease::renew::repair_missing;
use crate::lock::lease::shared::{Grant, Leases, SharedLease};
use crate::lock::lease::{DetachedLease, Lease, note, release};
use crate::lock::waiting::{LocalQueues, QueueId};
use crate::node::votes::{GuardCase, NodeVote, Votes};
use crate::node::{Counter, Fault, KeyValue, NodeState, Reply};
use crate::options::{LockSettings, MAX_TTL};
use crate::protocol::fencing::is_plausible;
use crate::protocol::quorum::{HoldVerdict, Tallies, Vote};
use crate::protocol::split_vote::{backoff, late_after};
use crate::protocol::token::FencingToken;
use crate::protocol::ttl::{description_ttl, is_too_short_for_rescue};
use crate::request::claim::{Claim, Requester};
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;
use crate::request::key::Dependent;
use crate::request::round::{Round, may_retry, wait_for_returning_node};
use crate::request::{Nodes, Voter};
use crate::sys::clock::Moment;
use crate::sys::join::join_all;
use crate::sys::mutex::lock;
use crate::sys::spans;
use crate::sys::spans::Span;
use crate::sys::timer::{sleep_until, timeout};

use super::attempt::{kept_until, key_expiries};

/// How long an attach waits, beyond two round trips, for slow nodes and for repairs, which set the key on nodes that lack it.
const MAX_REPAIR_WAIT: Duration = Duration::from_millis(500);
/// How long an undecided attach waits for nodes that are connecting. The caller's other leases run out meanwhile.
const MAX_CONNECT_WAIT: Duration = Duration::from_secs(1);
/// How often an attach renews a lease that stalls have shortened. Each renewal keeps the keys for another TTL, so
/// beside a task that keeps blocking, the call would otherwise never answer.
const MAX_RENEWALS: usize = 3;
/// A new fencing counter starts at the nodes' time. It may be at most this far ahead of that time (F5).
const MAX_COUNTER_LEAD_MICROS: u64 = 1_000_000;
/// The age from which a token's counter key may have expired: the shortest time for which such a key is kept, minus a second for the error
/// in the estimate of the nodes' time.
const MIN_EXPIRED_AGE_MICROS: u64 = 4_000_000;

/// A detached lease, and what is needed to attach it.
pub(crate) struct Attach<'a> {
    pub(crate) context: &'a Context,
    pub(crate) cleanup: &'a Cleanup,
    pub(crate) queues: &'a LocalQueues,
    pub(crate) leases: &'a Arc<Leases>,
    pub(crate) key: Arc<str>,
    pub(crate) settings: LockSettings,
    pub(crate) detached: &'a DetachedLease,
}

/// An extension's replies, and the requester for the keys that were extended.
struct Extended {
    requester: Requester,
    round: Round,
}

impl Extended {
    /// Returns whether other replies to the same request could decide it.
    fn is_undecided(&self) -> bool {
        let tally = self.round.tally();
        tally.hold_verdict() == HoldVerdict::Unclear && !tally.needs_copies()
    }
}

/// A mutex that is held from the check for a release until an extension or a repair is sent. A release on another thread waits for the
/// mutex, so neither request can follow that release's deletion (E2).
#[derive(Default)]
struct SendOrder(Mutex<()>);

impl SendOrder {
    fn of(requester: &Requester) -> Arc<SendOrder> {
        let order = Arc::default();
        requester
            .tracked()
            .add_dependent(Arc::<SendOrder>::downgrade(&order));
        order
    }
}

impl Dependent for SendOrder {
    fn keys_given_up(&self) {
        drop(lock(&self.0));
    }
}

impl Attach<'_> {
    /// Extends the lock. If a quorum confirms, returns a lease whose validity counts from before the request was sent (E1).
    pub(crate) async fn attach(self) -> Result<Lease, AttachError> {
        let (mut settings, began) = (self.settings, Instant::now());
        let (context, request_timeout) = (self.context, settings.request_timeout);
        let clock = &context.clock;
        let min_until = clock.now() + self.min_hold_left();
        let max_until = self
            .detached
            .max_until
            .and_then(|until| clock.now().checked_add(self.time_to(until)));
        self.check_max_hold(max_until)?;
        // Keeps the key tracked, so that a release during the attach is noticed.
        let tracker = self.requester();
        let mut note = None;
        let Extended {
            mut requester,
            mut round,
        } = self.extend_until_decided().await?;
        if round.tally().members.hold_verdict() == HoldVerdict::Confirmed {
            self.check_token(round.nodes().clone(), round.votes()).await?;
            let needs_copies = round.tally().lacks_only_target();
            let valid_until = round.t0 + settings.first_validity();
            let valid_until = max_until.map_or(valid_until, |until| until.min(valid_until));
            let max_wait = if needs_copies {
                2 * request_timeout
            } else {
                // Wait until the repairs are done, because the caller may exit right afterwards. But a hung node must not use up
                // the lease.
                (MAX_REPAIR_WAIT + 2 * round.round_trip()).min(valid_until.since(clock.now()) / 4)
            };
            let prolong_name = self.keep_holder_name(round.nodes().clone(), self.detached.ttl + max_wait);
            let prolong_note = note::prolong(
                round.nodes().clone(),
                &self.key,
                self.detached.owner,
                description_ttl(settings.key_ttl, settings.lease_ttl),
                &mut note,
            );
            let order = SendOrder::of(&tracker);
            let repairs = repair_missing(
                &self.detached.resource,
                &mut round,
                |_, node| {
                    let _sending = lock(&order.0);
                    (clock.now() < valid_until && self.check_not_ended(&tracker).is_ok())
                        .then(|| requester.repair(node, &settings))
                },
                |_, _| (),
            );
            timeout(
                &context.runtime,
                max_wait,
                join3(repairs, prolong_name, prolong_note),
            )
            .await;
            round.void_stale_votes();
            if needs_copies {
                // The node set is changing. The step above has copied the key to the new nodes, which can confirm this second
                // extension (N9).
                Extended { requester, round } = self.extend().await?;
            }
            Extended { requester, round } = self
                .renew_overdue(Extended { requester, round }, max_until)
                .await?;
            round.void_stale_votes();
        }
        self.check_not_ended(&tracker)?;
        let mut votes = round.votes();
        match round.tally().hold_verdict() {
            HoldVerdict::Confirmed => {}
            HoldVerdict::Refused => return Err(self.lost(LossReason::Gone(votes)).into()),
            HoldVerdict::Unclear | HoldVerdict::Pending => {
                if self.guard_outlasts_lock(round.nodes().clone(), &votes).await {
                    votes.set_guard_case(GuardCase::OutlastsLock);
                }
                return Err(AttachError::NoQuorum { votes });
            }
        }
        self.check_max_hold(max_until)?;
        if let Some(until) = max_until {
            settings.max_hold = Some(settings.cap_at_max_hold(until.since(round.t0)));
        }
        let expiries = key_expiries(&round, &votes, settings.validity);
        let deadline = round.t0 + settings.first_validity();
        if clock.now() >= deadline.min(kept_until(&round, &expiries)) {
            return Err(AttachError::NoQuorum { votes });
        }

        let id = QueueId::new(&self.key, &settings);
        let waiters = self.queues.granted(
            &id,
            requester.owner(),
            None,
            settings.location,
            round.round_trip(),
            Duration::ZERO,
        );
        let (resource, token) = (self.detached.resource.clone(), self.detached.token);
        let mut hold = Hold::new(Claim::on_all_nodes(requester), Some(waiters));
        hold.set_span(spans::hold(
            &Span::current(),
            &resource,
            settings.label,
            token.map(u64::from),
        ));
        let grant = Grant {
            leases: self.leases.clone(),
            hold,
            votes,
            token,
            started: round.t0,
            expiries,
            attempts: 1,
            waited: began.elapsed(),
        };
        let lease = SharedLease::new(resource, settings, grant);
        lease.keep_for(min_until.since(lease.started));
        let lease = Lease::start(lease);
        // Not awaited: the nodes already store the lease's note, and cancelling the attach here would drop the lease and release the lock.
        drop(note.map(|note| lease.keep_note(note)));
        Ok(lease)
    }

    /// Renews while stalls leave the `latest` extension too short for a rescue, and returns the last one that was
    /// decided (A5). No lease exists yet, because dropping one would release the lock if the call is cancelled.
    async fn renew_overdue(
        &self,
        mut latest: Extended,
        max_until: Option<Moment>,
    ) -> Result<Extended, AttachError> {
        let mut renewals = 0;
        while self.has_missed_renewal(&latest.round, max_until) {
            if renewals == MAX_RENEWALS {
                return Err(AttachError::NoQuorum {
                    votes: latest.round.votes(),
                });
            }
            renewals += 1;
            let slowest = self
                .context
                .nodes()
                .iter()
                .filter_map(|node| node.round_trip())
                .max();
            let (limit, began) = (extra_time(slowest.unwrap_or_default()), Instant::now());
            // After a stall, votes count only once a heartbeat has succeeded (M3), so one extension may not do.
            let fresh = Box::pin(timeout(&self.context.runtime, limit, self.extend_until_decided())).await;
            match fresh.transpose()? {
                Some(fresh) if fresh.round.tally().hold_verdict() != HoldVerdict::Unclear => latest = fresh,
                // Unless the runtime has stalled again, the nodes have had their time.
                _ if began.elapsed() < 2 * limit => break,
                _ => {}
            }
        }
        Ok(latest)
    }

    /// Returns whether the lease needs a renewal before work begins, and could get more time from one.
    fn has_missed_renewal(&self, round: &Round, max_until: Option<Moment>) -> bool {
        let LockSettings {
            watchdog, validity, ..
        } = self.settings;
        let deadline = round.t0 + validity;
        watchdog
            && is_too_short_for_rescue(deadline.since(self.context.clock.now()), validity)
            && max_until.is_none_or(|until| deadline < until)
            && round.tally().hold_verdict() != HoldVerdict::Refused
    }

    /// Extends the TTL of the stored description of the client that acquired the lock, because that client may have exited (H2). After a
    /// failure, inspections only lack the holder's name.
    async fn keep_holder_name(&self, nodes: Nodes, ttl: Duration) {
        if let Some(client) = self.detached.owner.client() {
            join_all(nodes.iter().map(|node| node.keep_client_info(client, ttl))).await;
        }
    }

    /// Returns whether no retry can succeed, because too many nodes will lack the key when their restart guard ends. During that guard, a
    /// node that may have missed a release, such as a newly promoted replica, confirms no attach (G6).
    async fn guard_outlasts_lock(&self, nodes: Nodes, votes: &Votes) -> bool {
        let mut may_confirm: Vec<bool> = votes.iter().map(|vote| vote.vote() != Some(Vote::No)).collect();
        let mut reads = FuturesUnordered::new();
        for (number, (node, vote)) in nodes.iter().zip(votes.iter()).enumerate() {
            if let Some(Fault::Restarted { remaining, .. }) = vote.fault() {
                let (read, guard) = (node.inspect(Arc::from([self.key.clone()])), *remaining);
                reads.push(async move { (number, guard, read.await) });
            }
        }
        let compare = async {
            while let Some((number, guard, read)) = reads.next().await {
                if let Ok([key]) = read.as_deref() {
                    may_confirm[number] =
                        key.value != KeyValue::Free && key.remaining.is_none_or(|left| left > guard);
                }
            }
        };
        timeout(&self.context.runtime, self.settings.request_timeout, compare).await;
        // Only the old node list decides: during a change of the node set, the new nodes can still get a copy of the key (N9).
        nodes.lists().members().filter(|node| may_confirm[*node]).count() < votes.quorum()
    }

    /// Fails if this client has begun to delete the keys. Such a deletion may arrive at any time, however many nodes still have the key.
    fn check_not_ended(&self, requester: &Requester) -> Result<(), Lost> {
        if requester.tracked().is_given_up() {
            return Err(self.lost(LossReason::Released));
        }
        Ok(())
    }

    fn check_max_hold(&self, max_until: Option<Moment>) -> Result<(), Lost> {
        match max_until {
            Some(until) if self.context.clock.now() >= until => Err(self.lost(LossReason::MaxHold)),
            _ => Ok(()),
        }
    }

    /// Extends the keys. While the replies decide nothing, asks again whenever another node has connected, so
    /// that a lease survives a reset of all connections.
    async fn extend_until_decided(&self) -> Result<Extended, Lost> {
        let (context, request_timeout) = (self.context, self.settings.request_timeout);
        let deadline = Instant::now() + request_timeout.min(MAX_CONNECT_WAIT);
        let time_left = || deadline.saturating_duration_since(Instant::now());
        let mut extended = self.extend().await?;
        if extended.is_undecided() && may_retry(&extended.round.votes(), request_timeout, context).await {
            extended = self.extend().await?;
        }
        while extended.is_undecided() && !time_left().is_zero() {
            let votes = extended.round.votes();
            if !self.may_be_decided(extended.round.nodes(), &votes)
                || !wait_for_returning_node(&votes, self.settings.guard, time_left(), context).await
            {
                break;
            }
            // A node that fails each request at once must not cause a busy loop.
            let pause = backoff(Duration::ZERO, Duration::ZERO, fastrand::f64());
            sleep_until(&context.runtime, Instant::now() + pause).await;
            // A node that has connected just in time still gets to answer.
            let slowest = context.nodes().iter().filter_map(|node| node.round_trip()).max();
            let limit = time_left().max(late_after(slowest.unwrap_or_default()));
            match timeout(&context.runtime, limit, self.extend()).await {
                Some(outcome) => extended = outcome?,
                None => break,
            }
        }
        Ok(extended)
    }

    /// Returns whether another extension could be confirmed or refused without the nodes that are down.
    fn may_be_decided(&self, nodes: &Nodes, votes: &Votes) -> bool {
        let mut tally = Tallies::new(nodes.lists());
        for (number, (node, vote)) in nodes.iter().zip(votes.iter()).enumerate() {
            let health = node.health(self.settings.guard);
            match vote.vote() {
                None => {}
                Some(Vote::Fault) if health.is_recovering || health.grants_locks() => {}
                Some(vote) => tally.record(number, vote),
            }
        }
        tally.hold_verdict() != HoldVerdict::Unclear
    }

    /// Sends one extension, and waits until the replies decide it or the request times out.
    async fn extend(&self) -> Result<Extended, Lost> {
        let mut requester = self.requester();
        requester.set_fencing_token(self.detached.token);
        let mut round = {
            let order = SendOrder::of(&requester);
            let _sending = lock(&order.0);
            self.check_not_ended(&requester)?;
            requester.extend_detached(&self.settings)
        };
        round
            .settle(|tally| tally.hold_verdict() != HoldVerdict::Pending)
            .await;
        round.void_stale_votes();
        Ok(Extended { requester, round })
    }

    /// Fails if the handle's fencing token is larger than the counter of every node that confirmed the extension. Such a token
    /// was never issued. A repair would raise a node's counter to it, and stores that have seen it would reject later holders.
    ///
    /// Every quorum includes a node whose counter reached the real token, during the acquire (F3) or by a repair (E4).
    async fn check_token(&self, nodes: Nodes, votes: Votes) -> Result<(), AttachError> {
        let Some(token) = self.detached.token else {
            return Ok(());
        };
        let time = nodes.time();
        let mut votes: Vec<NodeVote> = votes.iter().cloned().collect();
        let mut reads = FuturesUnordered::new();
        for (number, (node, vote)) in nodes.iter().zip(&votes).enumerate() {
            if vote.answer == Some(Ok(Reply::Extended)) {
                reads.push(async move { (number, self.read_counter(node.as_ref()).await) });
            }
        }
        let mut has_read_all = true;
        while let Some((number, read)) = reads.next().await {
            match read {
                Ok(counter) if token.get() <= largest_issued(counter, time) => return Ok(()),
                Ok(_) => {}
                Err(fault) => {
                    has_read_all = false;
                    votes[number].answer = Some(Err(fault));
                }
            }
        }
        if has_read_all {
            return Err(AttachError::NotIssued { token });
        }
        let votes = Votes::of_lists(votes, nodes.lists());
        Err(AttachError::NoQuorum { votes })
    }

    async fn read_counter(&self, node: &dyn Voter) -> Result<Option<Counter>, Fault> {
        let after = self.settings.request_timeout;
        let read = timeout(&self.context.runtime, after, node.counter(&self.key)).await;
        read.unwrap_or(Err(Fault::Timeout { after }))
    }

    /// Releases the lock without attaching it.
    pub(crate) async fn release(self) -> ReleaseOutcome {
        if let Some(votes) = self.unknown_nodes() {
            return ReleaseOutcome::Uncertain(votes);
        }
        let requester = self.requester();
        let min_hold = self.min_hold_left();
        let mut hold = Hold::new(Claim::on_all_nodes(requester), None);
        hold.keep_for(min_hold);
        release::release_on_old_and_new_nodes(hold, Instant::now() + min_hold)
            .await
            .outcome
    }

    /// Returns the nodes' faults if this client lacks the URLs of so many nodes that no quorum is left (N13). The release then deletes
    /// nothing, so that a client with all URLs still finds the lease intact.
    fn unknown_nodes(&self) -> Option<Votes> {
        let nodes = self.context.nodes();
        let votes: Vec<NodeVote> = nodes
            .iter()
            .map(|node| NodeVote {
                node: node.name().clone(),
                answer: match node.health(None).state {
                    NodeState::Down(Fault::OtherNodes(conflict)) if conflict.agreed.is_some() => {
                        Some(Err(Fault::OtherNodes(conflict)))
                    }
                    _ => None,
                },
            })
            .collect();
        let has_quorum_left = nodes.lists().have_quorum(|node| votes[node].answer.is_none());
        (!has_quorum_left).then(|| Votes::of_lists(votes, nodes.lists()))
    }

    /// Returns what is left of the minimum hold.
    fn min_hold_left(&self) -> Duration {
        self.time_to(self.detached.min_until.unwrap_or(0)).min(MAX_TTL)
    }

    /// Returns the time until `limit_ms`, which is in milliseconds since 1970 by the nodes' clocks. Zero if it has passed.
    fn time_to(&self, limit_ms: u64) -> Duration {
        let time = Duration::from_micros(self.context.nodes().time().get());
        Duration::from_millis(limit_ms).saturating_sub(time)
    }

    fn requester(&self) -> Requester {
        let owner = self.detached.owner;
        Requester::new(
            self.context,
            self.cleanup,
            self.key.clone(),
            owner,
            &self.settings,
            Instant::now(),
        )
    }

    fn lost(&self, reason: LossReason) -> Lost {
        Lost::new(self.detached.resource.clone(), reason)
    }
}

/// Returns the largest token that a node with this counter can have certified, at the nodes' `time`.
fn largest_issued(counter: Option<Counter>, time: FencingToken) -> u64 {
    let value = counter.and_then(|counter| FencingToken::new(counter.value?));
    let Some(value) = value.filter(|value| is_plausible(*value, time)) else {
        // The counter is missing or corrupt. A new counter starts from the clock, so at this value at most (F5).
        return time.get() + MAX_COUNTER_LEAD_MICROS;
    };
    if counter.is_some_and(|counter| counter.has_key) {
        return value.get();
    }
    // A token from the lock's own counter key can exceed the shared counter (the cell), and the lease may outlive that key (F7). Such a
    // token is old and so behind the clocks. Accepting it is harmless, because later grants exceed it anyway.
    value.get().max(time.get().saturating_sub(MIN_EXPIRED_AGE_MICROS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_above_cell_needs_key_or_age() {
        const NOW: u64 = 1_800_000_000_000_000;
        let largest = |key: Option<u64>, cell: u64| {
            let key = key.map(|value| Counter::new(Some(value), None));
            largest_issued(
                Counter::larger_of(key, Some(cell)),
                FencingToken::new(NOW).unwrap(),
            )
        };
        assert_eq!(largest(None, NOW - 5), NOW - 5);
        assert_eq!(largest(Some(NOW - 3), NOW - 5), NOW - 3);
        assert_eq!(largest(Some(NOW - 7), NOW - 5), NOW - 5);
        assert_eq!(largest(Some(9), 5), 9);
        assert_eq!(largest(None, 5), NOW - MIN_EXPIRED_AGE_MICROS);
        assert_eq!(largest(None, 0), NOW + MAX_COUNTER_LEAD_MICROS);
        assert_eq!(largest(None, 2 * NOW), NOW + MAX_COUNTER_LEAD_MICROS);
    }
}
