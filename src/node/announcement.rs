//! Announcements: pub/sub messages about a lock, which say that it was released or that a process is waiting for it.
//!
//! They let waiters retry without polling, and let processes take turns. They may be lost or forged, so safety never depends on them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::owner::OwnerToken;

/// The pub/sub message that a lock's key was deleted.
///
/// It is only a hint: it shortens a wait, or lets another process go first for a moment. No client relies on receiving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseNotice {
    /// Who may take the lock next.
    pub kind: ReleaseKind,
    /// Which process released it, and which is next. `None` where processes do not take turns.
    pub turn: Option<Turn>,
}

/// A message to the subscribers of a lock that releases nothing. [`Operation::SendControlMessage`](super::Operation) sends it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlMessage {
    /// An operator asks the holder to stop its work (H5).
    Stop = 1,
    /// The holder acknowledges `Stop`, and will release the lock.
    Stopping = 2,
    /// The process that a release named as the next in turn has taken the permit (B10).
    Taken = 3,
}

impl ControlMessage {
    /// Encodes the message as the pub/sub notice of an abandoned attempt by the fictitious process 0, with the message's number as
    /// its count. A client that does not know control messages just retries once.
    pub(crate) fn notice(self) -> ReleaseNotice {
        let from = Sender {
            id: WaiterId(0),
            count: self as u32,
        };
        ReleaseNotice {
            kind: ReleaseKind::Abandoned,
            turn: Some(Turn { from, next: None }),
        }
    }
}

/// Who may take a released lock next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseKind {
    /// Any process may take it.
    Free,
    /// Another task of the same process takes it next. If it does not, any process may.
    HandedOver,
    /// An attempt failed or was cancelled, so the lock was held briefly or never. Or the lock stays for its minimum hold, and expires
    /// earlier than waiters expect. A waiter asks once more, after its current back-off.
    Abandoned,
}

/// Which process released a lock, and which is next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The process that released it.
    pub from: Sender,
    /// The process that is next when the turn of this one ends. `None` if no other is known to wait.
    pub next: Option<Successor>,
}

/// The pub/sub message that a process is waiting for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitNotice {
    /// The process.
    pub from: Sender,
    /// When it is this process's turn, other processes hold back for this long.
    pub slot: Duration,
}

/// The process that sent a pub/sub message, and its count of such messages for this lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The process.
    pub id: WaiterId,
    /// Increases with each pub/sub message about this lock by this process.
    pub count: u32,
}

/// The process whose turn is next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    /// The process.
    pub id: WaiterId,
    /// How long other processes hold back, so that this process can take the lock.
    pub slot: Duration,
}

/// Identifies a process among the waiters for one lock. It is random, and is not a proof of ownership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaiterId(pub u64);

/// The longest time for which other processes hold back for the process whose turn is next.
pub(crate) const LONGEST_SLOT: Duration = Duration::from_millis(500);

/// A pub/sub message about a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announcement {
    /// The lock with this owner token was released.
    Release(OwnerToken, ReleaseNotice),
    /// A process waits for the lock.
    Wait(WaitNotice),
    /// A new leader has stored its term.
    Term,
}

/// Receives one node's pub/sub messages about one key.
///
/// Handed to [`Node::listen`](crate::node::Node::listen).
#[derive(Clone)]
pub struct Listener {
    node: usize,
    sink: Arc<dyn ReleaseSink>,
}

/// Receives all nodes' pub/sub messages about one lock.
pub(crate) trait ReleaseSink: Send + Sync {
    fn set_subscribed(&self, node: usize, subscribed: bool);
    fn released(&self, node: usize, owner: OwnerToken, notice: ReleaseNotice);
    fn waits(&self, _: WaitNotice) {}
    fn term_began(&self) {}
}

impl Listener {
    pub(crate) fn new(node: usize, sink: Arc<dyn ReleaseSink>) -> Listener {
        Listener { node, sink }
    }

    /// Reports that the node delivers every pub/sub message from here on, until [`unsubscribed`](Self::unsubscribed). Call it again
    /// after each interruption.
    pub fn subscribed(&self) {
        self.sink.set_subscribed(self.node, true);
    }

    /// Reports that the subscription is interrupted, so pub/sub messages may be missed.
    pub fn unsubscribed(&self) {
        self.sink.set_subscribed(self.node, false);
    }

    /// Delivers a pub/sub message that the node has published.
    pub fn announced(&self, announcement: Announcement) {
        match announcement {
            Announcement::Release(owner, notice) => self.sink.released(self.node, owner, notice),
            Announcement::Wait(notice) => self.sink.waits(notice),
            Announcement::Term => self.sink.term_began(),
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

/// A subscription. Dropping it ends it.
pub type Listening = Box<dyn Send + Sync>;
