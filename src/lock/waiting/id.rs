//! Which calls share a local queue (W1).

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::options::LockSettings;
use crate::protocol::group::Kind;

pub(super) type ById<T> = HashMap<QueueId, T, BuildHasherDefault<Prehashed>>;

/// Has a random seed, because the names of locks may come from untrusted input.
static KEY_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A key, and the settings that the nodes' answers to an attempt depend on. So one attempt answers for a whole queue, and waiters
/// with different settings compete as different processes do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueId {
    /// Computed once, because each acquire looks its queue up several times.
    hash: u64,
    pub(super) key: Arc<str>,
    pub(super) lease_ttl: Duration,
    pub(super) request_timeout: Duration,
    fencing: bool,
    pub(super) kind: Kind,
    overtakes: bool,
}

impl QueueId {
    pub(crate) fn new(key: &Arc<str>, settings: &LockSettings) -> QueueId {
        let times = (settings.lease_ttl.as_nanos() + settings.request_timeout.as_nanos()) as u64;
        QueueId {
            hash: KEY_HASHER.hash_one((times, &**key)),
            key: key.clone(),
            lease_ttl: settings.lease_ttl,
            request_timeout: settings.request_timeout,
            fencing: settings.fencing,
            kind: settings.kind,
            overtakes: settings.overtakes,
        }
    }
}

impl Hash for QueueId {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

/// Passes on the hash that a [`QueueId`] has stored.
#[derive(Default)]
pub(super) struct Prehashed(u64);

impl Hasher for Prehashed {
    fn write(&mut self, _: &[u8]) {
        debug_assert!(false, "a queue's ID is hashed as one u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
