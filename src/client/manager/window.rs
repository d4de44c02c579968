//! The guard window that a set's nodes store (M8).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Redlock;
use crate::node::{Fault, Node};
use crate::options::{DEFAULT_GUARD_WINDOW, MAX_TTL, MIN_TTL};
use crate::protocol::set::restart_guard::{Window, heartbeat_period};

/// Why the guard window was not stored on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WindowError {
    /// No TTL can be that long, or that short.
    #[error("a guard window must be from 10ms to 365days, not {}", humantime::format_duration(*window))]
    #[non_exhaustive]
    OutOfBounds {
        /// As given.
        window: Duration,
    },
    /// A node failed. Until the call is repeated, clients may use the shorter window for TTLs and the longer one for the guard.
    #[error("the window must stand on all nodes, but {node}: {fault}. Try again when all nodes answer")]
    #[non_exhaustive]
    Unavailable {
        /// The node's name.
        node: Arc<str>,
        /// Why.
        fault: Fault,
    },
    /// Clients have used these nodes only in lists of another length. Nothing was changed.
    #[error("the window must stand on all nodes, but clients use another list: [{}]", list.join(", "))]
    #[non_exhaustive]
    OtherList {
        /// The addresses in the latest such list.
        list: Vec<Arc<str>>,
    },
    /// A client may hold locks for longer than the new window. The guard was not shortened.
    #[error(
        "a client may hold locks for another {}, which is longer than this window: stop the clients, and try again by then",
        humantime::format_duration(Duration::from_secs(remaining.as_secs() + 1))
    )]
    #[non_exhaustive]
    InUse {
        /// The time until that client's registration ends, unless it is renewed.
        remaining: Duration,
    },
}

impl Redlock {
    /// Returns the guard window that the nodes store; the shortest, if they disagree. `None` if they, or the nodes of one
    /// partition, store none: each client then uses its own [setting](crate::RedlockBuilder::guard_window).
    pub fn guard_window(&self) -> Option<Duration> {
        let partitions = self.inner.partitions.started();
        let stored = partitions.map(|partition| Some(partition.context.set.connector.window()?.shortest));
        stored.min().flatten()
    }

    /// Stores the guard window on all nodes, in whole milliseconds. Within five seconds, each client leaves restarted nodes out for that
    /// long, and refuses longer TTLs. For operators: use a manager that [observes](crate::RedlockBuilder::observe).
    ///
    /// # Errors
    /// [`WindowError`] if a node does not answer, or a client may hold locks for longer than `window`.
    ///
    /// # Cancel safety
    /// Cancel safe: clients may then use the shorter window for TTLs and the longer one for the guard.
    pub async fn set_guard_window(&self, window: Duration) -> Result<(), WindowError> {
        self.store_window(window, false).await
    }

    /// As `set_guard_window`, but also shortens the registrations of clients with a longer window. **Only if no lock is held for longer
    /// than the new window**: such a lock could get a second holder. Nodes that answer shorten them even if the call fails.
    ///
    /// # Errors
    /// [`WindowError`] unless all nodes answer.
    ///
    /// # Cancel safety
    /// As for [`set_guard_window`](Self::set_guard_window).
    pub async fn force_guard_window(&self, window: Duration) -> Result<(), WindowError> {
        self.store_window(window, true).await
    }

    async fn store_window(&self, window: Duration, is_forced: bool) -> Result<(), WindowError> {
        if !(MIN_TTL..=MAX_TTL).contains(&window) {
            return Err(WindowError::OutOfBounds { window });
        }
        let longest = window + heartbeat_period(window);
        let check = async || {
            let states = self.on_all_nodes(|node| node.agreement(None)).await?;
            match states.iter().map(|state| state.registered_for).max() {
                Some(remaining) if remaining > longest && !is_forced => Err(WindowError::InUse { remaining }),
                registered => Ok((states, registered.unwrap_or_default())),
            }
        };
        let shorten = || self.on_all_nodes(|node| node.shorten_registrations(longest));
        if is_forced {
            // Shorten even if a node is dead: a long registration may block the change that replaces that node.
            shorten().await?;
        }
        let (states, registered) = check().await?;
        // Compare only lengths: addresses have many spellings, but a partial list is shorter.
        let length = self.inner.context.nodes().len();
        let is_other = |lists: &&Vec<Vec<Arc<str>>>| lists.iter().all(|list| list.len() != length);
        let mut others = states.iter().map(|state| &state.used_lists).filter(is_other);
        let is_checked = !is_forced && self.inner.context.set.version() == 0;
        if let Some(list) = others
            .find_map(|lists| lists.last().cloned())
            .filter(|_| is_checked)
        {
            return Err(WindowError::OtherList { list });
        }
        let stored = states.iter().filter_map(|state| state.window).reduce(Window::and);
        // A node in its guard may have lost the registration of a long lease.
        let guards = self
            .nodes()
            .into_iter()
            .filter_map(|node| node.left_out?.gives_locks_in());
        if let Some(remaining) = guards
            .max()
            .filter(|left| *left > longest && stored.is_some() && !is_forced)
        {
            return Err(WindowError::InUse { remaining });
        }
        // No client may take a longer TTL before all nodes have the longer guard.
        let before = stored.unwrap_or(registered.max(DEFAULT_GUARD_WINDOW).into());
        self.on_all_nodes(|node| node.store_window(before.and(window.into())))
            .await?;
        match is_forced {
            true => drop(shorten().await?),
            // A client may have registered meanwhile.
            false => drop(check().await?),
        }
        self.on_all_nodes(|node| node.store_window(window.into()))
            .await
            .map(drop)
    }

    async fn on_all_nodes<T>(
        &self,
        ask: impl Fn(&Arc<dyn Node>) -> BoxFuture<'static, Result<T, Fault>>,
    ) -> Result<Vec<T>, WindowError> {
        let answers = self.ask_all_nodes(ask).await;
        answers.map_err(|(node, fault)| WindowError::Unavailable { node, fault })
    }
}
