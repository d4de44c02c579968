//! A lock or a permit that this process holds, and its release to the next waiter.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::lock::keys::observer::ReleaseObserver;
use crate::node::{OwnerToken, ReleaseKind, ReleaseNotice};
use crate::protocol::group::Kind;
use crate::sys::mutex::lock;

use super::offers::Terms;
use super::queue::LocalLease;
use super::registry::{QueueId, QueueRef, Queues};

/// A task of this process that holds a lock.
struct LocalHolder<T: Send + 'static> {
    queue_ref: QueueRef<T>,
    id: u64,
}

/// The place in the queue for a holder's lease.
pub(crate) struct HolderSlot<T> {
    /// `None` for an entry in a group.
    queue_ref: Option<QueueRef<T>>,
    id: u64,
}

impl<T: Send + 'static> Queues<T> {
    /// Records that a task of this process has acquired the lock, or an entry in its group.
    pub(crate) fn got(
        &self,
        id: QueueId,
        owner: OwnerToken,
        round_trip: Duration,
    ) -> (Arc<dyn ReleaseObserver>, HolderSlot<T>) {
        let queue_ref = self.queue(id);
        let (queue, kind) = (&queue_ref.queue, queue_ref.id.kind);
        // Not counting the new holder.
        let waiting = queue.waiting.load(SeqCst).saturating_sub(1);
        {
            let mut fairness = lock(&queue.fairness);
            if queue.offers.is_none() {
                fairness.got(waiting, Instant::now());
            }
            fairness.round_trip(round_trip);
        }
        // An entry does not keep the queue's waiters from asking.
        let mut slot = HolderSlot {
            queue_ref: None,
            id: 0,
        };
        match kind {
            Kind::Permit(_) => (Arc::new(PermitUse::new(queue_ref, owner.permit())), slot),
            Kind::Reader | Kind::Reservation => (Arc::new(LocalReader), slot),
            Kind::Exclusive => {
                let id = {
                    let mut state = lock(&queue.state);
                    state.next += 1;
                    state.next
                };
                slot.queue_ref = Some(queue_ref.clone());
                slot.id = id;
                (Arc::new(LocalHolder { queue_ref, id }), slot)
            }
        }
    }

    /// Records an attempt for this permit, or else for the best guess (B9).
    pub(crate) fn choose_permit(&self, id: QueueId, number: Option<u16>) -> PermitUse<T> {
        let queue_ref = self.queue(id);
        let number = queue_ref.queue.offers.as_ref().map_or(0, |offers| {
            let mut offers = lock(offers);
            let number = number.unwrap_or_else(|| offers.guess(Instant::now(), fastrand::u16(..)));
            offers.begin_use(number);
            number
        });
        PermitUse::begun(queue_ref, number)
    }
}

impl<T> HolderSlot<T> {
    pub(crate) fn set_lease(self, lease: Weak<dyn LocalLease>) {
        if let Some(queue_ref) = &self.queue_ref {
            let mut state = lock(&queue_ref.queue.state);
            // There is hardly ever a second lease.
            state.leases.reserve_exact(1);
            state.leases.push((self.id, lease));
        }
    }
}

impl<T: Send + 'static> ReleaseObserver for LocalHolder<T> {
    fn notice(&self) -> ReleaseNotice {
        let queue = &self.queue_ref.queue;
        let anybody_waits = queue.waiting.load(SeqCst) > 0;
        lock(&queue.fairness).given_up(anybody_waits, Instant::now())
    }

    fn freed(&self) {
        let queue = &self.queue_ref.queue;
        {
            let mut state = lock(&queue.state);
            state.leases.retain(|(id, _)| *id != self.id);
            // Announcements from before this release are stale, and must not delay the next waiter.
            if let Some(releases) = &state.releases {
                releases.forget();
            }
        }
        if queue.waiting.load(SeqCst) > 0 {
            queue.freed.notify_one();
        }
    }

    fn notified(&self) {
        self.queue_ref.listen_soon();
    }
}

impl<T: Send + 'static> Drop for LocalHolder<T> {
    fn drop(&mut self) {
        self.queue_ref.linger();
    }
}

/// A reader names no successor: it does not know whether it is the last one.
struct LocalReader;

impl ReleaseObserver for LocalReader {
    fn notice(&self) -> ReleaseNotice {
        ReleaseNotice {
            kind: ReleaseKind::Free,
            turn: None,
        }
    }

    fn freed(&self) {}

    fn notified(&self) {}
}

/// A permit that a task of this process holds, or asks for.
pub(crate) struct PermitUse<T: Send + 'static> {
    queue_ref: QueueRef<T>,
    pub(crate) number: u16,
    /// When this process may ask for the permit after its release. `None` once the use has ended.
    terms: Mutex<Option<Terms>>,
    /// Whether the queue counts the permit as this process's. A lost permit may be another process's before it is released.
    is_counted: AtomicBool,
}

impl<T: Send + 'static> PermitUse<T> {
    fn new(queue_ref: QueueRef<T>, number: u16) -> Self {
        if let Some(offers) = &queue_ref.queue.offers {
            lock(offers).begin_use(number);
        }
        PermitUse::begun(queue_ref, number)
    }

    fn begun(queue_ref: QueueRef<T>, number: u16) -> Self {
        PermitUse {
            queue_ref,
            number,
            terms: Mutex::new(Some(Terms::default())),
            is_counted: AtomicBool::new(true),
        }
    }

    /// Ends the use, once, and lets the first waiter decide anew.
    fn end(&self, is_released: bool) {
        let Some(terms) = lock(&self.terms).take() else {
            return;
        };
        self.stop_counting(is_released.then_some(terms));
    }

    /// Lets the first waiter decide without this use. With `released`, the permit is offered on those terms.
    fn stop_counting(&self, released: Option<Terms>) {
        let queue = &self.queue_ref.queue;
        let Some(offers) = &queue.offers else {
            return;
        };
        {
            let mut offers = lock(offers);
            if self.is_counted.swap(false, SeqCst) {
                offers.end_use(self.number);
            }
            if let Some(terms) = released {
                offers.freed(self.number, terms, Instant::now());
            }
        }
        if queue.waiting.load(SeqCst) > 0 {
            queue.freed.notify_one();
        }
    }
}

impl<T: Send + 'static> ReleaseObserver for PermitUse<T> {
    fn notice(&self) -> ReleaseNotice {
        let queue = &self.queue_ref.queue;
        let (notice, terms) = lock(&queue.fairness).permit_given_up(queue.waiting.load(SeqCst) > 0);
        *lock(&self.terms) = Some(terms);
        notice
    }

    fn lost(&self) {
        self.stop_counting(None);
    }

    fn freed(&self) {
        self.end(true);
    }

    fn notified(&self) {
        self.queue_ref.listen_soon();
    }
}

impl<T: Send + 'static> Drop for PermitUse<T> {
    fn drop(&mut self) {
        self.end(false);
        self.queue_ref.linger();
    }
}
