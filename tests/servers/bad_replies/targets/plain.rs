//! Lets lies reach the replies to a plain acquire: `SET`, `BITFIELD`, `MGET` and `TIME` (A10).

use super::resp::Value;

/// The place of each command's reply in a call with one acquire.
pub(crate) const SET: u8 = 0;
pub(crate) const BITFIELD: u8 = 1;
pub(crate) const MGET: u8 = 2;
pub(crate) const TIME: u8 = 3;

/// Returns whether this is the reply to a `SET`. No other command of a connected client gets such a reply.
pub(crate) fn begins_acquire(truth: &Value) -> bool {
    *truth == Value::Null || *truth == Value::Line(b'+', b"OK".to_vec())
}
