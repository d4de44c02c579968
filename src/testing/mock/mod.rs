//! A lock for unit tests: a real [`Redlock`] on three nodes in memory (feature `mock`).
//!
//! The nodes run the same scripts as a server, grant locks at once, and follow tokio's clock, also when it is paused.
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
//! After a [restart](Mock::restart_all) or a [flush](Mock::flush_all), the nodes are in their
//! [restart guard](crate::docs::design::glossary), as with real servers. New nodes skip that wait. The periods of
//! [`run_once_per`](crate::LockRequest::run_once_per) go by [the mock's clock](Mock::now), so a test can sleep through days.
//! Calls that change the node set or its [guard window](crate::docs::design::glossary) fail.
//!
//! The mock lacks connections and heartbeats: its nodes have no latency, are never overloaded, and cannot be replaced. Nothing
//! rescues its leases from a blocked runtime.
//!
//! The mock runs the same Lua as Redis, so it conflicts with mlua's features for versions other than `lua51`.

#[doc(hidden)]
mod keyspace;
#[doc(hidden)]
mod lua;
mod node;
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::runtime::Handle;

use crate::client::Redlock;
use crate::client::builder::{InMemory, RedlockBuilder};
use crate::error::ConnectError;
use crate::node::owner::OwnerTokens;
use crate::node::{ClientId, KeyValue, LocalClient, OwnerToken};
use crate::protocol::group::{GROUP_HEADER, MAX_PERMITS, Share};
use crate::request::{NodeSet, Nodes, Voter};
use crate::sys::changes::ChangeCount;
use crate::sys::millis;
use crate::sys::mutex::lock;
use crate::testing::simulation::lock_script;
use node::{Descriptions, MockConnector, MockNode, Time};
use server::{Keyspace, Resp};

/// The TTL of a lock that a test holds on behalf of an imaginary other client: ten years, in milliseconds. A key without an
/// expiry would be reported as a leak.
const RIVAL_TTL: u64 = 315_360_000_000;

/// Three nodes in memory, with methods to inject failures. Clones share the nodes.
///
/// Each [`connect`](Self::connect) returns a new client, so one test can act as several processes.
#[derive(Clone, Debug)]
pub struct Mock {
    nodes: Arc<[Arc<MockNode>]>,
    clients: Descriptions,
    changes: Arc<ChangeCount>,
    time: Time,
    prefix: Arc<str>,
    /// The other key prefixes that clients of this value have set on their builders.
    client_prefixes: Arc<Mutex<BTreeSet<Arc<str>>>>,
    /// The key's value for each resource that a [`Rival`] holds, for a client that connects later with another prefix.
    rivals: Arc<Mutex<BTreeMap<String, String>>>,
}

/// One node of a [`Mock`].
#[derive(Clone, Debug)]
pub struct NodeSwitch(Arc<MockNode>);

/// Another client's lock, from [`Mock::hold`] or [`Mock::fill`]. Dropping it releases the lock, and wakes its waiters.
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct Rival {
    mock: Mock,
    resource: String,
    owner: String,
}

impl Mock {
    /// Returns three empty nodes. To follow a paused clock, call it within the test's runtime.
    pub fn new() -> Mock {
        let (time, clients) = (Time::start(), Descriptions::default());
        let changes = Arc::<ChangeCount>::default();
        Mock {
            nodes: (0..3)
                .map(|number| Arc::new(MockNode::new(number, time, clients.clone(), changes.clone())))
                .collect(),
            prefix: RedlockBuilder::new().prefix.into(),
            client_prefixes: Arc::default(),
            rivals: Arc::default(),
            clients,
            changes,
            time,
        }
    }

    /// Sets the [key prefix](RedlockBuilder::key_prefix) of the clients that this value creates, and of the resources that its methods
    /// take. The methods also apply to a client that sets another prefix on its [`builder`](Self::builder).
    #[must_use]
    pub fn key_prefix(mut self, prefix: &str) -> Mock {
        self.prefix = prefix.into();
        self.client_prefixes = Arc::default();
        self.rivals = Arc::default();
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

    /// Returns a builder for a client of these nodes. Any other nodes that are added to it are ignored.
    pub fn builder(&self) -> RedlockBuilder {
        let (mock, time) = (self.clone(), self.time);
        let mut builder = Redlock::builder().key_prefix(&*self.prefix);
        builder.in_memory = Some(InMemory {
            nodes: Box::new(move |client, heartbeat_period, prefix, runtime| {
                mock.add_prefix(prefix);
                let nodes = mock.nodes_for(client, heartbeat_period, runtime);
                let changes = mock.changes.clone();
                NodeSet::new(
                    Nodes::initial(nodes.clone()),
                    Arc::new(MockConnector { nodes, changes }),
                )
            }),
            wall_clock: Arc::new(move || time.now()),
        });
        builder
    }

    fn add_prefix(&self, prefix: &str) {
        if *prefix != *self.prefix && lock(&self.client_prefixes).insert(prefix.into()) {
            for (resource, owner) in &*lock(&self.rivals) {
                if self.has_owner(&format!("{}{resource}", self.prefix), owner) {
                    self.replace(&format!("{prefix}{resource}"), Some(owner));
                }
            }
        }
    }

    fn nodes_for(
        &self,
        client: LocalClient,
        heartbeat_period: Duration,
        runtime: &Handle,
    ) -> Vec<Arc<dyn Voter>> {
        lock(&self.clients).extend(client.info.map(|info| (client.id, info)));
        let nodes = self
            .nodes
            .iter()
            .map(|node| node.for_client(heartbeat_period, runtime));
        nodes.map(|node| Arc::new(node) as Arc<dyn Voter>).collect()
    }

    /// Returns the date and time of the nodes and their clients. It begins at the system's time, and follows tokio's clock. Give it to
    /// code that asks a calendar for today's period.
    /// A test of periods should first sleep until `Period::containing(mock.now(), length)` has ended, to start at a boundary.
    pub fn now(&self) -> SystemTime {
        self.time.now()
    }

    /// Lets another client hold a lock, for as long as the returned value lives. Leases on that name are [lost](Self::lose), and an
    /// earlier rival's hold ends.
    pub fn hold(&self, resource: &str) -> Rival {
        self.rival(resource, rival_token().value())
    }

    /// Lets other clients hold all permits of a [semaphore](Redlock::semaphore), as [`hold`](Self::hold) does for a lock. `permits` is
    /// the number that the semaphore's clients use. It counts as at least 1, and at most [`MAX_PERMITS`].
    pub fn fill(&self, name: &str, permits: usize) -> Rival {
        let limit = permits.clamp(1, MAX_PERMITS) as u16;
        let expires = millis(self.now().duration_since(UNIX_EPOCH).unwrap_or_default()) + RIVAL_TTL;
        let entry = |number| {
            let owner = rival_token().with_permit(number);
            format!(" {owner}:{}:{expires}", Share::Permit { number, limit })
        };
        self.rival(
            name,
            format!("{GROUP_HEADER}{}", String::from_iter((0..limit).map(entry))),
        )
    }

    /// `owner` is the value of the lock's key.
    fn rival(&self, resource: &str, owner: String) -> Rival {
        lock(&self.rivals).insert(resource.to_owned(), owner.clone());
        for key in self.keys(resource) {
            self.replace(&key, Some(&owner));
        }
        Rival {
            mock: self.clone(),
            resource: resource.to_owned(),
            owner,
        }
    }

    /// Deletes a lock whoever holds it, as `quorlock break` does.
    ///
    /// A lease that is renewed automatically is lost within about a second of tokio's clock. Any other lease detects the loss at
    /// its next extension, its release, or its deadline.
    /// So `run` can still return `Ok` for work that ends within that second.
    pub fn lose(&self, resource: &str) {
        for key in self.keys(resource) {
            self.replace(&key, None);
        }
    }

    /// Returns whether any client holds this name now. Use it to check that work runs under its lock, and releases it.
    pub fn is_held(&self, resource: &str) -> bool {
        self.keys(resource).into_iter().any(|key| {
            let holding = self
                .nodes
                .iter()
                .filter(|node| node.with_keyspace(|keyspace| !owners(keyspace, &key).is_empty()));
            holding.count() > self.nodes.len() / 2
        })
    }

    /// Returns the three nodes. Locks work while one of them is stopped.
    pub fn nodes(&self) -> [NodeSwitch; 3] {
        std::array::from_fn(|number| NodeSwitch(self.nodes[number].clone()))
    }

    /// Begins an outage: acquires fail with [`NoQuorum`](crate::AcquireError::NoQuorum), and leases end at their deadlines.
    pub fn stop_all(&self) {
        for node in self.nodes() {
            node.stop();
        }
    }

    /// Ends an outage.
    pub fn start_all(&self) {
        for node in self.nodes() {
            node.start();
        }
    }

    /// [Restarts](NodeSwitch::restart) all nodes with their data. Leases stay held, but the nodes grant no new locks during their
    /// [restart guard](crate::docs::design::glossary).
    pub fn restart_all(&self) {
        for node in self.nodes() {
            node.restart();
        }
    }

    /// [Flushes](NodeSwitch::flush) all nodes. Leases are lost, and so are the [completion marks](crate::docs::design::glossary). The
    /// nodes grant no new locks during their [restart guard](crate::docs::design::glossary).
    pub fn flush_all(&self) {
        for node in self.nodes() {
            node.flush();
        }
    }

    fn keys(&self, resource: &str) -> Vec<String> {
        let others = lock(&self.client_prefixes);
        others
            .iter()
            .chain([&self.prefix])
            .map(|prefix| format!("{prefix}{resource}"))
            .collect()
    }

    fn has_owner(&self, key: &str, owner: &str) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|node| node.with_keyspace(|keyspace| keyspace.string(key) == Some(owner)))
    }

    /// Overwrites or deletes a key on all nodes, and then does what a release does for watchers and waiters.
    fn replace(&self, key: &str, value: Option<&str>) {
        let (mut losers, ttl) = (Vec::new(), RIVAL_TTL.to_string());
        for node in &*self.nodes {
            node.with_keyspace(|keyspace| {
                losers.push(owners(keyspace, key));
                keyspace
                    .execute(&value.map_or(vec!["DEL", key], |value| vec!["SET", key, value, "PX", &ttl]));
            });
        }
        for (node, losers) in self.nodes.iter().zip(losers) {
            for owner in losers {
                let announcement = format!("f{}", owner.value());
                node.with_keyspace(|keyspace| {
                    keyspace.execute(&["PUBLISH", &lock_script::channel(key), &announcement])
                });
            }
            if value.is_none() {
                // A stopped node has no waiters to wake.
                let _ = node.execute(lock_script::request_to_wake_queue(key), Duration::from_secs(1));
            }
        }
    }
}

/// Returns the token of an imaginary client. Its format tells waiters that the release will wake them (W8).
fn rival_token() -> OwnerToken {
    OwnerTokens::new(ClientId::random()).next()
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
    /// Makes the node unreachable. It keeps its data, and keys continue to expire.
    pub fn stop(&self) {
        self.0.set_down(true);
    }

    /// Makes the node reachable again.
    pub fn start(&self) {
        self.0.set_down(false);
    }

    /// Restarts the node with all its data, as a server with `appendfsync always`. It confirms renewals at once, but grants no
    /// new locks during its [restart guard](RedlockBuilder::restart_guard). A stopped node answers again.
    pub fn restart(&self) {
        self.0.restart();
    }

    /// Deletes all data of the node, as `FLUSHALL` or a restart without persistence does. The node then grants no locks during
    /// its [restart guard](RedlockBuilder::restart_guard). Holders notice with their next renewal.
    pub fn flush(&self) {
        self.0.flush();
    }

    /// Runs a Redis command. This is for the library's own tests.
    #[doc(hidden)]
    pub fn command(&self, words: &[&[u8]]) -> Resp {
        self.0.with_keyspace(|keyspace| keyspace.execute(words))
    }
}

impl Drop for Rival {
    fn drop(&mut self) {
        lock(&self.mock.rivals).retain(|_, owner| *owner != self.owner);
        for key in self.mock.keys(&self.resource) {
            if self.mock.has_owner(&key, &self.owner) {
                self.mock.replace(&key, None);
            }
        }
    }
}
