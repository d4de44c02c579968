//! `quorlock locks`: scans the nodes, and lists their locks with the holders.
//!
//! `--holders` prints a count for each client instead. `--leaked` lists only keys that need an operator's attention.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::sync::Arc;

use quorlock::cli::{InspectionExt, ScanProgress};
use quorlock::{ClientId, Holder, Inspection, LockStatus};
use serde_json::{Value, json};

use crate::args::Locks;
use crate::connect::nodes::{self, have_quorums, observe_nodes};
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::format::counted;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{holder, out, scanning};
use crate::survey::dead_holders::{self, DeadHolders};
use crate::survey::lock_text::{leak_name, line, warn_of_outsiders};

/// The label for holders that cannot be identified, because their owner tokens contain no client ID.
const UNIDENTIFIED_HOLDERS: &str = "unidentified clients (another library)";

pub(crate) async fn locks(arguments: Locks, report: &Report) -> Result<u8, Failure> {
    let redlock = observe_nodes(&arguments.inspected, None).await?;
    let mut locks = if arguments.leaked {
        redlock.locks_and_counters(&arguments.pattern)
    } else {
        redlock.locks(&arguments.pattern)
    };
    let mut holders = HolderCounts::default();
    let mut uncertain = UncertainLocks::default();
    let mut is_any_uncertain = false;
    let mut dead_holders = DeadHolders::new(&redlock, arguments.inspected.guard_window);
    let mut may_any_be_dead = false;
    let mut found = 0_u64;
    let progress = ScanProgress::default();
    while let Some(lock) = scanning::show_part(report, &progress, locks.next()).await {
        let does_doubt_matter = arguments.holders || (arguments.leaked && lock.status != LockStatus::Held);
        let is_uncertain = lock.is_holder_count_uncertain() && lock.keys() > 0;
        is_any_uncertain |= is_uncertain;
        if does_doubt_matter && is_uncertain {
            uncertain.add(&lock);
        }
        if arguments.leaked {
            let leaks = lock.leaks(!arguments.endless_counters);
            let mut leaks = Vec::from_iter(leaks.iter().map(|leak| (leak_name(leak), leak.to_string())));
            if let Some(finding) = dead_holders.finding(&lock).await {
                leaks.push((dead_holders::LEAK_NAME, finding));
                may_any_be_dead = true;
            }
            if leaks.is_empty() {
                continue;
            }
            if !out::print_one(
                report,
                || leak_document(&lock, &leaks),
                || leak_line(&lock, &leaks),
            )? {
                return Ok(exit::OK);
            }
        } else if arguments.holders {
            holders.count(&lock);
        } else if !out::print_one(report, || holder::lock_document(&lock), || line(&lock))? {
            return Ok(exit::OK);
        }
        found += 1;
    }
    if arguments.holders {
        for (holder, count) in holders.all() {
            out::print(
                report,
                || holder_document(holder, count),
                || holder_line(holder, count),
            )?;
        }
    }
    if may_any_be_dead {
        report.event(&Event::Log {
            weight: EventLevel::Notice,
            text: &dead_holders.advice(),
        });
    }
    uncertain.warn(arguments.leaked, report);
    if is_any_uncertain {
        warn_of_outsiders(&redlock, report);
    }
    let faults: Vec<String> = locks
        .faults()
        .map(|(node, fault)| format!("{node}: {fault}"))
        .collect();
    let mut forgetful = nodes::forgetful(&redlock);
    forgetful.retain(|(node, _)| locks.faults().all(|(faulty, _)| faulty != node));
    nodes::warn_of_lost_keys(&redlock, &forgetful, report);
    if !faults.is_empty() {
        report.event(&Event::Log {
            weight: EventLevel::Warning,
            text: &format!(
                "some nodes were not read to the end, so locks may be missing: {}",
                faults.join("; ")
            ),
        });
    }
    // A held lock has keys on a quorum of nodes, so the list is complete only if a quorum was read reliably.
    let unread: Vec<_> = locks
        .faults()
        .map(|(node, _)| node)
        .chain(forgetful.iter().map(|(node, _)| node))
        .collect();
    if !have_quorums(&redlock.partitions(), |node| !unread.contains(&&node.name)) {
        return Ok(exit::NO_QUORUM);
    }
    if found == 0 && !report.is_json() {
        let what = if arguments.leaked {
            "no leaked keys"
        } else {
            "no locks"
        };
        // Scripts may compare the bare answer.
        let answer = if stdout().is_terminal() {
            let prefix = &arguments.inspected.existing.key_prefix;
            format!("{what} under the key prefix '{prefix}'\n")
        } else {
            format!("{what}\n")
        };
        out::print(report, || Value::Null, || answer)?;
    }
    Ok(exit::OK)
}

/// `leaks` has each leak's name in JSON, and its description.
fn leak_line(lock: &Inspection, leaks: &[(&str, String)]) -> String {
    let leaks = Vec::from_iter(leaks.iter().map(|(_, description)| description.as_str()));
    let line = format!("{}: {}; {}", lock.resource, leaks.join("; "), holder::line(lock));
    escape_control_characters(&line) + "\n"
}

fn leak_document(lock: &Inspection, leaks: &[(&str, String)]) -> Value {
    let mut document = holder::lock_document(lock);
    document["leaks"] = leaks.iter().map(|(name, _)| *name).collect();
    document
}

/// The locks that a list of leaks or of holders may lack.
#[derive(Default)]
struct UncertainLocks {
    first: Option<Arc<str>>,
    count: u64,
}

impl UncertainLocks {
    fn add(&mut self, lock: &Inspection) {
        self.first.get_or_insert_with(|| lock.resource.clone());
        self.count += 1;
    }

    fn warn(&self, is_list_of_leaks: bool, report: &Report) {
        let Some(first) = &self.first else {
            return;
        };
        let doubt = if is_list_of_leaks {
            "it is uncertain whether some keys are leaked or held"
        } else {
            "the counts are uncertain"
        };
        report.event(&Event::Log {
            weight: EventLevel::Warning,
            text: &format!(
                "{doubt}: a node that is down, in its restart guard, or outside the set or the list in use \
                 may decide who holds {}, such as {first:?}",
                counted(self.count, "lock")
            ),
        });
    }
}

/// The number of locks that each client holds. Memory use grows with the number of clients, not with the number of
/// locks.
#[derive(Default)]
struct HolderCounts {
    known: BTreeMap<ClientId, (Holder, u64)>,
    unknown: u64,
}

impl HolderCounts {
    fn count(&mut self, lock: &Inspection) {
        if lock.status != LockStatus::Held {
            return;
        }
        if holder::all(lock).next().is_none() {
            self.unknown += 1;
        }
        for holder in holder::all(lock) {
            let (known, count) = self
                .known
                .entry(holder.client)
                .or_insert_with(|| (holder.clone(), 0));
            known.since = known.since.min(holder.since);
            known.info = known.info.take().or_else(|| holder.info.clone());
            *count += 1;
        }
    }

    /// Returns each client with its lock count, highest count first. A final `None` entry covers all unidentified
    /// holders.
    fn all(&self) -> Vec<(Option<&Holder>, u64)> {
        let mut all: Vec<_> = self
            .known
            .values()
            .map(|(holder, count)| (Some(holder), *count))
            .collect();
        all.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        if self.unknown > 0 {
            all.push((None, self.unknown));
        }
        all
    }
}

fn holder_line(holder: Option<&Holder>, count: u64) -> String {
    let locks = counted(count, "lock");
    let Some(holder) = holder else {
        return format!("{UNIDENTIFIED_HOLDERS}: {locks}\n");
    };
    let name = holder.name();
    let since = holder::since(holder);
    format!(
        "{}: {locks}, the oldest since {since}\n",
        escape_control_characters(&name)
    )
}

fn holder_document(holder: Option<&Holder>, count: u64) -> Value {
    json!({
        "holder": holder.map(holder::document), "locks": count,
        "oldest": holder.map(|holder| humantime::format_rfc3339_millis(holder.since).to_string()),
    })
}
