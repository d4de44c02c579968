//! The builder's methods that take custom nodes.

use std::sync::Arc;

use super::adapter::{CustomConnector, node_set};
use super::node::{Connector, Node};
use crate::change::Proposer;
use crate::client::Redlock;
use crate::client::builder::RedlockBuilder;
use crate::error::ConnectError;
use crate::node::{ClientId, OwnerToken};
use crate::options;
use crate::sys::clock::Clock;
use crate::sys::runtime::Runtime;

/// # Custom nodes
impl RedlockBuilder {
    /// Uses your own implementations of [`Node`], for instance simulated ones, instead of the nodes added before.
    ///
    /// # Errors
    /// [`ConnectError::Config`], [`ConnectError::NoRuntime`], [`ConnectError::IncompleteRuntime`].
    pub fn custom_nodes(self, nodes: Vec<Arc<dyn Node>>) -> Result<Redlock, ConnectError> {
        self.custom_set(nodes.clone(), Arc::new(nodes))
    }

    /// As `custom_nodes`. After a change of the set, the nodes come from `connector`.
    ///
    /// # Errors
    /// Those of [`custom_nodes`](Self::custom_nodes).
    pub fn custom_set(
        self,
        nodes: Vec<Arc<dyn Node>>,
        connector: Arc<dyn Connector>,
    ) -> Result<Redlock, ConnectError> {
        options::check_count(nodes.len())?;
        let clock = Clock::new(self.slept.clone());
        // The ID orders waiters that arrive together, so a simulation must be able to seed it.
        let client = match self.owners {
            Some(_) => ClientId::marked(fastrand::u32(..)),
            None => ClientId::random(),
        };
        self.with_nodes(|runtime| node_set(nodes, connector, runtime), client, clock)
    }

    /// Returns a proposer for your own nodes. `addresses` is its list of nodes.
    ///
    /// # Errors
    /// Those of [`custom_nodes`](Self::custom_nodes).
    pub fn custom_proposer(
        self,
        addresses: Vec<Arc<str>>,
        connector: Arc<dyn Connector>,
    ) -> Result<Proposer, ConnectError> {
        options::check_addresses(&addresses)?;
        let runtime = Runtime::current()?;
        let connector = CustomConnector::new(connector, runtime.clone());
        Ok(self.proposer_of(addresses, connector, runtime))
    }

    /// Sets the source of owner tokens for [`custom_nodes`](Self::custom_nodes), for simulations that can be repeated. It must
    /// not return a number twice. Waiters poll behind a token that is not in quorlock's own format, as they do behind
    /// another library.
    ///
    /// For real nodes, this setting has no effect.
    pub fn simulated_owner_tokens(mut self, source: impl Fn() -> u128 + Send + Sync + 'static) -> Self {
        self.owners = Some(Arc::new(move || OwnerToken::from(source())));
        self
    }
}
