//! The commands that a poll sends to a sentinel or a cluster server, and the parsing of their replies.
//!
//! Both kinds of reply become an [`Answer`]: the server's ID, the master that it names, and the discovery peers
//! (sentinels or cluster masters) that it lists.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::node::{Fault, Unfit};
use crate::protocol::set::poll::{Master, PeerReport};
use crate::redis::wire::address::HostAndPort;
use crate::redis::wire::resp::Value;

const SENTINEL_RIGHTS: &str =
    "+sentinel|master +sentinel|myid +sentinel|sentinels +sentinel|get-master-addr-by-name on the sentinels";
const CLUSTER_RIGHTS: &str = "+cluster|slots +cluster|myid";

/// What the client asks each sentinel or cluster server, to find a node's current master.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Asks a sentinel for the master that it monitors under this name.
    Service(Arc<str>),
    /// Asks a cluster server for the master of this hash slot.
    Slot(u16),
}

/// One server's parsed replies to a [`Question`].
pub(crate) struct Answer {
    /// The ID of the server that answered.
    pub(crate) id: Arc<str>,
    /// The masters, each with a range of hash slots. A sentinel names a single master, with a dummy range.
    masters: Vec<(RangeInclusive<i64>, Master)>,
    /// The sentinels or cluster masters that the server lists, by ID, with their addresses if known. Includes the
    /// server itself, unless it is a cluster's replica or has no slots.
    pub(crate) peers: BTreeMap<Arc<str>, Option<HostAndPort>>,
    /// A sentinel's `quorum` setting. 0 for a cluster.
    quorum: usize,
}

impl Answer {
    /// Returns whether the answering server counts towards the majority that must name a master: it is a sentinel, or a
    /// cluster master with slots.
    pub(crate) fn is_peer(&self) -> bool {
        self.peers.contains_key(&self.id)
    }

    /// Returns the master that this answer names. `None` if no master serves the slot.
    pub(crate) fn master(&self, question: &Question) -> Option<&Master> {
        let mut masters = self.masters.iter();
        let found = masters.find(|(slots, _)| match question {
            Question::Service(_) => true,
            Question::Slot(slot) => slots.contains(&i64::from(*slot)),
        });
        found.map(|(_, master)| master)
    }

    /// Returns this answer as a vote on which server is the master. `None` if it names no master, or comes from a server
    /// that does not count, such as a cluster's replica.
    pub(crate) fn report(&self, question: &Question) -> Option<PeerReport> {
        if !self.is_peer() {
            return None;
        }
        Some(PeerReport {
            id: self.id.clone(),
            master: self.master(question)?.clone(),
            quorum: self.quorum,
            others: self.peers.keys().cloned().collect(),
        })
    }
}

impl Question {
    /// Returns the commands to send. They are the same for every hash slot, so the slots can share an answer.
    pub(crate) fn commands(&self) -> Vec<Vec<String>> {
        let commands: &[&[&str]] = match self {
            // While a sentinel leads a fail-over, only its reply to the last of these commands has the new master's
            // address.
            Question::Service(name) => &[
                &["SENTINEL", "MASTER", name],
                &["SENTINEL", "MYID"],
                &["SENTINEL", "SENTINELS", name],
                &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name],
            ],
            Question::Slot(_) => &[&["CLUSTER", "MYID"], &["CLUSTER", "SLOTS"]],
        };
        commands
            .iter()
            .map(|words| words.iter().map(|&word| word.to_owned()).collect())
            .collect()
    }

    /// Parses the replies that the server at `address` gave to `commands`.
    pub(crate) fn read(
        &self,
        replies: Vec<Result<Value, Fault>>,
        address: &HostAndPort,
    ) -> Result<Answer, Fault> {
        let replies: Vec<Value> = replies.into_iter().collect::<Result<_, _>>()?;
        let answer = match self {
            Question::Service(_) => parse_sentinel_replies(&replies),
            Question::Slot(_) => parse_cluster_replies(&replies, &address.0),
        };
        answer.ok_or_else(|| Fault::Protocol {
            detail: "an answer that names no master".into(),
        })
    }

    /// Turns the error of a sentinel or cluster server into the fault that names the misconfiguration. For example, a
    /// sentinel has its own credentials, so its authentication error must not look like the master's.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        match (self, fault) {
            (Question::Service(_), Fault::Auth { .. }) => Fault::Auth {
                code: "at a sentinel: check sentinelUsername and sentinelPassword in the URL",
            },
            (Question::Service(_), Fault::NoPermission { .. }) => Fault::NoPermission {
                needs: SENTINEL_RIGHTS,
            },
            (Question::Slot(_), Fault::NoPermission { .. }) => Fault::NoPermission {
                needs: CLUSTER_RIGHTS,
            },
            (Question::Service(name), Fault::Server { message })
                if message.starts_with("ERR No such master") =>
            {
                Fault::Unfit(Unfit::UnknownService { name: name.clone() })
            }
            (Question::Service(_), Fault::Server { message })
                if message.starts_with("ERR unknown command") =>
            {
                Fault::Unfit(Unfit::NoSentinel)
            }
            (Question::Slot(_), Fault::Server { message })
                if message.starts_with("ERR unknown command")
                    || message.contains("cluster support disabled") =>
            {
                Fault::Unfit(Unfit::NoCluster)
            }
            (_, fault) => fault,
        }
    }
}

/// Parses the replies to `SENTINEL MASTER`, `MYID`, `SENTINELS` and `GET-MASTER-ADDR-BY-NAME`. `None` if one is
/// malformed.
fn parse_sentinel_replies(replies: &[Value]) -> Option<Answer> {
    let [state, id, Value::List(others), Value::List(address)] = replies else {
        return None;
    };
    let [host, port] = &address[..] else { return None };
    let id: Arc<str> = id.as_str()?.into();
    let master = Master {
        host: host.as_str()?.into(),
        port: port.as_str()?.parse().ok()?,
        epoch: state.field("config-epoch")?.parse().ok()?,
    };
    Some(Answer {
        peers: others
            .iter()
            .map(parse_other_sentinel)
            .chain([Some((id.clone(), None))])
            .collect::<Option<_>>()?,
        id,
        masters: vec![(0..=0, master)],
        quorum: state.field("quorum")?.parse().ok()?,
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

/// Parses the replies of the server at `queried_host` to `CLUSTER MYID` and `CLUSTER SLOTS`. `None` if one is
/// malformed.
fn parse_cluster_replies(replies: &[Value], queried_host: &Arc<str>) -> Option<Answer> {
    let [id, Value::List(ranges)] = replies else {
        return None;
    };
    let mut peers = BTreeMap::new();
    let mut masters = Vec::new();
    for range in ranges {
        let Value::List(range) = range else { return None };
        let [first, last, Value::List(server), ..] = &range[..] else {
            return None;
        };
        let [host, port, id, ..] = &server[..] else {
            return None;
        };
        // In `CLUSTER SLOTS`, a missing or empty host means the host that was queried.
        let host = host
            .as_str()
            .filter(|host| !host.is_empty())
            .map_or_else(|| queried_host.clone(), Arc::from);
        let port = port.as_i64()?.try_into().ok()?;
        // Ignore the cluster's epochs: a master's epoch rises with every slot that it imports, also when this slot has
        // not moved.
        let master = Master {
            host: host.clone(),
            port,
            epoch: 0,
        };
        masters.push((first.as_i64()?..=last.as_i64()?, master));
        peers.insert(id.as_str()?.into(), Some((host, port)));
    }
    Some(Answer {
        id: id.as_str()?.into(),
        masters,
        peers,
        quorum: 0,
    })
}
