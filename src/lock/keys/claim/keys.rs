//! The keys of one owner token on all nodes, and the requests that extend or repair them (E1, E4).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock::context::Context;
use crate::lock::keys::cleanup::Cleanup;
use crate::lock::round::{Round, ask};
use crate::node::keys::{KeyRow, NodeId, PerNode};
use crate::node::{Action, Fencing, Nodes, Outstanding, OwnerToken, Request};
use crate::options::LockSettings;
use crate::protocol::group::Share;
use crate::protocol::token::FencingToken;

/// A release waits at least this long for a node (or for the TTL, if that is shorter), even if the request timeout is shorter.
/// A late confirmation is more useful to the caller than an uncertain outcome.
const MIN_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A lock's key on each node, under one owner token.
///
/// Dropping this deletes nothing: that is the job of the `Claim` or `PendingClaim` that wraps it. An attach uses bare `Keys`
/// until a quorum has confirmed the detached lease, so that a failed attach leaves the lock held.
#[derive(Clone)]
pub(crate) struct Keys {
    /// The nodes that requests go to. A claim replaces them when the node set changes.
    pub(super) nodes: Nodes,
    pub(super) context: Context,
    pub(super) cleanup: Cleanup,
    pub(super) row: Arc<KeyRow>,
    /// For a reader, a semaphore permit or a waiting writer: the owner's entry in the group (B1).
    pub(super) share: Option<Share>,
    /// Whether a reader may acquire the lock despite a writer's reservation (B7).
    overtakes: bool,
    counts_in_table: bool,
    /// The lease's fencing token. A repair raises the node's counter to this token.
    token: Option<FencingToken>,
    pub(super) ttl: Duration,
    pub(crate) release_timeout: Duration,
    /// The time just before the first request was sent. The minimum hold counts from here.
    pub(super) started: Instant,
}

impl Keys {
    /// Returns the keys on the current nodes. Sends nothing.
    pub(crate) fn new(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        settings: &LockSettings,
        started: Instant,
    ) -> Keys {
        let (nodes, row) = (context.nodes(), cleanup.table().open(key, owner, started));
        // The keys of a detached lease exist without any request of this client.
        row.lock()
            .may_last_until(started + acquire_timeout(&nodes, settings) + settings.ttl);
        Keys {
            context: context.clone(),
            cleanup: cleanup.clone(),
            row,
            share: settings.kind.share(owner.permit()),
            overtakes: settings.overtakes,
            counts_in_table: settings.counts_in_table,
            token: None,
            ttl: settings.ttl,
            release_timeout: settings.node_budget.max(settings.ttl.min(MIN_RELEASE_TIMEOUT)),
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
        self.row.key()
    }

    pub(crate) fn row(&self) -> &Arc<KeyRow> {
        &self.row
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        self.row.owner()
    }

    pub(crate) fn set_fencing_token(&mut self, token: Option<FencingToken>) {
        self.token = token;
    }

    /// Returns the owner's request for this action.
    pub(super) fn request(&self, action: Action) -> Request {
        Request {
            share: self.share,
            is_from_owner: true,
            counts_in_table: self.counts_in_table,
            // A reader that already holds the lock may repair its entry despite a writer's reservation.
            overtakes: self.overtakes || matches!(action, Action::Heal { .. }),
            ..Request::new(self.key().clone(), self.owner(), action)
        }
    }

    /// Returns a round for the key that has not sent anything yet.
    pub(super) fn round(&self, request: Request, timeout: Duration) -> Round {
        let row = Some(self.row.clone());
        Round::new(&self.nodes, request, row, timeout, &self.context)
    }

    /// Sends the extension that attaches a detached lease.
    ///
    /// The lease may have been released, and a promoted replica may have missed that release. The request carries the guard
    /// window: a newly promoted server confirms no attach for that long, by when a stale key has expired (G6).
    pub(crate) fn extend_detached(&mut self, settings: &LockSettings) -> Round {
        let round = self.extend(settings, settings.node_budget, settings.guard);
        // The lease's minimum hold counts from this request, so the keys must use the same origin.
        self.started = round.started;
        round
    }

    /// Sends an extension to all nodes (E1).
    pub(super) fn extend(
        &self,
        settings: &LockSettings,
        timeout: Duration,
        guard_of_handle: Option<Duration>,
    ) -> Round {
        let action = Action::Extend {
            ttl: settings.ttl,
            guarded: settings.guard.is_some(),
        };
        let request = Request {
            guard_of_handle,
            ..self.request(action)
        };
        let mut round = self.round(request, timeout);
        round.send_to(0..self.nodes.len());
        round
    }

    /// Repairs the key on one node. Call this only right after a quorum has confirmed an extension, or it could revive a lost
    /// lease (E4).
    pub(crate) fn repair(&self, node: usize, settings: &LockSettings) -> Outstanding {
        let action = Action::Heal {
            ttl: settings.ttl,
            fencing: self
                .token
                .map(|token| (self.fencing(settings, Instant::now()), token)),
        };
        self.send(node..node + 1, self.request(action), settings.node_budget)
    }

    /// Sends a request for the key to some nodes.
    pub(crate) fn send(&self, numbers: Range<usize>, request: Request, timeout: Duration) -> Outstanding {
        let row = Some(self.row.clone());
        ask(&self.nodes, numbers, request, row, timeout, &self.context)
    }

    /// Assumes that every node may have the key.
    pub(super) fn assume_set(&self) {
        let mut row = self.row.lock();
        row.retain(|known| self.nodes.iter().any(|node| NodeId::of(node) == known));
        for node in self.nodes.iter() {
            row.on(NodeId::of(node)).assume_set();
        }
    }

    /// Returns the numbers of the nodes that have the key, or may still set it.
    pub(super) fn to_delete(&self) -> PerNode<usize> {
        let mut row = self.row.lock();
        (0..self.nodes.len())
            .filter(|number| row.on(NodeId::of(&self.nodes[*number])).needs_deletion())
            .collect()
    }

    /// Returns the nodes that have granted the lock after a quorum had (A4), and how far their clocks had jumped before the acquire.
    pub(crate) fn late_grants(&self, nodes: &Nodes) -> Vec<(usize, Duration)> {
        let mut row = self.row.lock();
        let late_grant = |(number, node)| Some((number, row.on(NodeId::of(node)).late_grant()?));
        nodes.iter().enumerate().filter_map(late_grant).collect()
    }

    /// Returns the parameters with which a node updates its fencing counter.
    pub(super) fn fencing(&self, settings: &LockSettings, now: Instant) -> Fencing {
        Fencing {
            seed: self.nodes.time_at(now),
            retention: settings.retention,
        }
    }
}

/// Returns the timeout of an acquire. Nodes that are joining the node set are asked after the members, which takes a second round
/// trip (N9).
pub(super) fn acquire_timeout(nodes: &Nodes, settings: &LockSettings) -> Duration {
    let round_trips = if nodes.members().len() < nodes.len() { 2 } else { 1 };
    (round_trips * settings.node_budget).min(settings.ttl)
}
