//! The nodes' rules for a sweep (W12). The clients below ten are subscribed.

use super::queues::{WRITER, entries, entry, held_by, inbox, turn, with_queue};
use super::*;

const UNCOUNTED: &str = "w0005?";
const POLLING: &str = "w0005-";

impl Script {
    fn attempt(&mut self, change: char, client: u64) -> Resp {
        let change = format!("{change}{}", entry(client, WRITER));
        self.send_as(owner(1), 's', "10000", &[0, NOW, 0], &change)
    }

    fn describe(&mut self, client: u64) {
        self.command(&["SET", &format!("quorlock:{client:010x}#client"), "1 who list"]);
    }
}

#[test]
fn sweep_drops_the_dead_at_the_front_and_on_both_sides() {
    let mut script = held_by(2, with_queue(&turn(1, 20), &entries(0..10, WRITER)));
    for client in [0, 1, 3, 4, 6, 7] {
        script.keyspace.subscribers.remove(&inbox(client));
    }
    script.attempt('E', 5);
    script.assert_queue("", &entries([2, 5, 8, 9], WRITER));
    assert_eq!(script.messages_for(3), ["", "b000007000"]);
}

#[test]
fn sweep_makes_room_in_a_full_queue() {
    let mut script = held_by(2, with_queue("", &entries(10..1034, WRITER)));
    let Resp::Array(refusal) = script.attempt('E', 2000) else {
        panic!("not refused")
    };
    assert_eq!(refusal[1], Resp::Integer(0), "older entries");
    script.assert_queue("", &entry(2000, WRITER));
}

#[test]
fn sweep_among_the_living_costs_three_messages_and_other_attempts_none() {
    for (change, messages) in [('E', 3), ('e', 0)] {
        let mut script = held_by(2, with_queue("", &entries(0..10, WRITER)));
        script.attempt(change, 5);
        assert_eq!(script.keyspace.effects.published.len(), messages);
        script.assert_queue("", &entries(0..10, WRITER));
    }
}

#[test]
fn free_lock_is_not_swept() {
    let mut script = with_queue("", &entries(10..13, WRITER));
    script.attempt('E', 12);
    script.assert_queue("", &entries(10..13, WRITER));
}

#[test]
fn uncounted_client_stays_while_it_listens_or_has_a_description() {
    for kind in [UNCOUNTED, POLLING] {
        let mut script = held_by(2, with_queue("", &(entry(1, UNCOUNTED) + &entries(11..14, kind))));
        script.describe(5);
        script.describe(13);
        script.attempt('E', 5);
        script.assert_queue(
            "",
            &[entry(1, UNCOUNTED), entry(5, WRITER), entry(13, kind)].concat(),
        );
    }
}

#[test]
fn node_that_cannot_tell_drops_nobody() {
    for (kind, trouble) in [
        (UNCOUNTED, Trouble::None),
        (UNCOUNTED, Trouble::ForbiddenKeys("#client")),
        (WRITER, Trouble::Forbidden("PUBLISH")),
    ] {
        let queue = entry(5, WRITER) + &entry(11, kind);
        let mut script = held_by(2, with_queue("", &queue));
        script.keyspace.trouble = trouble;
        script.attempt('E', 5);
        script.assert_queue("", &queue);
    }
}
