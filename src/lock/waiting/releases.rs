//! The announcements of all nodes about one lock (W2).

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::node::{
    ControlMessage, Listening, Nodes, OwnerToken, ReleaseKind, ReleaseNotice, ReleaseSink, WaitNotice,
    listen_to_all,
};
use crate::protocol::quorum::quorum;
use crate::sys::mutex::lock;

use super::fairness::Fairness;
use super::offers::Offers;

/// Most releases that are remembered as acted upon.
const REMEMBERED: usize = 8;

/// Listens to all nodes for releases of one lock, until it is dropped.
pub(crate) struct ReleaseWatch {
    /// The version of the view whose members are watched.
    pub(super) version: u64,
    received: Arc<Received>,
    _listening: Vec<Listening>,
}

struct Received {
    nodes: Mutex<State>,
    changed: Notify,
    fairness: Arc<Mutex<Fairness>>,
    offers: Option<Arc<Mutex<Offers>>>,
}

struct State {
    nodes: Vec<NodeState>,
    /// Late announcements of these releases are ignored, unless the node was seen to hold the token since.
    acted_upon: Vec<(OwnerToken, ReleaseKind)>,
}

#[derive(Clone, Copy, Default)]
struct NodeState {
    is_subscribed: bool,
    /// Counts how often listening to the node began.
    beginnings: u32,
    released: Option<(OwnerToken, ReleaseKind)>,
}

/// The subscriptions to all nodes: a number for each, `None` without one. A number that differs shows an interruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscriptions(Vec<Option<u32>>);

impl Subscriptions {
    pub(crate) fn none(nodes: usize) -> Subscriptions {
        Subscriptions(vec![None; nodes])
    }

    /// Returns whether a node is subscribed to, without interruption since `earlier`.
    pub(crate) fn unbroken_since(&self, earlier: &Subscriptions, node: usize) -> bool {
        self.0[node].is_some() && self.0[node] == earlier.0[node]
    }

    pub(crate) fn include(&self, node: usize) -> bool {
        self.0[node].is_some()
    }

    pub(crate) fn include_quorum(&self) -> bool {
        self.0.iter().flatten().count() >= quorum(self.0.len())
    }
}

/// The last search for a permit, which has found none. All waiters of a queue go by it.
#[derive(Clone, Debug)]
pub(super) struct Searched {
    /// The view and the subscriptions at its start.
    pub(super) version: u64,
    pub(super) subscriptions: Option<Subscriptions>,
    /// `false` if too few nodes have answered.
    pub(super) is_complete: bool,
    /// When to search again if releases may go unheard, and in any case.
    pub(super) poll: Instant,
    pub(super) latest: Instant,
}

impl Searched {
    /// Returns when to search again. `uses_all`: all permits are held here.
    pub(super) fn again(&self, uses_all: bool, current: Option<&Subscriptions>, now: Instant) -> Instant {
        let is_unbroken = |current: &Subscriptions, earlier: &Subscriptions| {
            let nodes = current.0.len();
            (0..nodes)
                .filter(|node| current.unbroken_since(earlier, *node))
                .count()
                >= quorum(nodes)
        };
        match (
            current.filter(|current| current.include_quorum()),
            &self.subscriptions,
        ) {
            _ if uses_all || !self.is_complete => self.latest,
            (None, _) => self.poll.min(self.latest),
            (Some(current), Some(earlier)) if is_unbroken(current, earlier) => self.latest,
            // A release from before the subscriptions would be missed.
            (Some(_), _) => now,
        }
    }
}

impl ReleaseWatch {
    /// Starts to listen to all nodes that can announce. Announcements about turns go to `fairness`, and released permits to `offers`.
    pub(crate) fn of(
        key: &Arc<str>,
        nodes: &Nodes,
        runtime: &Handle,
        fairness: &Arc<Mutex<Fairness>>,
        offers: Option<Arc<Mutex<Offers>>>,
    ) -> ReleaseWatch {
        let received = Arc::new(Received {
            nodes: Mutex::new(State {
                nodes: vec![NodeState::default(); nodes.members().len()],
                acted_upon: Vec::new(),
            }),
            changed: Notify::new(),
            fairness: fairness.clone(),
            offers,
        });
        let _entered = runtime.enter();
        ReleaseWatch {
            version: nodes.version(),
            _listening: listen_to_all(nodes, key, received.clone()),
            received,
        }
    }

    pub(crate) fn subscriptions(&self) -> Subscriptions {
        let state = self.received.state();
        let subscription = |node: &NodeState| node.is_subscribed.then_some(node.beginnings);
        Subscriptions(state.nodes.iter().map(subscription).collect())
    }

    /// Waits until a node announces a release, or listening to a node begins or ends. Cancel safe.
    pub(crate) async fn changed(&self) {
        self.received.changed.notified().await;
    }

    /// Forgets the announcements so far. The caller is about to ask the nodes, whose answers will include them.
    pub(crate) fn forget(&self) {
        self.received.state().forget();
    }

    /// Returns whether any node has announced this release since the last `forget`.
    pub(crate) fn is_released(&self, owner: OwnerToken) -> bool {
        let is_it = |node: &NodeState| node.released.is_some_and(|(released, _)| released == owner);
        self.received.state().nodes.iter().any(is_it)
    }

    /// Returns how the lock was released, if a quorum of nodes is free. One node must have announced a release; for the others,
    /// `is_free` is enough. A release counts once, and again from a node that still `holds` its token.
    pub(crate) fn release(
        &self,
        is_free: impl Fn(usize) -> bool,
        holds: impl Fn(usize, OwnerToken) -> bool,
    ) -> Option<ReleaseKind> {
        let mut state = self.received.state();
        // By its kind, too: a reader may be the last one on some nodes only (B8).
        let new = |node: usize| {
            state.nodes[node]
                .released
                .filter(|release| !state.acted_upon.contains(release) || holds(node, release.0))
        };
        let nodes = 0..state.nodes.len();
        let free = nodes
            .clone()
            .filter(|node| new(*node).is_some() || is_free(*node))
            .count();
        let releases: Vec<(OwnerToken, ReleaseKind)> = nodes.filter_map(new).collect();
        if releases.is_empty() || free < quorum(state.nodes.len()) {
            return None;
        }
        state.forget();
        for release in &releases {
            if !state.acted_upon.contains(release) {
                state.acted_upon.push(*release);
            }
        }
        let excess = state.acted_upon.len().saturating_sub(REMEMBERED);
        state.acted_upon.drain(..excess);
        let is = |kind: ReleaseKind| releases.iter().any(|(_, announced)| *announced == kind);
        let most = [ReleaseKind::Free, ReleaseKind::Abandoned, ReleaseKind::HandedOver];
        most.into_iter().find(|kind| is(*kind))
    }
}

impl State {
    fn forget(&mut self) {
        for node in &mut self.nodes {
            node.released = None;
        }
    }
}

impl Received {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.nodes)
    }
}

impl ReleaseSink for Received {
    fn set_subscribed(&self, node: usize, subscribed: bool) {
        {
            let node = &mut self.state().nodes[node];
            node.is_subscribed = subscribed;
            node.beginnings = node.beginnings.wrapping_add(u32::from(subscribed));
        }
        self.changed.notify_one();
    }

    fn released(&self, node: usize, owner: OwnerToken, notice: ReleaseNotice) {
        if let Some(offers) = &self.offers {
            let (now, nodes) = (Instant::now(), self.state().nodes.len());
            if notice == ControlMessage::Taken.notice() {
                return lock(offers).taken(owner);
            }
            if notice == ControlMessage::Stop.notice() || notice == ControlMessage::Stopping.notice() {
                return;
            }
            let terms = lock(&self.fairness).heard_permit(notice, now);
            if let Some(terms) = terms {
                lock(offers).heard((owner, notice.kind), terms, quorum(nodes), now);
                self.changed.notify_one();
            }
            return;
        }
        let is_anothers_latest = lock(&self.fairness).heard_release(notice, Instant::now());
        // If this process hands the lock over, its next waiter is notified directly. A stale hand-over must delay no waiter.
        if is_anothers_latest || notice.kind != ReleaseKind::HandedOver {
            self.state().nodes[node].released = Some((owner, notice.kind));
            self.changed.notify_one();
        }
    }

    fn waits(&self, notice: WaitNotice) {
        lock(&self.fairness).heard_waits(notice);
    }
}
