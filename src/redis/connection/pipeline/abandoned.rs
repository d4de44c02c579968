//! Keeps a connection with unanswered plain `SET`s open (A12), and keeps unchecked keys tracked (A11).

use std::sync::{Arc, OnceLock};

use tokio::time::Instant;

use super::call::{PendingRequest, Route};
use crate::protocol::set::restart_guard::Guard;
use crate::protocol::timeouts::MAX_SILENCE;
use crate::redis::connection::link::Link;
use crate::redis::plain::evictions::expected_evictions;
use crate::redis::scripts::lock::{self, Item, Parking};
use crate::redis::wire::given_up::GivenUp;
use crate::request::key::{AbandonedConnection, KeyMachine, NodeId, TrackedKey};

/// After this many heartbeats, the node has read its old connections, and has executed the deletion behind an earlier heartbeat.
const HEARTBEATS_UNTIL_READ: u32 = 3;

/// The requests whose checks were lost. Normally empty.
#[derive(Default)]
pub(super) struct LostRequests(Vec<LostRequest>);

struct LostRequest {
    /// Outlives the claim, for a lease that this client detaches and attaches again.
    tracked: Arc<TrackedKey>,
    node: NodeId,
    /// Stays open, because a server stops reading a closed connection as soon as a reply fails. It would miss the deletion.
    connection: Option<Arc<AbandonedConnection>>,
    /// The successful heartbeats on the current connection since the deletion was written.
    heartbeats: u32,
}

impl LostRequests {
    /// `connection` is the request's, if it may still deliver a plain `SET`.
    pub(super) fn insert(&mut self, pending: &PendingRequest, connection: Option<Arc<AbandonedConnection>>) {
        let (Some(tracked), node) = (
            pending.responder.broadcast.tracked.clone(),
            pending.responder.node,
        ) else {
            return;
        };
        let is_first = tracked.update(node, KeyMachine::checks_lost);
        if let Some(connection) = &connection {
            tracked.set_abandoned(node, connection);
        }
        if is_first || connection.is_some() {
            self.0.push(LostRequest {
                tracked,
                node,
                connection,
                heartbeats: 0,
            });
        }
    }

    /// Inserts the requests of a script call without a usable reply, as far as they leave an unchecked key.
    pub(super) fn insert_call(&mut self, requests: &[PendingRequest]) {
        for pending in requests {
            if pending.route == Route::Undo || expected_evictions(&pending.item()).is_some() {
                self.insert(pending, None);
            }
        }
    }

    /// Returns whether a `SET` may still create a key without an owner. The node then gets no plain `SET`, which bounds their number.
    pub(super) fn has_orphans(&self) -> bool {
        self.0
            .iter()
            .any(|lost| lost.connection.is_some() && lost.tracked.is_given_up())
    }

    pub(super) fn connection_changed(&mut self) {
        for lost in &mut self.0 {
            lost.heartbeats = 0;
        }
    }

    /// Counts a successful heartbeat. Returns the deletions to repeat, because their copies on the abandoned connections may be lost.
    pub(super) fn heartbeat_succeeded(&mut self, now: Instant) -> Vec<PendingRequest> {
        let mut deletions = Vec::new();
        self.0.retain_mut(|lost| {
            let mut state = lost.tracked.lock();
            let is_expired = state.expired_at <= now;
            if lost.connection.is_none() {
                return !is_expired;
            }
            let key = state.on(lost.node);
            let is_deleted = key.has_deletion_behind_set();
            // An expired lease's owner gets the same time to give its keys up.
            lost.heartbeats += u32::from(is_deleted || is_expired);
            if lost.heartbeats == HEARTBEATS_UNTIL_READ {
                key.abandoned_connection_closed();
                return false;
            }
            drop(state);
            if is_deleted {
                deletions.push(PendingRequest::undo(
                    lost.tracked.silent_deletion(),
                    None,
                    lost.node,
                    2 * MAX_SILENCE,
                ));
            }
            true
        });
        deletions
    }
}

/// The result writes as much as the socket takes at once. Nobody reads the reply: the node's current connection has the same request.
pub(super) fn abandon((link, connection): (Arc<Link>, GivenUp)) -> Arc<AbandonedConnection> {
    Arc::new(move |request| {
        let item = Item {
            request,
            latest: 0,
            guard: &Guard::NONE,
            parking: Parking::Forbidden,
            encoded: &OnceLock::new(),
        };
        connection.append(|buffer| {
            lock::encode(link.digest(), link.target(), [item].into_iter(), buffer);
        });
    })
}
