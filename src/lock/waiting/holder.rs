//! How a holder, a cancelled attempt and a search for a permit report to the queue of their lock.

use std::panic::Location;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::driver::SharedQueue;
use super::id::QueueId;
use super::queue::{FirstCall, Winner};
use super::registry::LocalQueues;
use crate::lock::hold::LocalWaiters;
use crate::node::{Entry, OwnerToken, ReleaseNotice};
use crate::protocol::group::Kind;
use crate::protocol::quorum::quorum;
use crate::request::claim::ReleaseEffects;
use crate::request::cleanup::DeletionListener;
use crate::request::{Outcome, WaitersLeft};
use crate::sys::mutex::lock;

impl LocalQueues {
    /// Records that a task of this process has acquired the lock, a share of it or a permit, by an attempt with this `entry`. The
    /// task would have waited for `within`.
    pub(crate) fn granted(
        &self,
        id: &QueueId,
        owner: OwnerToken,
        entry: Option<Entry>,
        location: Option<&'static Location<'static>>,
        round_trip: Duration,
        within: Duration,
    ) -> Arc<dyn LocalWaiters> {
        if matches!(id.kind, Kind::Reader | Kind::Reservation) {
            return Arc::new(Reader(self.clone(), id.clone()));
        }
        let shared = self.get_or_create(id);
        shared.services.init_round_trip();
        let winner = Winner {
            owner,
            entry,
            location,
            round_trip,
        };
        let note = |first: &mut FirstCall| first.granted(winner, Instant::now());
        let number = shared.note_or_update(note, |state, now| {
            // The grant outdates the holder or the outage that a failure describes.
            state.failure = None;
            state.queue.granted(winner, now)
        });
        Arc::new(LocalHolder {
            shared,
            number,
            within,
        })
    }

    /// Returns the listener for the deletion that follows if a waiter's attempt on this many nodes is dropped.
    pub(crate) fn dropped_attempt(&self, id: &QueueId, nodes: usize) -> Arc<dyn DeletionListener> {
        Arc::new(DroppedAttempt {
            shared: Arc::downgrade(&self.get_or_create(id)),
            quorum: quorum(nodes),
            deleted_keys: AtomicUsize::new(0),
        })
    }

    /// Records that a search asks for the `wanted` permit, or else for one that is probably free (B9).
    pub(crate) fn search(&self, id: &QueueId, wanted: Option<u16>, can_wait: bool) -> Search {
        let shared = self.get_or_create(id);
        let permit =
            shared.update(|state, now| state.queue.begin_search(wanted, can_wait, fastrand::u16(..), now));
        Search { shared, permit }
    }
}

/// A task of this process that holds a lock or a permit.
struct LocalHolder {
    shared: Arc<SharedQueue>,
    number: u64,
    within: Duration,
}

impl LocalWaiters for LocalHolder {
    fn releasing(&self) -> ReleaseEffects {
        let shared = &self.shared;
        let count_release =
            |has_seen_others| lock(&shared.services.contention).count_release(shared.key(), has_seen_others);
        shared.note_or_update(
            |first| first.releasing(|| count_release(false), Instant::now()),
            |state, now| {
                let expects_contention = count_release(state.queue.has_seen_others());
                state.queue.releasing(self.number, expects_contention, now)
            },
        )
    }

    fn cancelled(&self, since: Instant) {
        self.shared
            .update(|state, now| state.queue.patience.cancelled(since, self.within, now));
    }

    fn lost(&self) {
        self.shared
            .update(|state, now| state.queue.lost(self.number, now));
    }
}

impl DeletionListener for LocalHolder {
    fn deletion_sent(&self) {
        self.shared.note_or_update(note_released, |state, now| {
            state.failure = None;
            state.queue.released(self.number, now);
        });
    }

    fn answered(&self, outcome: &Outcome) {
        let Outcome::Released { notified, waiters } = *outcome else {
            return;
        };
        if notified {
            self.shared
                .update(|state, now| state.queue.release_was_heard(now));
        }
        if let Some(WaitersLeft { check_after }) = waiters {
            lock(&self.shared.services.contention).record_collision(false);
            self.shared
                .update(|state, now| state.queue.found_waiters(check_after, now));
        }
    }
}

impl Drop for LocalHolder {
    /// A claim may end without `deletion_sent`, for example if the runtime shuts down.
    fn drop(&mut self) {
        self.shared
            .note_or_update(note_released, |state, now| state.queue.released(self.number, now));
    }
}

fn note_released(first: &mut FirstCall) -> Option<()> {
    if first.is_released() {
        return Some(());
    }
    first.released(Instant::now())
}

/// A reader needs its queue only if its release starts a turn.
struct Reader(LocalQueues, QueueId);

impl LocalWaiters for Reader {
    fn releasing(&self) -> ReleaseEffects {
        ReleaseEffects::announcing(ReleaseNotice::FREE)
    }
}

impl DeletionListener for Reader {
    fn deletion_sent(&self) {}

    fn answered(&self, outcome: &Outcome) {
        if let Outcome::Released {
            waiters: Some(WaitersLeft { check_after }),
            ..
        } = *outcome
            && check_after.is_some()
        {
            let Reader(queues, id) = self;
            queues
                .get_or_create(id)
                .update(|state, now| state.queue.found_waiters(check_after, now));
        }
    }
}

/// Under overload, every attempt may be cancelled before its replies arrive. Only the deletion of its keys then shows that the lock was
/// granted, and is not held by somebody else (O7).
struct DroppedAttempt {
    shared: Weak<SharedQueue>,
    quorum: usize,
    deleted_keys: AtomicUsize,
}

impl DeletionListener for DroppedAttempt {
    fn deletion_sent(&self) {}

    fn answered(&self, outcome: &Outcome) {
        if matches!(outcome, Outcome::Released { .. })
            && self.deleted_keys.fetch_add(1, Relaxed) + 1 == self.quorum
            && let Some(shared) = self.shared.upgrade()
        {
            shared.update(|state, now| state.queue.patience.queue_moved(now));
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
