//! Asks a sentinel for its group's master, and for the other sentinels.

use std::sync::Arc;

use super::peer::Peer;
use super::question::{Answer, malformed};
use crate::node::Fault;
use crate::protocol::set::poll::Master;
use crate::redis::wire::address::{HostAndPort, shown};
use crate::redis::wire::resp::{self, Value};

/// Asks for the master that `sentinel` monitors under this name.
pub(super) async fn ask(sentinel: &mut Peer, name: &str) -> Result<Answer, Fault> {
    // While a sentinel leads a fail-over, only its reply to the last of these commands has the new master's address.
    let commands = vec![
        resp::command(&["SENTINEL", "MASTER", name]),
        resp::command(&["SENTINEL", "MYID"]),
        resp::command(&["SENTINEL", "SENTINELS", name]),
        resp::command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]),
    ];
    let address = shown(&sentinel.address);
    sentinel
        .exchange(commands, |replies| {
            let replies: Vec<Value> = replies.into_iter().collect::<Result<_, _>>()?;
            parse(&replies, &address).ok_or_else(malformed)
        })
        .await
}

/// Parses the replies of the sentinel at the address `sentinel`. `None` if one is malformed.
fn parse(replies: &[Value], sentinel: &str) -> Option<Answer> {
    let [state, id, Value::List(others), Value::List(address)] = replies else {
        return None;
    };
    let [host, port] = &address[..] else { return None };
    let id: Arc<str> = id.as_str()?.into();
    let master = Master {
        epoch: state.field("config-epoch")?.parse().ok()?,
        announced_by: Some(sentinel.into()),
        ..Master::at(host.as_str()?, port.as_str()?.parse().ok()?)
    };
    Some(Answer {
        peers: others
            .iter()
            .map(parse_other_sentinel)
            .chain([Some((id.clone(), None))])
            .collect::<Option<_>>()?,
        id: Some(id),
        masters: vec![(0..=0, Arc::new(master))],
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
