//! A Redis Cluster of six shards that never fail over. Its slots are spread evenly, and move only if a test
//! lowers the number of shards.

use common::cluster::{partition_of, slot_numbers};

use super::process::address;
use super::server::bulk;
use crate::node_model::Resp;

pub(super) const SHARDS: usize = 6;
const SLOTS: usize = 16_384;

pub(super) fn url(partitions: usize) -> String {
    let seeds = String::from_iter((1..SHARDS).map(|shard| format!("&node={}", address(shard))));
    format!("redis-cluster://{}?partitions={partitions}{seeds}", address(0))
}

/// Returns the three shards that vote on a lock.
pub(super) fn shards_of(name: &str, partitions: usize) -> Vec<usize> {
    let slots = slot_numbers(partition_of(name, partitions), partitions);
    Vec::from(slots.map(|slot| slot as usize * SHARDS / SLOTS))
}

/// Returns a name with this beginning in this partition.
pub(super) fn name_in(beginning: &str, partition: usize, partitions: usize) -> String {
    let mut names = (0..).map(|number| format!("{beginning} {number}"));
    names
        .find(|name| partition_of(name, partitions) == partition)
        .unwrap()
}

/// Returns a shard's reply to a subcommand of `CLUSTER`.
pub(super) fn reply(shard: usize, shards: usize, subcommand: &[u8]) -> Resp {
    match subcommand {
        b"MYID" => id(shard),
        b"SLOTS" => Resp::Array((0..shards).map(|shard| range_of_slots(shard, shards)).collect()),
        b"INFO" => bulk(&format!("cluster_state:ok\r\ncluster_current_epoch:{SHARDS}\r\n")),
        other => panic!("CLUSTER {}", other.escape_ascii()),
    }
}

fn id(shard: usize) -> Resp {
    bulk(&format!("{:040x}", shard + 1))
}

fn range_of_slots(shard: usize, shards: usize) -> Resp {
    let first_slot = |shard: usize| (shard * SLOTS).div_ceil(shards) as i64;
    let address = address(shard);
    let (host, port) = address.split_once(':').unwrap();
    Resp::Array(vec![
        Resp::Integer(first_slot(shard)),
        Resp::Integer(first_slot(shard + 1) - 1),
        Resp::Array(vec![bulk(host), Resp::Integer(port.parse().unwrap()), id(shard)]),
    ])
}
