//! Why a node does not vote, as a finding.

use crate::node::{Fault, Unfit};
use crate::redis::probe::finding::Finding;

pub(crate) const GIVE_MEMORY: &str = "give it memory, and look for keys without an expiry";
const UPGRADE: &str =
    "upgrade this client, or use another key prefix; delete the key only if no later version has written it";
pub(crate) const REPAIR_DISK: &str = "repair the server's disk, or free space on it; its log has the reason";

/// Returns the finding about a node that does not vote for this reason.
pub(crate) fn of(fault: &Fault) -> Finding {
    let seen = fault.to_string();
    match fault {
        Fault::Restarted { .. } | Fault::Replaced { .. } | Fault::Unsettled { .. } | Fault::Loading => {
            Finding::warning(
                fault.kind(),
                seen,
                "wait; look for the reason if you expected no restart, fail-over or move",
            )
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
            Unfit::Replica => "name a master of its own, or make it one with REPLICAOF NO ONE",
            Unfit::UncoveredSlot => "give the slot to a master",
            Unfit::ClusterMember
            | Unfit::NoCluster
            | Unfit::OtherPartitions { .. }
            | Unfit::Sentinel
            | Unfit::NoSentinel
            | Unfit::UnknownService { .. } => "correct the URL",
            Unfit::Duplicate { .. } => "name each server once, and run each node on a machine of its own",
            Unfit::TooOld { .. } => "upgrade it",
            Unfit::OtherRecord { .. } => UPGRADE,
            Unfit::NoScripts { .. } => {
                "remove rename-command from the server's configuration; if it is a proxy, name the masters behind it"
            }
            Unfit::Unreadable { .. } => "name a Redis or Valkey master",
        },
        Fault::UnknownFormat { .. } => UPGRADE,
        Fault::OutOfMemory | Fault::Evicted { .. } => GIVE_MEMORY,
        Fault::ReadOnly | Fault::MasterDown => {
            "make it a master again with REPLICAOF NO ONE, or name another node"
        }
        Fault::NoReplicas => "CONFIG SET min-replicas-to-write 0, and correct the server's configuration",
        Fault::CannotPersist => REPAIR_DISK,
        Fault::Busy => "use the node for locks only: another program's script runs for too long",
        Fault::Auth { .. } => {
            "correct the user in the URL, or the password: in the URL, its file or its command"
        }
        Fault::Tls { .. } => "correct the certificates, or the scheme and port in the URL",
        Fault::NoPermission { .. } => "give the user these rights",
        Fault::HomeSlots { .. } => "bring the shards of these slots back, or let their replicas take over",
        Fault::ClusterDown => {
            "bring the cluster's masters back; cluster-require-full-coverage no lets the other shards go on"
        }
        Fault::Disconnected { .. } | Fault::ConnectionLost { .. } | Fault::Timeout { .. } => {
            "start the server, or correct its address; look for firewalls, and for slow commands (SLOWLOG)"
        }
        _ => "look at the server's log",
    }
}
