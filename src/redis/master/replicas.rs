//! Holds a node's votes back until its replicas have them (R6).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::node::{Answer, Fault, Reply};
use crate::redis::admin::write_probe::ProbeKey;
use crate::redis::config::node_config::Acknowledgement;
use crate::redis::connection::link::Link;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::probe::info::Info;
use crate::redis::discovery::route::Route;
use crate::redis::scripts::lock;
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Setup;

/// How much later than its own time limit a server may answer `WAIT`. A connection that is silent for longer is replaced.
const GRACE: Duration = Duration::from_millis(500);

/// The replicas of one node.
#[derive(Clone)]
pub(crate) struct Replicas(mpsc::UnboundedSender<PendingVote>);

/// A vote that waits for the replicas.
struct PendingVote {
    /// The connection over which the node was asked.
    link: Arc<Link>,
    outcome: oneshot::Sender<Result<(), Arc<str>>>,
}

impl Replicas {
    /// Returns the replicas, and the task that asks for their acknowledgements.
    pub(crate) fn new(
        endpoint: Arc<Endpoint>,
        wanted: Acknowledgement,
    ) -> (Replicas, impl Future<Output = ()>) {
        let (sender, votes) = mpsc::unbounded_channel();
        let worker = Worker {
            key: ProbeKey::new(&endpoint.prefix),
            endpoint,
            wanted,
            connection: None,
        };
        (Replicas(sender), worker.serve(votes))
    }

    /// Returns the answer to a request over `link`. A yes is returned once the replicas have it.
    pub(crate) async fn confirm(
        self,
        link: Option<Arc<Link>>,
        answer: impl Future<Output = Answer>,
    ) -> Answer {
        let reply = answer.await?;
        if !needs_replicas(reply) {
            return Ok(reply);
        }
        let (outcome, acknowledged) = oneshot::channel();
        // Without a link or a worker, `outcome` is dropped, and the vote fails.
        drop(link.map(|link| self.0.send(PendingVote { link, outcome })));
        let acknowledged = acknowledged
            .await
            .unwrap_or_else(|_| Err("the connection has changed".into()));
        acknowledged
            .map(|()| reply)
            .map_err(|reason| Fault::NotReplicated { reason })
    }
}

/// Returns whether a client relies on data behind this reply. The match has no wildcard, so that a new reply needs a decision.
fn needs_replicas(reply: Reply) -> bool {
    match reply {
        Reply::Granted { .. } | Reply::Joined { .. } | Reply::Raised { .. } | Reply::Extended => true,
        Reply::Mark { mark } => mark.is_some(),
        // A key that a fail-over brings back only delays the next holder.
        Reply::Released { .. } | Reply::Announced => false,
        Reply::Held { .. } | Reply::Barred { .. } | Reply::Missing | Reply::Foreign => false,
    }
}

struct Worker {
    endpoint: Arc<Endpoint>,
    wanted: Acknowledgement,
    key: ProbeKey,
    /// With the run id of its server.
    connection: Option<(Arc<str>, Setup)>,
}

impl Worker {
    async fn serve(mut self, mut inbox: mpsc::UnboundedReceiver<PendingVote>) {
        let mut votes = Vec::new();
        while inbox.recv_many(&mut votes, usize::MAX).await > 0 {
            votes.retain(|vote| !vote.outcome.is_closed());
            let Some(link) = votes.last().map(|vote| vote.link.clone()) else {
                continue;
            };
            // This server's replicas say nothing about the votes of another server.
            votes.retain(|vote| vote.link.run_id() == link.run_id());
            let outcome = tokio::select! {
                outcome = self.acknowledge(&link) => outcome.map_err(Arc::from),
                // All callers have given up. Later votes must not wait behind a connection that may be dead.
                _ = join_all(votes.iter_mut().map(|vote| vote.outcome.closed())) => Err("given up".into()),
            };
            for vote in votes.drain(..) {
                let _ = vote.outcome.send(outcome.clone());
            }
        }
    }

    /// Waits until enough replicas have all that the server has written so far. The error is the reason, for people.
    async fn acknowledge(&mut self, link: &Link) -> Result<(), String> {
        let was_open = self.connection.is_some();
        let counted = match self.count(link).await {
            // The connection may have died while it was idle, or its credentials may have expired.
            Err(_) if was_open => self.count(link).await,
            counted => counted,
        };
        let Acknowledgement { replicas, within, .. } = self.wanted;
        match counted {
            Ok(count) if count >= i64::from(replicas) => Ok(()),
            Ok(count) => Err(format!(
                "{count} of {replicas} within {}; see INFO replication",
                humantime::format_duration(within)
            )),
            Err(Fault::NoPermission { .. }) => {
                Err("the user needs the right +wait, or +waitaof for persisted_by".into())
            }
            Err(fault) => Err(fault.to_string()),
        }
    }

    /// Writes a key, and returns how many replicas have acknowledged that. A fault closes the connection.
    async fn count(&mut self, link: &Link) -> Result<i64, Fault> {
        let mut connection = match self.connection.take() {
            Some((run_id, connection)) if run_id == *link.run_id() => connection,
            _ => in_time(self.endpoint.timeout, open(&self.endpoint, link)).await?,
        };
        let Acknowledgement {
            replicas,
            within,
            on_disk,
        } = self.wanted;
        let (replicas, limit) = (replicas.to_string(), lock::millis(within).to_string());
        let wait = match on_disk {
            true => resp::command(&["WAITAOF", "0", &replicas, &limit]),
            false => resp::command(&["WAIT", &replicas, &limit]),
        };
        let replies = in_time(within + GRACE, connection.ask_all(vec![self.key.write(), wait])).await?;
        let count = match &replies.into_iter().collect::<Result<Vec<_>, _>>()?[..] {
            [_, Value::List(counts)] => counts.get(1).and_then(Value::as_i64),
            [_, count] => count.as_i64(),
            _ => None,
        };
        let count = count.ok_or_else(|| Fault::Protocol {
            detail: "no number of replicas".into(),
        })?;
        self.connection = Some((link.run_id().clone(), connection));
        Ok(count)
    }
}

/// Opens another connection to the server process of `link`.
async fn open(endpoint: &Endpoint, link: &Link) -> Result<Setup, Fault> {
    let route = Route::to(&endpoint.node, link.peer(), link.master().cloned()).await?;
    let mut connection = route.dial(&endpoint.client_name).await?;
    let info = connection.ask(resp::command(&["INFO", "server"])).await?;
    match Info::read(info.as_str().unwrap_or_default()).text("run_id") == Some(link.run_id()) {
        true => Ok(connection),
        false => Err(fault::disconnected(
            "the address leads to another server now".into(),
        )),
    }
}

async fn in_time<T>(after: Duration, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    timeout(after, work)
        .await
        .unwrap_or(Err(Fault::Timeout { after }))
}
