//! Checks from a server's `INFO` whether it can be a node (R1).
//!
//! A node must be a master of a supported version, and no server may be two nodes of one set. Each new connection is
//! probed before it carries lock requests. This directory does no I/O; the caller sends the commands.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | rejects unfit servers, and identifies the server process |
//! | `commands.rs` | finds the commands that the server lacks, or refuses to the user |
//! | `info.rs` | parses the reply to `INFO` |
//! | `replication.rs` | reads a server's place in replication |
//! | `settings.rs` | finds server settings that are allowed but risky |
//! | `finding.rs` | describes such a problem, with advice |

pub(crate) mod commands;
pub(crate) mod finding;
pub(crate) mod info;
pub(crate) mod replication;
pub(crate) mod settings;

use std::sync::Arc;

use crate::node::Unfit;
use crate::protocol::set::incarnation::Process;
use info::Info;

/// The oldest supported major and minor version. Older servers have no ACL rules for channels, and are not tested.
const MIN_VERSION: (u32, u32) = (6, 2);

/// Identifies the server process from its `INFO`. Fails if the server cannot be a node, for example because it is a
/// replica. `epoch` is the configuration epoch under which the sentinels named this master, if any.
pub(crate) fn process(info: &Info, epoch: Option<u64>, is_slot: bool) -> Result<Process, Unfit> {
    // Kvrocks reports `redis_version:4.0.0`, but no upgrade would help. Dragonfly has no `run_id`, and its `BITFIELD` saturates
    // the other way.
    for (product, field) in [("Kvrocks", "kvrocks_version"), ("Dragonfly", "dragonfly_version")] {
        if let Some(version) = info.text(field) {
            return Err(Unfit::Unsupported {
                product,
                version: version.into(),
            });
        }
    }
    if info.mode() == Some("sentinel") {
        return Err(Unfit::Sentinel);
    }
    // Before the advice on clusters and versions, which would not help.
    if info.version().is_some() && info.text("run_id").is_none_or(str::is_empty) {
        return Err(Unfit::NoRunId {
            service: hosted_service(info),
        });
    }
    if !is_slot && (info.mode() == Some("cluster") || info.text("cluster_enabled") == Some("1")) {
        return Err(Unfit::ClusterMember);
    }
    if required(info, "role")? != "master" {
        return Err(Unfit::Replica);
    }
    let version = info
        .version()
        .map_or_else(|| required(info, "redis_version"), Ok)?;
    if major_and_minor(version).is_none_or(|version| version < MIN_VERSION) {
        return Err(Unfit::TooOld {
            version: version.into(),
        });
    }
    let run_id = required(info, "run_id")?;
    let former_master = former_master(info);
    // Both IDs are later stored in the incarnation record, whose fields are separated by spaces.
    if !is_id(run_id) || !former_master.as_deref().is_none_or(is_id) {
        return Err(Unfit::Unreadable {
            detail: "its run_id or master_replid2 is not an id".into(),
        });
    }
    Ok(Process {
        run_id: run_id.into(),
        former_master,
        epoch,
    })
}

/// Fails if the server reports a placeholder as its `run_id`, which no restart or failover changes. The restart
/// guard would never begin there.
pub(crate) fn check_run_id_can_change(info: &Info) -> Result<(), Unfit> {
    if info.text("run_id").is_some_and(is_placeholder) {
        return Err(Unfit::NoRunId {
            service: hosted_service(info),
        });
    }
    Ok(())
}

/// Returns whether an ID has only zeros, which servers report in place of an ID that they lack.
pub(crate) fn is_placeholder(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|digit| digit == b'0')
}

/// Returns the name of the hosted service that has written this `INFO`, if the service is known.
fn hosted_service(info: &Info) -> Option<&'static str> {
    if info.text("upstash_version").is_some() {
        return Some("Upstash");
    }
    ["Amazon ElastiCache", "Amazon MemoryDB"]
        .into_iter()
        .find(|service| info.text("os") == Some(service))
}

/// Returns a field of `INFO` without which the server cannot be checked.
fn required<'a>(info: &'a Info, name: &str) -> Result<&'a str, Unfit> {
    info.text(name).ok_or_else(|| Unfit::Unreadable {
        detail: format!("{name} is missing").into(),
    })
}

/// Returns whether the text can be an id. Redis and Valkey use 40 hexadecimal digits; other servers may differ.
fn is_id(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the replication id of a promoted server's former master. `None` if there is none, which `INFO` shows as zeros.
fn former_master(info: &Info) -> Option<Arc<str>> {
    let replication_id = info.text("master_replid2")?;
    replication_id
        .bytes()
        .any(|digit| digit != b'0')
        .then(|| replication_id.into())
}

/// Returns whether `info` still shows the probed `process`: the same run ID, still a master, and not resynchronised
/// from another server since. An open connection does not prove that, because a proxy can switch servers behind it.
pub(crate) fn is_still(info: &Info, process: &Process) -> bool {
    let former = former_master(info);
    let has_same_data = former.is_none() || former == process.former_master;
    info.text("run_id") == Some(&process.run_id) && info.text("role") == Some("master") && has_same_data
}

/// Returns whether the server supports sharded Pub/Sub (`SPUBLISH`), as Redis 7 and Valkey do.
pub(crate) fn has_sharded_channels(info: &Info) -> bool {
    info.version()
        .and_then(major_and_minor)
        .is_some_and(|(major, _)| major >= 7)
}

/// Returns the major and the minor version. `None` if they are not numbers.
fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split('.').map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(change: &[(&str, &str)]) -> Info {
        let mut fields = vec![
            ("redis_version", "7.0.15"),
            ("redis_mode", "standalone"),
            ("run_id", "abc"),
            ("master_replid2", "0000000000000000000000000000000000000000"),
            ("role", "master"),
            ("maxmemory_policy", "noeviction"),
            ("cluster_enabled", "0"),
        ];
        for (name, value) in change {
            fields.retain(|(field, _)| field != name);
            if !value.is_empty() {
                fields.push((name, value));
            }
        }
        let lines: Vec<String> = fields
            .iter()
            .map(|(name, value)| format!("{name}:{value}\r\n"))
            .collect();
        Info::read(&format!("# Server\r\n{}\r\n", lines.concat()))
    }

    #[test]
    fn accepts_plain_master() {
        let found = process(&info(&[]), None, false).unwrap();
        assert_eq!(&*found.run_id, "abc");
        assert_eq!(found.former_master, None);
    }

    #[test]
    fn rejects_unfit_servers() {
        let cases = [
            (("role", "slave"), Unfit::Replica),
            (("cluster_enabled", "1"), Unfit::ClusterMember),
            (("redis_mode", "cluster"), Unfit::ClusterMember),
            (("redis_mode", "sentinel"), Unfit::Sentinel),
            (
                ("redis_version", "6.0.16"),
                Unfit::TooOld {
                    version: "6.0.16".into(),
                },
            ),
            (
                ("redis_version", "next"),
                Unfit::TooOld {
                    version: "next".into(),
                },
            ),
            (("run_id", ""), Unfit::NoRunId { service: None }),
            (
                ("run_id", "a b"),
                Unfit::Unreadable {
                    detail: "its run_id or master_replid2 is not an id".into(),
                },
            ),
            (
                ("master_replid2", "-"),
                Unfit::Unreadable {
                    detail: "its run_id or master_replid2 is not an id".into(),
                },
            ),
            (
                ("role", ""),
                Unfit::Unreadable {
                    detail: "role is missing".into(),
                },
            ),
        ];
        for (change, unfit) in cases {
            assert_eq!(process(&info(&[change]), None, false).unwrap_err(), unfit);
        }
        assert!(matches!(
            process(&Info::default(), None, false).unwrap_err(),
            Unfit::Unreadable { .. }
        ));
    }

    #[test]
    fn rejects_kvrocks_by_name() {
        let kvrocks = info(&[
            ("redis_version", "4.0.0"),
            ("kvrocks_version", "2.11.1"),
            ("run_id", ""),
        ]);
        let message = process(&kvrocks, None, false).unwrap_err().to_string();
        assert!(
            message.starts_with("it is Kvrocks 2.11.1, which is not supported"),
            "{message}"
        );
        assert_eq!(kvrocks.version(), Some("2.11.1"));
    }

    #[test]
    fn compares_versions_numerically() {
        for version in ["6.2.0", "6.10.1", "7.0.15", "10.0.0", "255.255.255"] {
            assert!(
                process(&info(&[("redis_version", version)]), None, false).is_ok(),
                "{version}"
            );
        }
        let valkey = info(&[("redis_version", "7.2.4"), ("valkey_version", "6.1.2")]);
        let version = "6.1.2".into();
        assert_eq!(process(&valkey, None, false), Err(Unfit::TooOld { version }));
    }

    #[test]
    fn detects_resynchronised_master() {
        let facts = |former| process(&info(&[("master_replid2", former)]), None, false).unwrap();
        let replication = |role: &str, former: &str| info(&[("role", role), ("master_replid2", former)]);
        let never_promoted = facts("000");
        let promoted = facts("0ab0");
        assert_eq!(promoted.former_master.as_deref(), Some("0ab0"));
        for (info, process, still) in [
            (replication("master", "000"), &never_promoted, true),
            (replication("slave", "000"), &never_promoted, false),
            (info(&[("run_id", "other")]), &never_promoted, false),
            (replication("master", "0ab0"), &never_promoted, false),
            (replication("master", "0ab0"), &promoted, true),
            (replication("master", "cd"), &promoted, false),
            // A server clears `master_replid2` after an hour without replicas.
            (replication("master", "000"), &promoted, true),
        ] {
            assert_eq!(is_still(&info, process), still, "{info:?}");
        }
    }
}
