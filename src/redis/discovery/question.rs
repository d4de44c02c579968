//! What a poll asks a sentinel or a cluster's node, and how its answer is read.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::node::{Fault, Unfit};
use crate::protocol::set::poll::{Master, Report};
use crate::redis::wire::address::HostAndPort;
use crate::redis::wire::resp::Value;

const SENTINEL_RIGHTS: &str =
    "+sentinel|master +sentinel|myid +sentinel|sentinels +sentinel|get-master-addr-by-name on the sentinels";
const CLUSTER_RIGHTS: &str = "+cluster|slots +cluster|myid";

#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Which server is the master of this name?
    Service(Arc<str>),
    /// Which master serves this slot?
    Slot(u16),
}

pub(crate) struct Answer {
    pub(crate) id: Arc<str>,
    /// The masters, with their slots. A sentinel names one, whose slots mean nothing.
    masters: Vec<(RangeInclusive<i64>, Master)>,
    /// All witnesses that it knows, by id, with their addresses. A cluster's replica is not among them.
    pub(crate) witnesses: BTreeMap<Arc<str>, Option<HostAndPort>>,
    quorum: usize,
}

impl Answer {
    pub(crate) fn is_witness(&self) -> bool {
        self.witnesses.contains_key(&self.id)
    }

    /// Returns `None` if no master serves the slot.
    pub(crate) fn master(&self, question: &Question) -> Option<&Master> {
        let mut masters = self.masters.iter();
        let found = masters.find(|(slots, _)| match question {
            Question::Service(_) => true,
            Question::Slot(slot) => slots.contains(&i64::from(*slot)),
        });
        found.map(|(_, master)| master)
    }

    /// Returns what counts in the poll. `None` if the answer only leads to witnesses, or names no master.
    pub(crate) fn report(&self, question: &Question) -> Option<Report> {
        Some(Report {
            id: self.is_witness().then(|| self.id.clone())?,
            master: self.master(question)?.clone(),
            quorum: self.quorum,
            others: self.witnesses.keys().cloned().collect(),
        })
    }
}

impl Question {
    /// Returns the commands that ask it. They are the same for all slots.
    pub(crate) fn commands(&self) -> Vec<Vec<String>> {
        let commands: &[&[&str]] = match self {
            // During its own fail-over, a sentinel has the new master's address only in the last reply.
            Question::Service(name) => &[
                &["SENTINEL", "MASTER", name],
                &["SENTINEL", "MYID"],
                &["SENTINEL", "SENTINELS", name],
                &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name],
            ],
            Question::Slot(_) => &[&["CLUSTER", "MYID"], &["CLUSTER", "SLOTS"]],
        };
        let owned = |words: &&[&str]| words.iter().map(|&word| word.to_owned()).collect();
        commands.iter().map(owned).collect()
    }

    /// Reads the replies of the server at `address`.
    pub(crate) fn read(
        &self,
        replies: Vec<Result<Value, Fault>>,
        address: &HostAndPort,
    ) -> Result<Answer, Fault> {
        let replies: Vec<Value> = replies.into_iter().collect::<Result<_, _>>()?;
        let answer = match self {
            Question::Service(_) => of_sentinel(&replies),
            Question::Slot(_) => of_cluster(&replies, &address.0),
        };
        answer.ok_or_else(|| Fault::Protocol {
            detail: "an answer that names no master".into(),
        })
    }

    /// Returns what a refusal means. A sentinel's must not be taken for the master's, which has other credentials.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        match (self, fault) {
            (Question::Service(_), Fault::Auth { .. }) => Fault::Auth {
                code: "at a sentinel: it gets sentinelUsername and sentinelPassword of the URL",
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

fn of_sentinel(replies: &[Value]) -> Option<Answer> {
    let [state, id, Value::List(others), Value::List(address)] = replies else {
        return None;
    };
    let [host, port] = &address[..] else { return None };
    let id: Arc<str> = id.as_str()?.into();
    let other = |other: &Value| {
        // A sentinel whose address another has taken shows the port 0. It still belongs to the group.
        let port = other.field("port")?.parse().ok().filter(|port| *port > 0);
        Some((
            other.field("runid")?.into(),
            other.field("ip").map(Arc::from).zip(port),
        ))
    };
    let master = Master {
        host: host.as_str()?.into(),
        port: port.as_str()?.parse().ok()?,
        epoch: state.field("config-epoch")?.parse().ok()?,
    };
    Some(Answer {
        witnesses: others
            .iter()
            .map(other)
            .chain([Some((id.clone(), None))])
            .collect::<Option<_>>()?,
        id,
        masters: vec![(0..=0, master)],
        quorum: state.field("quorum")?.parse().ok()?,
    })
}

/// Reads `CLUSTER MYID` and `CLUSTER SLOTS`, as the server at `asked` gave them.
fn of_cluster(replies: &[Value], asked: &Arc<str>) -> Option<Answer> {
    let [id, Value::List(ranges)] = replies else {
        return None;
    };
    let (mut witnesses, mut masters) = (BTreeMap::new(), Vec::new());
    for range in ranges {
        let Value::List(range) = range else { return None };
        let [first, last, Value::List(server), ..] = &range[..] else {
            return None;
        };
        let [host, port, id, ..] = &server[..] else {
            return None;
        };
        // Without a host, the server is reached where the question went.
        let host = host
            .as_str()
            .filter(|host| !host.is_empty())
            .map_or_else(|| asked.clone(), Arc::from);
        let port = port.as_i64()?.try_into().ok()?;
        // A master's epoch rises with each slot that it imports, so it says nothing of one slot.
        let master = Master {
            host: host.clone(),
            port,
            epoch: 0,
        };
        masters.push((first.as_i64()?..=last.as_i64()?, master));
        witnesses.insert(id.as_str()?.into(), Some((host, port)));
    }
    Some(Answer {
        id: id.as_str()?.into(),
        masters,
        witnesses,
        quorum: 0,
    })
}
