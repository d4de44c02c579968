//! Declares nodes new, so that they give locks without the restart guard (M2).

use std::sync::Arc;

use super::Redlock;
use crate::node::{ClientId, Fault, Node};
use crate::options::{CLIENT_SUFFIX, PROBE_SUFFIX, RECORD_SUFFIX, VIEWS_SUFFIX, literal};

/// Why the nodes were not declared new.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InitError {
    /// A node did not answer, or did not list its keys (`+scan`).
    #[error("all nodes must answer, because any of them may know of a lock; but {node}: {fault}")]
    #[non_exhaustive]
    Unavailable {
        /// The node's name.
        node: Arc<str>,
        /// Why.
        fault: Fault,
    },
    /// The nodes are not new. Nothing was changed.
    #[error("wait for the restart guard instead: locks may be held, for {node} {sign}")]
    #[non_exhaustive]
    InUse {
        /// The node's name.
        node: Arc<str>,
        /// The sign of use, in words.
        sign: String,
    },
}

impl Redlock {
    /// Lets new nodes give locks at once, without the [restart guard](crate::RedlockBuilder::restart_guard). Clients that are already
    /// connected still wait it out.
    ///
    /// **For operators only: never call it at start-up.** Emptied nodes look like new ones, and a lock that they have forgotten would
    /// get a second holder. The Redis user needs the right `+scan`.
    ///
    /// # Errors
    /// [`InitError`] unless all nodes answer, and none shows a sign of use.
    ///
    /// # Cancel safety
    /// Some nodes may keep their guard.
    pub async fn declare_new(&self) -> Result<(), InitError> {
        self.check_new().await?;
        let declared = self.ask_all_nodes(|node| node.declare_new()).await;
        declared.map(drop).map_err(unavailable)
    }

    /// Makes the checks of [`declare_new`](Self::declare_new), and changes nothing.
    ///
    /// # Errors
    /// As `declare_new`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_new(&self) -> Result<(), InitError> {
        let pattern = format!("{}*", literal(&self.inner.prefix));
        let guard = self
            .inner
            .defaults()
            .under(self.inner.context.set.connector.window())
            .guard();
        let signs = self.ask_all_nodes(|node| Box::pin(sign_of_use(node.clone(), pattern.clone(), guard)));
        match signs.await.map_err(unavailable)?.into_iter().flatten().next() {
            Some((node, sign)) => Err(InitError::InUse { node, sign }),
            None => Ok(()),
        }
    }
}

fn unavailable((node, fault): (Arc<str>, Fault)) -> InitError {
    InitError::Unavailable { node, fault }
}

/// Returns the node's name and a sign that it has given locks. A client that the restart guard refused leaves no such sign.
async fn sign_of_use(
    node: Arc<dyn Node>,
    pattern: String,
    guard: Option<std::time::Duration>,
) -> Result<Option<(Arc<str>, String)>, Fault> {
    let found = |sign: String| Ok(Some((node.name().clone(), sign)));
    let state = node.agreement(None).await?;
    match node.left_out(guard) {
        _ if !state.state.is_empty() => return found("knows of a change of the set".into()),
        Some(Fault::Replaced { .. }) => {
            return found("has taken the place of a server that a client has used".into());
        }
        Some(Fault::OtherNodes(_)) => return found("serves another list of nodes".into()),
        None if !state.used_lists.is_empty() => {
            return found("gives locks already, and clients use it".into());
        }
        _ => {}
    }
    let mut next = Some(0);
    while let Some(from) = next {
        let page = node.scan(&pattern, from).await?;
        for key in &page.keys {
            let client = key.strip_suffix(CLIENT_SUFFIX).and_then(ClientId::at_end_of);
            let is_idle = match client {
                Some(client) => node
                    .client_info(client)
                    .await?
                    .is_none_or(|client| client.locks == 0),
                None => [RECORD_SUFFIX, VIEWS_SUFFIX, PROBE_SUFFIX]
                    .iter()
                    .any(|end| key.ends_with(end)),
            };
            if !is_idle {
                return found(client.map_or(format!("has the key {key:?}"), |_| {
                    "knows a client that holds a lock".into()
                }));
            }
        }
        next = page.next;
    }
    Ok(None)
}
