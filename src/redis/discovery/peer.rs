//! Asks one sentinel or cluster server for the current masters. The connection is opened on demand, and kept between polls.
//!
//! `CLUSTER MYID` and `CLUSTER SLOTS` are the usual commands. `CLUSTER NODES` replaces them, if the user may run it, where
//! the slots are scattered or the server refuses `CLUSTER MYID`. Either way, each answer has the server's current view of
//! the slots' owners (G1).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio_util::bytes::BytesMut;

use super::question::{Answer, Question, malformed};
use super::slot_map::{self, Masters, SlotMap, own_id};
use crate::node::{Fault, Unfit};
use crate::protocol::set::poll::{LastInfo, Master};
use crate::protocol::timeouts::{DISCOVERY_REUSE_DELAY, LOOK_UP_WAIT};
use crate::redis::config::node_config::{Current, NodeConfig};
use crate::redis::wire::address::{Addresses, HostAndPort, shown};
use crate::redis::wire::fault::ErrKind;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::reusable::{Replies, ReusableConnection};
use crate::redis::wire::socket::Connection;
use crate::redis::wire::stage::Stage;
use crate::sys::mutex::lock;

/// With more ranges of slots than this, `CLUSTER SLOTS` is too long for every poll: about 150 bytes for each range.
const MANY_RANGES: usize = 128;
/// After this many queries, the client forgets what it has learned about a server. So it notices new permissions, and
/// another `cluster-preferred-endpoint-type`, which `CLUSTER NODES` does not show.
const QUERIES_TO_REMEMBER: usize = 256;

/// What earlier queries have shown about a cluster server.
#[derive(Default)]
struct Learned {
    queries: usize,
    /// The masters in the last `CLUSTER SLOTS`, if the next query should try `CLUSTER NODES`.
    known_masters: Option<Masters>,
    refuses_nodes: bool,
}

impl Learned {
    fn count_query(&mut self) {
        if self.queries == QUERIES_TO_REMEMBER {
            *self = Learned::default();
        }
        self.queries += 1;
    }
}

pub(super) struct Peer {
    server: Server,
    connection: ReusableConnection,
    learned: Mutex<Learned>,
}

/// How to reach a peer, and how to recognise it.
struct Server {
    /// The address in the URL, or as it was announced.
    address: HostAndPort,
    node: Arc<NodeConfig>,
    client_name: Arc<str>,
    addresses: OnceLock<Addresses>,
    /// The ID in the server's last answer.
    id: Mutex<Option<Arc<str>>>,
}

impl Server {
    async fn open(&self) -> Result<Connection, Fault> {
        Stage::Credentials.enter();
        let Current {
            config,
            login,
            precautions,
        } = self.node.for_discovery_peer(&self.address).await?;
        let addresses = self.addresses.get_or_init(|| Addresses::new(&config));
        let choice = addresses.resolve(LOOK_UP_WAIT).await?;
        let explain = |fault: Fault| {
            let mapping = self.node.describe_mapping(&self.address);
            precautions
                .explain(fault)
                .at_mapping(choice.fallback.as_deref())
                .at_mapping(mapping.as_deref())
        };
        let (precautions, is_fallback, mut peer) = (&precautions, choice.fallback.is_some(), choice.peer);
        let open = move |config| async move {
            let connection = match is_fallback {
                // Only the last address stands in for the name (T8).
                true => precautions.open(&config, peer, &self.client_name).await?,
                false => {
                    addresses
                        .open(&config, precautions, &mut peer, &self.client_name)
                        .await?
                }
            };
            Ok((connection, peer))
        };
        let (mut connection, peer) = login.attempt(&config, open).await.map_err(explain)?;
        // A poll trusts a server in the URL whatever its ID, but the last address may belong to another group by now (T8).
        if choice.fallback.is_some() && !self.is_behind(&mut connection).await? {
            return Err(explain(addresses.reject_fallback()));
        }
        addresses.set_last_used(peer);
        if self.node.is_on_cluster() {
            connection.decode_lists_with(slot_map::range_decoder());
        }
        Ok(connection)
    }

    /// Returns whether `connection` leads to the server that gave the last answer.
    async fn is_behind(&self, connection: &mut Connection) -> Result<bool, Fault> {
        let is_on_cluster = self.node.is_on_cluster();
        let command = if is_on_cluster { "CLUSTER" } else { "SENTINEL" };
        let id = match connection.ask(resp::command(&[command, "MYID"])).await {
            Err(Fault::Server { .. }) if is_on_cluster => {
                let nodes = connection
                    .exchange(vec![resp::command(&["CLUSTER", "NODES"])])
                    .await?;
                nodes.first().and_then(Value::as_str).and_then(own_id)
            }
            id => id?.as_str().map(Arc::from),
        };
        Ok(id.is_some() && id == *lock(&self.id))
    }
}

impl Peer {
    pub(super) fn new(address: HostAndPort, node: Arc<NodeConfig>, client_name: Arc<str>) -> Peer {
        Peer {
            server: Server {
                address,
                node,
                client_name,
                addresses: OnceLock::new(),
                id: Mutex::default(),
            },
            connection: ReusableConnection::default(),
            learned: Mutex::default(),
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_open()
    }

    /// A cluster server's answer covers all hash slots, so the slots can share it.
    pub(super) async fn ask(&self, question: &Question) -> Result<Answer, Fault> {
        let answer = match question {
            Question::Service(name) => self.ask_sentinel(name).await?,
            Question::Slot(_) => self.ask_cluster().await?,
        };
        lock(&self.server.id).clone_from(&answer.id);
        Ok(answer)
    }

    /// Sends the commands over the existing connection. Also uses a new connection if that fails or is slow, or if
    /// `parse` rejects the replies.
    async fn exchange<T: Send>(
        &self,
        commands: Vec<BytesMut>,
        parse: impl Fn(Replies) -> Result<T, Fault> + Sync,
    ) -> Result<T, Fault> {
        let open = || self.server.open();
        self.connection
            .ask(commands, DISCOVERY_REUSE_DELAY, open, parse)
            .await
    }

    /// Sends the commands, and returns the reply to the last one. The server's error reply is an inner `Err`.
    pub(super) async fn last_reply(&self, commands: Vec<BytesMut>) -> Result<Result<Value, Fault>, Fault> {
        self.exchange(commands, |mut replies| {
            match replies.pop().unwrap_or(Ok(Value::Nil)) {
                // Only an authentication error needs a new connection.
                Err(fault @ Fault::Auth { .. }) => Err(fault),
                reply => Ok(reply),
            }
        })
        .await
    }

    /// Asks for the master that this sentinel monitors under this name.
    async fn ask_sentinel(&self, name: &str) -> Result<Answer, Fault> {
        // While a sentinel leads a failover, only its reply to the last of these commands has the new master's address.
        let commands = vec![
            resp::command(&["SENTINEL", "MASTER", name]),
            resp::command(&["SENTINEL", "MYID"]),
            resp::command(&["SENTINEL", "SENTINELS", name]),
            resp::command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]),
        ];
        let address = shown(&self.server.address);
        self.exchange(commands, |replies| {
            let replies: Vec<Value> = replies.into_iter().collect::<Result<_, _>>()?;
            parse_sentinel(&replies, &address).ok_or_else(malformed)
        })
        .await
    }

    async fn ask_cluster(&self) -> Result<Answer, Fault> {
        lock(&self.learned).count_query();
        match self.ask_nodes().await? {
            Some(answer) => Ok(answer),
            None => self.ask_slots().await,
        }
    }

    /// Answers from `CLUSTER NODES`. `None` if `CLUSTER SLOTS` is needed.
    async fn ask_nodes(&self) -> Result<Option<Answer>, Fault> {
        if lock(&self.learned).known_masters.is_none() {
            return Ok(None);
        }
        let nodes = self.nodes().await?;
        Ok(nodes.and_then(|nodes| {
            let map = SlotMap::from_nodes(&nodes, lock(&self.learned).known_masters.as_ref()?)?;
            Some(map.into_answer(Some(own_id(&nodes)?)))
        }))
    }

    async fn ask_slots(&self) -> Result<Answer, Fault> {
        let commands = vec![
            resp::command(&["CLUSTER", "MYID"]),
            resp::command(&["CLUSTER", "SLOTS"]),
        ];
        let address = self.server.address.clone();
        let (id, map) = match self
            .exchange(commands, |replies| parse_slots(replies, &address))
            .await
        {
            Ok(parsed) => parsed,
            Err(fault) => return Err(self.explain_refusal(fault).await),
        };
        let prefers_nodes = id.is_none() || map.range_count() > MANY_RANGES;
        lock(&self.learned).known_masters = prefers_nodes.then(|| map.masters.clone());
        let id = match id {
            Some(id) => Some(id),
            None => self.id_without_myid(&map).await?,
        };
        Ok(map.into_answer(id))
    }

    /// Finds the ID of a server that refuses `CLUSTER MYID`. `None` if the server only leads to the master.
    async fn id_without_myid(&self, map: &SlotMap) -> Result<Option<Arc<str>>, Fault> {
        if let Some(id) = self.nodes().await?.and_then(|nodes| own_id(&nodes)) {
            return Ok(Some(id));
        }
        // Several announced addresses may lead to one server, which would then count as several masters.
        if map.masters.len() > 1 {
            return Err(self.refused("CLUSTER MYID and CLUSTER NODES"));
        }
        let mut masters = map.masters.iter();
        let here =
            masters.find(|(_, announced)| announced.master.address().as_ref() == Some(&self.server.address));
        Ok(here.map(|(id, _)| id.clone()))
    }

    /// Returns the reply to `CLUSTER NODES`. `None` if the server gives no usable one.
    async fn nodes(&self) -> Result<Option<String>, Fault> {
        if lock(&self.learned).refuses_nodes {
            return Ok(None);
        }
        match self.last_reply(vec![resp::command(&["CLUSTER", "NODES"])]).await {
            Ok(Ok(reply)) => Ok(reply.as_str().map(str::to_owned)),
            Ok(Err(Fault::NoPermission { .. } | Fault::Server { .. })) | Err(Fault::Protocol { .. }) => {
                // Remember it, because each refusal is an entry in the server's ACL log.
                lock(&self.learned).refuses_nodes = true;
                Ok(None)
            }
            Ok(Err(fault)) | Err(fault) => Err(fault),
        }
    }

    /// Tells a cluster server without `CLUSTER SLOTS` from a server that is in no cluster. The advice for the latter is
    /// `redis://`, which the former would answer with the advice to use `redis-cluster://`.
    async fn explain_refusal(&self, fault: Fault) -> Fault {
        let is_refusal = matches!(
            ErrKind::of(&fault),
            Some(ErrKind::UnknownCommand | ErrKind::UnknownArgument | ErrKind::NotAllowed)
        );
        if is_refusal
            && let Ok(Ok(info)) = self.last_reply(vec![resp::command(&["INFO", "cluster"])]).await
            && info
                .to_str_lossy()
                .is_some_and(|info| info.contains("cluster_enabled:1"))
        {
            return self.refused("CLUSTER SLOTS");
        }
        fault
    }

    fn refused(&self, commands: &'static str) -> Fault {
        Fault::Unfit(Unfit::ClusterCommandRefused {
            server: shown(&self.server.address).into(),
            commands,
        })
    }
}

/// Parses the replies to `CLUSTER MYID` and `CLUSTER SLOTS`. The ID is `None` if the server does not have that command.
fn parse_slots(replies: Replies, queried: &HostAndPort) -> Result<(Option<Arc<str>>, SlotMap), Fault> {
    let [id, slots] = <[_; 2]>::try_from(replies).map_err(|_| malformed())?;
    let map = SlotMap::from_slots(&slots?, queried).ok_or_else(malformed)?;
    match id {
        Ok(id) => Ok((Some(id.as_str().ok_or_else(malformed)?.into()), map)),
        Err(Fault::Server { .. }) => Ok((None, map)),
        Err(fault) => Err(fault),
    }
}

/// Parses the replies of the sentinel at the address `sentinel`. `None` if one is malformed.
fn parse_sentinel(replies: &[Value], sentinel: &str) -> Option<Answer> {
    let [state, id, Value::List(others), Value::List(address)] = replies else {
        return None;
    };
    let [host, port] = &address[..] else { return None };
    let id: Arc<str> = id.as_str()?.into();
    let (host, port) = (host.as_str()?, port.as_str()?);
    let master = Master {
        epoch: state.field("config-epoch")?.parse().ok()?,
        announced_by: Some(sentinel.into()),
        last_infos: Vec::from_iter(parse_last_info(state, host, port)),
        ..Master::at(host, port.parse().ok()?)
    };
    let mut peers = BTreeMap::new();
    for other in others {
        let (id, address) = parse_other_sentinel(other)?;
        peers.insert(id, address);
    }
    peers.insert(id.clone(), None);
    Some(Answer {
        peers,
        id: Some(id),
        masters: vec![(0..=0, Arc::new(master))],
        quorum: state.field("quorum")?.parse().ok()?,
    })
}

/// Reads from the reply to `SENTINEL MASTER` what the sentinel knows of the server at this address. `None`
/// before its first `INFO` of that server, if the age of that `INFO` is unknown, and while the sentinel leads a
/// failover: `state` then describes the old master.
fn parse_last_info(state: &Value, host: &str, port: &str) -> Option<LastInfo> {
    if state.field("ip")? != host || state.field("port")? != port {
        return None;
    }
    // A sentinel that serves a cache always reports 0, although its run ID may be seconds old.
    let age = state.field("info-refresh")?.parse().ok().filter(|age| *age > 0)?;
    Some(LastInfo {
        run_id: state.field("runid").filter(|id| !id.is_empty())?.into(),
        age: Duration::from_millis(age),
    })
}

/// Parses an entry of `SENTINEL SENTINELS` into that sentinel's ID and address.
fn parse_other_sentinel(entry: &Value) -> Option<(Arc<str>, Option<HostAndPort>)> {
    // A sentinel is listed with port 0 after another sentinel has taken over its address. It still counts towards the group's size.
    let port = entry.field("port")?.parse().ok().filter(|port| *port > 0);
    Some((
        entry.field("runid")?.into(),
        entry.field("ip").map(Arc::from).zip(port),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_id_counts_only_for_the_master_that_is_named() {
        let last_info = |run_id: &str, named_port| {
            let fields = ["ip", "h", "port", "1", "runid", run_id, "info-refresh", "250"];
            let state = Value::List(fields.map(|text| Value::Text(text.as_bytes().into())).into());
            parse_last_info(&state, "h", named_port).map(|info| (info.run_id, info.age.as_millis()))
        };
        assert_eq!(last_info("abc", "1"), Some(("abc".into(), 250)));
        assert_eq!(last_info("", "1"), None);
        // The leader of a failover already names the new master.
        assert_eq!(last_info("abc", "2"), None);
    }
}
