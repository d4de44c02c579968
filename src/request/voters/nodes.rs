//! An immutable snapshot of a client's nodes under one view.
//!
//! A round of requests keeps its snapshot, so a change of the node set never mixes votes from two views (N2).

use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;

use super::voter::Voter;
use crate::node::{EventSink, Listener, Listening};
use crate::protocol::fencing;
use crate::protocol::quorum::Lists;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::token::FencingToken;
use crate::sys::mutex::lock;

/// For how long acquires extrapolate the nodes' time, instead of reading every node's clock again. A jump of the clocks is noticed from
/// replies, which takes about as long.
const TIME_REUSE: Duration = Duration::from_millis(1);

/// The nodes of one view, in the order of [`Lists`]. A node's index is valid only within this view.
#[derive(Clone)]
pub(crate) struct Nodes(Arc<Inner>);

struct Inner {
    view: Arc<AgreedView>,
    lists: Lists,
    nodes: Vec<Arc<dyn Voter>>,
    seats: Vec<Seat>,
    began: Instant,
    /// The latest result of `time`, and when it was computed.
    recent_time: Mutex<Option<(Instant, FencingToken)>>,
}

/// What a view knows of one node.
#[derive(Default)]
struct Seat {
    /// The incarnation that the server must have for this node to vote, so that a node which has lost its data is excluded.
    /// `None` if any incarnation is accepted.
    pinned: Option<IncarnationId>,
    /// How far the node's clock had jumped forward when `observe_clock` last looked, in microseconds.
    advanced: AtomicU64,
    /// Until when the node counts as unresponsive, in microseconds since `began`; zero if it does not.
    unresponsive: AtomicU64,
}

impl Nodes {
    /// Returns the snapshot for a client's configured list, before any change of the node set.
    pub(crate) fn initial(nodes: Vec<Arc<dyn Voter>>) -> Nodes {
        Nodes(Arc::new(Inner {
            view: Arc::new(AgreedView::initial(nodes.iter().map(|node| node.name().clone()))),
            lists: Lists::single(nodes.len()),
            seats: nodes.iter().map(|_| Seat::default()).collect(),
            nodes,
            began: Instant::now(),
            recent_time: Mutex::default(),
        }))
    }

    pub(super) fn of(view: Arc<AgreedView>, node_at: impl Fn(&Arc<str>) -> Arc<dyn Voter>) -> Nodes {
        let (members, lists) = view.voters();
        let seat = |pinned| Seat {
            pinned,
            ..Seat::default()
        };
        Nodes(Arc::new(Inner {
            view,
            lists,
            nodes: members.iter().map(|member| node_at(&member.address)).collect(),
            seats: members.iter().map(|member| seat(member.incarnation)).collect(),
            began: Instant::now(),
            recent_time: Mutex::default(),
        }))
    }

    /// Removes duplicates. The locks of a multi-lock may be in different partitions of a cluster, each with its own nodes (G7).
    pub(crate) fn distinct(all: impl Iterator<Item = Nodes>) -> Vec<Nodes> {
        let mut sets: Vec<Nodes> = Vec::new();
        for nodes in all {
            if !sets.iter().any(|known| Arc::ptr_eq(&known.0, &nodes.0)) {
                sets.push(nodes);
            }
        }
        sets
    }

    pub(crate) fn view(&self) -> &Arc<AgreedView> {
        &self.0.view
    }

    pub(crate) fn version(&self) -> u64 {
        self.0.view.version()
    }

    pub(crate) fn lists(&self) -> Lists {
        self.0.lists
    }

    /// Returns the nodes, except those that a change of the node set is still adding. Every holder has a quorum among these, so
    /// waiters and observers can ignore the others.
    pub(crate) fn members(&self) -> &[Arc<dyn Voter>] {
        &self[self.lists().members()]
    }

    /// Returns the median of the nodes' clocks, in microseconds since 1970 (F4).
    pub(crate) fn time(&self) -> FencingToken {
        let own = crate::sys::host::wall_time()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let clocks = self.iter().filter_map(|node| node.clock()).collect();
        fencing::seed(clocks, self.len(), micros(own))
    }

    /// Returns [`time`](Self::time) as of `now`, which the caller has just read. Under load, that is much cheaper.
    pub(crate) fn time_at(&self, now: Instant) -> FencingToken {
        let recent = *lock(&self.0.recent_time);
        if let Some((read_at, time)) = recent
            && read_at < now
            && let age = now - read_at
            && age < TIME_REUSE
        {
            return FencingToken::new(time.get() + micros(age)).unwrap_or(time);
        }
        let time = self.time();
        // The clocks were read before this instant, so the extrapolation is never ahead of them.
        *lock(&self.0.recent_time) = Some((Instant::now(), time));
        time
    }

    /// Returns the index of a node; `None` if it is not in this view.
    pub(crate) fn number_of(&self, node: &Arc<dyn Voter>) -> Option<usize> {
        self.iter().position(|ours| Arc::ptr_eq(ours, node))
    }

    /// Returns whether the node may not vote, because it has lost its data since it was admitted to this view (N10).
    pub(crate) fn excludes(&self, number: usize) -> bool {
        let Some(pinned) = self.0.seats[number].pinned else {
            return false;
        };
        self[number]
            .incarnation()
            .is_some_and(|incarnation| incarnation != pinned)
    }

    /// Returns whether a node's replies have shown a forward jump of its clock since the previous call.
    pub(crate) fn observe_clock(&self, number: usize) -> bool {
        let advanced = micros(self[number].baseline().clock_advanced);
        let known = &self.0.seats[number].advanced;
        known.load(Relaxed) < advanced && known.fetch_max(advanced, Relaxed) < advanced
    }

    pub(crate) fn mark_responsive(&self, number: usize) {
        self.0.seats[number].unresponsive.store(0, Relaxed);
    }

    pub(crate) fn mark_unresponsive(&self, number: usize, until: Instant) {
        self.0.seats[number]
            .unresponsive
            .store(micros(until - self.0.began), Relaxed);
    }

    pub(crate) fn is_unresponsive(&self, number: usize) -> bool {
        micros(self.0.began.elapsed()) < self.0.seats[number].unresponsive.load(Relaxed)
    }
}

impl Deref for Nodes {
    type Target = [Arc<dyn Voter>];

    fn deref(&self) -> &Self::Target {
        &self.0.nodes
    }
}

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.nodes.fmt(f)
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Subscribes to one lock's pub/sub messages on all members that support that. Called within the client's runtime.
pub(crate) fn listen_to_all(nodes: &Nodes, key: &Arc<str>, sink: Arc<dyn EventSink>) -> Vec<Listening> {
    let listen =
        |(number, node): (usize, &Arc<dyn Voter>)| node.listen(key, Listener::new(number, sink.clone()));
    let mut subscriptions = Vec::with_capacity(nodes.members().len());
    subscriptions.extend(nodes.members().iter().enumerate().filter_map(listen));
    subscriptions
}
