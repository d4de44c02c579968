//! Checks that leases outlast a failover, wherever the crash of one master takes the quorum.
//!
//! A lease is renewed after a third of its TTL, so two thirds must cover the time until the crash is noticed, and the recovery.

use std::time::Duration;

use super::deployment::replicas;
use super::facts::{NodeFacts, SetFacts};
use crate::protocol::quorum::quorum;
use crate::protocol::set::poll::Count;
use crate::redis::connection::probe::finding::Finding;

/// From the detection of a crash until a renewal counts again: two seconds for the promotion, and two heartbeat periods.
const RECOVERY: Duration = Duration::from_secs(12);
/// The longest timeout that is advised, even if the TTL allows more, because there are no locks meanwhile.
const LONGEST_ADVISED: Duration = Duration::from_secs(5);
/// The shortest timeout that is advised. With less, a busy master is mistaken for a dead one.
const SHORTEST_ADVISED: Duration = Duration::from_secs(1);

pub(super) fn judge(facts: &SetFacts) -> Vec<Finding> {
    let mut findings = of_groups(facts);
    findings.extend(of_cluster(facts));
    findings
}

fn of_groups(facts: &SetFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    // The other nodes renew a lease while one group fails over.
    if facts.nodes.len() > quorum(facts.nodes.len()) {
        return findings;
    }
    for (name, timeout) in &facts.peers.down_after {
        if facts
            .nodes
            .iter()
            .any(|node| node.name == *name && replicas(node) > 0)
        {
            let service = name.rsplit_once('@').map_or(&**name, |(service, _)| service);
            let finding = compare(
                facts.lease_ttl,
                *timeout,
                "down-after-milliseconds",
                &format!("on each sentinel, run SENTINEL SET {service}"),
            );
            findings.extend(finding.map(|finding| finding.on(name)));
        }
    }
    findings
}

fn of_cluster(facts: &SetFacts) -> Option<Finding> {
    let has_standby = facts.nodes.iter().any(|node| node.is_slot && replicas(node) > 0);
    if !has_standby || !needs_one_shard(facts) {
        return None;
    }
    let Some(timeout) = facts.peers.node_timeout else {
        return Some(Finding::unknown(
            "whether leases outlast a failover",
            "CONFIG GET cluster-node-timeout was refused",
            "give the user +config|get to have it checked",
        ));
    };
    compare(
        facts.lease_ttl,
        timeout,
        "cluster-node-timeout",
        "on each server, run CONFIG SET",
    )
}

/// Returns whether there is a shard without which no lease is renewed.
fn needs_one_shard(facts: &SetFacts) -> bool {
    let mut servers = facts.nodes.iter().filter_map(|node| node.server.as_ref().ok());
    servers.any(|server| server.needs_full_coverage)
        || have_common_master(facts.metadata_slots.iter().map(|(_, count)| count).collect())
        || facts
            .by_partition()
            .any(|nodes| have_common_master(nodes.iter().filter_map(NodeFacts::master_count).collect()))
}

fn have_common_master(slots: Vec<&Count>) -> bool {
    (0..slots.len()).any(|index| {
        slots[..index]
            .iter()
            .any(|other| other.master == slots[index].master)
    })
}

/// Returns a finding if a lease expires before a master is replaced that counts as failed after `timeout`. `how` introduces the
/// command that changes `setting`.
fn compare(ttl: Duration, timeout: Duration, setting: &str, how: &str) -> Option<Finding> {
    let covered = ttl / 3 * 2;
    if timeout.saturating_add(RECOVERY) <= covered {
        return None;
    }
    let seen = format!(
        "{setting} is {}: a crash of a master can end every lease, because a lease lasts {} without a renewal",
        timeout.as_millis(),
        humantime::format_duration(ttl)
    );
    let longest_possible = covered.saturating_sub(RECOVERY);
    let advice = if longest_possible >= SHORTEST_ADVISED {
        let advised = longest_possible.min(LONGEST_ADVISED).as_secs() * 1_000;
        format!("{how} {setting} {advised}; or {}", longer_ttl(timeout))
    } else if timeout > LONGEST_ADVISED {
        format!(
            "{how} {setting} {}, and {}",
            LONGEST_ADVISED.as_millis(),
            longer_ttl(LONGEST_ADVISED)
        )
    } else {
        longer_ttl(timeout)
    };
    Some(Finding::warning("slow_fail_over", seen, advice))
}

/// Advises the shortest TTL that outlasts a failover after `timeout`.
fn longer_ttl(timeout: Duration) -> String {
    // The added second covers the rounding in `compare`.
    let seconds = timeout.saturating_add(RECOVERY).as_millis() * 3 / 2_000 + 1;
    format!("use a TTL and a guard window of at least {seconds}s")
}
