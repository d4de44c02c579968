//! The advice in discovery's errors.
//!
//! All advice must be safe in a network partition: a server that looks dead from here may be on a side that still grants locks.

use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{HostAndPort, shown};

pub(super) const REPLACED_SENTINELS: &str = "A replaced sentinel counts until the others forget it: only if it is stopped for good, and not just cut \
                                             off, run SENTINEL RESET NAME on each remaining sentinel, 30 s apart, while all of those are reachable";
pub(super) const SPELLINGS: &str = "All sentinels must spell the master alike: give them the same host in `sentinel monitor`, and the same \
                                    resolve-hostnames and announce-hostnames";
pub(super) const UNKNOWN_HOST: &str =
    "Set cluster-announce-hostname on every server, or set cluster-preferred-endpoint-type to ip";

/// Describes the entry of the address map that applies to `announced`, if any.
pub(super) fn mapping(node: &NodeConfig, announced: &HostAndPort) -> Option<String> {
    let reachable = node.reachable(announced);
    (reachable != announced).then(|| format!("{} is mapped to {}", shown(announced), shown(reachable)))
}
