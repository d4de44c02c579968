//! The queues of one client. A queue lives as long as a waiter, a holder or its driver uses it.

use std::panic::Location;
use std::sync::{Arc, Mutex, Weak};

use slab::Slab;
use tokio::time::Instant;

use super::driver::{QueueServices, Registration, SharedQueue, Unregister};
use super::id::{ById, QueueId};
use super::inbox::Inbox;
use super::queue::{FirstCall, Identity};
use crate::lock::subscription::Event;
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;
use crate::sys::mutex::lock;
use crate::sys::slabs::remove_and_shrink;

/// The queues of one client. Clones share them.
#[derive(Clone)]
pub(crate) struct LocalQueues(Arc<Registry>);

struct Registry {
    services: Arc<QueueServices>,
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    by_id: ById<Weak<SharedQueue>>,
    /// By the number of the queue's entry. Numbers are reused, so a late wake-up may cause another queue a needless attempt.
    by_number: Slab<Weak<SharedQueue>>,
}

impl LocalQueues {
    pub(crate) fn new(prefix: &str, context: &Context, cleanup: &Cleanup) -> LocalQueues {
        LocalQueues(Arc::new_cyclic(|registry: &Weak<Registry>| {
            let registry = registry.clone();
            let inbox = Inbox::new(prefix, context, move |event| {
                if let Some(registry) = registry.upgrade() {
                    registry.handle_inbox(event);
                }
            });
            let services = QueueServices {
                context: context.clone(),
                cleanup: cleanup.clone(),
                inbox,
                prefix_len: prefix.len(),
                contention: Mutex::default(),
            };
            Registry {
                services: Arc::new(services),
                index: Mutex::default(),
            }
        }))
    }

    /// Returns whether a new waiter would have to wait, as far as this process knows.
    pub(crate) fn is_busy(&self, id: &QueueId) -> bool {
        let shared = lock(&self.0.index).by_id.get(id).and_then(Weak::upgrade);
        shared.is_some_and(|shared| shared.read(|state| state.queue.is_busy(Instant::now())))
    }

    /// Returns whether a reader that has waited `since` then is behind a writer, or behind readers that were (B12).
    pub(crate) fn is_in_reader_backlog(&self, id: &QueueId, since: Instant) -> bool {
        self.get_or_create(id)
            .read(|state| state.queue.is_in_reader_backlog(since))
    }

    /// Returns where the holder in this process has requested the lock. Searches all queues, so it is for debug builds.
    pub(crate) fn holder_location(&self, key: &str) -> Option<&'static Location<'static>> {
        let queues: Vec<_> = lock(&self.0.index)
            .by_id
            .iter()
            .filter(|(id, _)| *id.key == *key)
            .filter_map(|(_, shared)| shared.upgrade())
            .collect();
        queues
            .iter()
            .find_map(|shared| shared.read(|state| state.queue.holder_location()))
    }

    pub(super) fn get_or_create(&self, id: &QueueId) -> Arc<SharedQueue> {
        let Index { by_id, by_number } = &mut *lock(&self.0.index);
        let known = by_id.entry(id.clone()).or_default();
        if let Some(shared) = known.upgrade() {
            return shared;
        }
        Arc::new_cyclic(|shared| {
            *known = shared.clone();
            let (number, services) = (by_number.insert(shared.clone()), self.0.services.clone());
            let registration = Registration {
                registry: self.0.clone(),
                id: id.clone(),
                number,
            };
            let identity = Identity {
                client: services.context.client,
                number: number as u32,
                kind: id.kind,
                lease_ttl: id.lease_ttl,
                request_timeout: id.request_timeout,
            };
            let first_call = FirstCall::new(identity, services.inbox.state());
            SharedQueue::new(services, first_call, registration)
        })
    }
}

impl Registry {
    fn handle_inbox(&self, event: Event) {
        match event {
            Event::Woken(node, number, wake_up) => {
                let shared = lock(&self.index)
                    .by_number
                    .get(number as usize)
                    .and_then(Weak::upgrade);
                if let Some(shared) = shared {
                    shared.update(|state, now| state.queue.woken(node, wake_up, now));
                }
            }
            Event::Changed => {
                let all: Vec<_> = lock(&self.index)
                    .by_number
                    .iter()
                    .filter_map(|(_, shared)| shared.upgrade())
                    .collect();
                let inbox = &self.services.inbox;
                for shared in all {
                    shared.note_or_update(
                        |first| first.inbox_changed(inbox.state(), inbox.has_all_nodes(), Instant::now()),
                        |state, now| {
                            state
                                .queue
                                .inbox_changed(inbox.state(), inbox.has_all_nodes(), now)
                        },
                    );
                }
            }
            Event::Announced(..) => {}
        }
    }
}

impl Unregister for Registry {
    fn unregister(&self, id: &QueueId, number: usize) {
        let Index { by_id, by_number } = &mut *lock(&self.index);
        remove_and_shrink(by_number, number);
        // Another thread may have made a new queue with this ID in the meantime.
        if let Some((id, newer)) = by_id.remove_entry(id)
            && newer.strong_count() > 0
        {
            by_id.insert(id, newer);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::node::{ClientId, OwnerToken};
    use crate::options::LockOptions;
    use crate::sys::clock::Clock;
    use crate::sys::runtime::Runtime;
    use crate::testing::simulation::adapter::node_set;

    #[tokio::test]
    async fn queue_that_two_threads_drop_at_once_is_removed() {
        let set = node_set(Vec::new(), Arc::new(Vec::new()), Runtime::current().unwrap());
        let context = Context::new(
            Runtime::current().unwrap(),
            Clock::new(Arc::new(|| Duration::ZERO)),
            CancellationToken::new(),
            Arc::new(set),
            ClientId::random(),
            Arc::new(OwnerToken::random),
            Default::default(),
        );
        let queues = LocalQueues::new("", &context, &Cleanup::new(context.clone()));
        let id = QueueId::new(&"job".into(), &LockOptions::default().settings().unwrap());
        let barrier = std::sync::Barrier::new(2);
        for _ in 0..2_000 {
            std::thread::scope(|threads| {
                for shared in [queues.get_or_create(&id), queues.get_or_create(&id)] {
                    let barrier = &barrier;
                    threads.spawn(move || {
                        barrier.wait();
                        drop(shared);
                    });
                }
            });
            let index = lock(&queues.0.index);
            assert!(index.by_id.is_empty() && index.by_number.is_empty());
        }
    }
}
