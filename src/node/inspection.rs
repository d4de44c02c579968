//! What a read-only inspection returns from one node: the state of a lock's keys, and pages of scanned keys (H4).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::client::ClientId;
use super::owner::OwnerToken;
use crate::protocol::group::Share;
use crate::protocol::token::FencingToken;
use crate::schedule::period::DoneMark;

/// The state of a lock's key and its auxiliary keys on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyState {
    /// The key's content.
    pub value: KeyValue,
    /// How long until the key expires. `None` if it never does, or if there is no key.
    pub remaining: Option<Duration>,
    /// The counter from which the lock's fencing tokens are issued. `None` if neither this lock, nor another one that shares
    /// its counter, has had a token from the node.
    pub counter: Option<Counter>,
    /// The end of the last [`Period`](crate::Period) in which the resource's work was done, according to the
    /// [completion mark](crate::docs::design::glossary). `None` if there is no mark. Also `None` if the mark is implausibly far ahead of
    /// this machine's clock: clients ignore such a mark.
    pub done_until: Option<SystemTime>,
    /// The term of the holder, if it is the leader of an [`Election`](crate::Election). Otherwise `None`.
    pub term: Option<FencingToken>,
    /// The auxiliary keys (fencing counter or table of counters, [completion mark](crate::docs::design::glossary), or leader's term) that
    /// hold data of an [unknown format](super::Fault::UnknownFormat). The fields above do not reflect the content of these keys.
    pub unknown_format: Vec<Arc<str>>,
    /// The mark behind `done_until`, which also has the length of its period.
    pub(crate) mark: Option<DoneMark>,
    /// The lock's queue, if it was read and has not yet been merged into the inspection's waiters.
    pub(crate) queue: StoredQueue,
    /// The notes of the owners that have the key on this node.
    pub(crate) notes: Vec<(OwnerToken, Arc<str>)>,
}

/// A holder's note, as a node is asked to store it.
#[derive(Clone, Debug)]
pub struct Note {
    pub(crate) owner: OwnerToken,
    /// Empty to remove the note.
    pub(crate) text: String,
    pub(crate) life: Duration,
}

impl Note {
    pub(crate) fn new(owner: OwnerToken, text: &str, life: Duration) -> Note {
        Note {
            owner,
            text: text.to_owned(),
            life,
        }
    }
}

/// The entries of a lock's queue.
pub(crate) type StoredQueue = Vec<StoredWaiter>;

/// An entry of a lock's queue on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredWaiter {
    pub(crate) client: ClientId,
    /// Tells this client's entries apart.
    pub(crate) number: u32,
    pub(crate) arrival: SystemTime,
    pub(crate) has_head_start: bool,
    pub(crate) kind: WaiterKind,
}

/// What a [`Waiter`](crate::Waiter) waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaiterKind {
    /// The exclusive lock, or an election's leadership.
    Writer,
    /// The shared lock.
    Reader,
    /// A semaphore's permit.
    Permit,
}

/// The content of a lock's key on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeyValue {
    /// There is no key.
    Free,
    /// An owner token of this library, or of another one that uses UUIDs.
    Owner(OwnerToken),
    /// A string that is not an owner token: another library's lock, or application data. At most its first 64 bytes,
    /// lossily decoded. A key of another Redis type that has an expiry, such as a lock that is stored as a hash, has
    /// the text `(not a string)`.
    Other(Arc<str>),
    /// A key of a Redis type other than string, without an expiry. The lock cannot be acquired on this node.
    WrongType,
    /// The readers of a shared lock, or the permit holders of a semaphore, in order of arrival.
    Group(Arc<[GroupEntry]>),
}

impl KeyValue {
    pub(crate) fn owner(&self) -> Option<OwnerToken> {
        match self {
            KeyValue::Owner(owner) => Some(*owner),
            _ => None,
        }
    }

    /// Returns a value for each holder. A reader or a permit is given as its owner token.
    pub(crate) fn holders(&self) -> Vec<KeyValue> {
        match self {
            KeyValue::Free => Vec::new(),
            KeyValue::Group(entries) => {
                let holding = entries.iter().filter(|entry| entry.share != Share::WaitingWriter);
                holding.map(|entry| KeyValue::Owner(entry.owner)).collect()
            }
            value => vec![value.clone()],
        }
    }
}

/// One owner's entry in a [`KeyValue::Group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct GroupEntry {
    /// The lease's owner token.
    pub owner: OwnerToken,
    /// Whether the owner is a reader, a permit holder or a waiting writer.
    pub share: Share,
    /// How long until the entry expires.
    pub remaining: Duration,
}

/// A node's fencing counter for one resource. It increases each time the node grants the lock.
///
/// It is the larger of a cell in the node's table of counters, which many resources share, and the resource's own counter key, if there is
/// one. See [`counter_retention`](crate::LockRequest::counter_retention).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counter {
    /// The counter's value: at least the resource's latest fencing token on this node. `None` if the key or the table holds other data.
    pub value: Option<u64>,
    /// How long until the resource's counter key expires. `None` if it has no expiry, or there is no such key.
    pub remaining: Option<Duration>,
    /// Whether the value is that of the shared cell. Other resources and refused acquires raise it, too.
    pub is_shared: bool,
    /// Whether the resource has a counter key.
    pub(crate) has_key: bool,
}

impl KeyState {
    pub(crate) fn new(value: KeyValue, remaining: Option<Duration>, counter: Option<Counter>) -> KeyState {
        KeyState {
            value,
            remaining,
            counter,
            done_until: None,
            term: None,
            unknown_format: Vec::new(),
            mark: None,
            queue: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(crate) fn note_of(&self, owner: OwnerToken) -> Option<Arc<str>> {
        let (_, text) = self.notes.iter().find(|(other, _)| *other == owner)?;
        Some(text.clone())
    }

    /// Returns the lock's counter if the lock has a counter key.
    pub(crate) fn counter_with_key(&self) -> Option<Counter> {
        self.counter.filter(|counter| counter.has_key)
    }

    /// Returns whether there is a key that never expires: the lock stays held until somebody deletes it.
    pub fn is_endless(&self) -> bool {
        self.value != KeyValue::Free && self.remaining.is_none()
    }
}

impl Counter {
    /// Returns the counter of a counter key alone.
    pub(crate) fn new(value: Option<u64>, remaining: Option<Duration>) -> Counter {
        Counter {
            value,
            remaining,
            is_shared: false,
            has_key: true,
        }
    }

    /// Combines a lock's counter key with its cell. `cell` is zero if it is unused, and `None` if the table holds other data.
    pub(crate) fn larger_of(key: Option<Counter>, cell: Option<u64>) -> Option<Counter> {
        if cell == Some(0) {
            return key;
        }
        let Some(key) = key else {
            return Some(Counter {
                value: cell,
                remaining: None,
                is_shared: true,
                has_key: false,
            });
        };
        let value = key.value.zip(cell).map(|(own, shared)| own.max(shared));
        Some(Counter {
            value,
            is_shared: value > key.value,
            ..key
        })
    }
}

/// One page of a `SCAN` over a node's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPage {
    /// Keys, in no order. A key may occur on two pages.
    pub keys: Vec<Arc<str>>,
    /// The cursor of the next page. `None` after the last page.
    pub next: Option<u64>,
}

impl KeyPage {
    pub(crate) fn new(keys: Vec<Arc<str>>, next: Option<u64>) -> KeyPage {
        KeyPage { keys, next }
    }
}

/// A [completion mark](crate::docs::design::glossary) on one node. It may also count the attempts at work that is not done yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkState {
    /// The name to pass to [`break_mark`](crate::Redlock::break_mark), such as `period`, `day:3` or `for:monday`.
    pub name: Arc<str>,
    /// A readable description of the key or period that the mark is for.
    pub occurrence: Arc<str>,
    /// How many attempts have begun. `None` if the work is done.
    pub attempts: Option<u8>,
    /// How long until the mark expires. `None` if it has no expiry, as in an old stored format.
    pub remaining: Option<Duration>,
    /// For the mark of a calendar week: the start of its Monday, as if the calendar were in UTC.
    pub monday: Option<SystemTime>,
}

/// One page of a scan over a lock's completion marks on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarkPage {
    /// Marks, in no order. A mark may occur on two pages.
    pub marks: Vec<MarkState>,
    /// The cursor of the next page. `None` after the last page.
    pub next: Option<u64>,
}
