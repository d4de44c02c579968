//! A sentinel that reports what a test tells it to. It starts no failover, and discovers no other sentinel.

use super::process::address;
use super::server::bulk;
use crate::node_model::Resp;

/// How often a sentinel reads its master's `INFO`, in microseconds.
const INFO_PERIOD: i64 = 10_000_000;

#[derive(Clone)]
pub(super) struct Sentinel {
    /// This sentinel's node, from which its ID is derived.
    pub(super) node: usize,
    /// The nodes of the sentinels that this one lists, including itself.
    pub(super) group: Vec<usize>,
    pub(super) quorum: usize,
    /// The node of the master. `None` until the sentinel is told what to monitor.
    pub(super) master: Option<usize>,
    /// The run ID in the master's last `INFO`.
    pub(super) master_run_id: u64,
    /// If the sentinel lags: when it has read that `INFO`, in microseconds of its clock.
    pub(super) last_info_at: Option<i64>,
    /// Whether the sentinel serves a cache, and reports 0 as the age of that `INFO`.
    pub(super) is_cached: bool,
}

/// Returns the URL of a group, with one sentinel's address.
pub(super) fn url(sentinel: usize) -> String {
    format!("redis-sentinel://{}?sentinelServiceName=group", address(sentinel))
}

impl Sentinel {
    /// Returns the reply to a subcommand of `SENTINEL`, when the sentinel's clock shows `now`.
    pub(super) fn reply(&self, subcommand: &[u8], now: i64) -> Resp {
        if subcommand == b"MYID" {
            return bulk(&id(self.node));
        }
        let Some(master) = self.master else {
            return Resp::Error("ERR No such master with that name".into());
        };
        match subcommand {
            b"MASTER" => {
                let info_age = self.last_info_at.map_or(now % INFO_PERIOD, |at| now - at);
                let info_age = if self.is_cached { 0 } else { info_age };
                let fields = [
                    ("runid", format!("{:040x}", self.master_run_id)),
                    ("info-refresh", (info_age / 1_000).to_string()),
                    ("config-epoch", "0".into()),
                    ("quorum", self.quorum.to_string()),
                ];
                describe(master, &fields)
            }
            b"SENTINELS" => {
                let others = self.group.iter().filter(|other| **other != self.node);
                Resp::Array(
                    others
                        .map(|other| describe(*other, &[("runid", id(*other))]))
                        .collect(),
                )
            }
            b"GET-MASTER-ADDR-BY-NAME" => Resp::Array(host_and_port(master).into()),
            other => panic!("SENTINEL {}", other.escape_ascii()),
        }
    }
}

fn id(node: usize) -> String {
    format!("{:040x}", node + 1)
}

fn host_and_port(node: usize) -> [Resp; 2] {
    let address = address(node);
    let (host, port) = address.split_once(':').unwrap();
    [bulk(host), bulk(port)]
}

/// Returns the list of names and values with which a sentinel describes a server.
fn describe(node: usize, fields: &[(&str, String)]) -> Resp {
    let [host, port] = host_and_port(node);
    let mut list = vec![bulk("ip"), host, bulk("port"), port];
    list.extend(fields.iter().flat_map(|(name, value)| [bulk(name), bulk(value)]));
    Resp::Array(list)
}
