//! The nodes' rules for parked requests (P1 to P6), with requests as `request.lua` spells them.

use super::queues::{WRITER, entries, entry, held_by, inbox, turn, with_queue};
use super::*;

const PARKED: &str = "lock#parked#views";
const NONCE: &str = "00000000000000ff";
/// An owner token of a client that uses the queue.
const HOLDER: u128 = 0x7a7 << 68;
const WAITER: u128 = 1;
const CELL: i64 = 7;

impl Script {
    /// Sends the acquire of the waiter with this entry. Returns whether the node has parked it.
    fn park_counting(&mut self, client: u64, in_table: bool) -> bool {
        let numbers = [1, NOW + SECOND, 0, NOW, 0, 0, CELL, in_table.into()];
        let change = format!("p{}{NONCE}250", entry(client, WRITER));
        let Resp::Array(refusal) = self.send_as(owner(WAITER), 'a', "10000", &numbers, &change) else {
            panic!("not refused")
        };
        let is_parked = refusal[0] == Resp::Bulk(b"p"[..].into());
        assert_eq!(is_parked, refusal[3] == Resp::Bulk(NONCE.as_bytes().into()));
        is_parked
    }

    fn park(&mut self, client: u64) -> bool {
        self.park_counting(client, true)
    }

    fn hand_over(&mut self, change: &str) {
        self.send_as(owner(HOLDER), 'h', "", &[1], &format!("2{change}"));
    }

    pub(super) fn messages_for(&self, client: u64) -> Vec<String> {
        let published = self.keyspace.effects.published.iter();
        let own = published.filter(|(channel, _)| **channel == *inbox(client).as_bytes());
        own.map(|(_, text)| String::from_utf8_lossy(text).into())
            .collect()
    }

    fn has_parked_request(&mut self) -> bool {
        self.keyspace.execute(&["GET", PARKED]) != Resp::Nil
    }

    /// Checks that the first waiter has got a turn, and no key.
    #[track_caller]
    fn assert_only_woken(&self, why: &str) {
        assert_eq!(self.keyspace.string(KEY), None, "{why}");
        let messages = self.messages_for(1);
        assert_eq!(
            Vec::from_iter(messages.iter().filter(|text| !text.is_empty())),
            ["n000007000"],
            "{why}"
        );
    }
}

/// Returns a node with a holder and three waiters, of which the first is parked.
fn parked() -> Script {
    let mut script = held_by(HOLDER, with_queue("", &entries(1..4, WRITER)));
    assert!(script.park(1));
    script
}

#[test]
fn release_grants_the_parked_request_and_tells_the_next() {
    let mut script = parked();
    script.hand_over("");
    assert_eq!(script.keyspace.string(KEY), Some(&*owner(WAITER).value()));
    assert_eq!(script.messages_for(1), ["", &*format!("h000007{NONCE}{NOW}")]);
    assert_eq!(script.messages_for(2), ["b000007000"]);
    assert_eq!(script.messages_for(3), ["b000007050"]);
    script.assert_queue("", &entries(2..4, WRITER));
    assert!(!script.has_parked_request());
}

#[test]
fn only_the_next_waiter_is_parked() {
    let node = |turns: &str| held_by(HOLDER, with_queue(turns, &entries(1..4, WRITER)));
    assert!(!node("").park(2));
    assert!(node(&turn(1, 20)).park(2));
    assert!(!node(&turn(1, 20)).park(3));
}

#[test]
fn no_request_is_parked_behind_another_library() {
    assert!(!held_by(2, with_queue("", "")).park(1));
}

#[test]
fn release_starts_a_turn_unless_all_is_as_at_the_parking() {
    type Change = fn(&mut Script);
    let changes: [(&str, Change); 6] = [
        ("the parked time is over", |script| {
            script.keyspace.now += 251 * MILLISECOND
        }),
        ("the deadline has passed", |script| {
            script.command(&["PEXPIRE", PARKED, "9000"]);
            script.keyspace.now += SECOND + 1;
        }),
        ("the server has restarted", |script| {
            let record = script.incarnation.record_after_restart("another", NOW).unwrap();
            script.command(&["SET", &lock_script::record_key(), &record]);
        }),
        ("the entry is a later task's", |script| {
            let later = entry(1, WRITER).replace("0010w", "0011w");
            script.command(&["SET", "lock#queue#views", &format!("1;{later}")]);
        }),
        ("the releaser may not count", |script| {
            script.keyspace.trouble = Trouble::Forbidden("BITFIELD")
        }),
        ("the request is cut short", |script| {
            let Resp::Bulk(value) = script.keyspace.execute(&["GET", PARKED]) else {
                unreachable!()
            };
            script
                .keyspace
                .execute(&[b"SET", PARKED.as_bytes(), &value[..value.len() - 80]]);
        }),
    ];
    for (why, change) in changes {
        let mut script = parked();
        change(&mut script);
        script.hand_over("");
        script.assert_only_woken(why);
    }
}

#[test]
fn releaser_that_may_not_read_the_table_grants_nothing() {
    let mut script = held_by(HOLDER, with_queue("", ""));
    assert!(script.park_counting(1, false));
    script.keyspace.trouble = Trouble::ForbiddenKeys("#counters:1#views");
    script.hand_over("");
    script.assert_only_woken("the cell may be ahead");
}

#[test]
fn waiter_that_does_not_listen_gets_no_key() {
    let mut script = parked();
    script.keyspace.subscribers.remove(&inbox(1));
    script.hand_over("");
    assert_eq!(script.keyspace.string(KEY), None);
    script.assert_queue(&turn(2, 50), &entries(2..4, WRITER));
}

#[test]
fn gap_executes_nothing() {
    let mut script = parked();
    script.hand_over("y");
    assert_eq!(script.keyspace.string(KEY), None);
    assert_eq!(script.messages_for(1), ["b000007050"]);
}

#[test]
fn each_deletion_withdraws_only_its_owners_request() {
    for (letter, numbers) in [('h', &[1][..]), ('b', &[1]), ('k', &[1, 100])] {
        for has_queue in [true, false] {
            let mut script = parked();
            if !has_queue {
                script.command(&["DEL", "lock#queue#views"]);
            }
            script.send_as(owner(WAITER + 1), letter, "", numbers, "1");
            assert!(script.has_parked_request(), "{letter}");
            script.send_as(owner(WAITER), letter, "", numbers, "1");
            assert!(!script.has_parked_request(), "{letter}");
        }
    }
}

#[test]
fn the_youngest_is_told_only_of_a_ttl_that_it_could_sleep_through() {
    for (ttl, messages) in [("16000", 1), ("16001", 0)] {
        let mut script = held_by(HOLDER, with_queue("", &entries(1..4, WRITER)));
        let change = format!("p{}{NONCE}250", entry(1, WRITER));
        script.send_as(owner(WAITER), 's', ttl, &[1, NOW + SECOND, 0], &change);
        script.hand_over("");
        assert_eq!(script.keyspace.string(KEY), Some(&*owner(WAITER).value()));
        assert_eq!(script.messages_for(2), ["b000007000"]);
        assert_eq!(script.messages_for(3).len(), messages, "{ttl}");
    }
}

#[test]
fn a_free_lock_without_a_queue_costs_its_waiter_one_read() {
    let untested_inbox = format!("p{}{NONCE}250", entry(1, "w0005?"));
    let [alone, as_waiter] = ["", &untested_inbox].map(|change| {
        let mut script = Script::new();
        let answer = script.send_as(owner(WAITER), 's', "10000", &[1, NOW + SECOND, 0], change);
        assert_eq!(answer, Resp::Integer(0));
        script.keyspace.commands
    });
    assert_eq!(as_waiter, alone + 1);
}
