//! A pool with one shared connection per server, for the hash slots of a cluster.
//!
//! The pool holds only weak references, so it never keeps a connection open.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::OwnedMutexGuard;

use super::address::HostAndPort;
use crate::sys::mutex::lock;

/// The pool's key: a server's host and port, and the address that the host resolved to.
pub(crate) type Server = (HostAndPort, Option<SocketAddr>);

/// One connection of type `T` for each server. A connection closes when its last user drops it.
pub(crate) struct Pool<T>(Mutex<HashMap<Server, Arc<tokio::sync::Mutex<Weak<T>>>>>);

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Pool(Mutex::default())
    }
}

impl<T> Pool<T> {
    /// Locks and returns the pool's entry for `server`. Other callers wait for the lock, so only one of them connects.
    pub(crate) async fn entry(&self, server: Server) -> OwnedMutexGuard<Weak<T>> {
        let entry = {
            let mut entries = lock(&self.0);
            // Remove the entries that no caller is using, and whose connection has closed.
            entries.retain(|_, entry| {
                Arc::strong_count(entry) > 1 || entry.try_lock().is_ok_and(|kept| kept.strong_count() > 0)
            });
            entries.entry(server).or_default().clone()
        };
        entry.lock_owned().await
    }
}
