//! A server that answers correctly, but slowly. Times are in milliseconds.

use std::ops::Range;

use super::server::take_command;

#[derive(Clone, Debug, Default)]
pub(super) struct Slowness {
    /// How much later than usual each reply arrives.
    pub(super) reply_delay: u64,
    /// How long the server stalls after a write, as with `appendfsync always` on a slow disk. Requests that arrive meanwhile are executed
    /// together afterwards, so a reply may take twice this time.
    pub(super) fsync: u64,
    /// The latest stall.
    stall: Range<u64>,
}

impl Slowness {
    /// Returns when the server executes a request that has arrived by `now`.
    pub(super) fn executes_at(&self, now: u64) -> u64 {
        if now == self.stall.start {
            now
        } else {
            now.max(self.stall.end)
        }
    }

    /// Starts a stall if one of these commands may write. Every script counts as a write.
    pub(super) fn note_executed(&mut self, now: u64, mut commands: &[u8]) {
        while self.fsync > 0 && !commands.is_empty() {
            if matches!(take_command(&mut commands)[0], b"SET" | b"EVAL" | b"EVALSHA") {
                self.stall = now..now + self.fsync;
            }
        }
    }

    /// Returns when a reply that is ready at `now` leaves the server.
    pub(super) fn replies_at(&self, now: u64) -> u64 {
        now.max(self.stall.end) + self.reply_delay
    }
}

#[test]
fn writes_that_arrive_during_a_stall_share_the_next_one() {
    let mut slowness = Slowness {
        fsync: 100,
        ..Slowness::default()
    };
    let replies =
        [(10, "GET"), (20, "SET"), (30, "SET"), (120, "SET"), (300, "GET")].map(|(arrival, name)| {
            let now = slowness.executes_at(arrival);
            slowness.note_executed(now, format!("*1\r\n$3\r\n{name}\r\n").as_bytes());
            slowness.replies_at(now)
        });
    assert_eq!(replies, [10, 120, 220, 220, 300]);
}
