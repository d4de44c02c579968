//! Which kind of deployment the nodes are, what is promised there, and what a fail-over in front of a node needs.

use super::facts::{GroupFacts, NodeFacts, ServerFacts, SetFacts};
use crate::node::{Fault, Unfit};
use crate::redis::connection::probe::finding::{Finding, counted};

const USE_THE_GROUP: &str = "name the group, so that a master that is cut off gives no locks: \
                             redis-sentinel://SENTINEL:26379?sentinelServiceName=NAME (SENTINEL MASTERS lists the names)";
const ACKNOWLEDGE: &str = "if a replica can be promoted, name the master's sentinels (redis-sentinel://), or else give --acknowledged-by \
                           with the number of replicas; otherwise disconnect them";

/// The kind of deployment that the doctor has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deployment {
    /// The kind, for programs.
    pub kind: &'static str,
    /// What it is, and what is promised there, for people.
    pub promise: &'static str,
}

/// Returns the kind of deployment. `None` if a node is unfit, or none could be examined.
pub(crate) fn deployment(facts: &SetFacts) -> Option<Deployment> {
    let nodes = || facts.nodes.iter();
    if nodes().all(|node| node.info().is_none())
        || nodes().any(|node| matches!(node.down, Some(Fault::Unfit(_))))
    {
        return None;
    }
    let (kind, promise) = if nodes().any(|node| node.is_slot) {
        (
            "cluster",
            "Cluster: the nodes of a lock are three hash slots. A lock has one holder through fail-overs and finished moves of slots, unless a majority \
             of the masters is replaced by force. Locks survive the loss of a shard if the slots are on different shards, \
             and cluster-require-full-coverage is no.",
        )
    } else if nodes().any(|node| !node.is_group && may_fail_over(node)) {
        (
            "replicated_master",
            "A master has replicas, and clients cannot see who decides on a fail-over. A lock can then have two holders, unless all \
             replicas acknowledge each vote. Tokens still rise while the clocks agree.",
        )
    } else if nodes().all(|node| node.is_group) {
        (
            "sentinel",
            "Sentinel: a lock has one holder through fail-overs and partitions, while the sentinels keep their configuration files. \
             After a fail-over, a group gives no new locks for the restart guard.",
        )
    } else if facts.nodes.len() == 1 {
        (
            "single_master",
            "One master: a lock has one holder, and there are no locks while it is down. If a service hides a standby behind its \
             address, a fail-over can give a lock two holders.",
        )
    } else {
        (
            "independent_masters",
            "Independent masters: a lock has one holder, and locks go on while a minority of the nodes fails.",
        )
    };
    Some(Deployment { kind, promise })
}

fn replicas(node: &NodeFacts) -> u64 {
    node.info()
        .and_then(|info| info.number("connected_slaves"))
        .unwrap_or(0)
}

fn is_watched(server: &ServerFacts) -> bool {
    server.sentinels.is_some_and(|sentinels| sentinels > 0)
}

fn may_fail_over(node: &NodeFacts) -> bool {
    replicas(node) > 0 || node.server.as_ref().is_ok_and(is_watched)
}

/// Returns the finding about an address that leads to a sentinel or a proxy, where a master was meant.
pub(super) fn no_master(node: &NodeFacts) -> Option<Finding> {
    let server = node.server.as_ref().ok()?;
    if server.is_narrow_proxy {
        return Some(Finding::error(
            "proxy",
            "it answers PING, but closes the connection at INFO: it is a proxy such as twemproxy, which lacks commands that locks need",
            "name the masters behind it in all clients, or use a proxy that passes on every command",
        ));
    }
    let url = |service| format!("redis-sentinel://{}?sentinelServiceName={service}", node.name);
    let urls = Vec::from_iter(server.services.iter().map(url)).join(" or ");
    (node.down == Some(Fault::Unfit(Unfit::Sentinel)) && !urls.is_empty()).then(|| {
        let advice = format!("write {urls}, and &node=HOST:PORT for each further sentinel");
        Finding::error("sentinel", "it is a sentinel", advice)
    })
}

/// Returns the finding about a node whose votes wait for more replicas than it has.
pub(super) fn unacknowledged(node: &NodeFacts) -> Option<Finding> {
    (node.info().is_some() && replicas(node) < node.acknowledged_by.into()).then(|| {
        let seen = format!(
            "it has {}, and its votes wait for {}",
            counted(replicas(node), "replica"),
            node.acknowledged_by
        );
        Finding::error(
            "too_few_replicas",
            seen,
            "bring the replicas back; lower --acknowledged-by only if the missing ones cannot be promoted",
        )
    })
}

/// Returns the findings about the fail-over that may replace this server.
pub(super) fn fail_over(server: &ServerFacts, node: &NodeFacts) -> Vec<Finding> {
    if let Some(group) = &server.group {
        return if node.is_slot {
            of_slot(group, server)
        } else {
            of_group(group, node)
        };
    }
    let mut findings = Vec::new();
    if replicas(node) > 0 && node.acknowledged_by == 0 {
        let connected = counted(replicas(node), "replica");
        let seen =
            format!("it has {connected} connected: a promoted replica lacks its master's latest locks");
        findings.push(Finding::warning("replicas_connected", seen, ACKNOWLEDGE));
    }
    match server.sentinels {
        None => findings.push(Finding::unknown(
            "whether a sentinel watches it",
            "PUBSUB NUMSUB was refused",
            "give the user +pubsub|numsub to have it checked",
        )),
        Some(0) => {}
        Some(_) => findings.push(Finding::warning(
            "watched_by_sentinel",
            "a sentinel watches it: after a fail-over it is a replica, or a second master if it is cut off",
            USE_THE_GROUP,
        )),
    }
    findings
}

fn with_failures(seen: String, failures: &[String]) -> String {
    failures.iter().fold(seen, |all, one| format!("{all}; {one}"))
}

fn of_group(GroupFacts { count, failures }: &GroupFacts, node: &NodeFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if count.agreeing < count.size || !failures.is_empty() {
        let seen = format!(
            "{} of {} sentinels name the master {}, and locks need {}",
            count.agreeing,
            count.size,
            count.master,
            count.needed()
        );
        findings.push(Finding::warning(
            "sentinels_missing",
            with_failures(seen, failures),
            "let clients reach every sentinel at the address that it announces. Use SENTINEL RESET only for a sentinel that is stopped \
             for good, on one sentinel at a time, and while all others are in reach",
        ));
    }
    if count.needed() == count.size {
        let seen = format!(
            "{0} of {0} sentinels are needed: locks survive the loss of none",
            count.size
        );
        findings.push(Finding::warning(
            "too_few_sentinels",
            seen,
            "run three sentinels or more, on machines of their own, with the smallest majority as their quorum; change one sentinel at a \
             time, while all others are in reach",
        ));
    }
    if count.smallest_quorum < count.majority() {
        let seen = format!(
            "a sentinel's quorum is {} of {}: after SENTINEL RESET, a new client may take it for the whole group",
            count.smallest_quorum, count.size
        );
        findings.push(Finding::warning(
            "small_sentinel_quorum",
            seen,
            format!(
                "SENTINEL SET NAME quorum {}, and list all sentinels in the URL",
                count.majority()
            ),
        ));
    }
    if node.info().is_some() && replicas(node) == 0 {
        let seen = "its master has no replica, so there can be no fail-over";
        findings.push(Finding::warning("no_standby", seen, "start a replica"));
    }
    findings
}

fn of_slot(GroupFacts { count, failures }: &GroupFacts, server: &ServerFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if count.agreeing < count.size {
        let seen = format!(
            "{} of the cluster's {} masters agree on its server, and locks need {}",
            count.agreeing,
            count.size,
            count.needed()
        );
        findings.push(Finding::warning(
            "masters_missing",
            with_failures(seen, failures),
            "start the missing masters, or let clients reach them at the addresses that they announce",
        ));
    }
    if count.size < 3 {
        let seen = match count.size {
            1 => {
                "the cluster has one shard, so its master is believed: if it is cut off and replaced, a lock can have two holders"
            }
            _ => "the cluster has two shards, and locks need both",
        };
        findings.push(Finding::warning(
            "too_few_shards",
            seen,
            "use three shards or more; with one, give --acknowledged-by",
        ));
    }
    if server.needs_full_coverage {
        let seen = "cluster-require-full-coverage is yes: while one shard is down, no shard gives locks";
        findings.push(Finding::warning(
            "full_coverage",
            seen,
            "use cluster-require-full-coverage no",
        ));
    }
    findings
}
