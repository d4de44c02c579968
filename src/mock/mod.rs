//! A lock for unit tests: a real [`Redlock`] on three nodes in memory (feature `mock`).
//!
//! The nodes run the same scripts as a server, give locks at once, and follow tokio's clock, also when it is paused.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mock = quorlock::mock::Mock::new();
//! let redlock = mock.connect().await?;
//!
//! let rival = mock.hold("invoice:42");
//! assert!(redlock.lock("invoice:42").acquire().await.unwrap_err().is_held());
//! drop(rival);
//!
//! let lease = redlock.lock("invoice:42").acquire().await?;
//! mock.lose("invoice:42");
//! lease.lost().await;
//!
//! mock.stop_all();
//! assert_eq!(redlock.lock("other").try_acquire().await.unwrap_err().kind(), "no_quorum");
//! # Ok(()) }
//! ```
//!
//! The periods of [`run_once`](crate::LockRequest::run_once) go by the system's clock, which a test cannot pause. The calls that change
//! the set of nodes, or its guard, fail.

#[doc(hidden)]
mod keyspace;
#[doc(hidden)]
mod lua;
mod node;
#[doc(hidden)]
pub mod server;

use std::sync::Arc;

use crate::error::ConnectError;
use crate::manager::Redlock;
use crate::manager::builder::RedlockBuilder;
use crate::node::{KeyValue, LocalClient, Node, OwnerToken};
use crate::protocol::group::Share;
use crate::redis::scripts::exchange;
use crate::sys::mutex::lock;
use node::{Descriptions, MockNode, Time};
use server::{Keyspace, Resp};

/// Ten years, in milliseconds. A key without an expiry would be reported as a leak.
const RIVAL_TTL: &str = "315360000000";

/// Three nodes in memory, and the means to make trouble there. Clones are the same nodes.
///
/// Each [`connect`](Self::connect) gives another client, so one test can play several processes.
#[derive(Clone, Debug)]
pub struct Mock {
    nodes: Arc<[Arc<MockNode>]>,
    clients: Descriptions,
    prefix: Arc<str>,
}

/// One node of a [`Mock`].
#[derive(Clone, Debug)]
pub struct NodeSwitch(Arc<MockNode>);

/// Another client's lock, from [`Mock::hold`]. Dropping it releases the lock, and wakes its waiters.
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct Rival {
    mock: Mock,
    key: String,
    owner: String,
}

impl Mock {
    /// Returns three empty nodes. To follow a paused clock, call it within the test's runtime.
    pub fn new() -> Mock {
        let (time, clients) = (Time::start(), Descriptions::default());
        let node = |number| Arc::new(MockNode::new(number, time, clients.clone()));
        Mock {
            nodes: (0..3).map(node).collect(),
            prefix: RedlockBuilder::new().prefix.into(),
            clients,
        }
    }

    /// Sets the [key prefix](RedlockBuilder::key_prefix) of this value's clients, and of the names that it is given.
    #[must_use]
    pub fn key_prefix(mut self, prefix: &str) -> Mock {
        self.prefix = prefix.into();
        self
    }

    /// Connects a client with the default settings.
    ///
    /// # Errors
    /// [`ConnectError::NoQuorum`] if two nodes are stopped; [`ConnectError::NoRuntime`] outside of tokio.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn connect(&self) -> Result<Redlock, ConnectError> {
        self.builder().connect().await
    }

    /// Returns a builder for a client of these nodes. It ignores further nodes that it is given.
    pub fn builder(&self) -> RedlockBuilder {
        let mock = self.clone();
        let mut builder = Redlock::builder().key_prefix(&*self.prefix);
        builder.in_memory = Some(Box::new(move |LocalClient { id, info }| {
            lock(&mock.clients).extend(info.map(|info| (id, info)));
            mock.nodes
                .iter()
                .map(|node| Arc::clone(node) as Arc<dyn Node>)
                .collect()
        }));
        builder
    }

    /// Lets another client hold a lock, for as long as the returned value lives. Leases on that name are [lost](Self::lose), and an
    /// earlier rival's hold ends. To fill a semaphore, take its permits with a second client.
    pub fn hold(&self, resource: &str) -> Rival {
        let (key, owner) = (self.key(resource), OwnerToken::random().value());
        self.replace(&key, Some(&owner));
        Rival {
            mock: self.clone(),
            key,
            owner,
        }
    }

    /// Takes a name away from all its holders, as an operator's break does.
    ///
    /// A lease with a watchdog is lost within about a second of tokio's clock. Any other notices with its next extension, its release,
    /// or its deadline.
    pub fn lose(&self, resource: &str) {
        self.replace(&self.key(resource), None);
    }

    /// Returns whether any client holds this name now. Use it to check that work runs under its lock, and releases it.
    pub fn is_held(&self, resource: &str) -> bool {
        let key = self.key(resource);
        let has_key =
            |node: &&Arc<MockNode>| node.with_keyspace(|keyspace| !owners(keyspace, &key).is_empty());
        self.nodes.iter().filter(has_key).count() > self.nodes.len() / 2
    }

    /// Returns the three nodes. Locks work while one of them is stopped.
    pub fn nodes(&self) -> [NodeSwitch; 3] {
        std::array::from_fn(|number| NodeSwitch(self.nodes[number].clone()))
    }

    /// Begins an outage: acquires fail with [`NoQuorum`](crate::AcquireError::NoQuorum), and leases end at their deadlines.
    pub fn stop_all(&self) {
        self.nodes().iter().for_each(NodeSwitch::stop);
    }

    /// Ends an outage.
    pub fn start_all(&self) {
        self.nodes().iter().for_each(NodeSwitch::start);
    }

    fn key(&self, resource: &str) -> String {
        format!("{}{resource}", self.prefix)
    }

    /// Gives a key another value, or none. Then announces that its owners have lost it.
    fn replace(&self, key: &str, value: Option<&str>) {
        let mut losers = Vec::new();
        for node in &*self.nodes {
            node.with_keyspace(|keyspace| {
                losers.push(owners(keyspace, key));
                keyspace.execute(
                    &value.map_or(vec!["DEL", key], |value| vec!["SET", key, value, "PX", RIVAL_TTL]),
                );
            });
        }
        for (node, losers) in self.nodes.iter().zip(losers) {
            for owner in losers {
                let announcement = format!("f{}", owner.value());
                node.with_keyspace(|keyspace| {
                    keyspace.execute(&["PUBLISH", &exchange::channel(key), &announcement])
                });
            }
        }
    }
}

/// Returns who holds a key on one node.
fn owners(keyspace: &mut Keyspace, key: &str) -> Vec<OwnerToken> {
    let states = server::inspect(keyspace, &[key.into()]).unwrap_or_default();
    match states.first().map(|state| &state.value) {
        Some(KeyValue::Owner(owner)) => vec![*owner],
        Some(KeyValue::Group(entries)) => {
            let holding = entries.iter().filter(|entry| entry.share != Share::WaitingWriter);
            holding.map(|entry| entry.owner).collect()
        }
        _ => Vec::new(),
    }
}

impl Default for Mock {
    fn default() -> Mock {
        Mock::new()
    }
}

impl NodeSwitch {
    /// Lets the node be out of reach. It keeps its data, which goes on expiring.
    pub fn stop(&self) {
        self.0.set_down(true);
    }

    /// Lets the node answer again.
    pub fn start(&self) {
        self.0.set_down(false);
    }

    /// Runs a command of Redis, for this library's own tests.
    #[doc(hidden)]
    pub fn command(&self, words: &[&[u8]]) -> Resp {
        self.0.with_keyspace(|keyspace| keyspace.execute(words))
    }
}

impl Drop for Rival {
    fn drop(&mut self) {
        let is_own = |node: &Arc<MockNode>| {
            node.with_keyspace(|keyspace| keyspace.string(&self.key) == Some(&self.owner))
        };
        if self.mock.nodes.iter().any(is_own) {
            self.mock.replace(&self.key, None);
        }
    }
}
