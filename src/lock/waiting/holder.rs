//! A holder's access to the queue of its lock, and that of a search for a permit.

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use super::driver::SharedQueue;
use super::registry::{QueueId, Queues};
use crate::lock::keys::observer::ReleaseObserver;
use crate::node::{OwnerToken, ReleaseKind, ReleaseNotice};
use crate::protocol::group::Kind;

impl Queues {
    /// Records that a task of this process has acquired the lock, or an entry in its group.
    pub(crate) fn granted(
        &self,
        id: &QueueId,
        owner: OwnerToken,
        location: Option<&'static Location<'static>>,
        round_trip: Duration,
    ) -> Arc<dyn ReleaseObserver> {
        if matches!(id.kind, Kind::Reader | Kind::Reservation) {
            return Arc::new(Reader);
        }
        let shared = self.get_or_create(id);
        let number = shared.update(|state, now| state.queue.granted(owner, location, round_trip, now));
        Arc::new(Holder { shared, number })
    }

    /// Records that a search asks for the `wanted` permit, or else for one that is probably free (B9).
    pub(crate) fn search(&self, id: &QueueId, wanted: Option<u16>) -> Search {
        let shared = self.get_or_create(id);
        let permit = shared.update(|state, now| state.queue.begin_search(wanted, fastrand::u16(..), now));
        Search { shared, permit }
    }
}

/// A task of this process that holds a lock or a permit.
struct Holder {
    shared: Arc<SharedQueue>,
    number: u64,
}

impl ReleaseObserver for Holder {
    fn notice(&self) -> ReleaseNotice {
        self.shared
            .update(|state, now| state.queue.release_notice(self.number, now))
    }

    fn lost(&self) {
        self.shared
            .update(|state, now| state.queue.lost(self.number, now));
    }

    fn freed(&self) {
        self.shared.update(|state, now| {
            state.queue.released(self.number, now);
            // A short-lived process may exit before its driver runs again.
            state.queue.announce_delayed(now);
        });
    }

    fn notified(&self) {
        self.shared
            .update(|state, now| state.queue.release_was_heard(now));
    }
}

impl Drop for Holder {
    /// A claim may end without `freed`, for example if the runtime shuts down.
    fn drop(&mut self) {
        self.shared
            .update(|state, now| state.queue.released(self.number, now));
    }
}

/// A reader names no successor, because it does not know whether it is the last one.
struct Reader;

impl ReleaseObserver for Reader {
    fn notice(&self) -> ReleaseNotice {
        ReleaseNotice::anonymous(ReleaseKind::Free)
    }

    fn freed(&self) {}

    fn notified(&self) {}
}

/// One step of a search for a permit. Other searches of this process avoid its permit until it is dropped.
pub(crate) struct Search {
    shared: Arc<SharedQueue>,
    pub(crate) permit: u16,
}

impl Drop for Search {
    fn drop(&mut self) {
        self.shared.update(|state, _| state.queue.end_search(self.permit));
    }
}
