//! Makes the requests of one owner token for one lock's key.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::OwnerToken;
use crate::options::LockSettings;
use crate::protocol::group::Share;
use crate::protocol::token::FencingToken;
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;
use crate::request::key::{KeyMachine, NodeId, PerNode, TrackedKey};
use crate::request::operation::{Counting, Operation, Request};
use crate::request::outstanding::Outstanding;
use crate::request::round::{Round, ask};
use crate::request::voters::nodes::Nodes;

/// A release waits at least this long for a node (or for the lease TTL, if that is shorter), even if the
/// request timeout is shorter. A late confirmation is more useful to the caller than an uncertain outcome.
const MIN_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Dropping a requester deletes nothing: that is the job of the `Claim` or `PendingClaim` that wraps it. An attach uses a bare requester
/// until a quorum has confirmed the detached lease, so that a failed attach leaves the lock held.
#[derive(Clone)]
pub(crate) struct Requester {
    /// The nodes that requests go to. A claim replaces them when the node set changes.
    pub(super) nodes: Nodes,
    pub(super) context: Context,
    pub(super) cleanup: Cleanup,
    pub(super) tracked: Arc<TrackedKey>,
    /// For a reader, a semaphore permit or a waiting writer: the owner's entry in the group (B1).
    pub(super) share: Option<Share>,
    pub(super) counts_in_table: bool,
    /// The lease's fencing token. A repair raises the node's counter to this token.
    token: Option<FencingToken>,
    /// The longest key TTL that the requests may have carried.
    pub(super) key_ttl: Duration,
    pub(crate) release_timeout: Duration,
    /// The time just before the first request was sent. The minimum hold counts from here.
    pub(super) started: Instant,
}

impl Requester {
    /// Returns a requester for the current nodes. Sends nothing.
    pub(crate) fn new(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        settings: &LockSettings,
        started: Instant,
    ) -> Requester {
        let (nodes, tracked) = (context.nodes(), cleanup.tracker().open(key, owner, started));
        // The keys of a detached lease exist without any request of this client.
        tracked
            .lock()
            .may_last_until(started + acquire_timeout(&nodes, settings) + settings.key_ttl);
        Requester {
            context: context.clone(),
            cleanup: cleanup.clone(),
            tracked,
            share: settings.kind.share(owner.permit()),
            counts_in_table: settings.counts_in_table,
            token: None,
            key_ttl: settings.key_ttl,
            release_timeout: settings
                .request_timeout
                .max(settings.lease_ttl.min(MIN_RELEASE_TIMEOUT)),
            started,
            nodes,
        }
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    pub(crate) fn key(&self) -> &Arc<str> {
        self.tracked.key()
    }

    pub(crate) fn tracked(&self) -> &Arc<TrackedKey> {
        &self.tracked
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        self.tracked.owner()
    }

    pub(crate) fn set_fencing_token(&mut self, token: Option<FencingToken>) {
        self.token = token;
    }

    pub(super) fn request(&self, operation: Operation) -> Request {
        Request::new(self.key().clone(), operation)
    }

    /// Returns a round for the key that has not sent anything yet.
    pub(super) fn round(&self, request: Request, timeout: Duration) -> Round {
        let tracked = Some(self.tracked.clone());
        Round::new(&self.nodes, request, tracked, timeout, &self.context)
    }

    /// Sends the extension that attaches a detached lease.
    ///
    /// The lease may have been released, and a promoted replica may have missed that release. So the request carries the guard
    /// window: a newly promoted server confirms no attach for that long, by when a stale key has expired (G6).
    pub(crate) fn extend_detached(&mut self, settings: &LockSettings) -> Round {
        let round = self.extend(settings, settings.request_timeout, settings.guard);
        // The lease's minimum hold counts from this request, so the keys must use the same origin.
        self.started = round.started;
        round
    }

    /// Sends an extension to all nodes (E1).
    pub(super) fn extend(
        &self,
        settings: &LockSettings,
        timeout: Duration,
        attach_guard: Option<Duration>,
    ) -> Round {
        let extend = Operation::Extend {
            owner: self.owner(),
            key_ttl: settings.key_ttl_at(self.started.elapsed()),
            lease_ttl: settings.lease_ttl,
            is_guarded: settings.guard.is_some(),
            attach_guard,
            is_long_retry: timeout > settings.request_timeout,
        };
        let mut round = self.round(self.request(extend), timeout);
        round.send_to(0..self.nodes.len());
        round
    }

    /// Repairs the key on one node. Call this only while the lease is valid, or it could revive a lost lease (E4).
    pub(crate) fn repair(&self, node: usize, settings: &LockSettings) -> Outstanding {
        let repair = Operation::Repair {
            owner: self.owner(),
            key_ttl: settings.key_ttl_at(self.started.elapsed()),
            share: self.share,
            counting: self
                .token
                .map(|token| (self.counting(settings, Instant::now()), token)),
        };
        self.send(node..node + 1, repair, settings.request_timeout)
    }

    /// Sends a request for the key to some nodes.
    pub(crate) fn send(&self, numbers: Range<usize>, operation: Operation, timeout: Duration) -> Outstanding {
        ask(
            &self.nodes,
            numbers,
            self.request(operation),
            Some(self.tracked.clone()),
            timeout,
        )
    }

    /// Assumes that every node may have the key.
    pub(super) fn assume_set(&self) {
        let mut tracked = self.tracked.lock();
        tracked.retain(|known| self.nodes.iter().any(|node| NodeId::of(node) == known));
        for node in self.nodes.iter() {
            tracked.on(NodeId::of(node)).assume_set();
        }
    }

    /// Assumes that another client has just renewed the keys.
    pub(crate) fn assume_renewed(&self) {
        self.tracked.lock().may_last_until(Instant::now() + self.key_ttl);
    }

    /// Returns a requester for the same keys through another client, which learns what this client knows of them (L13).
    pub(super) fn for_second_client(
        &self,
        context: &Context,
        cleanup: &Cleanup,
        settings: &LockSettings,
    ) -> Requester {
        let (key, owner) = (self.key().clone(), self.owner());
        let second = Requester {
            token: self.token,
            started: self.started,
            ..Requester::new(context, cleanup, key, owner, settings, Instant::now())
        };
        for node in self.nodes.iter() {
            let key = self.tracked.update(NodeId::of(node), KeyMachine::hand_over);
            if let Some(same) = second.nodes.iter().find(|other| other.name() == node.name()) {
                second.tracked.update(NodeId::of(same), |own| *own = key);
            }
        }
        let may_be_broken = self.tracked.lock().may_be_broken;
        second.tracked.lock().may_be_broken = may_be_broken;
        second.assume_set();
        second
    }

    /// Returns the numbers of the nodes that have the key, or may still set it.
    pub(super) fn to_delete(&self) -> PerNode<usize> {
        let mut tracked = self.tracked.lock();
        (0..self.nodes.len())
            .filter(|number| tracked.on(NodeId::of(&self.nodes[*number])).needs_deletion())
            .collect()
    }

    /// Returns the nodes that have granted the lock after a quorum had (A4), and how far their clocks had jumped before the acquire.
    pub(crate) fn late_grants(&self, nodes: &Nodes) -> Vec<(usize, Duration)> {
        let mut tracked = self.tracked.lock();
        let late_grant = |(number, node)| Some((number, tracked.on(NodeId::of(node)).late_grant()?));
        nodes.iter().enumerate().filter_map(late_grant).collect()
    }

    pub(super) fn counting(&self, settings: &LockSettings, now: Instant) -> Counting {
        Counting {
            proposed_time: self.nodes.time_at(now),
            retention: settings.retention,
            in_table: self.counts_in_table,
        }
    }
}

/// Returns the timeout of an acquire. Nodes that are joining the node set are asked after the members, which takes a second round
/// trip (N9).
pub(super) fn acquire_timeout(nodes: &Nodes, settings: &LockSettings) -> Duration {
    let round_trips = if nodes.members().len() < nodes.len() { 2 } else { 1 };
    (round_trips * settings.request_timeout).min(settings.lease_ttl)
}
