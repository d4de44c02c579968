//! Connections to discovery peers (sentinels or cluster masters), kept open between polls.
//!
//! A peer handles one query at a time. A poll that had to wait for its turn reuses the latest answer if that answer was
//! requested after the poll began. So all hash slots of a cluster share one connection to each master, and often one
//! query (G9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use tokio::time::timeout;

use super::question::{Answer, Question};
use crate::node::Fault;
use crate::protocol::timeouts::DISCOVERY_QUERY_TIMEOUT;
use crate::protocol::timeouts::DISCOVERY_REUSE_TIMEOUT;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{Addresses, HostAndPort};
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::reusable::{Replies, ReplyTimeouts, ReusableConnection};
use crate::redis::wire::socket::Connection;
use crate::sys::mutex::lock;

/// A counter value that orders a client's searches for the current master (polls) and their queries. A poll may use an
/// answer only if the query was sent after the poll began, so that it never confirms a master from stale answers (G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogicalTime(u64);

/// The answer of a sentinel or cluster master, and when the query was sent.
type Outcome = Result<(LogicalTime, Arc<Answer>), Fault>;

/// The connections to the sentinels of one group, or to the masters of one cluster.
pub(crate) struct PeerConnections {
    node: NodeConfig,
    client_name: Arc<str>,
    /// The sentinels or cluster masters that earlier searches for the master have found. Later searches query them, too,
    /// and so keep working after the servers in the URL are gone.
    peers: Mutex<BTreeMap<HostAndPort, Arc<tokio::sync::Mutex<Peer>>>>,
    clock: AtomicU64,
}

#[derive(Default)]
struct Peer {
    connection: ReusableConnection,
    /// When the last query was sent, and its outcome.
    last: Option<(LogicalTime, Outcome)>,
}

impl PeerConnections {
    pub(crate) fn new(node: &NodeConfig, client_name: &str) -> Arc<PeerConnections> {
        Arc::new(PeerConnections {
            node: node.clone(),
            client_name: client_name.into(),
            peers: Mutex::default(),
            clock: AtomicU64::new(0),
        })
    }

    /// Returns a logical time that is later than all earlier ones.
    pub(crate) fn tick(&self) -> LogicalTime {
        LogicalTime(self.clock.fetch_add(1, SeqCst))
    }

    /// Returns the addresses of the sentinels or cluster masters that were found earlier.
    pub(crate) fn addresses(&self) -> Vec<HostAndPort> {
        lock(&self.peers).keys().cloned().collect()
    }

    /// Forgets all sentinels or cluster masters except those at `addresses`, and closes the connections to the forgotten ones.
    pub(crate) fn retain(&self, addresses: &BTreeSet<HostAndPort>) {
        lock(&self.peers).retain(|address, _| addresses.contains(address));
    }

    /// Asks the sentinel or cluster server at `to` for the master, unless it has already been asked after `since`. Returns
    /// the answer, and when its query was sent.
    pub(crate) fn ask(
        self: &Arc<Self>,
        to: HostAndPort,
        question: Question,
        since: LogicalTime,
    ) -> impl Future<Output = Outcome> + use<> {
        let connections = self.clone();
        let peer = self.peer(&to);
        spawn_with_timeout(async move {
            let mut peer = peer.lock().await;
            if let Some((_, outcome)) = peer.last.as_ref().filter(|(sent_at, _)| since < *sent_at) {
                return outcome.clone();
            }
            let sent_at = connections.tick();
            let commands = question.commands();
            let outcome = connections
                .exchange(&mut peer, &to, &commands, |replies| question.read(replies, &to))
                .await
                .map(|answer| (sent_at, Arc::new(answer)));
            peer.last = Some((sent_at, outcome.clone()));
            outcome
        })
    }

    /// Sends commands to the cluster master at `to`, and returns the reply to the last command.
    pub(crate) fn command(
        self: &Arc<Self>,
        to: HostAndPort,
        commands: Vec<Vec<String>>,
    ) -> impl Future<Output = Result<Value, Fault>> + use<> {
        let connections = self.clone();
        let peer = self.peer(&to);
        spawn_with_timeout(async move {
            connections
                .exchange(&mut *peer.lock().await, &to, &commands, last_reply)
                .await?
        })
    }

    fn peer(&self, address: &HostAndPort) -> Arc<tokio::sync::Mutex<Peer>> {
        lock(&self.peers).entry(address.clone()).or_default().clone()
    }

    /// Sends the commands over the existing connection. Retries once on a new connection if that fails, times out, or
    /// `parse` rejects the replies.
    async fn exchange<T>(
        &self,
        peer: &mut Peer,
        to: &HostAndPort,
        commands: &[Vec<String>],
        parse: impl Fn(Replies) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let commands = commands.iter().map(|words| resp::command(words)).collect();
        let timeouts = ReplyTimeouts {
            reused: DISCOVERY_REUSE_TIMEOUT,
            new: DISCOVERY_QUERY_TIMEOUT,
        };
        let open = async {
            let config = self.node.for_discovery_peer(to).await?;
            let address = Addresses::new(&config).resolve().await?;
            Connection::open(&config, address, &self.client_name).await
        };
        peer.connection.ask(commands, timeouts, open, parse).await
    }
}

/// Returns the last reply. Only an authentication error is an outer `Err`, because only that needs a new connection.
fn last_reply(mut replies: Replies) -> Result<Result<Value, Fault>, Fault> {
    match replies.pop().unwrap_or(Ok(Value::Nil)) {
        Err(fault @ Fault::Auth { .. }) => Err(fault),
        reply => Ok(reply),
    }
}

/// Runs `query` in its own task. The search for a master ends as soon as a majority agrees, and cancelling the slower
/// queries would close their connections.
fn spawn_with_timeout<T, F>(query: F) -> impl Future<Output = Result<T, Fault>> + use<T, F>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Fault>> + Send + 'static,
{
    let task = tokio::spawn(timeout(DISCOVERY_QUERY_TIMEOUT, query));
    async move {
        let answer = task.await.ok().and_then(Result::ok);
        answer.unwrap_or_else(|| Err(Fault::disconnected("no answer")))
    }
}
