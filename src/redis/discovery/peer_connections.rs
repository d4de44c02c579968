//! The connections to witnesses, which are kept between polls. The slots of a cluster share them, and their answers (G9).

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

/// How long a witness may take, with connecting. Two of them in a row fit into the default connect timeout.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How long a kept connection may stay silent. A new one has the rest of the time.
const KEPT_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// A moment in the order of a client's polls. An answer counts for a poll only if it was asked for after the poll's ticket (G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

type Outcome = Result<(Ticket, Arc<Answer>), Fault>;
type Replies = Vec<Result<Value, Fault>>;

pub(crate) struct WitnessLinks {
    node: NodeConfig,
    client_name: Arc<str>,
    /// The addresses of the last polls. They are asked, too, so the listed ones may go.
    known: Mutex<BTreeMap<HostAndPort, Arc<tokio::sync::Mutex<Witness>>>>,
    tickets: AtomicU64,
}

#[derive(Default)]
struct Witness {
    /// It is taken out while in use, so that an unread reply never answers a later poll.
    connection: Option<Setup>,
    /// The last outcome, and when it was asked for.
    last: Option<(Ticket, Outcome)>,
}

impl WitnessLinks {
    pub(crate) fn new(node: &NodeConfig, client_name: &str) -> Arc<WitnessLinks> {
        Arc::new(WitnessLinks {
            node: node.clone(),
            client_name: client_name.into(),
            known: Mutex::default(),
            tickets: AtomicU64::new(0),
        })
    }

    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.tickets.fetch_add(1, SeqCst))
    }

    pub(crate) fn addresses(&self) -> Vec<HostAndPort> {
        lock(&self.known).keys().cloned().collect()
    }

    /// Forgets all other addresses.
    pub(crate) fn retain(&self, addresses: &BTreeSet<HostAndPort>) {
        lock(&self.known).retain(|address, _| addresses.contains(address));
    }

    /// Returns an answer that was asked for after `since`, and when that was.
    pub(crate) fn ask(
        self: &Arc<Self>,
        to: HostAndPort,
        question: Question,
        since: Ticket,
    ) -> impl Future<Output = Outcome> + use<> {
        let (links, witness) = (self.clone(), self.witness(&to));
        in_a_task(async move {
            let mut witness = witness.lock().await;
            if let Some((_, outcome)) = witness.last.as_ref().filter(|(asked, _)| since < *asked) {
                return outcome.clone();
            }
            let (asked, commands) = (links.ticket(), question.commands());
            let read = |replies| {
                question
                    .read(replies, &to)
                    .map(|answer| (asked, Arc::new(answer)))
            };
            let outcome = links.exchange(&mut witness, &to, &commands, read).await;
            witness.last.insert((asked, outcome)).1.clone()
        })
    }

    /// Sends commands to a cluster's master. Returns the last one's reply.
    pub(crate) fn command(
        self: &Arc<Self>,
        to: HostAndPort,
        commands: Vec<Vec<String>>,
    ) -> impl Future<Output = Result<Value, Fault>> + use<> {
        let (links, witness) = (self.clone(), self.witness(&to));
        in_a_task(async move {
            // Only a login that has ended needs another connection.
            let read = |mut replies: Replies| match replies.pop().unwrap_or(Ok(Value::Nil)) {
                Err(fault @ Fault::Auth { .. }) => Err(fault),
                reply => Ok(reply),
            };
            links
                .exchange(&mut *witness.lock().await, &to, &commands, read)
                .await?
        })
    }

    fn witness(&self, address: &HostAndPort) -> Arc<tokio::sync::Mutex<Witness>> {
        lock(&self.known).entry(address.clone()).or_default().clone()
    }

    /// Sends the commands over the kept connection, and over a new one if that fails.
    async fn exchange<T>(
        &self,
        witness: &mut Witness,
        to: &HostAndPort,
        commands: &[Vec<String>],
        read: impl Fn(Replies) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let encode = |words: &Vec<String>| resp::command(&Vec::from_iter(words.iter().map(String::as_str)));
        let commands = Vec::from_iter(commands.iter().map(encode));
        if let Some(mut connection) = witness.connection.take()
            && let Ok(Ok(replies)) = timeout(KEPT_ANSWERS_WITHIN, connection.ask_all(commands.clone())).await
            && let Ok(answer) = read(replies)
        {
            witness.connection = Some(connection);
            return Ok(answer);
        }
        let config = self.node.for_witness(to).await?;
        let peer = Addresses::new(&config).resolve().await?;
        let mut connection = Setup::open(&config, peer, &self.client_name).await?;
        let answer = read(connection.ask_all(commands).await?)?;
        witness.connection = Some(connection);
        Ok(answer)
    }
}

/// Starts `asking` in a task, so that the slowest witness keeps its connection although nobody waits for it.
fn in_a_task<T, F>(asking: F) -> impl Future<Output = Result<T, Fault>> + use<T, F>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Fault>> + Send + 'static,
{
    let task = tokio::spawn(timeout(ANSWER_WITHIN, asking));
    async move {
        let answer = task.await.ok().and_then(Result::ok);
        answer.unwrap_or_else(|| Err(fault::disconnected("no answer".into())))
    }
}
