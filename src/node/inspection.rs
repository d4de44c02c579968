//! A lock's key and counter on one node, read without taking the lock (H4).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::owner::OwnerToken;
use crate::protocol::group::Share;
use crate::protocol::token::FencingToken;

/// A lock's key and counter on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyState {
    /// The key's content.
    pub value: KeyValue,
    /// How long until the key expires. `None` if it never does, or if there is no key.
    pub remaining: Option<Duration>,
    /// The counter of fencing tokens. `None` if there is none.
    pub counter: Option<Counter>,
    /// The end of the last [`Period`](crate::Period) in which the resource's work was done. `None` if none is marked. Also `None` if the
    /// mark is implausibly far ahead of this machine's clock: clients ignore such a mark.
    pub done_until: Option<SystemTime>,
    /// The term of the holder, if it is the leader of an [`Election`](crate::Election). Otherwise `None`.
    pub term: Option<FencingToken>,
    /// The keys of the counter, the mark or the term that hold data of an [unknown format](super::Fault::UnknownFormat). The
    /// fields above say nothing of these.
    pub unknown_format: Vec<Arc<str>>,
}

/// The content of a lock's key on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeyValue {
    /// There is no key.
    Free,
    /// An owner token of this library, or of another one that uses UUIDs.
    Owner(OwnerToken),
    /// Another text: another library's lock, or data. At most its first 64 bytes, lossily decoded. A key of another type that has
    /// an expiry, such as a lock that is kept as a hash, has the text `(not a string)`.
    Other(Arc<str>),
    /// Data that is no string and has no expiry: no lock can be taken here.
    WrongType,
    /// Readers, or holders of permits, in the order in which they came.
    Group(Arc<[GroupEntry]>),
}

/// One owner's entry in a [`KeyValue::Group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct GroupEntry {
    /// The lease's owner token.
    pub owner: OwnerToken,
    /// What it holds.
    pub share: Share,
    /// How long until the entry expires.
    pub remaining: Duration,
}

/// A node's counter of a resource's grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counter {
    /// The last token that it counted. `None` if it is no number.
    pub value: Option<u64>,
    /// How long until it expires. `None` if it never does.
    pub remaining: Option<Duration>,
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
        }
    }

    /// Returns whether there is a key that never expires: the lock stays held until somebody deletes it.
    pub fn is_endless(&self) -> bool {
        self.value != KeyValue::Free && self.remaining.is_none()
    }
}

impl Counter {
    pub(crate) fn new(value: Option<u64>, remaining: Option<Duration>) -> Counter {
        Counter { value, remaining }
    }
}

/// One page of a node's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPage {
    /// Keys, in no order. A key may occur on two pages.
    pub keys: Vec<Arc<str>>,
    /// Where the next page begins. `None` after the last one.
    pub next: Option<u64>,
}

impl KeyPage {
    pub(crate) fn new(keys: Vec<Arc<str>>, next: Option<u64>) -> KeyPage {
        KeyPage { keys, next }
    }
}

/// What a node remembers of one period or key of a lock's scheduled work.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkState {
    /// The name by which the mark can be [deleted](crate::Redlock::break_mark): `period`, or such as `day:3` or `for:monday`.
    pub name: Arc<str>,
    /// The key or the period that the mark is about, as text for people.
    pub occurrence: Arc<str>,
    /// How many attempts have begun. `None` if the work is done.
    pub attempts: Option<u8>,
    /// How long until the mark expires. `None` if it has no expiry, as version 0.2.1 leaves it on a node that may evict.
    pub remaining: Option<Duration>,
}

/// One page of a lock's marks on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarkPage {
    /// Marks, in no order. A mark may occur on two pages.
    pub marks: Vec<MarkState>,
    /// Where the next page begins. `None` after the last one.
    pub next: Option<u64>,
}
