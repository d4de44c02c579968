//! Asks a cluster server for its ID, and for the masters of all hash slots.
//!
//! `CLUSTER MYID` and `CLUSTER SLOTS` are the usual commands. `CLUSTER NODES` replaces them, if the user may run it, where
//! the slots are scattered or the server refuses `CLUSTER MYID`. Either way, each answer has the server's current view of
//! the slots' owners (G1).

use std::sync::Arc;

use super::peer::Peer;
use super::question::{Answer, malformed};
use super::slot_map::{Masters, SlotMap, own_id};
use crate::node::{Fault, Unfit};
use crate::redis::wire::address::{HostAndPort, shown};
use crate::redis::wire::fault::ErrKind;
use crate::redis::wire::resp;
use crate::redis::wire::reusable::Replies;

/// With more ranges of slots than this, `CLUSTER SLOTS` is too long for every poll: about 150 bytes for each range.
const MANY_RANGES: usize = 128;
/// After this many queries, the client forgets what it has learned about a server. So it notices new permissions, and
/// another `cluster-preferred-endpoint-type`, which `CLUSTER NODES` does not show.
const QUERIES_TO_REMEMBER: usize = 256;

/// What earlier queries have shown about one server.
#[derive(Default)]
pub(super) struct ClusterQuery {
    queries: usize,
    /// The masters in the last `CLUSTER SLOTS`, if the next query should try `CLUSTER NODES`.
    known_masters: Option<Masters>,
    refuses_nodes: bool,
}

impl ClusterQuery {
    pub(super) async fn ask(&mut self, server: &mut Peer) -> Result<Answer, Fault> {
        if self.queries == QUERIES_TO_REMEMBER {
            *self = ClusterQuery::default();
        }
        self.queries += 1;
        match self.ask_nodes(server).await? {
            Some(answer) => Ok(answer),
            None => self.ask_slots(server).await,
        }
    }

    /// Answers from `CLUSTER NODES`. `None` if `CLUSTER SLOTS` is needed.
    async fn ask_nodes(&mut self, server: &mut Peer) -> Result<Option<Answer>, Fault> {
        if self.known_masters.is_none() {
            return Ok(None);
        }
        let nodes = self.nodes(server).await?;
        Ok(nodes.and_then(|nodes| {
            let map = SlotMap::from_nodes(&nodes, self.known_masters.as_ref()?)?;
            Some(map.into_answer(Some(own_id(&nodes)?)))
        }))
    }

    async fn ask_slots(&mut self, server: &mut Peer) -> Result<Answer, Fault> {
        let commands = vec![
            resp::command(&["CLUSTER", "MYID"]),
            resp::command(&["CLUSTER", "SLOTS"]),
        ];
        let address = server.address.clone();
        let (id, map) = match server
            .exchange(commands, |replies| parse(replies, &address))
            .await
        {
            Ok(parsed) => parsed,
            Err(fault) => return Err(explain_refusal(server, fault).await),
        };
        let prefers_nodes = id.is_none() || map.range_count() > MANY_RANGES;
        self.known_masters = prefers_nodes.then(|| map.masters.clone());
        let id = match id {
            Some(id) => Some(id),
            None => self.id_without_myid(server, &map).await?,
        };
        Ok(map.into_answer(id))
    }

    /// Finds the ID of a server that refuses `CLUSTER MYID`. `None` if the server only leads to the master.
    async fn id_without_myid(&mut self, server: &mut Peer, map: &SlotMap) -> Result<Option<Arc<str>>, Fault> {
        if let Some(id) = self.nodes(server).await?.and_then(|nodes| own_id(&nodes)) {
            return Ok(Some(id));
        }
        // Several announced addresses may lead to one server, which would then count as several masters.
        if map.masters.len() > 1 {
            return Err(refused(server, "CLUSTER MYID and CLUSTER NODES"));
        }
        let mut masters = map.masters.iter();
        let here =
            masters.find(|(_, announced)| announced.master.address().as_ref() == Some(&server.address));
        Ok(here.map(|(id, _)| id.clone()))
    }

    /// Returns the reply to `CLUSTER NODES`. `None` if the server gives no usable one.
    async fn nodes(&mut self, server: &mut Peer) -> Result<Option<String>, Fault> {
        if self.refuses_nodes {
            return Ok(None);
        }
        match server
            .last_reply(vec![resp::command(&["CLUSTER", "NODES"])])
            .await
        {
            Ok(Ok(reply)) => Ok(reply.as_str().map(str::to_owned)),
            Ok(Err(Fault::NoPermission { .. } | Fault::Server { .. })) | Err(Fault::Protocol { .. }) => {
                // Remember it, because each refusal is an entry in the server's ACL log.
                self.refuses_nodes = true;
                Ok(None)
            }
            Ok(Err(fault)) | Err(fault) => Err(fault),
        }
    }
}

/// Parses the replies to `CLUSTER MYID` and `CLUSTER SLOTS`. The ID is `None` if the server does not have that command.
fn parse(replies: Replies, queried: &HostAndPort) -> Result<(Option<Arc<str>>, SlotMap), Fault> {
    let [id, slots] = <[_; 2]>::try_from(replies).map_err(|_| malformed())?;
    let map = SlotMap::from_slots(&slots?, queried).ok_or_else(malformed)?;
    match id {
        Ok(id) => Ok((Some(id.as_str().ok_or_else(malformed)?.into()), map)),
        Err(Fault::Server { .. }) => Ok((None, map)),
        Err(fault) => Err(fault),
    }
}

/// Tells a cluster server without `CLUSTER SLOTS` from a server that is in no cluster. The advice for the latter is
/// `redis://`, which the former would answer with the advice to use `redis-cluster://`.
async fn explain_refusal(server: &mut Peer, fault: Fault) -> Fault {
    let is_refusal = matches!(
        ErrKind::of(&fault),
        Some(ErrKind::UnknownCommand | ErrKind::UnknownArgument | ErrKind::NotAllowed)
    );
    if is_refusal
        && let Ok(Ok(info)) = server.last_reply(vec![resp::command(&["INFO", "cluster"])]).await
        && info
            .as_str()
            .is_some_and(|info| info.contains("cluster_enabled:1"))
    {
        return refused(server, "CLUSTER SLOTS");
    }
    fault
}

fn refused(server: &Peer, commands: &'static str) -> Fault {
    Fault::Unfit(Unfit::ClusterCommandRefused {
        server: shown(&server.address).into(),
        commands,
    })
}
