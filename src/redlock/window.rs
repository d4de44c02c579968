//! The guard window that a set's nodes store (M8).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::Redlock;
use crate::node::{Fault, Node};
use crate::options::{MAX_TTL, MIN_TTL};
use crate::protocol::guard::look_period;
use crate::sys::timer::timeout;

/// How long a node may take to answer.
const BUDGET: Duration = Duration::from_secs(5);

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
    /// A node did not take part. Other nodes may have the new window, which is safe: repeat the call.
    #[error("the window must stand on all nodes, but {node}: {fault}. Try again when all nodes answer")]
    #[non_exhaustive]
    Unavailable {
        /// The node's name.
        node: Arc<str>,
        /// Why.
        fault: Fault,
    },
    /// A client may hold locks for longer than the new window. Nothing was changed.
    #[error(
        "a client may hold locks for another {}, which is longer than this window: stop the clients, and try again by then",
        humantime::format_duration(Duration::from_secs(remaining.as_secs() + 1))
    )]
    #[non_exhaustive]
    InUse {
        /// Until its registration ends, unless it is renewed.
        remaining: Duration,
    },
}

impl Redlock {
    /// Returns the guard window that the nodes store; the shortest, if they disagree. `None` if they store none, and each client
    /// uses its own [setting](crate::RedlockBuilder::guard_window).
    pub fn guard_window(&self) -> Option<Duration> {
        let stored = self.inner.cleanup.context().set.connector.window();
        stored.map(|stored| stored.shortest)
    }

    /// Stores the guard window on all nodes, in whole milliseconds. Within five seconds, each client leaves restarted nodes out for that
    /// long, and refuses longer TTLs. This is an operator's act: use a manager that [observes](crate::RedlockBuilder::observe).
    ///
    /// # Errors
    /// [`WindowError`] unless all nodes answer, and while a client may hold locks for longer.
    ///
    /// # Cancel safety
    /// Some nodes may have the window, which is safe.
    pub async fn set_guard_window(&self, window: Duration) -> Result<(), WindowError> {
        let longest = registration(window)?;
        let states = self.on_all_nodes(|node| node.agreement(None)).await?;
        match states.iter().map(|state| state.registered_for).max() {
            Some(remaining) if remaining > longest => Err(WindowError::InUse { remaining }),
            _ => self
                .on_all_nodes(|node| node.store_window(window))
                .await
                .map(drop),
        }
    }

    /// Does the same, and shortens the registrations of clients with a longer window. **Only if no lock is held for longer than the
    /// new window**: such a lock could get a second holder.
    ///
    /// # Errors
    /// [`WindowError`] unless all nodes answer.
    ///
    /// # Cancel safety
    /// As for [`set_guard_window`](Self::set_guard_window).
    pub async fn force_guard_window(&self, window: Duration) -> Result<(), WindowError> {
        let longest = registration(window)?;
        self.on_all_nodes(|node| node.agreement(None)).await?;
        self.on_all_nodes(|node| node.store_window(window)).await?;
        self.on_all_nodes(|node| node.shorten_registrations(longest))
            .await
            .map(drop)
    }

    async fn on_all_nodes<T>(
        &self,
        ask: impl Fn(&Arc<dyn Node>) -> BoxFuture<'static, Result<T, Fault>>,
    ) -> Result<Vec<T>, WindowError> {
        let context = self.inner.cleanup.context();
        let nodes = context.nodes();
        let asked = nodes
            .iter()
            .map(|node| timeout(&context.runtime, BUDGET, ask(node)));
        let answers = join_all(Vec::from_iter(asked)).await;
        let named = |(node, answer): (&Arc<dyn Node>, Option<Result<T, Fault>>)| {
            let answer = answer.unwrap_or(Err(Fault::Timeout { after: BUDGET }));
            let node = node.name().clone();
            answer.map_err(|fault| WindowError::Unavailable { node, fault })
        };
        nodes.iter().zip(answers).map(named).collect()
    }
}

/// Returns the longest registration of a client with this window (M4).
fn registration(window: Duration) -> Result<Duration, WindowError> {
    match (MIN_TTL..=MAX_TTL).contains(&window) {
        true => Ok(window + look_period(window)),
        false => Err(WindowError::OutOfBounds { window }),
    }
}
