//! A holder's access to the queue of its lock, and that of a search for a permit.

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use super::driver::SharedQueue;
use super::registry::{QueueId, Queues};
use crate::lock::keys::observer::ReleaseObserver;
use crate::node::{Detail, Entry, OwnerToken, QueueChange, ReleaseKind, ReleaseNotice, Reply};
use crate::protocol::group::Kind;

impl Queues {
    /// Records that a task of this process has acquired the lock, a share of it or a permit, by an attempt with this `entry`.
    pub(crate) fn granted(
        &self,
        id: &QueueId,
        owner: OwnerToken,
        entry: Option<Entry>,
        location: Option<&'static Location<'static>>,
        round_trip: Duration,
    ) -> Arc<dyn ReleaseObserver> {
        if matches!(id.kind, Kind::Reader | Kind::Reservation) {
            return Arc::new(Reader(self.clone(), id.clone()));
        }
        let shared = self.get_or_create(id);
        let number = shared.update(|state, now| {
            // The grant outdates the holder or the outage that a failure describes.
            state.failure = None;
            state.queue.granted(owner, entry, location, round_trip, now)
        });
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
    fn notice(&self) -> (ReleaseNotice, Option<QueueChange>) {
        self.shared
            .update(|state, now| state.queue.releasing(self.number, now))
    }

    fn lost(&self) {
        self.shared
            .update(|state, now| state.queue.lost(self.number, now));
    }

    fn freed(&self) {
        self.shared.update(|state, now| {
            state.failure = None;
            state.queue.released(self.number, now);
        });
    }

    fn answered(&self, reply: Reply, detail: Option<Detail>) {
        if reply == (Reply::Released { notified: true }) {
            self.shared
                .update(|state, now| state.queue.release_was_heard(now));
        }
        if let Some(Detail::Waiters { check_after }) = detail {
            self.shared
                .update(|state, now| state.queue.found_waiters(check_after, now));
        }
    }
}

impl Drop for Holder {
    /// A claim may end without `freed`, for example if the runtime shuts down.
    fn drop(&mut self) {
        self.shared
            .update(|state, now| state.queue.released(self.number, now));
    }
}

/// A reader needs its queue only if its release starts a turn.
struct Reader(Queues, QueueId);

impl ReleaseObserver for Reader {
    fn notice(&self) -> (ReleaseNotice, Option<QueueChange>) {
        (ReleaseNotice::anonymous(ReleaseKind::Free), None)
    }

    fn freed(&self) {}

    fn answered(&self, _: Reply, detail: Option<Detail>) {
        if let Some(Detail::Waiters {
            check_after: check_after @ Some(_),
        }) = detail
        {
            let Reader(queues, id) = self;
            queues
                .get_or_create(id)
                .update(|state, now| state.queue.found_waiters(check_after, now));
        }
    }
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
