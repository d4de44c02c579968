//! The sets of nodes of one manager: one for each partition of a cluster (G7), and otherwise one.

use std::sync::{Arc, OnceLock};

use crate::lock::acquire::SharedFailure;
use crate::lock::context::Context;
use crate::lock::holders::Clients;
use crate::lock::keys::cleanup::Cleanup;
use crate::lock::waiting::Queues;
use crate::options::LockOptions;
use crate::redis::partition_of;

/// One set of nodes, with all that a manager keeps for it.
pub(super) struct Partition {
    pub(super) context: Context,
    pub(super) cleanup: Cleanup,
    pub(super) queues: Queues<Arc<SharedFailure>>,
    pub(super) clients: Clients,
}

impl Partition {
    fn new(context: Context) -> Partition {
        Partition {
            queues: Queues::new(&context.set, &context.runtime, context.closed.clone()),
            clients: Clients::new(&context),
            cleanup: Cleanup::new(context.clone()),
            context,
        }
    }

    /// Returns `options` under the guard window that these nodes store.
    pub(super) fn under_window(&self, options: LockOptions) -> LockOptions {
        options.under(self.context.set.connector.window())
    }

    /// Waits until leftover keys are gone, and withdraws the registration.
    pub(super) async fn shut_down(&self) {
        self.cleanup.finished().await;
        self.context.set.connector.leave().await;
    }
}

/// Begins to connect to the partition of this number.
pub(super) type Start = Box<dyn Fn(usize) -> Context + Send + Sync>;

pub(super) struct Partitions {
    /// A partition sends heartbeats, so it may be started only when it is first used.
    all: Box<[OnceLock<Partition>]>,
    start: Start,
}

impl Partitions {
    /// Takes the partitions that are connected already, with their numbers.
    pub(super) fn new(count: usize, connected: Vec<(usize, Context)>, start: Start) -> Partitions {
        let mut all: Box<[_]> = (0..count).map(|_| OnceLock::new()).collect();
        for (number, context) in connected {
            all[number] = Partition::new(context).into();
        }
        Partitions { all, start }
    }

    pub(super) fn single(context: Context) -> Partitions {
        Partitions::new(1, vec![(0, context.clone())], Box::new(move |_| context.clone()))
    }

    /// Returns the partition of a resource. It may still be [connecting](Context::connected).
    pub(super) fn of(&self, resource: &str) -> &Partition {
        self.get(partition_of(resource, self.all.len()))
    }

    /// Returns the partition of a resource, once it is connected.
    pub(super) async fn connected(&self, resource: &str) -> &Partition {
        let partition = self.of(resource);
        partition.context.connected().await;
        partition
    }

    /// Returns all partitions. They may still be [connecting](Context::connected).
    pub(super) fn all(&self) -> Vec<&Partition> {
        (0..self.all.len()).map(|number| self.get(number)).collect()
    }

    /// Returns the partitions that are in use.
    pub(super) fn started(&self) -> impl Iterator<Item = &Partition> {
        self.all.iter().filter_map(OnceLock::get)
    }

    fn get(&self, number: usize) -> &Partition {
        self.all[number].get_or_init(|| Partition::new((self.start)(number)))
    }
}
