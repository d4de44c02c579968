//! The settings that most programs need. They have a module of their own so that rustdoc lists them first.

use std::time::Duration;

use super::{RedlockBuilder, url_list};
use crate::options::Wait;
use crate::redis::NodeConfig;
use crate::redis::wire::node_url::with_position;

/// # Adding nodes
impl RedlockBuilder {
    /// Adds a node by its URL, or several by a list as in `QUORLOCK_NODES`. [`NodeConfig`] describes the forms of URLs.
    pub fn url(self, url: impl AsRef<str>) -> Self {
        self.urls([url])
    }

    /// Adds nodes by their URLs.
    pub fn urls<U: AsRef<str>>(mut self, urls: impl IntoIterator<Item = U>) -> Self {
        let parse = |index, url: &str| {
            NodeConfig::from_url(url)
                .map_err(|error| with_position(error, index))?
                .check()
        };
        for url in urls {
            let next = self.nodes.len();
            // A valid URL is never split, whatever its password contains.
            match (parse(next, url.as_ref()), url_list::split_urls(url.as_ref())) {
                (Err(_), Ok(list)) if list.len() > 1 && list.iter().all(|url| url.contains("://")) => {
                    self.nodes
                        .extend((next..).zip(&list).map(|(index, url)| parse(index, url)));
                }
                (node, _) => self.nodes.push(node),
            }
        }
        self.with_guard_decided()
    }

    /// Adds a node.
    pub fn node(mut self, node: NodeConfig) -> Self {
        self.nodes.push(node.check());
        self.with_guard_decided()
    }
}

/// # Common settings
impl RedlockBuilder {
    /// Sets the default [`ttl`](crate::LockRequest::ttl), instead of 30 s (or the [`guard_window`](Self::guard_window), if that is
    /// shorter).
    ///
    /// With the restart guard on, a TTL above the guard window has the same effect as a request's TTL. With the guard
    /// off, a lease may rely on the whole default TTL.
    #[doc(alias("expiry", "lease_time"))]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.defaults.default_ttl = Some(ttl);
        self
    }

    /// Sets the default [`within`](crate::LockRequest::within), instead of 10 s.
    pub fn within(mut self, limit: Duration) -> Self {
        self.defaults.wait = Wait::Within(limit);
        self
    }

    /// Sets the prefix of all keys on the nodes. Default `quorlock:`; at most [`MAX_PREFIX_BYTES`](crate::MAX_PREFIX_BYTES)
    /// bytes.
    ///
    /// With an empty prefix, locks are shared with other Redlock clients that use the resource's name as the key. As in
    /// those clients, a lock's value is a plain string, and a release is a compare-and-delete. **On a cluster, no lock
    /// is shared**, because each key contains a hash tag. An empty prefix on a cluster logs a warning.
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Sets the name that operators and other clients see for this client. Defaults to the name of the executable; at
    /// most [`MAX_NAME_BYTES`](crate::MAX_NAME_BYTES) bytes.
    ///
    /// The name, the host's name and the process id are kept on the nodes while this client is connected, and for a
    /// [`guard_window`](Self::guard_window) afterwards. They are in the errors of clients that find a lock held ([`AcquireError::Held`](crate::AcquireError)).
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }
}
