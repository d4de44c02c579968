//! Why a node does not vote, as a finding.

use crate::node::{Fault, Unfit};
use crate::redis::connection::probe::finding::Finding;

pub(crate) const GIVE_MEMORY: &str = "give it memory, and look for keys without an expiry";
const UPGRADE: &str = "upgrade this client, or give all clients another key prefix; delete the key only if no later version has written it";
/// A promotion beside a master that clients still use would give each side its own locks.
const NAME_THE_MASTER: &str = "give all clients the URL of its master, or of its Sentinel group. Promote the replica only if no client can \
                               use its master for these locks";
pub(crate) const REPAIR_DISK: &str = "repair the server's disk, or free space on it; its log has the reason";

/// Returns the finding about a node that does not vote for this reason.
pub(crate) fn of(fault: &Fault) -> Finding {
    let seen = fault.to_string();
    match fault {
        Fault::Restarted { .. } | Fault::Replaced { .. } | Fault::Unsettled { .. } | Fault::Loading => {
            let advice = fault.guard_advice().unwrap_or("wait");
            let advice =
                format!("{advice}; look for the reason if you expected no restart, fail-over or move");
            Finding::warning(fault.kind(), seen, advice)
        }
        _ => Finding::error(code(fault), seen, advice(fault)),
    }
}

fn code(fault: &Fault) -> &'static str {
    let Fault::Unfit(unfit) = fault else {
        return fault.kind();
    };
    match unfit {
        Unfit::Replica => "replica",
        Unfit::ClusterMember => "cluster_member",
        Unfit::Sentinel => "sentinel",
        Unfit::NoSentinel => "no_sentinel",
        Unfit::NoCluster => "no_cluster",
        Unfit::UncoveredSlot => "uncovered_slot",
        Unfit::SeedWithoutCluster { .. } => "seed_without_cluster",
        Unfit::OtherPartitions { .. } => "other_partitions",
        Unfit::UnknownService { .. } => "unknown_service",
        Unfit::Duplicate { .. } => "same_server_twice",
        Unfit::TooOld { .. } => "too_old",
        Unfit::OtherRecord { .. } => "other_record",
        Unfit::NoScripts { .. } => "no_scripts",
        Unfit::Unreadable { .. } => "unreadable",
    }
}

fn advice(fault: &Fault) -> &'static str {
    match fault {
        Fault::Unfit(unfit) => match unfit {
            Unfit::Replica => NAME_THE_MASTER,
            Unfit::UncoveredSlot => {
                "compare CLUSTER NODES on the seeds and on a server that the other clients use"
            }
            Unfit::ClusterMember
            | Unfit::NoCluster
            | Unfit::SeedWithoutCluster { .. }
            | Unfit::OtherPartitions { .. }
            | Unfit::Sentinel
            | Unfit::NoSentinel
            | Unfit::UnknownService { .. } => "correct the URL, so that all clients name the same nodes",
            Unfit::Duplicate { .. } => "name each server once, and run each node on a machine of its own",
            Unfit::TooOld { .. } => "upgrade it",
            Unfit::OtherRecord { .. } => UPGRADE,
            Unfit::NoScripts { .. } => {
                "remove rename-command from the server's configuration; if it is a proxy, name the masters behind it in all clients"
            }
            Unfit::Unreadable { .. } => "name a Redis or Valkey master",
        },
        Fault::UnknownFormat { .. } => UPGRADE,
        Fault::OutOfMemory | Fault::Evicted { .. } => GIVE_MEMORY,
        Fault::ReadOnly | Fault::MasterDown => NAME_THE_MASTER,
        Fault::NoReplicas => {
            "bring its replicas back; set min-replicas-to-write to 0 only if no replica can be promoted"
        }
        Fault::CannotPersist => REPAIR_DISK,
        Fault::Busy => "use the node for locks only: another program's script runs for too long",
        Fault::Auth { .. } => {
            "correct the user in the URL, or the password: in the URL, its file or its command"
        }
        Fault::Tls { .. } => "correct the certificates, or the scheme and port in the URL",
        Fault::NoPermission { .. } => "give the user these rights",
        Fault::HomeSlots { .. } => {
            "bring the shards of these slots back, or wait for the cluster's own fail-over; do not force one"
        }
        Fault::ClusterDown => {
            "bring the cluster's masters back; cluster-require-full-coverage no lets the other shards go on"
        }
        Fault::Disconnected { .. } | Fault::ConnectionLost { .. } | Fault::Timeout { .. } => {
            "start the server, or correct its address; look for firewalls, and for slow commands (SLOWLOG)"
        }
        _ => "look at the server's log",
    }
}
