//! Announcements: pub/sub messages about a lock, which say that it was released or that a process is waiting for it.
//!
//! They serve observers, and waiters that do not use the nodes' queue (W8). They may be lost or forged, so safety never depends on them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::owner::OwnerToken;
use super::queue::WakeUp;

/// The pub/sub message that a lock's key was deleted.
///
/// It is only a hint: it shortens a wait, or lets another process go first for a moment. No client relies on receiving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseNotice {
    /// Who may take the lock next.
    pub kind: ReleaseKind,
    /// Which process released it, and which is next. `None` if the sender has no queue for the lock.
    pub turn: Option<Turn>,
}

impl ReleaseNotice {
    pub(crate) const FREE: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Free);
    pub(crate) const ABANDONED: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Abandoned);

    /// A notice that names neither its sender nor a successor.
    pub(crate) const fn anonymous(kind: ReleaseKind) -> ReleaseNotice {
        ReleaseNotice { kind, turn: None }
    }
}

/// A message to the subscribers of a lock that releases nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControlMessage {
    /// An operator asks the holder to stop its work (H5).
    Stop = 1,
    /// The holder acknowledges `Stop`, and will release the lock.
    Stopping = 2,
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
    /// Nothing is published. The next task's acquire follows at once, or else [`StatusEvent::Released`].
    Unannounced,
    /// An attempt failed or was cancelled, so the lock was held briefly or never. Or the lock stays for its minimum hold, and expires
    /// earlier than waiters expect. A waiter asks once more, after its current backoff.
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

/// The pub/sub message in which a process of version 0.2.2 tells its place among the waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusNotice {
    /// The process.
    pub from: Sender,
    /// The occasion for the message.
    pub event: StatusEvent,
    /// The place of the process's oldest waiter. `None` if it has no waiter.
    pub own: Option<Place>,
    /// The oldest other process that the sender knows to be waiting.
    pub oldest_peer: Option<(WaiterId, Place)>,
}

/// The occasion for a [`StatusNotice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusEvent {
    /// The sender's place has changed, or another process needs to know it.
    Update,
    /// The sender has just subscribed, and asks for the oldest waiter.
    Joined,
    /// The oldest waiter has missed its slot, so the sender asks all waiters for their places.
    RollCall,
    /// The lock or a permit that was released has a holder again.
    Held {
        /// The holder's owner token, which includes the number of a permit.
        owner: OwnerToken,
        /// The time until the holder's keys expire.
        remaining: Duration,
    },
    /// The sender has sent a release that the nodes do not announce. Its oldest peer is next.
    Released {
        /// The owner token of the released lease.
        owner: OwnerToken,
    },
    /// The sender's readers hold the lock, so the next waiter may join them, or keep further readers out.
    ReaderAdmitted,
}

/// A process's place among the waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// How long its oldest waiter has waited. This is a duration, so no clocks need agree.
    pub waited: Duration,
    /// When it is this process's turn, other processes hold back for this long.
    pub slot: Duration,
}

/// The pub/sub message that a process is waiting for the lock, as versions 0.2.0 and 0.2.1 send and read it.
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
    /// A process tells its place among the waiters.
    Status(StatusNotice),
    /// A process waits for the lock. Earlier versions know only this message.
    Wait(WaitNotice),
    /// A new leader has stored its term.
    Term,
}

/// What an [`Announcement`] means. Control messages are published as releases, so [`Listener`] decodes each announcement for its sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockEvent {
    /// The node has executed a release, or deleted the key of an attempt.
    Released {
        owner: OwnerToken,
        notice: ReleaseNotice,
    },
    /// A process of version 0.2.2 reports its own release, which the nodes have not announced.
    ReleaseReported { owner: OwnerToken, sender_waits: bool },
    /// An operator asks this holder to stop its work (H5). The lock is still held.
    StopRequested { owner: OwnerToken },
    /// The holder has heard the stop request, and will release the lock.
    StopAcknowledged { owner: OwnerToken },
    /// A process waits for the lock (W8).
    Waiting { waiter: WaiterId },
    /// Any other status of a process of version 0.2.2.
    Status { sender_waits: bool },
    /// A new leader has stored its term.
    NewTerm,
}

impl LockEvent {
    fn decode(announcement: Announcement) -> LockEvent {
        match announcement {
            Announcement::Release(owner, notice) if notice == ControlMessage::Stop.notice() => {
                LockEvent::StopRequested { owner }
            }
            Announcement::Release(owner, notice) if notice == ControlMessage::Stopping.notice() => {
                LockEvent::StopAcknowledged { owner }
            }
            Announcement::Release(owner, notice) => LockEvent::Released { owner, notice },
            Announcement::Status(status) => {
                let sender_waits = status.own.is_some();
                match status.event {
                    StatusEvent::Released { owner } => LockEvent::ReleaseReported { owner, sender_waits },
                    _ => LockEvent::Status { sender_waits },
                }
            }
            Announcement::Wait(notice) => LockEvent::Waiting {
                waiter: notice.from.id,
            },
            Announcement::Term => LockEvent::NewTerm,
        }
    }

    /// Returns whether an owner has left the lock, or may be about to leave.
    pub(crate) fn may_end_hold(self) -> bool {
        match self {
            LockEvent::Released { .. }
            | LockEvent::ReleaseReported { .. }
            | LockEvent::StopRequested { .. }
            | LockEvent::StopAcknowledged { .. } => true,
            LockEvent::Waiting { .. } | LockEvent::Status { .. } | LockEvent::NewTerm => false,
        }
    }
}

/// Receives one node's pub/sub messages about one key.
///
/// Handed to [`Node::listen`](crate::node::Node::listen).
#[derive(Clone)]
pub struct Listener {
    node: usize,
    sink: Arc<dyn EventSink>,
}

/// Receives all nodes' pub/sub messages about one lock.
pub(crate) trait EventSink: Send + Sync {
    fn set_subscribed(&self, node: usize, subscribed: bool);
    fn announced(&self, node: usize, event: LockEvent);

    /// Only an inbox has wake-ups. `number` is that of the entry.
    fn woken(&self, _node: usize, _number: u32, _wake_up: WakeUp) {}
}

impl Listener {
    pub(crate) fn new(node: usize, sink: Arc<dyn EventSink>) -> Listener {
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
        self.sink.announced(self.node, LockEvent::decode(announcement));
    }

    pub(crate) fn woken(&self, number: u32, wake_up: WakeUp) {
        self.sink.woken(self.node, number, wake_up);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_messages_are_not_decoded_as_releases() {
        let owner = OwnerToken::random();
        let decode = |notice| LockEvent::decode(Announcement::Release(owner, notice));
        assert_eq!(
            decode(ControlMessage::Stop.notice()),
            LockEvent::StopRequested { owner }
        );
        assert_eq!(
            decode(ControlMessage::Stopping.notice()),
            LockEvent::StopAcknowledged { owner }
        );

        // Only its sender tells this notice from a stop request.
        let from = Sender {
            id: WaiterId(7),
            count: ControlMessage::Stop as u32,
        };
        let signed = ReleaseNotice {
            kind: ReleaseKind::Abandoned,
            turn: Some(Turn { from, next: None }),
        };
        for notice in [ReleaseNotice::FREE, ReleaseNotice::ABANDONED, signed] {
            assert_eq!(decode(notice), LockEvent::Released { owner, notice });
        }
    }
}
