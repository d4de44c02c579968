//! Checks one node: why it grants no locks, if so, and its persistence, memory, connections and latency.

use std::time::Duration;

use super::deployment;
use super::facts::{NodeFacts, RoaringBitmaps, ServerFacts, SetFacts};
use super::faults::{self, DISK_ADVICE, MEMORY_ADVICE};
use super::foreign_keys;
use super::rights::{self, MissingRight, Purpose, SELECT};
use crate::node::Fault;
use crate::protocol::fencing::MAX_CELL_LEAD;
use crate::protocol::ttl::setting_for_round_trip;
use crate::redis::connection::probe::finding::{Finding, Severity, counted};
use crate::redis::connection::probe::info::Info;
use crate::redis::connection::probe::settings;

/// Warn when this percentage of `maxmemory` or `maxclients` is in use.
const NEARLY_FULL_PERCENT: u64 = 90;
/// The request timeout should be at least this multiple of an idle round trip, because replies are far slower under
/// load.
const ROUND_TRIP_HEADROOM: u32 = 10;
/// The request timeout should be at least this multiple of the time for a write, which includes waiting for the disk.
const WRITE_HEADROOM: u32 = 3;
const SLOW_DISK_ADVICE: &str = "use a faster disk, which no other program uses";

/// Returns the findings about one node. Latencies are compared with the timeout for lock requests.
pub(crate) fn judge(node: &NodeFacts, set: &SetFacts) -> Vec<Finding> {
    let prefix = &*set.prefix;
    // A server that cannot be a node at all gets a single finding: its other settings are irrelevant.
    if let Some(finding) = deployment::sentinel_or_proxy(node) {
        return vec![finding];
    }
    if let Some(unfit) = node.unfit() {
        return vec![faults::finding(
            &Fault::Unfit(unfit.clone()),
            node.was_used,
            prefix,
        )];
    }
    let mut findings = fault_findings(node, prefix);
    match &node.server {
        Ok(server) => {
            // If the server rejects every command, report only that, and omit the "could not be checked" finding for
            // each command.
            let rejects_everything = node.down.is_some() && !findings.is_empty();
            let found = judge_server(server, node, set).into_iter();
            findings
                .extend(found.filter(|finding| !rejects_everything || finding.severity != Severity::Unknown));
        }
        Err(fault) if findings.is_empty() => {
            findings.push(Finding::unknown(
                "the settings of the server",
                fault,
                "run the check again",
            ));
        }
        Err(_) => {}
    }
    // Another error names the cause better.
    if !findings.iter().any(|finding| finding.severity == Severity::Error) {
        findings.extend(failed_lock(node, prefix));
    }
    findings
}

/// Returns the finding for a connected node on which the doctor's own lock has failed.
fn failed_lock(node: &NodeFacts, prefix: &str) -> Option<Finding> {
    if node.down.is_some() {
        return None;
    }
    match node.lock_fault.as_ref()? {
        // `set.rs` reports conflicting node lists.
        Fault::OtherNodes(_) => None,
        fault @ (Fault::Unregistered | Fault::OtherMemory | Fault::OtherView(_)) => Some(Finding::unknown(
            "whether a lock can be taken",
            fault,
            "run the check again",
        )),
        fault => Some(Finding::error(
            "lock_failed",
            format!("a trial lock has failed: {fault}"),
            faults::permission_advice(fault, prefix).unwrap_or_else(|| {
                "use a server or service that runs all commands of the client, in scripts too".to_owned()
            }),
        )),
    }
}

/// Returns a finding for each fault that keeps the node from granting locks.
fn fault_findings(node: &NodeFacts, prefix: &str) -> Vec<Finding> {
    let lacks_rights = node.server.as_ref().is_ok_and(|server| {
        let is_for_locks = |right: &MissingRight| right.purpose == Purpose::Locks;
        server.denied_database.is_some() || server.missing_rights.iter().any(is_for_locks)
    });
    let refused = node.write.as_ref().err();
    let mut faults: Vec<&Fault> = match &node.down {
        Some(fault) => vec![fault],
        None => node.left_out.iter().chain(refused).collect(),
    };
    // Avoid duplicates: `rights.rs` reports missing permissions by name, and `set.rs` reports conflicting node lists.
    faults.retain(|fault| match fault {
        Fault::NoPermission { .. } => !lacks_rights,
        Fault::OtherNodes(_) => false,
        _ => true,
    });
    faults
        .into_iter()
        .map(|fault| faults::finding(fault, node.was_used, prefix))
        .collect()
}

fn judge_server(server: &ServerFacts, node: &NodeFacts, set: &SetFacts) -> Vec<Finding> {
    let prefix = &*set.prefix;
    let mut findings = Vec::from_iter(server.denied_database.map(rights::denied_database));
    findings.extend(rights::judge(&server.missing_rights, prefix));
    // If `SELECT` is forbidden, the examination stopped there, and has no other facts.
    let cannot_select = server.denied_database.is_some_and(|number| number > 0);
    if cannot_select || server.missing_rights.iter().any(|right| right.name == SELECT) {
        return findings;
    }
    match &server.info {
        Some(info) => {
            let (_, durability) = settings::durability(info, &server.fsync);
            // An unreadable `appendfsync` may be reported already, as a missing permission.
            if let Some(finding) = durability
                && !findings.iter().any(|found| found.code == finding.code)
            {
                findings.push(finding);
            }
            if let Some(may_evict) = settings::eviction(info).or_else(|| hidden_eviction_policy(info)) {
                findings.push(may_evict);
                findings.extend(rights::judge_for_backups(&server.missing_rights));
            }
            findings.extend(persistence(info, node));
            findings.extend(memory(info, node));
            findings.extend(connections(info));
        }
        None => findings.push(Finding::unknown(
            "persistence, eviction, memory and replicas",
            "INFO was refused",
            "correct the user's ACL permissions, and run the check again",
        )),
    }
    findings.extend(foreign_keys::judge(node));
    findings.extend(counter_ahead(server));
    findings.extend(server.roaring_bitmaps.as_ref().map(roaring_bitmaps));
    findings.extend(speed(server, node, set));
    findings.extend(disk(server, set.request_timeout()));
    findings.extend(deployment::too_few_replicas(node));
    findings.extend(deployment::fail_over(server, node));
    findings.extend(failed_wake_up(server, node));
    findings
}

/// Returns the finding for a node on which waiters would poll, unless another finding explains that.
fn failed_wake_up(server: &ServerFacts, node: &NodeFacts) -> Option<Finding> {
    let lacks_rights = server
        .missing_rights
        .iter()
        .any(|right| matches!(right.purpose, Purpose::Announcing | Purpose::Listening));
    if node.down.is_some() || node.write.is_err() || lacks_rights {
        return None;
    }
    let cause = server.wake_up_fault.as_ref()?;
    let advice = "use a server or proxy that passes on SUBSCRIBE and PUBLISH, and allows each process three connections";
    let seen =
        format!("a trial wake-up has failed, so waiters poll, and may find a released lock late: {cause}");
    Some(Finding::warning("no_wake_up", seen, advice))
}

/// Returns the findings about failed writes to disk. Returns none if the test write failed for that reason, which has
/// its own finding.
fn persistence(info: &Info, node: &NodeFacts) -> Vec<Finding> {
    if matches!(node.write, Err(Fault::CannotPersist)) {
        return Vec::new();
    }
    let advice = DISK_ADVICE;
    let mut findings = Vec::new();
    if has_failed(info, "aof_last_write_status") {
        let seen = "the last write to the append-only file failed (aof_last_write_status): locks are refused, or \
                    forgotten in a restart";
        findings.push(Finding::error("aof_write_failed", seen, advice));
    }
    if has_failed(info, "aof_last_bgrewrite_status") {
        let seen = "the append-only file could not be rewritten (aof_last_bgrewrite_status): it grows until the \
                    disk is full";
        findings.push(Finding::warning(
            "aof_rewrite_failed",
            seen,
            format!("{advice}. Then run BGREWRITEAOF"),
        ));
    }
    if has_failed(info, "rdb_last_bgsave_status") {
        let seen = "the last snapshot failed (rdb_last_bgsave_status): while snapshots are on, the server \
                    refuses all writes, unless stop-writes-on-bgsave-error is no";
        let advice = format!("{advice}. Then run BGSAVE");
        findings.push(Finding::warning("snapshot_failed", seen, advice));
    }
    findings
}

fn has_failed(info: &Info, status_field: &str) -> bool {
    info.text(status_field).is_some_and(|status| status != "ok")
}

/// Reports a server that hides its eviction policy. No setting ends that, so `--strict` accepts the finding.
fn hidden_eviction_policy(info: &Info) -> Option<Finding> {
    settings::hides_eviction_policy(info).then(|| Finding {
        is_optional: true,
        ..Finding::warning(
            "eviction_hidden",
            "the server hides its maxmemory-policy: if it evicts keys once it is full, the node grants no locks",
            "check in the service's settings that the policy is noeviction",
        )
    })
}

/// Reports a cell that is ahead of the clock. Lowering it would lower tokens, so `--strict` cannot demand a remedy.
fn counter_ahead(server: &ServerFacts) -> Option<Finding> {
    (server.counter_lead > Duration::from_micros(MAX_CELL_LEAD)).then(|| {
        let lead = humantime::format_duration(Duration::from_secs(server.counter_lead.as_secs()));
        let seen = format!(
            "a shared fencing counter is {lead} ahead of the clock: for that long, its names each keep a key, and their \
             tokens can fall if a node loses its data"
        );
        Finding {
            is_optional: true,
            ..Finding::warning("counter_ahead", seen, "if the server's clock is behind, correct it; otherwise keep the nodes' data")
        }
    })
}

fn roaring_bitmaps(found: &RoaringBitmaps) -> Finding {
    const HARM: &str =
        "locks cannot be inspected, and clients with a counter retention or without +bitfield get no locks";
    match found {
        RoaringBitmaps::Enabled => Finding::warning(
            "roaring_bitmaps",
            format!("bitmap-default-roaring is yes: after the next lock with a fencing token, {HARM}"),
            "use bitmap-default-roaring no",
        ),
        RoaringBitmaps::TableConverted { key } => Finding::error(
            "roaring_bitmaps",
            format!("bitmap-default-roaring has turned the table of fencing counters into a bitmap: {HARM}"),
            format!(
                "use bitmap-default-roaring no. Then check the nodes' clocks, and delete the key {key:?}: tokens \
                 continue from the clocks, as after a loss of data"
            ),
        ),
    }
}

/// Warns before the server is out of memory.
fn memory(info: &Info, node: &NodeFacts) -> Option<Finding> {
    let limit = info.number("maxmemory").filter(|limit| *limit > 0)?;
    let used = info.number("used_memory")?;
    let is_reported = matches!(node.write, Err(Fault::OutOfMemory));
    (!is_reported && is_nearly_full(used, limit)).then(|| {
        let seen = format!(
            "{} % of maxmemory are used: a full server refuses locks",
            used.saturating_mul(100) / limit
        );
        Finding::warning("memory_nearly_full", seen, MEMORY_ADVICE)
    })
}

/// Warns before the server refuses connections.
fn connections(info: &Info) -> Option<Finding> {
    let open = info.number("connected_clients")?;
    let limit = info.number("maxclients")?;
    is_nearly_full(open, limit).then(|| {
        let seen =
            format!("{open} of {limit} connections are open (maxclients): further clients are refused");
        let advice = "raise maxclients: each process needs three connections, or four with --acknowledged-by";
        Finding::warning("connections_nearly_full", seen, advice)
    })
}

fn is_nearly_full(used: u64, limit: u64) -> bool {
    limit > 0 && used.saturating_mul(100) >= limit.saturating_mul(NEARLY_FULL_PERCENT)
}

/// Returns a finding if round trips or writes are too slow for the request timeout.
fn speed(server: &ServerFacts, node: &NodeFacts, set: &SetFacts) -> Option<Finding> {
    let (took, request_timeout) = (server.round_trip, set.request_timeout());
    let enough = setting_for_round_trip(took, set.longest_lease_ttl);
    let advice = format!("use {enough}, or nearer nodes, and look for slow commands (SLOWLOG)");
    if took * ROUND_TRIP_HEADROOM > request_timeout {
        let seen = format!(
            "a round trip takes {}, and a request times out after {} (a tenth of the lease TTL)",
            shown(took),
            shown(request_timeout)
        );
        return Some(if took < request_timeout {
            Finding::warning("slow_answers", seen, advice)
        } else {
            Finding::error("slow_answers", seen, advice)
        });
    }
    let written = *node.write.as_ref().ok()?;
    (written * WRITE_HEADROOM > request_timeout).then(|| {
        let seen = format!(
            "a write took {}, and a request times out after {} (a tenth of the lease TTL)",
            shown(written),
            shown(request_timeout)
        );
        Finding::warning("slow_write", seen, SLOW_DISK_ADVICE)
    })
}

/// Returns a finding if the server's statistics show slow writes to its append-only file.
fn disk(server: &ServerFacts, request_timeout: Duration) -> Option<Finding> {
    let delayed = server
        .info
        .as_ref()
        .and_then(|info| info.number("aof_delayed_fsync"));
    if let Some(delayed) = delayed.filter(|delayed| *delayed > 0) {
        let seen = format!(
            "the disk was too slow {} (aof_delayed_fsync)",
            counted(delayed, "time")
        );
        let advice = format!("{SLOW_DISK_ADVICE}; CONFIG RESETSTAT resets this count");
        return Some(Finding::warning("slow_disk", seen, advice));
    }
    let Some(delays) = &server.delays else {
        return Some(Finding::unknown(
            "whether its disk is slow",
            "LATENCY LATEST was refused",
            "give the user +latency|latest to have it checked",
        ));
    };
    let limit = i64::try_from((request_timeout / WRITE_HEADROOM).as_millis()).unwrap_or(i64::MAX);
    let slow = delays
        .iter()
        .find(|(event, longest)| event.starts_with("aof-") && *longest > limit);
    slow.map(|(event, longest)| {
        let seen = format!("a write to its disk took {longest} ms (LATENCY: {event})");
        let advice = format!("{SLOW_DISK_ADVICE}; LATENCY RESET clears the recorded delay");
        Finding::warning("slow_disk", seen, advice)
    })
}

/// Formats a duration, truncated to microseconds.
fn shown(duration: Duration) -> humantime::FormattedDuration {
    let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    humantime::format_duration(Duration::from_micros(micros))
}
