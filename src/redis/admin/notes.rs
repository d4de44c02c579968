//! Encodes the call of `note.lua`, and decodes the notes that it stores (H7).

use std::sync::Arc;

use crate::node::inspection::Note;
use crate::node::{KeyValue, OwnerToken};
use crate::options::NOTES_SUFFIX;
use crate::redis::scripts::lock::millis;

/// Returns the `KEYS` and `ARGV` of `note.lua`, for the lock with this key.
pub(crate) fn call(key: &str, note: &Note) -> ([String; 2], [String; 3]) {
    let Note { owner, text, life } = note.clone();
    let arguments = [owner.value(), text, millis(life).to_string()];
    ([key.to_owned(), [key, NOTES_SUFFIX].concat()], arguments)
}

/// Returns the notes of the owners in `lock`. Stops at anything that it cannot read.
pub(super) fn of_holders(stored: &str, lock: &KeyValue) -> Vec<(OwnerToken, Arc<str>)> {
    let (holders, mut notes) = (lock.holders(), Vec::new());
    let mut rest = stored.strip_prefix('1').unwrap_or_default();
    while let Some((owner, text, behind)) = split_first(rest) {
        if holders.contains(&KeyValue::Owner(owner)) {
            notes.push((owner, text.into()));
        }
        rest = behind;
    }
    notes
}

/// Returns the owner and the text of the first note, and the notes behind it.
fn split_first(notes: &str) -> Option<(OwnerToken, &str, &str)> {
    let (owner, rest) = notes.split_at_checked(36)?;
    let (length, rest) = rest.split_at_checked(4)?;
    let (text, behind) = rest.split_at_checked(length.parse().ok()?)?;
    Some((OwnerToken::from_value(owner)?, text, behind))
}
