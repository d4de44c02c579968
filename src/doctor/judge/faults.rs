//! Turns the reason why a node grants no locks into a finding, with a stable code and advice.
//!
//! The advice must be safe in a network partition: a server that looks broken from here may be cut off from a side that
//! still grants locks.

use std::time::Duration;

use crate::error::missing_rule;
use crate::node::{Advice, Fault, GuardAdvice, Permission, Unfit};
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::node::fault::wait::{guard_pause, seconds};
use crate::redis::connection::probe::finding::Finding;
use crate::redis::wire::fault::ErrKind;
use crate::redis::wire::resp::LONG_STRING;

pub(crate) const MEMORY_ADVICE: &str = "give the server more memory, and look for keys without an expiry";
const UPGRADE_ADVICE: &str = "upgrade this client, or give all clients another key prefix; delete the key only if no later version has written it";
/// The condition matters: promoting a replica while clients still use its master would let both servers grant the same
/// lock.
const REPLICA_ADVICE: &str = "give all clients the URL of its master, or of its Sentinel group. Promote the replica only if no client can \
                               use its master for these locks";
const SLOW_ADVICE: &str = "the server accepts connections, but is slow or hangs: look for a slow disk (LATENCY LATEST), for slow commands \
                            (SLOWLOG) and for a stopped process, and repeat the check with a longer --connect-timeout. \
                            If redis-cli gets an answer to PING but not to INFO, the network loses large packets: \
                            check the MTU of any tunnel or VPN";
/// The rule `db=` replaces the user's list, so a rule with only the missing number would take the other databases away.
pub(super) const DATABASE_ADVICE: &str = "end the URL with the number of the database that the other clients use, as in /3; \
    if the number is right, add it to the list in the user's rule db=, which ACL GETUSER shows";
pub(crate) const DISK_ADVICE: &str = "repair the server's disk, or free space on it; its log has the reason";

/// Returns the finding for a node with this `fault`. It is a warning if the node only waits or loads after a restart,
/// failover or move, and otherwise an error.
pub(crate) fn finding(fault: &Fault, was_used: bool, prefix: &str) -> Finding {
    let seen = fault.to_string();
    if let Some(advice) = permission_advice(fault, prefix) {
        return Finding::error(code(fault), seen, advice);
    }
    let guard_advice = || {
        GuardAdvice::of([fault], was_used, prefix)
            .unwrap_or_default()
            .all_remedies()
    };
    match fault {
        Fault::Disconnected { reason } if !reason.advice().is_empty() => {
            let advice = Vec::from_iter(reason.advice().iter().map(Advice::to_string));
            Finding::error(code(fault), fault.to_reason().finding(), advice.join(". "))
        }
        Fault::Restarted { ago, remaining } => {
            let seen = format!(
                "was started, emptied or added to this list of nodes, or has had a failover (a client first noticed \
                 that {} ago), so it may have forgotten locks: the node grants {}",
                seconds(*ago),
                guard_pause(*remaining, false)
            );
            Finding::warning(fault.kind(), seen, guard_advice())
        }
        Fault::Replaced { remaining } => {
            let seen = format!(
                "another client may rely on what was stored here before the server was restarted, emptied or \
                 swapped for another server, as in a failover: the node grants {}",
                guard_pause(*remaining, true)
            );
            Finding::warning(fault.kind(), seen, guard_advice() + long_wait_advice(*remaining))
        }
        Fault::Unsettled { .. } | Fault::Loading => Finding::warning(fault.kind(), seen, "wait"),
        Fault::CannotPersist => Finding::error(
            code(fault),
            seen,
            format!("{DISK_ADVICE}. If a snapshot has failed, then run BGSAVE"),
        ),
        // Some hosted services ignore plain text on a port for TLS.
        Fault::Disconnected { .. } if fault.has_cause(Cause::SlowReply) => Finding::error(
            code(fault),
            seen,
            format!("{SLOW_ADVICE}. If the port is for TLS, the URL needs rediss://"),
        ),
        _ => Finding::error(code(fault), seen, advice(fault)),
    }
}

/// Returns a further sentence if another client blocks the node for more than five minutes. That time follows
/// from the other client's TTL, which may have been set by mistake.
fn long_wait_advice(remaining: Duration) -> &'static str {
    if remaining > Duration::from_secs(300) {
        ". If that client's long TTL was a mistake, and no lock is held for that long, run \
         `quorlock window --force 30s` for this key prefix"
    } else {
        ""
    }
}

/// Returns how to cure a permission error. `None` for other faults.
pub(super) fn permission_advice(fault: &Fault, prefix: &str) -> Option<String> {
    let Fault::NoPermission { needs } = fault else {
        return None;
    };
    match needs {
        Permission::Database => Some(DATABASE_ADVICE.to_owned()),
        Permission::Unnamed => Some("give the user what ACL LOG on the server shows as denied".to_owned()),
        _ => missing_rule(fault, prefix).map(|rule| format!("give the user {rule}")),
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
        Unfit::ClusterCommandRefused { .. } => "cluster_command_refused",
        Unfit::UncoveredSlot => "uncovered_slot",
        Unfit::SeedWithoutCluster { .. } => "seed_without_cluster",
        Unfit::OtherPartitions { .. } => "other_partitions",
        Unfit::UnknownService { .. } => "unknown_service",
        Unfit::Duplicate { .. } => "same_server_twice",
        Unfit::TooOld { .. } => "too_old",
        Unfit::Unsupported { .. } | Unfit::NoResp3 => "unsupported_server",
        Unfit::SeveralServers { .. } | Unfit::SeveralMasters { .. } => "several_servers",
        Unfit::OtherRecord { .. } => "other_record",
        Unfit::NoScripts { .. } => "no_scripts",
        Unfit::MissingCommand { .. } => "missing_command",
        Unfit::CrossSlot => "cross_slot",
        Unfit::Unreadable { .. } | Unfit::NoRunId { .. } => "unreadable",
    }
}

/// Returns what to correct if a connection is rejected for its credentials, certificates or database. `None`
/// for other faults, such as those of an outage.
pub fn rejection_advice(fault: &Fault) -> Option<&'static str> {
    Some(match fault {
        Fault::Auth { .. } => {
            "correct the user name in the URL, or the password: in the URL, the password file or the password command"
        }
        Fault::Tls { .. } => "correct the certificates, or the scheme and port in the URL",
        _ if fault.has_cause(Cause::HandshakeRefused) => {
            "give a client certificate that the server accepts (--tls-cert, --tls-key), or look for another cause in the log of the server or its proxy"
        }
        Fault::NoPermission {
            needs: Permission::Database,
        } => DATABASE_ADVICE,
        Fault::NoPermission { .. } => "give the user these permissions",
        _ => match ErrKind::of(fault)? {
            ErrKind::ProtectedMode => {
                "set a password on the server (requirepass), and give it to the clients; on a trusted network, protected-mode no also works"
            }
            ErrKind::NoPasswordSet => {
                "remove the password from the client's URL or settings, or add its user name to the URL, or set it on the server (requirepass)"
            }
            ErrKind::NoSuchDatabase => {
                "correct the database number at the end of the URL: it must be below the server's setting `databases`"
            }
            _ => return None,
        },
    })
}

fn advice(fault: &Fault) -> &'static str {
    if let Some(advice) = rejection_advice(fault) {
        return advice;
    }
    match fault {
        Fault::Unfit(unfit) => match unfit {
            Unfit::Replica => REPLICA_ADVICE,
            Unfit::ClusterCommandRefused { .. } => {
                "allow these commands, or use a database without the cluster API"
            }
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
            Unfit::Duplicate { .. } => {
                "list each server only once, and run each node on a machine of its own"
            }
            Unfit::TooOld { .. } => "upgrade the server",
            Unfit::OtherRecord { .. } => UPGRADE_ADVICE,
            Unfit::CrossSlot => "give all clients the same key prefix with a hash tag",
            Unfit::NoScripts { reply } if ErrKind::of_message(reply) == Some(ErrKind::NoScriptingEngine) => {
                "load Valkey's Lua module, or use a build of Valkey that includes it"
            }
            Unfit::NoScripts { .. } | Unfit::MissingCommand { .. } => {
                "remove rename-command from the server's configuration; if it is a proxy, give all clients the URLs of the masters behind it"
            }
            Unfit::SeveralServers { .. } | Unfit::SeveralMasters { .. } => {
                "stop all clients, because a lock can have two holders; then give them addresses that each lead to one server"
            }
            Unfit::Unreadable { .. } | Unfit::Unsupported { .. } | Unfit::NoRunId { .. } | Unfit::NoResp3 => {
                "use the address of a Redis or Valkey master"
            }
        },
        Fault::UnknownFormat { .. } => UPGRADE_ADVICE,
        Fault::OutOfMemory | Fault::Evicted { .. } => MEMORY_ADVICE,
        Fault::ReadOnly | Fault::MasterDown => REPLICA_ADVICE,
        Fault::NoReplicas => {
            "bring its replicas back; set min-replicas-to-write to 0 only if no replica can be promoted"
        }
        Fault::Busy => "end the other program's script with SCRIPT KILL, and use the node for locks only",
        Fault::HomeSlots { .. } => {
            "bring the shards of these slots back, or wait for the cluster's own failover; do not force one"
        }
        Fault::ClusterDown => {
            "bring the cluster's masters back; cluster-require-full-coverage no lets the other shards go on"
        }
        fault if fault.has_cause(Cause::Credentials) => {
            "correct the password file or the credentials command, or check the service that it asks"
        }
        fault if fault.has_cause(Cause::SlowReply) => SLOW_ADVICE,
        Fault::Disconnected { .. } | Fault::ConnectionLost { .. } => {
            "start the server, or correct its address; over TCP, check its `bind` setting, and look for firewalls"
        }
        _ if ErrKind::of(fault) == Some(ErrKind::TooManyClients) => {
            "raise the server's maxclients, or close connections of other clients"
        }
        Fault::Server { .. } => {
            "the reply comes from the server or its proxy: try the same address and user with redis-cli"
        }
        Fault::Protocol { .. } if fault.to_string().contains(LONG_STRING) => {
            "run CONFIG RESETSTAT on the server, and let its scripts begin each error with a fixed word"
        }
        Fault::Protocol { .. } => {
            "correct the scheme and port in the URL, so that they lead to a Redis or Valkey master"
        }
        Fault::NotReplicated { .. } => {
            "bring its replicas back, or let them catch up; INFO replication shows their state"
        }
        _ => "repeat the check; if the finding stays, -vv shows the client's steps",
    }
}
