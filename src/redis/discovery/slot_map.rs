//! Parses which master serves which hash slots, from `CLUSTER SLOTS` or `CLUSTER NODES`.
//!
//! Only `CLUSTER SLOTS` tells the address that clients should use. `CLUSTER NODES` is far shorter if the slots are
//! scattered, and is read with the addresses from an earlier `CLUSTER SLOTS`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::question::Answer;
use crate::protocol::set::poll::Master;
use crate::redis::wire::address::{HostAndPort, shown};
use crate::redis::wire::long_lists::LongLists;
use crate::redis::wire::resp::Value;

/// Each hash slot can be a range of its own.
const MAX_RANGES: usize = 16_384;
/// The limit for a host or an ID, which is DNS's limit for a name.
const MAX_NAME_BYTES: usize = 256;

/// One server's view of its cluster.
#[derive(Default)]
pub(super) struct SlotMap {
    ranges: Vec<(RangeInclusive<i64>, Arc<Master>)>,
    pub(super) masters: Masters,
}

/// The masters that serve slots, by ID.
pub(super) type Masters = BTreeMap<Arc<str>, Announced>;

/// A master, and whether `CLUSTER SLOTS` gave its host.
#[derive(Clone)]
pub(super) struct Announced {
    pub(super) master: Arc<Master>,
    has_own_host: bool,
}

impl SlotMap {
    /// Parses the reply of the server at `queried` to `CLUSTER SLOTS`, as `range_decoder` has shortened it. `None` if it is malformed.
    pub(super) fn from_slots(reply: &Value, queried: &HostAndPort) -> Option<SlotMap> {
        let Value::List(ranges) = reply else { return None };
        let announced_by: Arc<str> = shown(queried).into();
        let mut map = SlotMap::default();
        for range in ranges {
            let Value::List(range) = range else { return None };
            let [first, last, host, port, id] = &range[..] else {
                return None;
            };
            let id = id.as_str()?;
            if !map.masters.contains_key(id) {
                // A missing or empty host means the host that was queried.
                let host = host.as_str().filter(|host| !host.is_empty());
                // The epoch stays 0: a master's epoch rises with every slot that it imports, also when this slot has not moved.
                let master = Master {
                    id: Some(id.into()),
                    announced_by: Some(announced_by.clone()),
                    ..Master::at(host.unwrap_or(&queried.0), port.as_i64()?.try_into().ok()?)
                };
                let announced = Announced {
                    master: Arc::new(master),
                    has_own_host: host.is_some(),
                };
                map.masters.insert(id.into(), announced);
            }
            let master = map.masters.get(id)?.master.clone();
            map.ranges.push((first.as_i64()?..=last.as_i64()?, master));
        }
        Some(map)
    }

    /// Parses a reply to `CLUSTER NODES`. `None` if it is malformed, or has a master that is not among the `known` ones
    /// with the same address.
    pub(super) fn from_nodes(reply: &str, known: &Masters) -> Option<SlotMap> {
        let mut map = SlotMap::default();
        for line in reply.lines() {
            let mut words = line.split_ascii_whitespace();
            let (id, address) = words.next().zip(words.next())?;
            // The slots follow six further fields. A word in brackets is a migration, which has not changed the owner yet.
            let mut ranges = words.skip(6).filter(|word| !word.starts_with('[')).peekable();
            if ranges.peek().is_none() {
                continue;
            }
            let (id, announced) = known.get_key_value(id)?;
            if !announced.is_at(address) {
                return None;
            }
            map.masters.insert(id.clone(), announced.clone());
            for range in ranges {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let slots = first.parse().ok()?..=last.parse().ok()?;
                map.ranges.push((slots, announced.master.clone()));
            }
        }
        (map.ranges.len() <= MAX_RANGES).then_some(map)
    }

    pub(super) fn range_count(&self) -> usize {
        self.ranges.len()
    }

    /// Returns this map as the answer of the server with this ID.
    pub(super) fn into_answer(self, id: Option<Arc<str>>) -> Answer {
        let mut peers = BTreeMap::new();
        for (id, announced) in self.masters {
            peers.insert(id, announced.master.address());
        }
        Answer {
            id,
            masters: self.ranges,
            peers,
            quorum: 0,
        }
    }
}

impl Announced {
    /// Returns whether an address from `CLUSTER NODES`, `ip:port@bus[,hostname[,...]]`, is this master's.
    fn is_at(&self, address: &str) -> bool {
        let mut parts = address.split(',');
        let socket = parts.next().and_then(|part| part.split('@').next());
        let Some((ip, port)) = socket.and_then(|socket| socket.rsplit_once(':')) else {
            return false;
        };
        let host = &*self.master.host;
        port.parse() == Ok(self.master.port)
            && (!self.has_own_host || host == ip || parts.next() == Some(host))
    }
}

/// Returns the ID of the server that gave this reply to `CLUSTER NODES`. A proxy may mark several shards as `myself`. It
/// gets the smallest of their IDs, and so counts once.
pub(super) fn own_id(nodes: &str) -> Option<Arc<str>> {
    let ids = nodes.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let (id, flags) = words.next().zip(words.nth(1))?;
        flags.split(',').any(|flag| flag == "myself").then_some(id)
    });
    ids.min().map(Arc::from)
}

/// Returns the decoder for `CLUSTER SLOTS`. A reply then takes about 5 MB at most with usual names, and 12 MB with any.
pub(super) fn range_decoder() -> LongLists {
    LongLists::new(MAX_RANGES, |entry| match entry {
        // The connection also carries the replies to other commands, such as `CONFIG GET`.
        Value::Text(text) if text.len() <= MAX_NAME_BYTES => Value::Text(text),
        range => shorten_range(range).unwrap_or(Value::Nil),
    })
}

/// Reduces an entry of `CLUSTER SLOTS` to its first and last slot, and its master's host, port and ID. `None` if it is malformed.
fn shorten_range(range: Value) -> Option<Value> {
    let Value::List(range) = range else { return None };
    let mut range = range.into_iter();
    let (first, last) = range.next().zip(range.next())?;
    let Value::List(master) = range.next()? else {
        return None;
    };
    let mut master = master.into_iter();
    let kept = [first, last, master.next()?, master.next()?, master.next()?];
    let is_small = kept.iter().all(|value| match value {
        Value::Nil | Value::Integer(_) => true,
        Value::Text(text) => text.len() <= MAX_NAME_BYTES,
        Value::Error(_) | Value::List(_) => false,
    });
    is_small.then(|| Value::List(kept.into()))
}
