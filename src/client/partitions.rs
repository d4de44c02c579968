//! The node sets of one client.
//!
//! On a Redis Cluster, locks can be spread over several partitions by a hash of the resource name. Each partition is an
//! independent node set with its own quorum (G7). Any other deployment has exactly one partition.

use std::sync::OnceLock;

use crate::lock::holders::ClientDirectory;
use crate::lock::inspect::Watches;
use crate::lock::waiting::LocalQueues;
use crate::options::{ConfigError, LockOptions, LockSettings, Purpose};
use crate::protocol::set::restart_guard::Window;
use crate::redis::partition_of;
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;

/// One node set, with the client's state for it: pending key deletions, queues of waiters, and cached client
/// descriptions.
pub(super) struct Partition {
    pub(super) number: usize,
    pub(super) context: Context,
    pub(super) cleanup: Cleanup,
    pub(super) queues: LocalQueues,
    pub(super) watches: Watches,
    pub(super) clients: ClientDirectory,
    /// The settings that the client's defaults have given under the guard window of the first acquire.
    default_settings: OnceLock<(Option<Window>, LockSettings)>,
}

impl Partition {
    fn new(number: usize, prefix: &str, context: Context) -> Partition {
        let cleanup = Cleanup::new(context.clone());
        Partition {
            number,
            queues: LocalQueues::new(prefix, &context, &cleanup),
            watches: Watches::default(),
            clients: ClientDirectory::new(&context),
            default_settings: OnceLock::new(),
            cleanup,
            context,
        }
    }

    /// Limits `options` to the guard window that these nodes store.
    #[inline]
    pub(super) fn under_window(&self, options: LockOptions) -> LockOptions {
        options.under(self.context.set.connector.window())
    }

    /// Returns the settings for a call that only observes a lock.
    pub(super) fn settings_without_lease(&self, options: &LockOptions) -> Result<LockSettings, ConfigError> {
        self.under_window(options.clone())
            .with_purpose(Purpose::NoLease)
            .settings()
    }

    /// Returns the settings of a new lease with the client's `defaults`. They are validated only once, unless
    /// the guard window changes.
    pub(super) fn default_settings(&self, defaults: &LockOptions) -> Result<LockSettings, ConfigError> {
        let window = self.context.set.connector.window();
        if let Some((known, settings)) = self.default_settings.get()
            && *known == window
        {
            return Ok(*settings);
        }
        let settings = defaults.clone().under(window).settings()?;
        self.default_settings.get_or_init(|| (window, settings));
        Ok(settings)
    }

    /// Waits until the background deletions of lock keys are done, and then withdraws this client's registration.
    pub(super) async fn shut_down(&self) {
        self.cleanup.finished().await;
        self.context.set.connector.leave().await;
    }

    /// As `shut_down`, but withdraws the registration at once, because a node that is down would never finish its deletions.
    pub(super) async fn finish_drain(&self) {
        tokio::join!(self.cleanup.finished(), self.context.set.connector.leave());
    }
}

/// Starts connecting to the partition with the given index, and returns its context without waiting.
pub(super) type StartPartition = Box<dyn Fn(usize) -> Context + Send + Sync>;

pub(super) struct Partitions {
    /// The client's partitions. Each connected partition costs heartbeats, so one that was not needed at startup is connected on
    /// first use.
    all: Box<[OnceLock<Partition>]>,
    start: StartPartition,
    prefix: String,
}

impl Partitions {
    /// Creates `count` partitions. `connected` has the index and context of those that are already started; `start`
    /// starts the others on demand.
    pub(super) fn new(
        prefix: &str,
        count: usize,
        connected: Vec<(usize, Context)>,
        start: StartPartition,
    ) -> Partitions {
        let mut all: Box<[_]> = (0..count).map(|_| OnceLock::new()).collect();
        for (number, context) in connected {
            all[number] = Partition::new(number, prefix, context).into();
        }
        Partitions {
            all,
            start,
            prefix: prefix.to_owned(),
        }
    }

    pub(super) fn single(prefix: &str, context: Context) -> Partitions {
        Partitions::new(
            prefix,
            1,
            vec![(0, context.clone())],
            Box::new(move |_| context.clone()),
        )
    }

    /// Returns the partition that serves a resource. It may still be [connecting](Context::connected).
    pub(super) fn of(&self, resource: &str) -> &Partition {
        self.get(partition_of(resource, self.all.len()))
    }

    /// Returns the partition that serves a resource, once it is connected.
    pub(super) async fn connected(&self, resource: &str) -> &Partition {
        let partition = self.of(resource);
        partition.context.connected().await;
        partition
    }

    /// Returns all partitions, and starts those that were not in use yet. They may still be
    /// [connecting](Context::connected).
    pub(super) fn all(&self) -> Vec<&Partition> {
        (0..self.all.len()).map(|number| self.get(number)).collect()
    }

    /// Returns the partitions that have been started, without starting any others.
    pub(super) fn started(&self) -> impl Iterator<Item = &Partition> {
        self.all.iter().filter_map(OnceLock::get)
    }

    fn get(&self, number: usize) -> &Partition {
        self.all[number].get_or_init(|| Partition::new(number, &self.prefix, (self.start)(number)))
    }
}
