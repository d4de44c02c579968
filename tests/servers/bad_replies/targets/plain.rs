//! Lets lies reach the replies to a plain acquire: `SET`, `BITFIELD`, `MGET` and `TIME` (A10).

use std::time::Duration;

use quorlock::testbed::TestNode;

use super::resp::Value;

/// The place of each command's reply in a call with one acquire.
pub(crate) const SET: u8 = 0;
pub(crate) const BITFIELD: u8 = 1;
pub(crate) const MGET: u8 = 2;
pub(crate) const TIME: u8 = 3;

/// Moves the start of an incarnation a minute back. Returns nothing if there is no record.
const BACKDATE: &str = "local record = redis.call('GET', KEYS[1])
    if not record then return end
    local head, since, tail = record:match('^(%S+ %S+ )(%d+)(.*)')
    return redis.call('SET', KEYS[1], head .. ('%016.0f'):format(since - 6e7) .. tail)";

/// Ends the first second of a node's incarnation, which only the script serves, for the clients that connect from now on. Waits until a
/// client has made the record.
pub(crate) async fn skip_first_second(node: &TestNode, prefix: &str) {
    let record = format!("{prefix}#node");
    loop {
        let reply = node.command(&["EVAL", BACKDATE, "1", &record]).await.unwrap();
        assert!(!reply.is_error(), "{reply:?}");
        if !reply.is_nil() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns whether this is the reply to a `SET`. No other command of a connected client gets such a reply.
pub(crate) fn begins_acquire(truth: &Value) -> bool {
    *truth == Value::Null || *truth == Value::Line(b'+', b"OK".to_vec())
}
