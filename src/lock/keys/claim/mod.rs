//! Tracks the keys that may exist under one owner token, and deletes them whatever happens (A6, L1, L2).

mod deletion;
mod extension;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Span;

use super::cleanup::Cleanup;
use super::late_grants::LateGrants;
use super::pending_delete::DeleteHorizon;
use crate::error::ReleaseOutcome;
use crate::lock::context::Context;
use crate::lock::round::{NodeBaseline, Round};
use crate::node::votes::Votes;
use crate::node::{Action, Answer, Fencing, Nodes, OwnerToken, ReleaseKind, ReleaseNotice, Request};
use crate::options::LockSettings;
use crate::protocol::expiry::Expiries;
use crate::protocol::group::{Barrier, Share};
use crate::protocol::quorum::Vote;
use crate::protocol::token::FencingToken;
use crate::sys::clock::Moment;

/// Shortest time for a node to confirm a release (the TTL, if that is shorter). A late confirmation is better than an
/// uncertain outcome.
const RELEASE_BUDGET: Duration = Duration::from_secs(1);
/// A request is assumed to act up to this long after its budget, or longer. The node should refuse it (A9), but clocks drift.
const LATE_BY: Duration = Duration::from_millis(100);

/// An owner token that may be in the lock's key on some nodes. Dropping it deletes these keys.
pub(crate) struct Claim {
    /// The nodes of the acquire; later those of the last extension.
    nodes: Nodes,
    cleanup: Cleanup,
    key: Arc<str>,
    owner: OwnerToken,
    ttl: Duration,
    release_budget: Duration,
    /// When the keys have expired by themselves, on every node that acted within its budget.
    expired_at: Instant,
    /// The acquire. Its answers tell where keys may be, until the lock is won.
    acquire: Round,
    action: Action,
    /// The entry in a group, instead of the whole key (B1), and whether it passes reservations.
    share: Option<Share>,
    overtakes: bool,
    /// Where keys may be, once the lock is won.
    won_on: Option<Vec<PossibleKey>>,
    /// The lease's fencing token, once there is one.
    token: Option<FencingToken>,
    /// Collects the grants of nodes that the attempt did not wait for. Dropping it cancels acquires that are still queued.
    collecting: Option<AbortOnDropHandle<()>>,
    late_grants: LateGrants,
    /// The release, once it is sent. Its answers tell where the key is gone.
    release: Option<Round>,
    /// Until when the keys stay after the release (L4). `None`: not at all.
    keep_until: Option<Instant>,
    announcement: Announcing,
    /// The span of the lease, once the lock was won.
    span: Span,
    /// The waiters of this process, once the lock was won.
    observer: Option<Arc<dyn ReleaseObserver>>,
}

/// What the nodes have answered to a release.
pub(crate) struct Deletion {
    pub(crate) outcome: ReleaseOutcome,
    /// The votes, if they rule out that a quorum had the key.
    pub(crate) denial: Option<Votes>,
}

/// What the deletion of a claim's keys tells waiters in other processes.
#[derive(Clone, Copy)]
enum Announcing {
    /// The claim has not been given up yet.
    Undecided,
    Nothing,
    Notice(ReleaseNotice),
}

/// The waiters of this process for a lock that is held here.
pub(crate) trait ReleaseObserver: Send + Sync {
    /// The lock is about to be given up. Returns the announcement for other processes.
    fn notice(&self) -> ReleaseNotice;

    /// The lease is lost, and its owner has not given it up yet (E6).
    fn lost(&self) {}

    /// The deletions have been sent: a later acquire of this process is ordered after them on every node.
    fn freed(&self);

    /// A node has notified a subscriber of the release.
    fn notified(&self);
}

impl Claim {
    /// Sends an acquire to all nodes. The owner token must be new for this key (A1). From then on, dropping the claim cleans up.
    pub(crate) fn acquire(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        settings: &LockSettings,
    ) -> Box<Claim> {
        let nodes = &context.nodes();
        let action = Action::Acquire {
            ttl: settings.ttl,
            fencing: settings.fencing.then(|| counting(nodes, settings)),
            guard: settings.guard,
        };
        let mut claim = Claim::unsent(nodes, context, cleanup, key, owner, action, settings);
        let request = claim.acquire_request();
        // Send only once the claim exists: it cleans up if a user's implementation of `Node` panics.
        claim.acquire.send_to_members_first(request);
        claim
    }

    /// Returns a claim whose acquire is not sent.
    fn unsent(
        nodes: &Nodes,
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        action: Action,
        settings: &LockSettings,
    ) -> Box<Claim> {
        // Nodes that are joining are asked after the members.
        let round_trips = if nodes.members().len() < nodes.len() { 2 } else { 1 };
        let budget = (round_trips * settings.node_budget).min(settings.ttl);
        let acquire = Round::new(nodes, budget, context);
        // Boxed: it is large, and is moved from future to future.
        Box::new(Claim {
            nodes: nodes.clone(),
            cleanup: cleanup.clone(),
            key,
            owner,
            ttl: settings.ttl,
            release_budget: settings.node_budget.max(settings.ttl.min(RELEASE_BUDGET)),
            expired_at: expired_at(acquire.started, acquire.budget, settings.ttl),
            acquire,
            action,
            share: settings.kind.share(owner.permit()),
            overtakes: settings.overtakes,
            won_on: None,
            token: None,
            collecting: None,
            late_grants: LateGrants::default(),
            release: None,
            keep_until: None,
            announcement: Announcing::Undecided,
            span: Span::none(),
            observer: None,
        })
    }

    /// Returns a claim on the keys of a lease that another process has detached. Deletes nothing until it is taken over.
    pub(crate) fn of_detached(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        token: Option<FencingToken>,
        settings: &LockSettings,
    ) -> Box<Claim> {
        let nodes = &context.nodes();
        let unsent = Action::Extend {
            ttl: settings.ttl,
            guarded: settings.guard.is_some(),
        };
        let mut claim = Claim::unsent(nodes, context, cleanup, key, owner, unsent, settings);
        claim.token = token;
        claim.won_on = Some(Vec::new());
        claim
    }

    /// Makes this claim responsible for the keys, on all nodes.
    pub(crate) fn take_over(&mut self, observer: Option<Arc<dyn ReleaseObserver>>) {
        self.observer = observer;
        let horizon = DeleteHorizon::now();
        let nodes = 0..self.nodes.len();
        self.won_on = Some(nodes.map(|node| PossibleKey { node, horizon }).collect());
        if self.observer.is_none() {
            self.announcement = Announcing::Notice(ReleaseNotice {
                kind: ReleaseKind::Free,
                turn: None,
            });
        }
    }

    /// Leaves the keys to another process: deletes nothing. Acquires of slow nodes go on.
    pub(crate) fn detach(mut self: Box<Self>) {
        self.won_on = Some(Vec::new());
        self.collecting.take().map(AbortOnDropHandle::detach);
    }

    /// Sets the lease's span, for later events about the keys.
    pub(crate) fn hold(&mut self, span: Span) {
        self.span = span;
    }

    pub(crate) fn span(&self) -> &Span {
        &self.span
    }

    /// Returns when the acquire was sent.
    pub(crate) fn t0(&self) -> Moment {
        self.acquire.t0
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(crate) fn key(&self) -> &Arc<str> {
        &self.key
    }

    pub(crate) fn context(&self) -> &Context {
        self.acquire.context()
    }

    /// Returns the late grants, and each node's state before it was asked. To be called once, when the lock is won.
    pub(crate) fn take_late_grants(&mut self) -> (LateGrants, Vec<NodeBaseline>) {
        (self.late_grants.clone(), std::mem::take(&mut self.acquire.before))
    }

    /// Returns until when the nodes with these votes keep the key.
    pub(crate) fn expiries(&self, votes: &Votes, settings: &LockSettings) -> Expiries {
        let mut expiries = Expiries::new(self.nodes.lists());
        for (node, vote) in votes.iter().enumerate() {
            if vote.vote() == Some(Vote::Yes) {
                expiries.confirm(node, settings.validity, self.acquire.before[node].advanced);
            }
        }
        expiries
    }

    /// Returns until when a quorum of nodes keeps the key, counting steps of their clocks up to now.
    pub(crate) fn kept_until(&self, expiries: &Expiries) -> Moment {
        self.t0() + expiries.quorum_until(|node| self.nodes[node].clock_advanced())
    }

    /// Returns the acquire's round.
    pub(crate) fn attempt(&mut self) -> &mut Round {
        &mut self.acquire
    }

    /// Returns the request that acquires the lock.
    pub(crate) fn acquire_request(&self) -> Request {
        self.request(self.action)
    }

    fn request(&self, action: Action) -> Request {
        Request {
            share: self.share,
            is_from_owner: true,
            overtakes: self.overtakes || matches!(action, Action::Heal { .. }),
            ..Request::new(self.key.clone(), self.owner, action)
        }
    }

    /// Returns what has stopped the acquire, where a group is involved.
    pub(crate) fn barrier(&self) -> Option<Barrier> {
        self.acquire.barrier(self.share)
    }

    /// Returns the nodes' answers to the acquire so far, in their order.
    pub(crate) fn answers(&self) -> impl ExactSizeIterator<Item = Option<&Answer>> {
        self.acquire.answers()
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        self.owner
    }

    /// Returns whether this client is deleting a key with this owner token on the node.
    pub(crate) fn is_deleting(&self, node: usize, owner: OwnerToken) -> bool {
        self.cleanup.is_deleting(&self.nodes[node], &self.key, owner)
    }

    /// Records the token that a quorum has certified.
    pub(crate) fn certified(&mut self, token: FencingToken) {
        self.token = Some(token);
    }

    /// Records the win. Acquires that are queued for slow nodes are still sent: a lease on a bare quorum would not
    /// outlive the loss of a single node.
    pub(crate) fn won(&mut self, observer: Arc<dyn ReleaseObserver>) {
        self.observer = Some(observer);
        let mut won_on = self.possible_keys();
        won_on.shrink_to_fit();
        // Nodes that have not answered yet may be asked once more (A8).
        for PossibleKey { node, horizon } in &mut won_on {
            horizon.is_sent_twice |= horizon.connection.is_some() && self.acquire.answer(*node).is_none();
        }
        self.won_on = Some(won_on);
        let outstanding = self.acquire.take_outstanding();
        self.acquire.forget_answers();
        if !outstanding.is_empty() {
            let collecting = self.late_grants.collect(outstanding, &self.context().runtime);
            self.collecting = Some(collecting);
        }
    }

    /// Returns this process's waiters for the lock, once it was won.
    pub(crate) fn observer(&self) -> Option<Arc<dyn ReleaseObserver>> {
        self.observer.clone()
    }

    /// Keeps the keys for this time from when the acquire was sent, also if the lock is released earlier (L4).
    pub(crate) fn keep_for(&mut self, least: Duration) {
        self.keep_until = self.keep_until.max(Some(self.acquire.started + least));
    }
}

/// A node that may have the key.
struct PossibleKey {
    node: usize,
    /// Until then, the acquire may still arrive.
    horizon: DeleteHorizon,
}

/// Returns how long after its budget a request may still act. `known` is the node's own bound.
fn late_by(known: Option<Duration>) -> Duration {
    known.unwrap_or_default().max(LATE_BY)
}

/// Returns how a node is to move its counter.
fn counting(nodes: &Nodes, settings: &LockSettings) -> Fencing {
    Fencing {
        seed: nodes.time(),
        retention: settings.retention,
    }
}

/// Returns when a key has expired by itself. A request that sets or extends it is executed at most a budget late (A9), and the key
/// then lives for a TTL.
fn expired_at(sent: Instant, budget: Duration, ttl: Duration) -> Instant {
    sent + budget + ttl
}
