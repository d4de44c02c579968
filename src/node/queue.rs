//! What requests, replies and wake-ups say about the queue of waiters that each node keeps beside a lock (W2, W5, W6, P1).

use std::time::Duration;

use super::client::ClientId;
use crate::protocol::group::Kind;
use crate::protocol::token::FencingToken;

/// The most entries in one node's queue for a lock.
pub(crate) const MAX_WAITERS: u16 = 1_024;
/// The length of a turn, before the client's round trips are added. A busy host may need this long to run the woken task.
pub(crate) const SHORTEST_TURN: Duration = Duration::from_millis(50);
/// The longest turn that an entry can store.
pub(crate) const LONGEST_TURN: Duration = Duration::from_millis(990);
/// Even with a very long backoff, a waiter asks this often, which keeps its entry and its inbox alive.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(16);

/// The first in line of a client's waiting tasks, as the nodes store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) client: ClientId,
    /// Tells this client's entries apart. Wake-ups repeat it.
    pub(crate) number: u32,
    /// When the task began to wait, in microseconds of the nodes' time.
    pub(crate) arrival: u64,
    pub(crate) kind: Kind,
    /// How long the nodes keep a free lock for this entry.
    pub(crate) turn: Duration,
    pub(crate) inbox: InboxState,
}

/// Whether wake-ups reach a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum InboxState {
    /// The client is not subscribed on a quorum, so it polls.
    #[default]
    Closed,
    /// The client is subscribed. A node that stores the entry tests whether `PUBLISH` counts the subscriber.
    Untested,
    /// All nodes count the subscriber, so a wake-up that reaches nobody shows that the client is gone.
    Counted,
}

/// The part of a request that concerns the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueChange {
    /// With an acquire: yield to older entries.
    Wait {
        entry: Entry,
        /// Whether a refusal stores the entry.
        enqueues: bool,
        /// Whether a refusal also drops the entries of dead clients (W12). Only for an attempt that `enqueues`.
        sweeps: bool,
        /// Whether plain commands may be tried first, which ignore the queue (A10): the client has its turn, or knows of no other waiter.
        may_bypass: bool,
        /// For how long a node may park the refused request (P1). Plain commands are not tried then.
        parks_for: Option<Duration>,
    },
    /// With the deletion of a failed attempt's key: restore the entry, and wake the oldest entry if that is another (W3).
    GiveBack(Entry),
    /// With a release that the next task's acquire follows: store that task's entry first, if others wait.
    StoreNextHead(Entry),
    /// With a release: remove the entry, and leave the lock free for one turn (W8).
    Gap(Option<Entry>),
    /// With a release, or alone: remove the entry.
    Leave(Entry),
    /// Alone: store the entry.
    Update(Entry),
    /// Alone: start a turn if the lock is free and none runs (W6).
    Resume,
    /// Alone: start new turns only if an entry has missed its turn (W6).
    Check,
}

/// A refused waiter's place in one node's queue.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePlace {
    /// The number of older entries.
    pub(crate) ahead: u16,
    /// Whether the node has the waiter's entry.
    pub(crate) is_stored: bool,
    pub(crate) is_last: bool,
    /// Whether only older entries are in the way. The refusal's remaining time is then that of their turn, or zero if none runs.
    pub(crate) is_free: bool,
    /// Whether the node has tested the client's inbox, and has counted a subscriber.
    pub(crate) is_counted: bool,
    /// If the node has parked the request: the random number of that copy (P8).
    pub(crate) nonce: Option<u64>,
}

/// A node's message in a client's inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeUp {
    /// The entry's turn has begun. For a semaphore, this permit is free.
    Turn { permit: u16 },
    /// The entry is a backup, and must ask after this time.
    Backup { after: Duration },
    /// A release has executed the entry's parked request.
    Grant(ParkedGrant),
}

/// The answer to a parked request. Anybody may have published it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ParkedGrant {
    pub(crate) nonce: u64,
    /// `None` for a lock without fencing tokens.
    pub(crate) counter: Option<FencingToken>,
}

/// The last three digits of an arrival that includes a head start (W11). An entry has no other room for that fact.
const HEAD_START_DIGITS: u64 = 999;

impl Entry {
    /// The latest arrival that the nodes can read. It is later than that of any task.
    pub(crate) const LATEST_ARRIVAL: u64 = 9_999_999_999_999_999;

    /// Returns the arrival of a task that began to wait at `began`, in microseconds.
    pub(crate) fn arrival(began: u64, head_start: Duration) -> u64 {
        if head_start.is_zero() {
            return began + u64::from(Entry::has_head_start(began));
        }
        // Rounded down, so that even the shortest head start makes no arrival later.
        let millis = began.saturating_sub(head_start.as_micros() as u64) / 1_000;
        millis.saturating_sub(1) * 1_000 + HEAD_START_DIGITS
    }

    pub(crate) fn has_head_start(arrival: u64) -> bool {
        arrival % 1_000 == HEAD_START_DIGITS
    }
}
