//! Connections to discovery peers (sentinels or cluster masters), kept open between polls.
//!
//! A peer handles one query at a time. A poll that had to wait for its turn reuses the latest answer if that answer was
//! requested after the poll began. So all hash slots of a cluster share one connection to each master, and often one
//! query (G9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::timeout;

use super::question::{Answer, Question};
use crate::node::Fault;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{Addresses, HostAndPort};
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Setup;
use crate::sys::mutex::lock;

/// Timeout for one query to a peer, including connecting. Two queries in a row fit into the default connect timeout.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a query over an existing connection. It leaves half of `QUERY_TIMEOUT` for a retry on a new connection.
const REUSED_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A counter value that orders a client's polls and queries. A poll may use an answer only if the query was sent after
/// the poll began, so that it never confirms a master from stale answers (G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogicalTime(u64);

/// A peer's answer, and when the query was sent.
type Outcome = Result<(LogicalTime, Arc<Answer>), Fault>;
type Replies = Vec<Result<Value, Fault>>;

/// The connections to the sentinels of one group, or to the masters of one cluster.
pub(crate) struct WitnessLinks {
    node: NodeConfig,
    client_name: Arc<str>,
    /// The peers of earlier polls. Later polls query them, too, so discovery keeps working after the servers in the URL
    /// are gone.
    peers: Mutex<BTreeMap<HostAndPort, Arc<tokio::sync::Mutex<Peer>>>>,
    clock: AtomicU64,
}

#[derive(Default)]
struct Peer {
    /// Taken out during a query. A cancelled query thus drops the connection, and its unread reply cannot be mistaken
    /// for the answer to a later query.
    connection: Option<Setup>,
    /// When the last query was sent, and its outcome.
    last: Option<(LogicalTime, Outcome)>,
}

impl WitnessLinks {
    pub(crate) fn new(node: &NodeConfig, client_name: &str) -> Arc<WitnessLinks> {
        Arc::new(WitnessLinks {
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

    /// Returns the addresses of the peers from earlier polls.
    pub(crate) fn addresses(&self) -> Vec<HostAndPort> {
        lock(&self.peers).keys().cloned().collect()
    }

    /// Forgets all peers except those at `addresses`, and closes the connections of the forgotten peers.
    pub(crate) fn retain(&self, addresses: &BTreeSet<HostAndPort>) {
        lock(&self.peers).retain(|address, _| addresses.contains(address));
    }

    /// Queries the peer at `to`, unless it has already been queried after `since`. Returns the answer, and when its
    /// query was sent.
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
        let commands: Vec<_> = commands.iter().map(|words| resp::command(words)).collect();
        if let Some(mut connection) = peer.connection.take()
            && let Ok(Ok(replies)) =
                timeout(REUSED_CONNECTION_TIMEOUT, connection.ask_all(commands.clone())).await
            && let Ok(answer) = parse(replies)
        {
            peer.connection = Some(connection);
            return Ok(answer);
        }
        let config = self.node.for_discovery_peer(to).await?;
        let address = Addresses::new(&config).resolve().await?;
        let mut connection = Setup::open(&config, address, &self.client_name).await?;
        let answer = parse(connection.ask_all(commands).await?)?;
        peer.connection = Some(connection);
        Ok(answer)
    }
}

/// Returns the last reply. Only an authentication error is an outer `Err`, because only that needs a new connection.
fn last_reply(mut replies: Replies) -> Result<Result<Value, Fault>, Fault> {
    match replies.pop().unwrap_or(Ok(Value::Nil)) {
        Err(fault @ Fault::Auth { .. }) => Err(fault),
        reply => Ok(reply),
    }
}

/// Runs `query` in its own task. A poll ends at a majority, and cancelling the slower queries would close their
/// connections.
fn spawn_with_timeout<T, F>(query: F) -> impl Future<Output = Result<T, Fault>> + use<T, F>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Fault>> + Send + 'static,
{
    let task = tokio::spawn(timeout(QUERY_TIMEOUT, query));
    async move {
        let answer = task.await.ok().and_then(Result::ok);
        answer.unwrap_or_else(|| Err(fault::disconnected("no answer".into())))
    }
}
