//! Formats the waiters of an inspected lock, as text and as JSON.

use quorlock::{Inspection, Waiter, WaiterKind};
use serde_json::{Value, json};

use super::format::counted;
use super::holder;

/// How many waiters get a line. An inspection has the descriptions of as many.
const MAX_LINES: usize = 10;

/// Returns the number of waiters, and names the oldest. `None` if nobody waits.
pub(crate) fn summary(lock: &Inspection) -> Option<String> {
    let oldest = holder::words(&lock.waiters.first()?.client);
    Some(format!(
        "{}, next is {oldest}",
        counted(lock.waiters.len(), "waiter")
    ))
}

/// Returns a line for each of the oldest waiters, and one line for all others.
pub(crate) fn lines(lock: &Inspection) -> impl Iterator<Item = String> {
    let others = lock.waiters.len().saturating_sub(MAX_LINES);
    (1..=MAX_LINES)
        .zip(&lock.waiters)
        .map(|(place, waiter)| {
            format!(
                "waiter {place} ({}): {}",
                kind(waiter),
                holder::words(&waiter.client)
            )
        })
        .chain((others > 0).then(|| format!("and {others} more; `quorlock show --json` lists all")))
}

pub(crate) fn document(waiter: &Waiter) -> Value {
    json!({"kind": kind(waiter), "client": holder::document(&waiter.client)})
}

fn kind(waiter: &Waiter) -> &'static str {
    match waiter.kind {
        WaiterKind::Reader => "reader",
        WaiterKind::Permit => "permit",
        _ => "writer",
    }
}
