//! Connections that the slots on one server share.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::OwnedMutexGuard;

use super::address::HostAndPort;
use crate::sys::mutex::lock;

/// A server as it is named, and the address that the name has led to.
pub(crate) type Server = (HostAndPort, Option<SocketAddr>);

/// One connection for each server. It is closed when its last user drops it.
pub(crate) struct Pool<T>(Mutex<HashMap<Server, Arc<tokio::sync::Mutex<Weak<T>>>>>);

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Pool(Mutex::default())
    }
}

impl<T> Pool<T> {
    /// Returns the place of a server's connection. Others wait while it is held, so only one of them dials.
    pub(crate) async fn entry(&self, server: Server) -> OwnedMutexGuard<Weak<T>> {
        let entry = {
            let mut entries = lock(&self.0);
            entries.retain(|_, entry| {
                Arc::strong_count(entry) > 1 || entry.try_lock().is_ok_and(|kept| kept.strong_count() > 0)
            });
            entries.entry(server).or_default().clone()
        };
        entry.lock_owned().await
    }
}
