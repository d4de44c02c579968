//! A server that answers correctly, but slowly. Times are in milliseconds.

use std::ops::Range;

use super::observer::owner;
use super::server::take_command;

#[derive(Clone, Debug, Default)]
pub(super) struct Slowness {
    /// How much later than usual each reply arrives.
    pub(super) reply_delay: u64,
    /// How long the server stalls after a write, as with `appendfsync always` on a slow disk. Requests that arrive meanwhile are executed
    /// together afterwards, so a reply may take twice this time.
    pub(super) fsync: u64,
    /// The processor time of one lock's request or read, in microseconds. Replies wait until the server has caught up with its work.
    pub(super) micros_per_request: u64,
    /// When the work so far is done, in microseconds.
    busy_until: u64,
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

    /// Counts the work of these commands, and starts a stall if one may write. Every script counts as a write.
    pub(super) fn note_executed(&mut self, now: u64, mut commands: &[u8]) {
        if self.micros_per_request > 0 {
            self.busy_until =
                self.busy_until.max(1_000 * now) + self.micros_per_request * count_requests(commands);
        }
        while self.fsync > 0 && !commands.is_empty() {
            if matches!(take_command(&mut commands)[0], b"SET" | b"EVAL" | b"EVALSHA") {
                self.stall = now..now + self.fsync;
            }
        }
    }

    /// Returns when a reply that is ready at `now` leaves the server.
    pub(super) fn replies_at(&self, now: u64) -> u64 {
        now.max(self.stall.end).max(self.busy_until / 1_000) + self.reply_delay
    }
}

/// Counts each plain acquire, each request in a call of the lock script, and each other script.
fn count_requests(mut commands: &[u8]) -> u64 {
    let mut count = 0;
    while !commands.is_empty() {
        count += match &take_command(&mut commands)[..] {
            [b"SET", ..] => 1,
            [b"EVAL" | b"EVALSHA", _, words @ ..] => {
                let requests = words
                    .iter()
                    .filter(|word| word.get(1..).and_then(owner).is_some());
                requests.count().max(1) as u64
            }
            _ => 0,
        };
    }
    count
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
