//! The keys that a request has set, or may still set, without a vote that counts (A11, A12).
//!
//! A plain `SET` is checked only afterwards, and so is the script's grant or repair on a node that may evict. If that check fails or
//! its replies are lost, the pipeline remembers the key. It keeps the key from confirming renewals, and makes sure that the key's
//! deletion follows a `SET` even over a connection that was abandoned.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::call::{PendingRequest, Route, connection_lost};
use crate::node::{Action, Answer, Fault, OwnerToken, Reply, Request};
use crate::protocol::set::restart_guard::Guard;
use crate::redis::connection::link::Link;
use crate::redis::plain::evictions::expected_evictions;
use crate::redis::scripts::lock::{self, Item};
use crate::redis::wire::socket::Writer;
use crate::sys::mutex::lock;

/// The writing half of a connection that is no longer read. It closes when its last key is forgotten.
pub(super) type AbandonedSocket = Arc<Mutex<(Arc<Link>, Writer)>>;

/// After this many heartbeats, the node has read its old connections, and has executed the deletion behind an earlier heartbeat.
const ORPHAN_HEARTBEATS: u32 = 3;

/// Normally empty.
#[derive(Default)]
pub(super) struct UncheckedKeys {
    keys: BTreeMap<(OwnerToken, Arc<str>), UncheckedKey>,
    /// While there are any, the node gets no plain `SET`, which bounds their number.
    orphans: Vec<Orphan>,
}

/// A key that its owner has given up, and whose `SET` may still be waiting on an abandoned connection (A12).
struct Orphan {
    deletion: Request,
    /// Stays open, because a server stops reading a closed connection as soon as a reply fails. It would miss the deletion.
    _socket: AbandonedSocket,
    /// The successful heartbeats on the node's current connection.
    heartbeats: u32,
}

struct UncheckedKey {
    status: Status,
    /// The connection on which the `SET` may still be waiting.
    socket: Option<AbandonedSocket>,
    /// Whether a request without a reply may still set the key, even after a deletion.
    may_return: bool,
    /// By this time, a lease that has sent no further renewal has ended.
    forget_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    /// The key may exist. It counts once the script has granted or repaired it.
    Unknown,
    /// A deletion was sent. Until its reply arrives, nothing counts, because that deletion could remove a key that was granted later.
    Deleting,
    /// The script has granted or repaired the key. It is only remembered for its abandoned connection.
    Checked,
}

impl UncheckedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn contains(&self, request: &Request) -> bool {
        !self.is_empty() && self.keys.contains_key(&id(request))
    }

    /// Remembers an acquire or a repair whose replies are lost. `socket` is its connection, if that may still deliver a plain `SET`.
    pub(super) fn insert_lost(&mut self, request: &Request, socket: Option<AbandonedSocket>) {
        let Some(key) = self.entry(request) else {
            return;
        };
        key.may_return = true;
        key.socket = socket.or(key.socket.take());
        if key.status == Status::Checked {
            key.status = Status::Unknown;
        }
    }

    /// Remembers the requests of a script call without a usable reply, as far as they needed the check for evictions.
    pub(super) fn insert_lost_call(&mut self, requests: &[PendingRequest]) {
        for pending in requests {
            if expected_evictions(&pending.item()).is_some() {
                self.insert_lost(pending.request(), None);
            }
        }
    }

    /// Remembers an acquire or a repair that has failed its checks, and whose key the pipeline is about to delete.
    pub(super) fn insert_void(&mut self, request: &Request) {
        if let Some(key) = self.entry(request) {
            key.status = Status::Deleting;
        }
    }

    pub(super) fn is_deleting(&self, request: &Request) -> bool {
        self.keys
            .get(&id(request))
            .is_some_and(|key| key.status == Status::Deleting)
    }

    /// Returns the entry of a request that sets a key, and creates it if necessary.
    fn entry(&mut self, request: &Request) -> Option<&mut UncheckedKey> {
        let (Action::Acquire { ttl, .. } | Action::Heal { ttl, .. }) = request.action else {
            return None;
        };
        let forget_at = end_of_lease(ttl);
        let key = self.keys.entry(id(request)).or_insert(UncheckedKey {
            status: Status::Unknown,
            socket: None,
            may_return: false,
            forget_at,
        });
        key.forget_at = key.forget_at.max(forget_at);
        Some(key)
    }

    /// Notes a new request, whether or not the node is connected. A release is also written behind a `SET` that may still be waiting.
    pub(super) fn note_request(&mut self, request: &Request, is_connected: bool) {
        if self.is_empty() || !request.is_from_owner {
            return;
        }
        match request.action {
            Action::Extend { ttl, .. } => {
                if let Some(key) = self.keys.get_mut(&id(request)) {
                    key.forget_at = key.forget_at.max(end_of_lease(ttl));
                }
            }
            Action::Release { .. } => {
                // A key that counts must still be there for the release, or the caller would take its lease for lost (E7).
                let counts = self
                    .keys
                    .get(&id(request))
                    .is_some_and(|key| key.status == Status::Checked);
                if !(counts && is_connected) {
                    self.delete_behind_set(request);
                }
            }
            _ => {}
        }
    }

    /// Forgets the key of a release, and writes its deletion on the abandoned connection, if there is one.
    fn delete_behind_set(&mut self, release: &Request) {
        if let Action::Release { keep_until, .. } = release.action
            && let Some(socket) = self.keys.remove(&id(release)).and_then(|key| key.socket)
        {
            let deletion = release.silent_deletion(keep_until);
            write_deletion(&socket, &deletion);
            self.orphans.push(Orphan {
                deletion,
                _socket: socket,
                heartbeats: 0,
            });
        }
    }

    pub(super) fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }

    pub(super) fn connection_changed(&mut self) {
        for orphan in &mut self.orphans {
            orphan.heartbeats = 0;
        }
    }

    /// Counts a successful heartbeat. Returns the deletions to repeat, because their copies on the abandoned connections may be lost.
    pub(super) fn heartbeat_succeeded(&mut self) -> Vec<Request> {
        self.orphans.retain_mut(|orphan| {
            orphan.heartbeats += 1;
            orphan.heartbeats < ORPHAN_HEARTBEATS
        });
        self.orphans
            .iter()
            .map(|orphan| orphan.deletion.clone())
            .collect()
    }

    /// Learns from the script's answer to a request, and changes that answer if it relies on an unchecked key.
    pub(super) fn review(&mut self, pending: &PendingRequest, answer: &mut Answer) {
        let request = pending.request();
        let Some(key) = self.keys.get_mut(&id(request)) else {
            return;
        };
        if pending.route == Route::Undo {
            match answer {
                Ok(_) if !key.may_return => drop(self.keys.remove(&id(request))),
                // The server has answered, so this deletion will not be executed later.
                _ => key.status = Status::Unknown,
            }
            return;
        }
        match (key.status, &*answer) {
            (Status::Checked, _) if request.is_deletion() && request.is_from_owner => {
                self.delete_behind_set(request)
            }
            (Status::Checked, _) => {}
            // The lease then repairs the key, which the script checks like a grant (E4).
            (_, Ok(Reply::Extended)) => *answer = Ok(Reply::Missing),
            (Status::Unknown, Ok(Reply::Granted { .. } | Reply::Joined { .. })) => {
                key.status = Status::Checked
            }
            (Status::Deleting, Ok(Reply::Granted { .. } | Reply::Joined { .. })) => {
                *answer = Err(connection_lost("an earlier deletion of the key may still arrive"));
            }
            // The plain `SET` has left a key, so the caller must learn of a fault after which it cleans up (A6).
            (_, Err(fault)) if pending.route == Route::Repeat && !fault.may_have_executed() => {
                let message = fault.to_string().into();
                *answer = Err(Fault::Server { message });
            }
            _ => {}
        }
    }

    /// A `SET` that may be waiting is remembered until the node `has_answered`: its TTL has not begun, and its release may still come.
    pub(super) fn forget_expired(&mut self, now: Instant, has_answered: bool) {
        self.keys
            .retain(|_, key| now < key.forget_at || key.socket.is_some() && !has_answered);
    }

    /// Closes the abandoned connections.
    pub(super) fn clear(&mut self) {
        *self = UncheckedKeys::default();
    }
}

fn id(request: &Request) -> (OwnerToken, Arc<str>) {
    (request.owner, request.key.clone())
}

/// Returns a time by which a lease has certainly ended, unless it is renewed from now on.
fn end_of_lease(ttl: Duration) -> Instant {
    Instant::now() + 2 * ttl
}

/// Writes as much of the deletion as the socket takes at once. Nobody reads the reply: the node's current connection has the same request.
fn write_deletion(socket: &AbandonedSocket, request: &Request) {
    let (link, writer) = &mut *lock(socket);
    let item = Item {
        request,
        latest: 0,
        guard: &Guard::NONE,
        encoded: &OnceLock::new(),
    };
    lock::encode(
        link.digest(),
        link.target(),
        [item].into_iter(),
        writer.next_commands(1),
    );
    let _ = writer.poll_flush(&mut Context::from_waker(Waker::noop()));
}
