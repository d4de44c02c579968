//! Finds out who leads an election, and follows its changes (V3).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::inspection::{Inspection, LockStatus};
use super::inspector::Inspector;
use crate::node::{Fault, Holder, KeyState, KeyValue, OwnerToken, ReleaseNotice, ReleaseSink, listen_to_all};
use crate::options::{MAX_TTL, TERM_SUFFIX};
use crate::protocol::format::later_format;
use crate::protocol::quorum::quorum;
use crate::protocol::token::FencingToken;
use crate::sys::mutex;

/// Longest time between two reads: announcements may be lost, and renewals and outages are not announced.
const POLL: Duration = Duration::from_secs(1);
/// Shortest time between two reads: any client that may publish can forge announcements.
const PAUSE: Duration = Duration::from_millis(2);
/// Shortest time until a read at the leader's expiry: a node may report a wrong one.
const EXPIRY_PAUSE: Duration = Duration::from_millis(50);

/// The state of an [`Election`](crate::Election), as the nodes show it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionState {
    /// The nodes were not read yet, or too few can tell: they do not answer, may have forgotten the leader, or have a term of
    /// an [unknown format](Inspection::unknown_format).
    Unknown,
    /// No leader has stored its term. A new leader does so just after its campaign. A plain holder of the lock is no leader.
    Vacant,
    /// There is a leader.
    Led(Leader),
}

/// The leader of an [`Election`](crate::Election).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// Its client. `None` if its owner token names none.
    pub holder: Option<Holder>,
    /// Its [term](crate::Leadership::term).
    pub term: FencingToken,
    /// When its keys expire on a quorum of nodes, unless it renews them.
    pub until: std::time::Instant,
}

impl ElectionState {
    /// Returns the leader; `None` if there is none, or that is unknown.
    pub fn leader(&self) -> Option<&Leader> {
        match self {
            ElectionState::Led(leader) => Some(leader),
            ElectionState::Unknown | ElectionState::Vacant => None,
        }
    }

    /// Returns whether the two differ by more than a renewal.
    fn differs_from(&self, other: &ElectionState) -> bool {
        match self.leader().zip(other.leader()) {
            Some((one, other)) => one.term != other.term,
            None => self != other,
        }
    }
}

/// Reads one election.
pub(crate) struct Observer {
    pub(crate) inspector: Inspector,
    pub(crate) resource: Arc<str>,
    pub(crate) key: Arc<str>,
    /// The window of the restart guard; `None` if it is off.
    pub(crate) guard: Option<Duration>,
    /// The last leader that was seen. A new term may be on one node only, and the next read may end without that node.
    pub(crate) last: Mutex<Option<(OwnerToken, FencingToken)>>,
}

impl Observer {
    /// Follows the election in a task, until all receivers are dropped or the manager is closed.
    pub(crate) fn watch(mut self) -> watch::Receiver<ElectionState> {
        let (sender, receiver) = watch::channel(ElectionState::Unknown);
        let context = self.inspector.context.clone();
        let closed = context.closed.clone();
        context.runtime.spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = closed.cancelled() => {}
                () = self.follow_views(&sender) => {}
            }
            sender.send_replace(ElectionState::Unknown);
        });
        receiver
    }

    async fn follow_views(&mut self, sender: &watch::Sender<ElectionState>) {
        self.inspector.context.connected().await;
        loop {
            self.inspector.nodes = self.inspector.context.nodes();
            tokio::select! {
                biased;
                () = self.inspector.context.set.changed_since(&self.inspector.nodes) => {}
                () = self.follow(sender) => {}
            }
        }
    }

    async fn follow(&self, sender: &watch::Sender<ElectionState>) {
        let changes = Arc::new(Changes::default());
        let _listening = listen_to_all(&self.inspector.nodes, &self.key, changes.clone());
        let mut published: Option<Instant> = None;
        loop {
            let began = Instant::now();
            // Announcements that keep coming must not keep an old state alive.
            let read = match published.is_some_and(|at| at.elapsed() < 2 * POLL) {
                true => self.read_unless(&changes).await,
                false => Some(self.read().await),
            };
            // Discard a read that has met a later view.
            let is_current = self.inspector.context.set.version() == self.inspector.nodes.version();
            let Some(state) = read.filter(|_| is_current) else {
                sleep_until(began + PAUSE).await;
                continue;
            };
            let is_first = published.replace(Instant::now()).is_none();
            let expiry = state
                .leader()
                .map(|leader| Instant::from_std(leader.until).max(began + EXPIRY_PAUSE));
            sender.send_if_modified(|known| std::mem::replace(known, state).differs_from(known) || is_first);
            sleep_until(began + PAUSE).await;
            tokio::select! {
                () = changes.0.notified() => {}
                () = sleep_until(expiry.into_iter().fold(began + POLL, Instant::min)) => {}
            }
        }
    }

    /// Reads the state, waiting only for the nodes needed.
    pub(crate) async fn read(&self) -> ElectionState {
        self.read_unless(&Changes::default())
            .await
            .unwrap_or(ElectionState::Unknown)
    }

    /// Reads the state. Gives up (`None`) if a change is announced after a quorum has answered in vain: the other nodes may hang.
    async fn read_unless(&self, changes: &Changes) -> Option<ElectionState> {
        let (nodes, sent) = (self.inspector.nodes.members().len(), Instant::now());
        let read = |node| self.read_node(node).map(move |answer| (node, answer));
        let mut reads: FuturesUnordered<_> = (0..nodes).map(read).collect();
        let mut answers = vec![
            Err(Fault::Timeout {
                after: Duration::ZERO
            });
            nodes
        ];
        for answered in 0..nodes {
            let (node, answer) = tokio::select! {
                biased;
                read = reads.next() => read?,
                () = changes.0.notified(), if answered >= quorum(nodes) => return None,
            };
            answers[node] = answer;
            let lock = Inspection::new(self.resource.clone(), self.inspector.on_each_node(&answers, 0));
            match (lock.status, lock.owner()) {
                (LockStatus::Unknown, _) => {}
                (LockStatus::Held, Some(owner)) => return Some(self.held_by(owner, &lock, sent).await),
                (LockStatus::Held, None) => return Some(without_term(&lock)),
                _ => return Some(ElectionState::Vacant),
            }
        }
        Some(ElectionState::Unknown)
    }

    /// Reads one node. A missing key is a fault if the node may have forgotten it.
    async fn read_node(&self, node: usize) -> Result<Vec<KeyState>, Fault> {
        let states = self.inspector.read(node, Arc::from([self.key.clone()])).await?;
        if states[0].value != KeyValue::Free {
            return Ok(states);
        }
        self.inspector.check_incarnation(node, self.key.clone()).await?;
        self.inspector.nodes[node]
            .left_out(self.guard)
            .map_or(Ok(states), Err)
    }

    /// Returns the state of an election whose lock is held.
    async fn held_by(&self, owner: OwnerToken, lock: &Inspection, sent: Instant) -> ElectionState {
        let keys = || {
            lock.states()
                .filter(|state| state.value == KeyValue::Owner(owner))
        };
        let last = mutex::lock(&self.last).filter(|(leader, _)| *leader == owner);
        let term = match (keys().find_map(|state| state.term), without_term(lock), last) {
            (Some(term), ..) | (None, ElectionState::Vacant, Some((_, term))) => term,
            (None, state, _) => return state,
        };
        if keys().filter_map(|state| state.term).any(|other| other != term) {
            return ElectionState::Unknown;
        }
        *mutex::lock(&self.last) = Some((owner, term));
        // The read has ended with the first quorum of these keys, so the earliest expiry decides.
        let remaining = keys()
            .filter_map(|state| state.remaining)
            .fold(MAX_TTL, Duration::min);
        ElectionState::Led(Leader {
            holder: self.inspector.clients.find(owner).await,
            term,
            until: (sent + remaining).into_std(),
        })
    }
}

/// Returns the state of an election whose lock is held, and has no term that this version can read.
fn without_term(lock: &Inspection) -> ElectionState {
    let mut unknown = lock.states().flat_map(|state| &state.unknown_format);
    let is_later =
        |state: &KeyState| matches!(&state.value, KeyValue::Other(text) if later_format(text).is_some());
    match unknown.any(|key| key.ends_with(TERM_SUFFIX)) || lock.states().any(is_later) {
        true => ElectionState::Unknown,
        false => ElectionState::Vacant,
    }
}

/// Wakes the observer when the leader may have changed.
#[derive(Default)]
struct Changes(Notify);

impl ReleaseSink for Changes {
    fn set_subscribed(&self, _: usize, _: bool) {
        self.0.notify_one();
    }

    fn released(&self, _: usize, _: OwnerToken, _: ReleaseNotice) {
        self.0.notify_one();
    }

    fn term_began(&self) {
        self.0.notify_one();
    }
}
