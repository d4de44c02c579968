//! Formats an inspected lock and its holders, as text and as JSON.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use quorlock::cli::{FaultExt, InspectionExt};
use quorlock::{
    Holder, Inspection, KeyState, KeyValue, LockStatus, NodeInspection, Share, Sharer, Waiter, WaiterKind,
};
use serde_json::{Value, json};

use super::expiry::{relevant_keys, time_until_expiry};
use super::format::{counted, millis, short, time, utc};

/// Describes a holder: its name, and when it began to acquire the lock.
pub(crate) fn words(holder: &Holder) -> String {
    format!("{}, since {}", holder.name(), since(holder))
}

pub(crate) fn or_unknown(holder: &Option<Holder>) -> String {
    holder.as_ref().map_or("an unknown client".to_owned(), words)
}

/// Describes a note as a part of a line. The quotes keep its text apart from the tool's own.
pub(crate) fn note_words(note: Option<&str>) -> String {
    note.map(|note| format!("; note {note:?}")).unwrap_or_default()
}

/// Returns how long ago the holder began to acquire the lock. `None` if that timestamp is in the future
/// according to this machine's clock.
pub(crate) fn age(holder: &Holder) -> Option<Duration> {
    SystemTime::now().duration_since(holder.since).ok()
}

/// Formats when the holder began to acquire the lock, followed by how long ago that was.
pub(crate) fn since(holder: &Holder) -> String {
    let since = humantime::format_rfc3339_seconds(holder.since);
    // Show whole seconds only. The timestamp comes from another machine's clock, so more precision would
    // mislead.
    let ago = age(holder)
        .map(|ago| Duration::from_secs(ago.as_secs()))
        .filter(|ago| !ago.is_zero());
    ago.map_or_else(
        || since.to_string(),
        |ago| format!("{since} ({} ago)", short(ago)),
    )
}

/// Returns the JSON object for a holder.
pub(crate) fn document(holder: &Holder) -> Value {
    let info = holder.info.as_deref();
    json!({
        "client": holder.client.to_string(), "since": time(holder.since), "is_this_client": holder.is_this_client,
        "name": info.map(|info| &info.name), "host": info.map(|info| &info.host), "pid": info.map(|info| info.pid),
        "version": info.map(|info| &info.version), "locks": info.map(|info| info.locks),
    })
}

/// Describes a lock in one line: who holds it, when it expires, and how many nodes have its key.
pub(crate) fn line(lock: &Inspection) -> String {
    let mut line = state_words(lock);
    if let Some(counter) = lock.counter() {
        let _ = write!(line, ", {} {counter}", counter_label(lock));
    }
    line += &remarks(lock, lock.done_until().is_some());
    if let Some(until) = lock.done_until() {
        let _ = write!(line, ", done until {}", utc(until));
    }
    line + &note_and_waiters(lock)
}

/// As [`line()`], but without the counter and the mark, which `show` prints in other lines. `is_job` says that
/// the name is known as that of a scheduled job.
pub(crate) fn brief_line(lock: &Inspection, is_job: bool) -> String {
    state_words(lock) + &remarks(lock, is_job) + &note_and_waiters(lock)
}

fn state_words(lock: &Inspection) -> String {
    let mut line = match (lock.status, &lock.holder) {
        (LockStatus::Held, _) if lock.holding_sharers().next().is_some() => {
            format!("held by {}", sharers(lock))
        }
        (LockStatus::Held, Some(holder)) => format!("held by {}", words(holder)),
        (LockStatus::Held, None) if has_wrong_type(lock) => "not usable: data that is not a lock".to_owned(),
        (LockStatus::Held, None) => "held by an unknown client (another library)".to_owned(),
        _ => {
            let clients = Vec::from_iter(lock.holder.iter().chain(lock.other_clients()).map(words));
            if clients.is_empty() {
                status_words(lock)
            } else {
                format!("{}; keys of {}", status_words(lock), clients.join(", and of "))
            }
        }
    };
    if lock.keys() > 0 {
        let end = match time_until_expiry(lock) {
            Some(left) => format!("expires in {} unless renewed", short(left)),
            None => "has no expiry: never ends by itself".to_owned(),
        };
        let keys = relevant_keys(lock).len();
        let _ = write!(line, ", {end}, on {keys} of {} nodes", lock.nodes.len());
    }
    line
}

/// Points out unreadable data, or a name that may be misspelt.
fn remarks(lock: &Inspection, is_job: bool) -> String {
    if let Some(fault) = lock.unknown_format() {
        format!("; {fault}")
    } else if lock.status == LockStatus::Free && lock.counter().is_none() && !is_job {
        " (no node has a lock or a fencing token for this name)".to_owned()
    } else {
        String::new()
    }
}

fn note_and_waiters(lock: &Inspection) -> String {
    let mut line = note_words(lock.note.as_deref());
    if let Some(waiters) = waiters_summary(lock) {
        let _ = write!(line, "; {waiters}");
    }
    line
}

/// Describes the lock's status, with the cause if it is unknown.
pub(crate) fn status_words(lock: &Inspection) -> String {
    match lock.status {
        LockStatus::Unknown if lock.lacks_answers() => "unknown, because too few nodes answered".to_owned(),
        LockStatus::Unknown => {
            "unknown, because nodes in their restart guard, or outside the set or the list in use, may lack keys"
                .to_owned()
        }
        status => status.to_string(),
    }
}

/// Says what the lock's counter is known to be. A shared counter is only a bound: other names raise it, too.
fn counter_label(lock: &Inspection) -> &'static str {
    let is_held = lock.status == LockStatus::Held;
    match (is_counter_shared(lock), is_held) {
        (true, true) => "token at most",
        (true, false) => "shared counter",
        (false, true) if lock.sharers.is_empty() => "token",
        (false, _) => "last token",
    }
}

/// Returns whether the lock's counter comes from a cell that other names share, rather than from the lock's own counter key.
fn is_counter_shared(lock: &Inspection) -> bool {
    let Some(value) = lock.counter() else {
        return false;
    };
    let mut counters = lock
        .nodes
        .iter()
        .filter_map(|node| node.key.as_ref().ok()?.counter);
    counters.any(|counter| counter.is_shared && counter.value == Some(value))
}

/// Summarises the holders of a shared lock or semaphore: `3 readers`, or `2 holders of 8 permits`.
pub(crate) fn sharers(lock: &Inspection) -> String {
    if lock.is_holder_count_uncertain() {
        return format!("{} (the count is uncertain)", listed_sharers(lock));
    }
    listed_sharers(lock)
}

fn listed_sharers(lock: &Inspection) -> String {
    let holding = lock.holding_sharers().count() as u64;
    let limits = lock.sharers.iter().filter_map(permit_limit);
    match (limits.clone().min(), limits.max()) {
        (Some(least), Some(most)) if least < most => {
            format!(
                "{}, who disagree on the number of permits: {least} to {most}",
                counted(holding, "holder")
            )
        }
        (_, Some(limit)) => format!("{} of {}", counted(holding, "holder"), counted(limit, "permit")),
        _ if holding < lock.sharers.len() as u64 => {
            format!("{}, for which a writer waits", counted(holding, "reader"))
        }
        _ => counted(holding, "reader"),
    }
}

/// Describes one reader, permit holder or waiting writer of a lock, in one line.
pub(crate) fn sharer_line(sharer: &Sharer) -> String {
    let share = match sharer.share {
        Share::Permit { number, .. } => format!("permit {number}"),
        share => share_name(share).replace('_', " "),
    };
    let holder = or_unknown(&sharer.holder);
    format!(
        "{share}: {holder}, owner {}, expires in {}{}",
        sharer.owner.value(),
        short(sharer.remaining),
        note_words(sharer.note.as_deref())
    )
}

/// Returns the number of a semaphore permit. `None` for a reader or a waiting writer.
pub(crate) fn permit(share: Share) -> Option<u16> {
    match share {
        Share::Permit { number, .. } => Some(number),
        _ => None,
    }
}

fn share_name(share: Share) -> &'static str {
    match share {
        Share::Reader => "reader",
        Share::Permit { .. } => "permit",
        _ => "waiting_writer",
    }
}

/// Returns the exclusive holder or, for a shared lock or semaphore, the client that has held it longest.
pub(crate) fn oldest(lock: &Inspection) -> Option<&Holder> {
    all(lock).min_by_key(|holder| holder.since)
}

/// Returns the identified clients that hold the lock. A client with several leases appears once for each
/// lease.
pub(crate) fn all(lock: &Inspection) -> impl Iterator<Item = &Holder> {
    let sharing = lock.holding_sharers().filter_map(|sharer| sharer.holder.as_ref());
    lock.holder.iter().chain(sharing)
}

/// Returns the semaphore size that a permit holder uses. `None` for a reader or a waiting writer.
fn permit_limit(sharer: &Sharer) -> Option<u16> {
    match sharer.share {
        Share::Permit { limit, .. } => Some(limit),
        _ => None,
    }
}

fn sharer_document(sharer: &Sharer) -> Value {
    json!({
        "share": share_name(sharer.share), "permit": permit(sharer.share), "permits": permit_limit(sharer), "owner": sharer.owner.value(),
        "holder": sharer.holder.as_ref().map(document), "remaining_ms": millis(sharer.remaining), "keys": sharer.nodes,
        "note": sharer.note.as_deref(),
    })
}

fn has_wrong_type(lock: &Inspection) -> bool {
    let mut states = lock.nodes.iter().filter_map(|node| node.key.as_ref().ok());
    states.any(|state| state.value == KeyValue::WrongType)
}

/// Returns the JSON object for an inspected lock.
pub(crate) fn lock_document(lock: &Inspection) -> Value {
    let status = match lock.status {
        LockStatus::Free => "free",
        LockStatus::Held => "held",
        LockStatus::Partial => "partial",
        _ => "unknown",
    };
    json!({
        "resource": &*lock.resource, "status": status, "holder": lock.holder.as_ref().map(document),
        "owner": lock.owner().map(|owner| owner.value()), "keys": lock.keys(), "note": lock.note.as_deref(),
        "remaining_ms": time_until_expiry(lock).map(millis), "fencing_token": lock.counter(), "is_counter_shared": is_counter_shared(lock),
        "done_until": lock.done_until().map(time), "unknown_format": lock.unknown_format().map(|fault| fault.to_string()),
        "is_holder_count_uncertain": lock.is_holder_count_uncertain(),
        "sharers": lock.sharers.iter().map(sharer_document).collect::<Vec<_>>(),
        "waiters": lock.waiters.iter().map(waiter_document).collect::<Vec<_>>(),
        "nodes": lock.nodes.iter().map(node_document).collect::<Vec<_>>(),
    })
}

fn node_document(node: &NodeInspection) -> Value {
    match &node.key {
        Ok(state) => json!({
            "node": &*node.node, "key": kind(&state.value), "owner": owner(state),
            "remaining_ms": state.remaining.map(millis), "counter": state.counter.and_then(|counter| counter.value),
            "counter_remaining_ms": state.counter.and_then(|counter| counter.remaining).map(millis),
        }),
        Err(fault) => {
            json!({"node": &*node.node, "key": null, "reason": fault.kind(), "trouble": fault.to_string()})
        }
    }
}

fn kind(value: &KeyValue) -> &'static str {
    match value {
        KeyValue::Free => "free",
        KeyValue::Owner(_) => "owner",
        KeyValue::WrongType => "wrong_type",
        KeyValue::Group(_) => "group",
        _ => "other",
    }
}

fn owner(state: &KeyState) -> Option<String> {
    match &state.value {
        KeyValue::Owner(owner) => Some(owner.value()),
        KeyValue::Other(text) => Some(text.to_string()),
        _ => None,
    }
}

/// Describes the state of the lock's key on one node, in one line.
pub(crate) fn node_line(node: &NodeInspection) -> String {
    let state = match &node.key {
        Ok(state) => state,
        Err(fault) => return format!("unknown: {fault}"),
    };
    let mut line = match &state.value {
        KeyValue::Free => "free".to_owned(),
        KeyValue::Owner(owner) => format!("owner {}", owner.value()),
        KeyValue::WrongType => "data that is not a lock".to_owned(),
        KeyValue::Group(entries) => counted(entries.len() as u64, "owner"),
        KeyValue::Other(text) => format!("another library's lock, or data: {text:?}"),
        _ => "a value of an unknown kind".to_owned(),
    };
    match state.remaining {
        Some(left) => {
            let _ = write!(line, ", expires in {}", short(left));
        }
        None if state.is_endless() => line.push_str(", no expiry"),
        None => {}
    }
    if let Some(counter) = state.counter.and_then(|counter| counter.value) {
        let _ = write!(line, ", counter {counter}");
    }
    line
}

/// How many waiters get a line. An inspection has the descriptions of as many.
const MAX_WAITER_LINES: usize = 10;

/// Returns the number of waiters, and names the oldest. `None` if nobody waits.
fn waiters_summary(lock: &Inspection) -> Option<String> {
    let oldest = waiter_words(lock.waiters.first()?);
    Some(format!(
        "{}, next is {oldest}",
        counted(lock.waiters.len(), "waiter")
    ))
}

/// Returns a line for each of the oldest waiters, and one line for all others.
pub(crate) fn waiter_lines(lock: &Inspection) -> impl Iterator<Item = String> {
    let others = lock.waiters.len().saturating_sub(MAX_WAITER_LINES);
    (1..=MAX_WAITER_LINES)
        .zip(&lock.waiters)
        .map(|(place, waiter)| {
            format!(
                "waiter {place} ({}): {}",
                waiter_kind(waiter),
                waiter_words(waiter)
            )
        })
        .chain((others > 0).then(|| format!("and {others} more; `quorlock show --json` lists all")))
}

fn waiter_words(waiter: &Waiter) -> String {
    if waiter.has_head_start {
        return waiter.client.name() + ", with a head start, since an unknown time";
    }
    words(&waiter.client)
}

fn waiter_document(waiter: &Waiter) -> Value {
    json!({"kind": waiter_kind(waiter), "client": document(&waiter.client), "has_head_start": waiter.has_head_start})
}

fn waiter_kind(waiter: &Waiter) -> &'static str {
    match waiter.kind {
        WaiterKind::Reader => "reader",
        WaiterKind::Permit => "permit",
        _ => "writer",
    }
}
