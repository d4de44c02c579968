//! Asks a group of sentinels which server is its master (G1).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use crate::node::{Fault, Unfit};
use crate::protocol::set::sentinels::{Count, Master, Report};
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{Addresses, HostAndPort, shown};
use crate::redis::wire::fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Setup;
use crate::sys::mutex::lock;

/// How long a sentinel may take, with connecting. Two of them in a row fit into the default connect timeout.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How long a kept connection may stay silent. A new one has the rest of the time.
const KEPT_ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// Most sentinels that one poll asks, whatever the answers name.
const MOST_ASKED: usize = 128;
const RIGHTS: &str =
    "+sentinel|master +sentinel|myid +sentinel|sentinels +sentinel|get-master-addr-by-name on the sentinels";

/// A connection that is kept between polls. It is taken out while in use, so that an unread reply never answers a later poll.
type Kept = Arc<tokio::sync::Mutex<Option<Setup>>>;

/// The sentinels of one node.
pub(crate) struct Sentinels {
    node: Arc<NodeConfig>,
    service: Arc<str>,
    listed: Vec<HostAndPort>,
    client_name: Arc<str>,
    /// The sentinels of the last confirming poll. They are asked, too, so the listed ones may go.
    known: Mutex<BTreeMap<HostAndPort, Kept>>,
    confirmed: Mutex<Option<Master>>,
}

/// The answers of one poll.
#[derive(Debug, Default)]
pub(crate) struct Poll {
    reports: Vec<Report>,
    pub(crate) failures: Vec<(HostAndPort, Fault)>,
}

impl Sentinels {
    /// Returns `None` if the node is no group.
    pub(crate) fn of(node: &NodeConfig, client_name: &str) -> Option<Sentinels> {
        let (service, listed) = node.group()?;
        Some(Sentinels {
            node: Arc::new(node.clone()),
            service: service.into(),
            listed,
            client_name: client_name.into(),
            known: Mutex::default(),
            confirmed: Mutex::default(),
        })
    }

    /// Polls the sentinels. Returns the master as soon as a majority names it.
    pub(crate) async fn master(&self) -> Result<Master, Fault> {
        self.poll(false).await.master()
    }

    /// Returns the master of the last confirming poll. Too old to count a vote by.
    pub(crate) fn last_master(&self) -> Option<Master> {
        lock(&self.confirmed).clone()
    }

    /// Asks all sentinels, and those that they name. Ends with a majority, unless `waits_for_all` is set.
    pub(crate) async fn poll(&self, waits_for_all: bool) -> Poll {
        let (mut poll, mut asking) = (Poll::default(), FuturesUnordered::new());
        let mut asked = BTreeMap::new();
        let mut named = BTreeSet::from_iter(self.listed.iter().cloned());
        let mut next = Vec::from_iter(named.iter().chain(lock(&self.known).keys()).cloned());
        loop {
            for address in next.drain(..) {
                if asked.len() < MOST_ASKED && !asked.contains_key(&address) {
                    let kept = lock(&self.known).get(&address).cloned().unwrap_or_default();
                    asked.insert(address.clone(), kept.clone());
                    asking.push(self.ask(address, kept));
                }
            }
            if !waits_for_all && poll.confirmed().is_some() {
                break;
            }
            match asking.next().await {
                Some((_, Ok((report, others)))) => {
                    poll.reports.push(report);
                    named.extend(others.iter().cloned());
                    next = others;
                }
                Some((address, Err(fault))) => poll.failures.push((address, fault)),
                None => break,
            }
        }
        // Only a majority can tell that a sentinel has left the group.
        if let Some(master) = poll.confirmed() {
            asked.retain(|address, _| named.contains(address));
            *lock(&self.confirmed) = Some(master);
        }
        *lock(&self.known) = asked;
        poll
    }

    /// Asks one sentinel, in a task: the slowest one keeps its connection although no poll waits for it.
    fn ask(&self, address: HostAndPort, kept: Kept) -> impl Future<Output = (HostAndPort, Answer)> + use<> {
        let (node, service, client_name) =
            (self.node.clone(), self.service.clone(), self.client_name.clone());
        let to = address.clone();
        let asking = async move {
            let mut kept = kept.lock().await;
            if let Some(mut connection) = kept.take()
                && let Ok(Ok(answer)) =
                    timeout(KEPT_ANSWERS_WITHIN, question(&mut connection, &service)).await
            {
                *kept = Some(connection);
                return Ok(answer);
            }
            let config = node.for_sentinel(&to).await?;
            let peer = Addresses::new(&config).resolve().await?;
            let mut connection = Setup::open(&config, peer, &client_name).await?;
            let answer = question(&mut connection, &service).await?;
            *kept = Some(connection);
            Ok(answer)
        };
        let task = tokio::spawn(timeout(ANSWER_WITHIN, asking));
        async move {
            let answer = task
                .await
                .ok()
                .and_then(Result::ok)
                .map(|answer| answer.map_err(of_sentinel));
            (
                address,
                answer.unwrap_or_else(|| Err(fault::disconnected("no answer".into()))),
            )
        }
    }
}

impl Poll {
    pub(crate) fn count(&self) -> Option<Count> {
        Count::of(&self.reports)
    }

    fn confirmed(&self) -> Option<Master> {
        self.count().filter(Count::is_majority).map(|count| count.master)
    }

    /// Returns the confirmed master, or why there is none. Mistakes that waiting cannot mend keep their kind of fault.
    pub(crate) fn master(&self) -> Result<Master, Fault> {
        if let Some(master) = self.confirmed() {
            return Ok(master);
        }
        let is_silence = |fault: &Fault| matches!(fault, Fault::Disconnected { .. } | Fault::Server { .. });
        let mistake = self.failures.iter().find(|(_, fault)| !is_silence(fault));
        let seen = match (self.count(), mistake) {
            (Some(count), _) => format!(
                "{} of its {} sentinels name the master {}, and {} must",
                count.agreeing,
                count.size,
                count.master,
                count.needed()
            ),
            (None, Some((_, fault))) => return Err(fault.clone()),
            (None, None) => "no sentinel answers".to_owned(),
        };
        let failures = self
            .failures
            .iter()
            .map(|(address, fault)| format!("{}: {fault}", shown(address)));
        let failures = BTreeSet::from_iter(failures).into_iter();
        Err(fault::disconnected(
            failures.fold(seen, |all, one| format!("{all}; {one}")).into(),
        ))
    }
}

/// A sentinel's report, and the addresses of the others that it knows.
type Answer = Result<(Report, Vec<HostAndPort>), Fault>;

/// Keeps a sentinel's refusal from being taken for the master's, which has other credentials.
fn of_sentinel(fault: Fault) -> Fault {
    match fault {
        Fault::Auth { .. } => Fault::Auth {
            code: "at a sentinel: it gets sentinelUsername and sentinelPassword of the URL",
        },
        Fault::NoPermission { .. } => Fault::NoPermission { needs: RIGHTS },
        fault => fault,
    }
}

async fn question(connection: &mut Setup, service: &str) -> Answer {
    let about = |what| resp::command(&["SENTINEL", what, service]);
    // During its own fail-over, a sentinel has the new master's address only in the last reply.
    let commands = vec![
        about("MASTER"),
        resp::command(&["SENTINEL", "MYID"]),
        about("SENTINELS"),
        about("GET-MASTER-ADDR-BY-NAME"),
    ];
    let replies = connection.ask_all(commands).await?.into_iter();
    let replies: Vec<Value> = replies.collect::<Result<_, _>>().map_err(|fault| match fault {
        Fault::Server { message } if message.starts_with("ERR No such master") => {
            Fault::Unfit(Unfit::UnknownService { name: service.into() })
        }
        Fault::Server { message } if message.starts_with("ERR unknown command") => {
            Fault::Unfit(Unfit::NoSentinel)
        }
        fault => fault,
    })?;
    read(&replies).ok_or_else(|| Fault::Protocol {
        detail: "a sentinel's answer that names no master".into(),
    })
}

fn read(replies: &[Value]) -> Option<(Report, Vec<HostAndPort>)> {
    let [state, id, Value::List(others), Value::List(address)] = replies else {
        return None;
    };
    let [host, port] = &address[..] else { return None };
    let report = Report {
        id: id.as_str()?.into(),
        master: Master {
            host: host.as_str()?.into(),
            port: port.as_str()?.parse().ok()?,
            epoch: state.field("config-epoch")?.parse().ok()?,
        },
        quorum: state.field("quorum")?.parse().ok()?,
        others: others
            .iter()
            .map(|other| other.field("runid").map(Arc::from))
            .collect::<Option<_>>()?,
    };
    // A sentinel whose address another has taken shows the port 0. It still belongs to the group.
    let address = |other: &Value| {
        let port = other.field("port")?.parse().ok().filter(|port| *port > 0)?;
        Some((other.field("ip")?.into(), port))
    };
    Some((report, others.iter().filter_map(address).collect()))
}
