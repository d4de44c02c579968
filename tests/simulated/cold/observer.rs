//! Names what happens on a server, so that a simulation can require these events. `request.lua` and `lock.lua` define the formats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use quorlock::change::AgreedView;
use quorlock::simulation::OwnerToken;
use quorlock::simulation::lock_script::record_key;

use super::ledger::Ledger;
use crate::node_model::{Keyspace, Resp, change};

/// An owner and its key.
type Claim = (OwnerToken, Vec<u8>);

#[derive(Default)]
pub(super) struct Observer {
    /// Whether the client has closed the connection of the request that is being executed.
    pub(super) is_late: bool,
    events: Vec<&'static str>,
    views: Vec<Arc<AgreedView>>,
    deleted: Vec<OwnerToken>,
    /// The plain acquires that the script has not repeated, and whether the `SET` succeeded.
    plain_sets: BTreeMap<Claim, bool>,
    refused: BTreeSet<Claim>,
    set_late: BTreeSet<OwnerToken>,
}

impl Observer {
    /// Moves what has happened since the last call into the ledger.
    pub(super) fn report(&mut self, ledger: &mut Ledger, time: u64, detail: std::fmt::Arguments<'_>) {
        for event in self.events.drain(..) {
            ledger.note(time, event, detail);
        }
        ledger.views.append(&mut self.views);
        ledger.deleted.extend(self.deleted.drain(..));
    }

    /// Returns the incarnation record, with the membership state.
    pub(super) fn record(keyspace: &Keyspace) -> &str {
        static KEY: LazyLock<String> = LazyLock::new(record_key);
        keyspace.string(&KEY).unwrap_or_default()
    }

    pub(super) fn note_record(&mut self, before: &str, keyspace: &Keyspace) {
        let after = Observer::record(keyspace);
        if before == after {
            return;
        }
        self.views.extend(change::view(keyspace));
        if before.split(' ').nth(1) != after.split(' ').nth(1) {
            self.events.push(if before.is_empty() {
                "incarnation began"
            } else {
                "incarnation replaced"
            });
        } else if before.lines().next() != after.lines().next() {
            self.events.push("incarnation resumed");
        }
    }

    pub(super) fn note_effects(&mut self, keyspace: &Keyspace) {
        if keyspace
            .effects
            .expired
            .iter()
            .any(|key| key.ends_with(b"#fence"))
        {
            self.events.push("counter expired");
        }
        if keyspace
            .effects
            .published
            .iter()
            .any(|(_, text)| text.starts_with(b"n"))
        {
            self.events.push("turn started");
        }
        if keyspace
            .effects
            .published
            .iter()
            .any(|(_, text)| text.starts_with(b"h"))
        {
            self.events.push("parked request executed");
        }
    }

    pub(super) fn note_plain_set(&mut self, command: &[&[u8]], reply: &Resp) {
        if let [b"SET", key, value, b"NX", b"PX", _] = command
            && let Some(owner) = owner(value)
        {
            let is_set = *reply != Resp::Nil;
            self.events.push("plain SET");
            self.plain_sets.insert((owner, key.to_vec()), is_set);
            if is_set && self.is_late {
                self.events.push("late key set");
                self.set_late.insert(owner);
            }
        }
    }

    /// Notes a call of the lock script, which has one key and one answer for each request.
    pub(super) fn note_call(&mut self, keys: &[&[u8]], requests: &[&[u8]], answers: &[Resp]) {
        let mut deletions = Vec::new();
        for ((key, request), answer) in keys.iter().zip(requests).zip(answers) {
            let [letter, rest @ ..] = request else { continue };
            let Some(owner) = owner(rest) else { continue };
            let operation = letter.to_ascii_lowercase();
            self.events.extend(event_of(operation, answer));
            match operation {
                b'a' | b's' => {
                    self.note_acquire((owner, key.to_vec()), deletions.contains(&(owner, key)), answer)
                }
                b'r' | b'h' | b'b' => {
                    deletions.push((owner, key));
                    self.note_deletion(owner, answer);
                }
                _ => {}
            }
        }
    }

    fn note_acquire(&mut self, claim: Claim, follows_deletion: bool, answer: &Resp) {
        let is_granted = matches!(answer, Resp::Integer(0..));
        // An acquire may have been sent as plain commands before (A10).
        match self.plain_sets.remove(&claim) {
            None => {}
            Some(false) => self.events.push("plain SET refused, and repeated in the script"),
            Some(true) if follows_deletion => self.events.extend([
                "void key deleted, and repeated in the script",
                if is_granted {
                    "void, then granted"
                } else {
                    "void, then refused"
                },
            ]),
            Some(true) => self.events.push("plain SET resent to the script"),
        }
        if is_granted && self.is_late {
            self.events.push("late key set");
            self.set_late.insert(claim.0);
        }
        if self.refused.remove(&claim) {
            self.events.push("asked again after a refusal");
        }
        if matches!(answer, Resp::Array(_)) {
            self.refused.insert(claim);
        }
    }

    fn note_deletion(&mut self, owner: OwnerToken, answer: &Resp) {
        if matches!(answer, Resp::Integer(0..) | Resp::Array(_)) {
            self.deleted.push(owner);
            if self.set_late.remove(&owner) {
                self.events.push("late key deleted");
            }
        }
    }
}

fn event_of(operation: u8, answer: &Resp) -> Option<&'static str> {
    Some(match (operation, answer) {
        (b'a' | b's' | b'e', Resp::Integer(-1)) => "late request rejected",
        (b'a' | b's' | b'e', Resp::Integer(-4)) => "rejected by another incarnation",
        (b'a' | b's', Resp::Integer(-5)) => "rejected by the restart guard",
        (b'e', Resp::Integer(-5)) => "extended within the restart guard",
        (b'a' | b's', Resp::Array(fields)) if matches!(&fields[0], Resp::Bulk(tag) if **tag == *b"p") => {
            "request parked"
        }
        (b'm', Resp::Integer(0..)) => "repaired",
        (b'f', Resp::Integer(0..)) => "counter raised",
        (_, Resp::Bulk(text)) if text.starts_with(b"VIEW") => "earlier view rejected",
        _ => return None,
    })
}

/// Parses the owner token at the beginning of `text`.
pub(super) fn owner(text: &[u8]) -> Option<OwnerToken> {
    OwnerToken::from_value(str::from_utf8(text.get(..36)?).ok()?)
}
