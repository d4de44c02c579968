//! Classifies the deployment, states its guarantees, and checks the parts that take part in a failover: replicas,
//! sentinels and cluster shards.

use super::facts::{DiscoveryFacts, NodeFacts, ServerFacts, SetFacts};
use crate::node::{Fault, Unfit};
use crate::redis::connection::probe::finding::{Finding, counted};
use crate::redis::connection::probe::info::Info;

const USE_SENTINEL_URL_ADVICE: &str = "connect through the sentinels, so that a master that is cut off grants no locks: \
                             redis-sentinel://SENTINEL:26379?sentinelServiceName=NAME (SENTINEL MASTERS lists the names)";
const REPLICA_ADVICE: &str = "if a replica can be promoted, connect through the master's sentinels (redis-sentinel://), or give --acknowledged-by \
                           with the number of replicas (after a failover, locks then stop until the new master has that many); \
                           if none can, disconnect the replicas";

/// The kind of deployment that the doctor has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deployment {
    /// A stable name for the kind, for programs.
    pub kind: &'static str,
    /// A description of the deployment and its guarantees, for people.
    pub promise: String,
}

/// Returns the kind of deployment. `None` if a server is unsuitable as a node, or none could be examined.
/// The description promises nothing that the `findings` deny.
pub(crate) fn deployment(facts: &SetFacts, findings: &[Finding]) -> Option<Deployment> {
    let is_found = |code| findings.iter().any(|finding| finding.code == code);
    if facts.nodes.iter().all(|node| node.info().is_none())
        || facts.nodes.iter().any(|node| node.unfit().is_some())
    {
        return None;
    }
    let is_cluster = facts.nodes.iter().any(|node| node.is_slot);
    let mut counts = facts.nodes.iter().filter_map(NodeFacts::master_count);
    let (kind, promise) = if is_cluster && counts.any(|count| count.size == 1) {
        (
            "cluster",
            "Cluster of one shard: there are no locks while its master is down. After a failover, a lock can have two \
             holders, unless all replicas acknowledge each vote.",
        )
    } else if is_cluster {
        (
            "cluster",
            "Cluster: the nodes of a lock are three hash slots. A lock has one holder through failovers and finished moves of slots, unless a majority \
             of the masters is replaced by force. Locks survive the loss of a shard if the slots are on different shards, \
             and cluster-require-full-coverage is no.",
        )
    } else if facts
        .nodes
        .iter()
        .any(|node| !node.is_group && may_fail_over(node))
    {
        (
            "replicated_master",
            "A master has replicas, and clients cannot see who decides on a failover. A lock can then have two holders, unless all \
             replicas acknowledge each vote. Tokens still rise while the clocks agree.",
        )
    } else if facts.nodes.iter().all(|node| node.is_group) {
        (
            "sentinel",
            "Sentinel: a lock has one holder through failovers and partitions, while the sentinels keep their configuration files. \
             After a failover, a group grants no new locks until the restart guard has ended.",
        )
    } else if facts.nodes.len() == 1 {
        (
            "single_master",
            "One master: a lock has one holder, and there are no locks while it is down. If a service hides a standby behind its \
             address, a failover can give a lock two holders.",
        )
    } else if is_found("too_few_nodes") {
        (
            "independent_masters",
            "Too few masters: a lock has one holder, and there are no locks while any of them is down.",
        )
    } else if is_found("same_host") {
        (
            "independent_masters",
            "Masters that share a machine: a lock has one holder, but locks outlast a machine's failure only if a \
             majority of the nodes runs elsewhere.",
        )
    } else {
        (
            "independent_masters",
            "Independent masters: a lock has one holder, and locks go on while a minority of the nodes fails.",
        )
    };
    let mut promise = promise.to_owned();
    if !facts.has_restart_guard {
        promise +=
            " But without the restart guard, a restart, a flush or a failover can give a lock two holders.";
    }
    Some(Deployment { kind, promise })
}

pub(super) fn replicas(node: &NodeFacts) -> u64 {
    node.info()
        .and_then(|info| info.number("connected_slaves"))
        .unwrap_or(0)
}

fn has_sentinels(server: &ServerFacts) -> bool {
    server.sentinels.is_some_and(|sentinels| sentinels > 0)
}

/// Returns whether another server could be promoted in place of this master.
fn may_fail_over(node: &NodeFacts) -> bool {
    replicas(node) > 0 || node.server.as_ref().is_ok_and(has_sentinels)
}

/// Returns a finding if the node's address leads to a sentinel or to an unsuitable proxy, instead of a master.
pub(super) fn sentinel_or_proxy(node: &NodeFacts) -> Option<Finding> {
    let server = node.server.as_ref().ok()?;
    if server.is_limited_proxy {
        return Some(Finding::error(
            "proxy",
            "it answers PING, but closes the connection at INFO: it is a proxy such as twemproxy, which lacks commands that locks need",
            "give all clients the URLs of the masters behind the proxy, or use a proxy that passes on every command",
        ));
    }
    if node.down != Some(Fault::Unfit(Unfit::Sentinel)) || server.services.is_empty() {
        return None;
    }
    let urls: Vec<String> = server
        .services
        .iter()
        .map(|service| format!("redis-sentinel://{}?sentinelServiceName={service}", node.name))
        .collect();
    let urls = urls.join(" or ");
    let advice = format!("write {urls}, and &node=HOST:PORT for each further sentinel");
    Some(Finding::error("sentinel", "it is a sentinel", advice))
}

/// Returns a finding if the master has fewer connected replicas than must acknowledge each grant.
pub(super) fn too_few_replicas(node: &NodeFacts) -> Option<Finding> {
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

/// Returns the findings about failovers: an unhealthy Sentinel group or cluster, or a standalone master that could be
/// replaced without the client noticing.
pub(super) fn fail_over(server: &ServerFacts, node: &NodeFacts) -> Vec<Finding> {
    if let Some(group) = &server.discovery {
        return if node.is_slot {
            judge_slot(group, server)
        } else {
            judge_sentinel_group(group, node)
        };
    }
    let mut findings = Vec::new();
    if replicas(node) > 0 && node.acknowledged_by == 0 {
        let connected = counted(replicas(node), "replica");
        let seen =
            format!("it has {connected} connected: a promoted replica lacks its master's latest locks");
        findings.push(Finding::warning("replicas_connected", seen, REPLICA_ADVICE));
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
            "a sentinel watches it: after a failover it is a replica, or a second master if it is cut off",
            USE_SENTINEL_URL_ADVICE,
        )),
    }
    findings
}

fn with_failures(mut seen: String, failures: &[String]) -> String {
    for failure in failures {
        seen.push_str("; ");
        seen.push_str(failure);
    }
    seen
}

fn judge_sentinel_group(
    DiscoveryFacts { count, failures }: &DiscoveryFacts,
    node: &NodeFacts,
) -> Vec<Finding> {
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
             for good, on one sentinel at a time, and while all others are reachable",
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
             time, while all others are reachable",
        ));
    }
    if count.smallest_quorum < count.majority() {
        let seen = format!(
            "a sentinel's quorum is {} of {}: after SENTINEL RESET, a new client may mistake that many sentinels for the whole group",
            count.smallest_quorum, count.size
        );
        findings.push(Finding::warning(
            "small_sentinel_quorum",
            seen,
            format!(
                "on each sentinel, run SENTINEL SET {} quorum {}; and list all sentinels in the URL",
                node.name
                    .rsplit_once('@')
                    .map_or(&*node.name, |(service, _)| service),
                count.majority()
            ),
        ));
    }
    if node.info().is_some() && replicas(node) == 0 {
        let seen = "its master has no replica, so there can be no failover";
        findings.push(Finding::warning("no_standby", seen, "start a replica"));
    }
    findings
}

fn judge_slot(DiscoveryFacts { count, failures }: &DiscoveryFacts, server: &ServerFacts) -> Vec<Finding> {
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
                "the cluster has one shard, so no other master can report a failover: if its master is cut off and replaced, a lock can have two holders"
            }
            _ => "the cluster has two shards, and locks need both",
        };
        findings.push(Finding::warning(
            "too_few_shards",
            seen,
            "use three shards or more; while there is only one, pass --acknowledged-by 1, so that each lock waits for a replica \
             (after a failover, locks then stop until the new master has a replica)",
        ));
    }
    if server.needs_full_coverage {
        let seen = "cluster-require-full-coverage is yes: while one shard is down, no shard grants locks";
        findings.push(Finding::warning(
            "full_coverage",
            seen,
            "use cluster-require-full-coverage no",
        ));
    }
    if server.has_unlimited_links && !crashes_at_link_limit(server) {
        let seen = "cluster-link-sendbuf-limit is 0: while a replica hangs, the announcements of releases fill its master's memory, \
                    and acquires fail";
        findings.push(Finding {
            // This is the servers' default, so `--strict` accepts it.
            is_optional: true,
            ..Finding::warning(
                "cluster_links_unlimited",
                seen,
                "use cluster-link-sendbuf-limit 4mb on every server",
            )
        });
    }
    findings
}

/// Redis 7.0.0 to 7.0.8 can crash when a link reaches `cluster-link-sendbuf-limit`.
fn crashes_at_link_limit(server: &ServerFacts) -> bool {
    let version = server.info.as_ref().and_then(Info::version);
    let patch = version.and_then(|version| version.strip_prefix("7.0.")?.parse::<u32>().ok());
    patch.is_some_and(|patch| patch < 9)
}
