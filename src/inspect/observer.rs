//! Finds out who leads an election, and follows its changes (V3).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::inspection::{Inspection, LockStatus};
use super::inspector::Inspector;
use crate::node::{Fault, Holder, KeyState, KeyValue, OwnerToken, ReleaseNotice, ReleaseSink, listen_to_all};
use crate::options::MAX_TTL;
use crate::protocol::token::FencingToken;

/// Longest time between two reads: announcements may be lost, and renewals and outages are not announced.
const POLL: Duration = Duration::from_secs(1);
/// Shortest time between two reads: any client that may publish can forge announcements.
const PAUSE: Duration = Duration::from_millis(2);

/// The state of an [`Election`](crate::Election), as the nodes show it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionState {
    /// The nodes were not read yet, or too few can tell: they do not answer, or may have forgotten the leader.
    Unknown,
    /// There is no leader. A client that holds the lock without a campaign is none.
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
}

impl Observer {
    /// Follows the election in a task, until all receivers are dropped or the manager is closed.
    pub(crate) fn watch(self) -> watch::Receiver<ElectionState> {
        let (sender, receiver) = watch::channel(ElectionState::Unknown);
        let context = self.inspector.context.clone();
        context.runtime.spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = context.closed.cancelled() => {}
                () = self.follow(&sender) => {}
            }
            sender.send_replace(ElectionState::Unknown);
        });
        receiver
    }

    async fn follow(&self, sender: &watch::Sender<ElectionState>) {
        let changes = Arc::new(Changes::default());
        let _listening = listen_to_all(&self.inspector.nodes, &self.key, changes.clone());
        let mut is_first = true;
        loop {
            let began = Instant::now();
            let state = self.read().await;
            let expiry = state.leader().map(|leader| Instant::from_std(leader.until));
            sender.send_if_modified(|known| std::mem::replace(known, state).differs_from(known) || is_first);
            is_first = false;
            sleep_until(began + PAUSE).await;
            tokio::select! {
                () = changes.0.notified() => {}
                () = sleep_until(expiry.into_iter().fold(began + POLL, Instant::min)) => {}
            }
        }
    }

    /// Reads the state. Waits for no more nodes than it takes to tell.
    pub(crate) async fn read(&self) -> ElectionState {
        let (nodes, sent) = (self.inspector.nodes.len(), Instant::now());
        let read = |node| self.read_node(node).map(move |answer| (node, answer));
        let mut reads: FuturesUnordered<_> = (0..nodes).map(read).collect();
        let mut answers = vec![
            Err(Fault::Timeout {
                after: Duration::ZERO
            });
            nodes
        ];
        while let Some((node, answer)) = reads.next().await {
            answers[node] = answer;
            let lock = Inspection::new(self.resource.clone(), self.inspector.on_each_node(&answers, 0));
            match lock.status {
                LockStatus::Unknown => {}
                LockStatus::Free | LockStatus::Partial => return ElectionState::Vacant,
                LockStatus::Held => {
                    return self
                        .leader(&lock, sent)
                        .await
                        .map_or(ElectionState::Vacant, ElectionState::Led);
                }
            }
        }
        ElectionState::Unknown
    }

    /// Reads one node. A missing key is a fault if the node may have forgotten it.
    async fn read_node(&self, node: usize) -> Result<Vec<KeyState>, Fault> {
        let states = self.inspector.read(node, Arc::from([self.key.clone()])).await?;
        match self.inspector.nodes[node].left_out(self.guard) {
            Some(fault @ Fault::Restarted { .. }) if states[0].value == KeyValue::Free => Err(fault),
            _ => Ok(states),
        }
    }

    /// Returns the holder of a lock as a leader; `None` if it has proclaimed no term.
    async fn leader(&self, lock: &Inspection, sent: Instant) -> Option<Leader> {
        let owner = lock.owner()?;
        let keys = || {
            lock.states()
                .filter(|state| state.value == KeyValue::Owner(owner))
        };
        let term = keys().find_map(|state| state.term)?;
        // The read has ended with the first quorum of these keys, so the earliest expiry decides.
        let remaining = keys()
            .filter_map(|state| state.remaining)
            .fold(MAX_TTL, Duration::min);
        Some(Leader {
            holder: self.inspector.clients.find(owner).await,
            term,
            until: (sent + remaining).into_std(),
        })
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
