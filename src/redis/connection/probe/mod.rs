//! Checks from a server's `INFO` whether it may vote (R1). No I/O: `link/` sends the commands.
//!
//! `info.rs` parses the answer. `settings.rs` finds settings that are allowed but risky. `finding.rs` describes such a problem.

pub(crate) mod finding;
pub(crate) mod info;
pub(crate) mod settings;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::node::Unfit;
use crate::protocol::set::incarnation::{IncarnationId, Process};
use crate::sys::mutex::lock;
use info::Info;

/// Major and minor version. Older servers cannot restrict channels, and the tests do not run on them.
const OLDEST_VERSION: (u32, u32) = (6, 2);

/// Reads which process the server is. Fails if it is of a kind that may not vote.
pub(crate) fn process(info: &Info, epoch: Option<u64>, is_slot: bool) -> Result<Process, Unfit> {
    let field = |name: &str| info.text(name);
    let need = |name: &str| {
        field(name).ok_or_else(|| Unfit::Unreadable {
            detail: format!("{name} is missing").into(),
        })
    };

    if info.mode() == Some("sentinel") {
        return Err(Unfit::Sentinel);
    }
    if !is_slot && (info.mode() == Some("cluster") || field("cluster_enabled") == Some("1")) {
        return Err(Unfit::ClusterMember);
    }
    if need("role")? != "master" {
        return Err(Unfit::Replica);
    }
    let version = info.version().map_or_else(|| need("redis_version"), Ok)?;
    if numbers(version).is_none_or(|version| version < OLDEST_VERSION) {
        return Err(Unfit::TooOld {
            version: version.into(),
        });
    }
    let run_id = need("run_id")?;
    let former_master = former_master(info);
    // Both ids go into the record, which is split at spaces.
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

/// Returns whether the text can be an id. Redis and Valkey use 40 hexadecimal digits; other servers may differ.
fn is_id(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the replication id of a promoted server's former master. `None` if there is none, which `INFO` shows as zeros.
fn former_master(info: &Info) -> Option<Arc<str>> {
    let history = info.text("master_replid2")?;
    history.bytes().any(|digit| digit != b'0').then(|| history.into())
}

/// Returns whether `INFO` shows the same process, still a master, and with no data from another server since the probe. A proxy may
/// keep a connection while the server behind it changes.
pub(crate) fn is_still(info: &Info, process: &Process) -> bool {
    let former = former_master(info);
    let has_same_data = former.is_none() || former == process.former_master;
    info.text("run_id") == Some(&process.run_id) && info.text("role") == Some("master") && has_same_data
}

/// Returns whether the server knows `SPUBLISH`, as Redis 7 and Valkey do.
pub(crate) fn has_sharded_channels(info: &Info) -> bool {
    info.version()
        .and_then(numbers)
        .is_some_and(|(major, _)| major >= 7)
}

/// Returns the major and the minor version. `None` if they are not numbers.
fn numbers(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split('.').map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??))
}

/// The server of each node of a set, by run id, so that no server votes twice.
#[derive(Debug, Default)]
pub(crate) struct RunIds(Mutex<HashMap<usize, Entry>>);

#[derive(Debug)]
struct Entry {
    name: Arc<str>,
    run_id: Arc<str>,
    incarnation: IncarnationId,
}

impl RunIds {
    /// Refuses a server that already belongs to a node other than `node`.
    pub(crate) fn check(&self, node: usize, run_id: &Arc<str>) -> Result<(), Unfit> {
        refuse_twice(&lock(&self.0), node, run_id)
    }

    /// Enters the server behind node number `node`, in place of the one that was there before.
    pub(crate) fn enter(
        &self,
        node: usize,
        name: &Arc<str>,
        run_id: &Arc<str>,
        incarnation: IncarnationId,
    ) -> Result<(), Unfit> {
        let mut entries = lock(&self.0);
        refuse_twice(&entries, node, run_id)?;
        entries.insert(
            node,
            Entry {
                name: name.clone(),
                run_id: run_id.clone(),
                incarnation,
            },
        );
        Ok(())
    }

    /// Forgets the server of a node that has left the set.
    pub(crate) fn remove(&self, node: usize) {
        lock(&self.0).remove(&node);
    }

    /// Returns whether another node's server has this incarnation. Then this node is a copy, or the other has changed since its probe.
    /// One server under two names is no copy: it is refused, and keeps its incarnation.
    pub(crate) fn is_taken(&self, node: usize, run_id: &Arc<str>, incarnation: IncarnationId) -> bool {
        let entries = lock(&self.0);
        let mut others = entries.iter().filter(|(number, _)| **number != node);
        others.any(|(_, entry)| entry.incarnation == incarnation && entry.run_id != *run_id)
    }
}

fn refuse_twice(entries: &HashMap<usize, Entry>, node: usize, run_id: &Arc<str>) -> Result<(), Unfit> {
    let mut others = entries.iter().filter(|(number, _)| **number != node);
    match others.find(|(_, entry)| entry.run_id == *run_id) {
        Some((_, entry)) => Err(Unfit::Duplicate {
            other: entry.name.clone(),
        }),
        None => Ok(()),
    }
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
    fn a_plain_master_may_vote() {
        let found = process(&info(&[]), None, false).unwrap();
        assert_eq!(&*found.run_id, "abc");
        assert_eq!(found.former_master, None);
    }

    #[test]
    fn a_server_that_is_no_independent_master_may_not_vote() {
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
            (
                ("run_id", ""),
                Unfit::Unreadable {
                    detail: "run_id is missing".into(),
                },
            ),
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
    fn versions_are_compared_as_numbers_and_valkey_by_its_own() {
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
    fn a_master_whose_data_came_from_another_server_is_told() {
        let facts = |former| process(&info(&[("master_replid2", former)]), None, false).unwrap();
        let replication = |role: &str, former: &str| info(&[("role", role), ("master_replid2", former)]);
        let (never, once) = (facts("000"), facts("0ab0"));
        assert_eq!(once.former_master.as_deref(), Some("0ab0"));
        for (info, process, still) in [
            (replication("master", "000"), &never, true),
            (replication("slave", "000"), &never, false),
            (info(&[("run_id", "other")]), &never, false),
            (replication("master", "0ab0"), &never, false),
            (replication("master", "0ab0"), &once, true),
            (replication("master", "cd"), &once, false),
            // The server forgets the history after an hour without replicas.
            (replication("master", "000"), &once, true),
        ] {
            assert_eq!(is_still(&info, process), still, "{info:?}");
        }
    }

    #[test]
    fn an_incarnation_is_taken_while_another_node_is_known_to_be_it() {
        let (run_ids, one, other) = (RunIds::default(), IncarnationId::from(7), IncarnationId::from(8));
        let enter = |node, name: &str, id| run_ids.enter(node, &name.into(), &name.into(), id).unwrap();
        enter(0, "a:1", one);
        enter(1, "b:1", other);
        let is_taken = |node, run: &str, id| run_ids.is_taken(node, &run.into(), id);
        assert!(is_taken(1, "b:1", one) && !is_taken(0, "a:1", one));
        assert!(!is_taken(1, "a:1", one), "the same server, not a copy");
        enter(0, "restarted", other);
        assert!(!is_taken(1, "b:1", one));
    }

    #[test]
    fn a_server_is_entered_once_and_a_restarted_one_again() {
        let run_ids = RunIds::default();
        let (a, b): (Arc<str>, Arc<str>) = ("a:1".into(), "b:1".into());
        let enter = |node, name, run: &str| run_ids.enter(node, name, &run.into(), IncarnationId::from(7));
        enter(0, &a, "run1").unwrap();
        enter(0, &a, "run1").unwrap();
        let duplicate = Unfit::Duplicate { other: a.clone() };
        assert_eq!(enter(1, &b, "run1").unwrap_err(), duplicate);
        assert_eq!(run_ids.check(1, &"run1".into()).unwrap_err(), duplicate);
        enter(0, &a, "run2").unwrap();
        enter(1, &b, "run1").unwrap();
    }
}
