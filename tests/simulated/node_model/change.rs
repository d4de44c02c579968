//! A Rust model of what a server does in a membership change. `cold` and the suites on real servers run `change.lua` itself.

use std::sync::Arc;
use std::time::Duration;

use quorlock::DoneMark;
use quorlock::change::AgreedView;
use quorlock::simulation::lock_script::{cell_of, installed_view, record_key};
use quorlock::simulation::{Agreement, Export, Fault, IncarnationId, StoredMark, Swap};

use super::{Keyspace, Resp};

/// Returns the first line of the node's incarnation record, and the remaining lines, which hold the membership state.
pub(crate) fn record(keyspace: &Keyspace) -> (&str, &str) {
    let record = keyspace.string(&record_key()).unwrap_or_default();
    record.split_at(record.find('\n').unwrap_or(record.len()))
}

pub(crate) fn incarnation(keyspace: &Keyspace) -> Option<IncarnationId> {
    record(keyspace).0.split(' ').nth(1)?.parse().ok()
}

pub(crate) fn view(keyspace: &Keyspace) -> Option<Arc<AgreedView>> {
    installed_view(record(keyspace).1)
}

pub(crate) fn check(keyspace: &Keyspace, expected: IncarnationId) -> Result<(), Fault> {
    (incarnation(keyspace) == Some(expected))
        .then_some(())
        .ok_or(Fault::OtherMemory)
}

pub(crate) fn agreement(keyspace: &mut Keyspace, swap: Option<Swap>) -> Result<Agreement, Fault> {
    if let Some(swap) = swap.filter(|swap| swap.expected == record(keyspace).1) {
        check(keyspace, swap.memory)?;
        let new = format!("{}{}", record(keyspace).0, swap.new);
        keyspace.execute(&["SET", &record_key(), &new]);
    }
    let incarnation = incarnation(keyspace).ok_or(Fault::OtherMemory)?;
    let since: i64 = record(keyspace).0.split(' ').nth(2).unwrap().parse().unwrap();
    Ok(Agreement {
        memory: incarnation,
        state: record(keyspace).1.to_owned(),
        age: Duration::from_micros((keyspace.now - since).max(0) as u64),
        clock: keyspace.now as u64,
        min_fencing_counter: (since + 1_000_001).max(0) as u64,
        registered_for: registered_for(keyspace),
        own_lists: Vec::new(),
        window: None,
        used_lists: Vec::new(),
    })
}

/// Returns a lower bound on how long clients' registrations would last. Modelled clients do not register, so this is the longest
/// remaining TTL of any lock.
fn registered_for(keyspace: &mut Keyspace) -> Duration {
    // During a change, the proposer must be safe with its own guard window alone.
    if view(keyspace).is_none_or(|view| view.target().is_some()) {
        return Duration::ZERO;
    }
    let locks = keyspace.strings().filter(|(key, _)| !key.contains('#'));
    let locks = Vec::from_iter(locks.map(|(key, _)| key.to_owned()));
    let left = |key: &String| match keyspace.execute(&["PTTL", key]) {
        Resp::Integer(left @ 0..) => left as u64,
        _ => 0,
    };
    Duration::from_millis(locks.iter().map(left).max().unwrap_or(0))
}

/// Returns one page of an export: one counter key, and in the first page also the table of counters and all completion marks.
pub(crate) fn export(
    keyspace: &mut Keyspace,
    incarnation: IncarnationId,
    from: u64,
) -> Result<Export, Fault> {
    check(keyspace, incarnation)?;
    let cells = if from == 0 {
        used_cells(keyspace)
    } else {
        Vec::new()
    };
    // As with SCAN, a key's cursor position does not depend on other keys.
    let place = |key: &str| {
        key.bytes()
            .fold(0, |place: u64, byte| place.wrapping_mul(31) ^ u64::from(byte))
    };
    let counters = keyspace
        .strings()
        .filter(|(key, _)| key.ends_with("#fence") && place(key) >= from);
    let first = counters.min_by_key(|(key, _)| place(key));
    let counter = first.map(|(_, counter)| counter.parse().unwrap());
    Ok(Export {
        counters: cells.into_iter().chain(counter).collect(),
        marks: if from == 0 { marks(keyspace) } else { Vec::new() },
        next: first.map(|(key, _)| place(key) + 1),
    })
}

fn used_cells(keyspace: &mut Keyspace) -> Vec<u64> {
    let Resp::Bulk(table) = keyspace.execute(&["GET", &cell_of("").0]) else {
        return Vec::new();
    };
    let cells = table.as_chunks().0.iter().map(|cell| u64::from_be_bytes(*cell));
    cells.filter(|cell| *cell > 0).collect()
}

pub(crate) fn marks(keyspace: &Keyspace) -> Vec<StoredMark> {
    let stored = |(key, text): (&str, &str)| {
        let (end, length) = text.split_once(':').filter(|_| key.ends_with("#done"))?;
        let (end_ms, length_ms) = (end.parse().ok()?, length.parse().ok()?);
        Some(StoredMark {
            key: key.into(),
            mark: DoneMark { end_ms, length_ms },
            ttl: 2 * Duration::from_millis(length_ms),
        })
    };
    keyspace.strings().filter_map(stored).collect()
}

pub(crate) fn import(
    keyspace: &mut Keyspace,
    incarnation: IncarnationId,
    new: &[StoredMark],
) -> Result<(), Fault> {
    check(keyspace, incarnation)?;
    let stored = marks(keyspace);
    for StoredMark { key, mark, ttl } in new {
        if !stored
            .iter()
            .any(|old| old.key == *key && old.mark.end_ms >= mark.end_ms)
        {
            let text = format!("{}:{}", mark.end_ms, mark.length_ms);
            keyspace.execute(&["SET", key, &text, "PX", &ttl.as_millis().to_string()]);
        }
    }
    Ok(())
}
