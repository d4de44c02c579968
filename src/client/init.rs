//! Implements `quorlock init`: checks that no client has ever used the nodes, and then ends their restart guard (M2).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, try_join_all};
use tokio::time::Instant;

use super::Redlock;
use super::operate::ADMIN_TIMEOUT;
use crate::node::scan::Cursor;
use crate::node::{Agreement, ClientId, Fault, Unfit};
use crate::options::{
    CLIENT_SUFFIX, MAX_TTL, PROBE_SUFFIX, RECORD_SUFFIX, TABLE_SUFFIX, VIEWS_SUFFIX, literal,
};
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::MAX_HEARTBEAT_PERIOD;
use crate::request::Voter;
use crate::sys::coop::cooperative;
use crate::sys::runtime::Runtime;
use crate::sys::timer::{sleep_until, timeout};

/// Why the nodes were not declared new.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InitError {
    /// A node did not answer, or did not list its keys (`+scan`).
    #[error("all nodes must answer, because any of them may show that a lock is held; but {node}: {fault}")]
    #[non_exhaustive]
    Unavailable {
        /// The node's name.
        node: Arc<str>,
        /// Why the node failed.
        fault: Fault,
    },
    /// The nodes are not new. Nothing was changed.
    #[error("wait for the restart guard instead: locks may be held, because {node} {sign}")]
    #[non_exhaustive]
    InUse {
        /// The node's name.
        node: Arc<str>,
        /// The evidence that the node has been used.
        sign: String,
    },
    /// A node cannot be used, for example because its address leads to several servers. Nothing was changed.
    #[error("{node}: {unfit}")]
    #[non_exhaustive]
    Unfit {
        /// The node's name.
        node: Arc<str>,
        /// What is wrong with the node.
        unfit: Unfit,
    },
}

/// # Setting up new nodes
impl Redlock {
    /// Lets new nodes grant locks at once, without the [restart guard](crate::RedlockBuilder::restart_guard). Connected clients
    /// follow with their next [heartbeat](crate::docs::design::glossary).
    ///
    /// **For operators only: never call it at start-up.** Emptied nodes look like new ones, and a lock that they have forgotten would
    /// get a second holder. The Redis user needs the permission `+scan`.
    ///
    /// Waits up to five seconds, counted from the first connection of any client to the nodes. Running clients announce themselves
    /// on the nodes within that time. Detached leases and paused holders do not, and so go unnoticed. Then scans all keys of each
    /// node, which takes longer the more keys its database has. Finally waits until this client has reconnected to the declared
    /// nodes, for five seconds at most.
    ///
    /// # Errors
    /// [`InitError`] unless all nodes answer, each address leads to one server, and no node shows a sign of use.
    ///
    /// # Cancel safety
    /// Some nodes may keep their guard.
    // Never shorten the wait for registrations (M8): a server without connections may have a holder that is about to reconnect.
    pub async fn declare_new(&self) -> Result<(), InitError> {
        cooperative(self.check_and_declare()).boxed().await
    }

    async fn check_and_declare(&self) -> Result<(), InitError> {
        self.check_new().await?;
        let declared = self.ask_all_nodes(|node| node.admin().declare_new()).await;
        // Each declared node reconnects to read its new date, and would fail the caller's next request meanwhile.
        self.wait_for_reconnects(ADMIN_TIMEOUT).await;
        declared.map(drop).map_err(unavailable)
    }

    /// Makes the checks of [`declare_new`](Self::declare_new), but declares nothing.
    ///
    /// # Errors
    /// As `declare_new`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_new(&self) -> Result<(), InitError> {
        cooperative(self.check_unused()).boxed().await
    }

    async fn check_unused(&self) -> Result<(), InitError> {
        self.check_each_address().await?;
        let first = self.check_records().await?;
        // Emptied nodes look new until the running clients have registered there again. Each client does so with its heartbeat,
        // at least every `MAX_HEARTBEAT_PERIOD`, so the deciding scan begins only after that time.
        let youngest = first.iter().map(|node| node.age).min().unwrap_or_default();
        if youngest < MAX_HEARTBEAT_PERIOD {
            let runtime = &self.inner.context.runtime;
            let wait = MAX_HEARTBEAT_PERIOD - youngest;
            let end = Instant::now() + wait;
            // A scan during the wait refuses early, and sees keys that are about to expire.
            timeout(runtime, wait, self.check_keys()).await.transpose()?;
            sleep_until(runtime, end).await;
        }
        self.check_keys().await?;
        // A scan can take minutes, in which a node may be used or emptied.
        for node in self.check_records().await? {
            if !first.iter().any(|before| before.incarnation == node.incarnation) {
                return Err(InitError::InUse {
                    node: node.name,
                    sign: "was emptied or restarted during the check".into(),
                });
            }
        }
        Ok(())
    }

    pub(super) async fn check_each_address(&self) -> Result<(), InitError> {
        let checked = self.ask_all_nodes_within(MAX_TTL, |node| node.admin().check_address());
        match checked.await {
            Ok(_) => Ok(()),
            Err((node, Fault::Unfit(unfit))) => Err(InitError::Unfit { node, unfit }),
            Err(failure) => Err(unavailable(failure)),
        }
    }

    /// Scans all nodes at once. Fails if a key shows that clients have used a node.
    async fn check_keys(&self) -> Result<(), InitError> {
        let pattern = format!("{}*", literal(&self.inner.prefix));
        // Each page has its own timeout.
        let asked = self.ask_all_nodes_within(MAX_TTL, |node| {
            let node = node.clone();
            let pattern = pattern.clone();
            let runtime = self.inner.context.runtime.clone();
            Box::pin(async move {
                let sign = sign_in_keys(&*node, &pattern, &runtime).await?;
                Ok(sign.map(|sign| InitError::InUse {
                    node: node.name().clone(),
                    sign,
                }))
            })
        });
        let refusals = asked.await.map_err(unavailable)?;
        refusals.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    /// Reads each node's records. Fails if they show that clients have used the node.
    async fn check_records(&self) -> Result<Vec<NodeUse>, InitError> {
        let guard = self
            .inner
            .defaults()
            .under(self.inner.context.set.connector.window())
            .guard();
        let asked = self.ask_all_nodes(|node| Box::pin(read_use(node.clone(), guard)));
        let nodes = asked.await.map_err(unavailable)?;
        for node in &nodes {
            if let Some(sign) = &node.sign {
                return Err(InitError::InUse {
                    node: node.name.clone(),
                    sign: sign.clone(),
                });
            }
        }
        Ok(nodes)
    }
}

/// The result of reading one node's records.
struct NodeUse {
    name: Arc<str>,
    incarnation: IncarnationId,
    /// The time since the node was first used, or last restarted or lost its data. Running clients have had that long to
    /// register.
    age: Duration,
    sign: Option<String>,
}

fn unavailable((node, fault): (Arc<str>, Fault)) -> InitError {
    InitError::Unavailable { node, fault }
}

async fn read_use(node: Arc<dyn Voter>, guard: Option<Duration>) -> Result<NodeUse, Fault> {
    let state = node.admin().agreement(None).await?;
    let sign = sign_in_records(&*node, &state, guard).await?.map(str::to_owned);
    Ok(NodeUse {
        name: node.name().clone(),
        incarnation: state.memory,
        age: state.age,
        sign,
    })
}

/// Returns evidence of use from the metadata that clients store on the node. A client that has only connected during the new
/// node's restart guard does not count.
async fn sign_in_records(
    node: &dyn Voter,
    state: &Agreement,
    guard: Option<Duration>,
) -> Result<Option<&'static str>, Fault> {
    if !state.state.is_empty() {
        return Ok(Some("stores a change of the node set"));
    }
    Ok(match node.health(guard).left_out {
        Some(Fault::Replaced { .. }) => Some("was emptied or replaced after a client had used it"),
        Some(Fault::OtherNodes(_)) => Some("serves another list of nodes"),
        None if !state.used_lists.is_empty() => Some("already grants locks, and clients use it"),
        _ if node.admin().was_used_before_guard().await? => {
            Some("was used before its restart guard began, with this list of nodes or with another")
        }
        _ => None,
    })
}

/// Scans the keys that match `pattern`, and describes the first one which shows that a client has taken locks on this node.
async fn sign_in_keys(node: &dyn Voter, pattern: &str, runtime: &Runtime) -> Result<Option<String>, Fault> {
    let timed_out = || Fault::Timeout { after: ADMIN_TIMEOUT };
    let connection = node.delivery().connection;
    let mut cursor = Cursor::start();
    while let Some(from) = cursor.position() {
        let page = timeout(runtime, ADMIN_TIMEOUT, node.admin().scan(pattern, from)).await;
        let page = page.ok_or_else(timed_out)??;
        // The server may have restarted, which invalidates the cursor.
        if from != 0 && node.delivery().connection != connection {
            return Err(Fault::connection_lost("while its keys were scanned"));
        }
        let sign = timeout(runtime, ADMIN_TIMEOUT, sign_in_page(node, &page.keys)).await;
        if let Some(sign) = sign.ok_or_else(timed_out)?? {
            return Ok(Some(sign));
        }
        cursor.advance(page.next)?;
    }
    Ok(None)
}

/// Describes a sign of use among these keys. The clients' descriptions are requested together, so they take one round trip.
async fn sign_in_page(node: &dyn Voter, keys: &[Arc<str>]) -> Result<Option<String>, Fault> {
    let mut clients = Vec::new();
    for key in keys {
        if let Some(client) = key.strip_suffix(CLIENT_SUFFIX).and_then(ClientId::at_end_of) {
            clients.push(node.admin().has_held_lock(client));
        } else if key.ends_with(TABLE_SUFFIX)
            || ![RECORD_SUFFIX, VIEWS_SUFFIX, PROBE_SUFFIX]
                .iter()
                .any(|end| key.ends_with(end))
        {
            return Ok(Some(format!("has the key {key:?}")));
        }
    }
    let has_held_lock = try_join_all(clients).await?.contains(&true);
    Ok(has_held_lock.then(|| "is used by a client that has held a lock".into()))
}
