//! Announcements: pub/sub messages about a lock, which say that it was released or that a process is waiting for it.
//!
//! They serve observers, and waiters that do not use the nodes' queue (W8). They may be lost or forged, so safety never depends on them.

use std::fmt;
use std::sync::Arc;

use super::owner::OwnerToken;
use super::queue::WakeUp;

/// The pub/sub message that a lock's key was deleted.
///
/// It is only a hint: it shortens a wait, or lets another process go first for a moment. No client relies on receiving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseNotice {
    /// Who may take the lock next.
    pub kind: ReleaseKind,
    /// Which process released it. `None` unless that process listens on the lock's channel.
    pub turn: Option<Turn>,
}

impl ReleaseNotice {
    pub(crate) const FREE: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Free);
    pub(crate) const ABANDONED: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Abandoned);

    /// A notice that does not name its sender.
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
    /// its count.
    pub(crate) fn notice(self) -> ReleaseNotice {
        let from = Sender {
            id: WaiterId(0),
            count: self as u32,
        };
        ReleaseNotice {
            kind: ReleaseKind::Abandoned,
            turn: Some(Turn { from }),
        }
    }
}

/// Who may take a released lock next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseKind {
    /// Any process may take it.
    Free,
    /// An attempt failed or was cancelled, so the lock was held briefly or never. Or the lock stays for its minimum hold, and expires
    /// earlier than waiters expect. A waiter asks once more, after its current backoff.
    Abandoned,
}

/// Which process released a lock. Other waiters then stop counting it as a contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The process that released it.
    pub from: Sender,
}

/// The pub/sub message that a process is waiting for the lock, whose nodes keep no queue for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitNotice {
    /// The process.
    pub from: Sender,
}

/// The process that sent a pub/sub message, and its count of such messages for this lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The process.
    pub id: WaiterId,
    /// Increases with each pub/sub message about this lock by this process.
    pub count: u32,
}

/// Identifies a process among the waiters for one lock. It is random, and is not a proof of ownership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaiterId(pub u64);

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

/// What an [`Announcement`] means. Control messages are published as releases, so [`Listener`] decodes each announcement for its sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockEvent {
    /// The node has executed a release, or deleted the key of an attempt.
    Released {
        owner: OwnerToken,
        notice: ReleaseNotice,
    },
    /// An operator asks this holder to stop its work (H5). The lock is still held.
    StopRequested { owner: OwnerToken },
    /// The holder has heard the stop request, and will release the lock.
    StopAcknowledged { owner: OwnerToken },
    /// A process waits for the lock (W8).
    Waiting { waiter: WaiterId },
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
            | LockEvent::StopRequested { .. }
            | LockEvent::StopAcknowledged { .. } => true,
            LockEvent::Waiting { .. } | LockEvent::NewTerm => false,
        }
    }
}

/// Receives one node's pub/sub messages about one key.
///
/// Handed to `Node::listen`.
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
            turn: Some(Turn { from }),
        };
        for notice in [ReleaseNotice::FREE, ReleaseNotice::ABANDONED, signed] {
            assert_eq!(decode(notice), LockEvent::Released { owner, notice });
        }
    }
}
