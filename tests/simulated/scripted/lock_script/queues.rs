//! The queue's rules, with requests and stored values as `request.lua` and `docs/design/encodings.md` spell them.

use super::*;
use crate::node_model::Runner;

const QUEUE: &str = "lock#queue#views";
pub(super) const WRITER: &str = "w0005+";
const READER: &str = "r0005+";
/// A waiter for one of two permits.
const PERMIT: &str = "p0105+";
// The flags of a place.
const STORED: i64 = 1;
const LAST: i64 = 2;
const FREE: i64 = 4;

/// Clients arrive in the order of their numbers.
pub(super) fn entry(client: u64, kind: &str) -> String {
    format!(" {client:010x}000007{:016}{kind}", 10 * client)
}

pub(super) fn entries(clients: impl IntoIterator<Item = u64>, kind: &str) -> String {
    clients.into_iter().map(|client| entry(client, kind)).collect()
}

pub(super) fn turn(client: u64, left_ms: i64) -> String {
    format!(" {client:010x}000007{}000", NOW / MILLISECOND + left_ms)
}

pub(super) fn inbox(client: u64) -> String {
    lock_script::channel(&format!("{client:010x}#client"))
}

/// Returns a node with this queue, whose lock is free. The first ten clients are subscribed.
pub(super) fn with_queue(turns: &str, entries: &str) -> Script {
    let mut script = Script::new();
    script.command(&["SET", QUEUE, &format!("1{turns};{entries}"), "PX", "9000"]);
    let inboxes = (0..10).map(|client| (inbox(client), 1));
    script.keyspace.subscribers.extend(inboxes);
    script
}

pub(super) fn held_by(holder: u128, mut script: Script) -> Script {
    script.command(&["SET", KEY, &owner(holder).value(), "PX", "5000"]);
    script
}

fn numbers(numbers: [i64; 2]) -> Resp {
    Resp::Array(numbers.map(Resp::Integer).into())
}

/// Returns the refusal of a lock that is kept for older waiters.
fn kept(older: i64, flags: i64, left_ms: i64) -> Resp {
    let text = |text: &str| Resp::Bulk(text.as_bytes().into());
    let [older, flags, left] = [older, flags + FREE, left_ms].map(Resp::Integer);
    Resp::Array(vec![text("q"), older, flags, left, text("")])
}

impl Script {
    /// Sends a request of owner 1, and returns its answer.
    fn send(&mut self, letter: char, text: &str, numbers: &[i64], change: &str) -> Resp {
        self.send_as(owner(1), letter, text, numbers, change)
    }

    pub(super) fn send_as(
        &mut self,
        sender: OwnerToken,
        letter: char,
        text: &str,
        numbers: &[i64],
        change: &str,
    ) -> Resp {
        self.send_batch(&[(sender, letter, text, numbers, change)])
            .remove(0)
    }

    /// Sends several requests in one call. Each has the arguments of `send_as`.
    pub(super) fn send_batch(&mut self, requests: &[(OwnerToken, char, &str, &[i64], &str)]) -> Vec<Resp> {
        let exchanges = Vec::from_iter(requests.iter().map(|_| self.exchange(owner(1), release(), NOW)));
        let (keys, mut args) = lock_script::arguments(&self.incarnation, &exchanges);
        for (arg, (sender, letter, text, numbers, change)) in args.iter_mut().zip(requests) {
            *arg = format!("{letter}{}{text}\0", sender.value()).into_bytes();
            arg.extend(numbers.iter().flat_map(|number| (*number as f64).to_le_bytes()));
            arg.extend(change.bytes());
        }
        let reply = Runner::new(lock_script::text()).unwrap().run(
            &mut self.keyspace,
            keys.iter().map(Vec::as_slice),
            args.iter().map(Vec::as_slice),
        );
        let Resp::Array(answers) = reply else {
            panic!("{reply:?}")
        };
        answers
    }

    fn wait(&mut self, client: u64, kind: &str) -> Resp {
        let (letter, text) = match kind {
            READER => ('S', "10000 r"),
            PERMIT => ('S', "10000 0/2"),
            _ => ('s', "10000"),
        };
        self.send(letter, text, &[0, NOW, 0], &format!("e{}", entry(client, kind)))
    }

    fn delete(&mut self, letter: char, change: &str) -> Resp {
        self.send(letter, "", &[0], change)
    }

    #[track_caller]
    pub(super) fn assert_queue(&self, turns: &str, entries: &str) {
        assert_eq!(self.keyspace.string(QUEUE), Some(&*format!("1{turns};{entries}")));
    }

    /// Checks all wake-ups so far: their clients, letters and values.
    #[track_caller]
    fn assert_told(&self, wake_ups: &[(u64, char, u16)]) {
        let text = |bytes: &[u8]| String::from_utf8(bytes.into()).unwrap();
        let published = self.keyspace.effects.published.iter();
        let expected = wake_ups
            .iter()
            .map(|(client, letter, value)| (inbox(*client), format!("{letter}000007{value:03}")));
        assert_eq!(
            Vec::from_iter(published.map(|(channel, message)| (text(channel), text(message)))),
            Vec::from_iter(expected)
        );
    }
}

#[test]
fn free_lock_is_kept_for_the_oldest_writer() {
    let mut script = with_queue(&turn(1, 20), &entries([1, 3], WRITER));
    assert_eq!(script.wait(2, WRITER), kept(1, STORED, 20));
    script.assert_queue(&turn(1, 20), &entries(1..4, WRITER));
    assert_eq!(script.wait(1, WRITER), Resp::Integer(0));
    script.assert_queue("", &entries(2..4, WRITER));
}

#[test]
fn reader_yields_only_to_older_writers() {
    let mut script = with_queue("", &(entry(1, READER) + &entry(3, WRITER)));
    assert_eq!(script.wait(4, READER), kept(2, STORED + LAST, 0));
    assert_eq!(script.wait(2, READER), Resp::Integer(0));
}

#[test]
fn permits_are_kept_for_as_many_older_waiters() {
    let mut script = with_queue("", &entries(1..3, PERMIT));
    assert_eq!(script.wait(3, PERMIT), kept(2, STORED + LAST, 0));
    assert_eq!(script.wait(2, PERMIT), Resp::Integer(0));
}

#[test]
fn woken_waiters_are_offered_different_permits() {
    let mut script = with_queue("", &entries(1..4, PERMIT));
    script.delete('q', "");
    script.assert_told(&[(1, 'n', 0), (2, 'n', 1), (3, 'b', 50)]);
}

#[test]
fn repeated_attempt_renews_the_queue() {
    let mut script = with_queue("", &entries(1..3, WRITER));
    assert_eq!(script.wait(2, WRITER), kept(1, STORED + LAST, 0));
    assert_eq!(script.ttl(QUEUE), Resp::Integer(60_000));
}

#[test]
fn full_queue_stores_no_younger_entry() {
    let full = entries(0..1024, WRITER);
    let mut script = with_queue("", &full);
    assert_eq!(script.wait(2000, WRITER), kept(1024, LAST, 0));
    script.assert_queue("", &full);
    script.assert_told(&[]);
}

#[test]
fn older_entry_pushes_the_youngest_out_of_a_full_queue_and_tells_it() {
    let mut script = held_by(2, with_queue("", &entries(2..1025, WRITER)));
    script.wait(1, WRITER);
    script.assert_told(&[]);
    script.wait(0, WRITER);
    script.assert_queue("", &entries(0..1024, WRITER));
    script.assert_told(&[(1024, 'b', 0)]);
}

#[test]
fn node_that_cannot_write_its_queue_grants_without_it() {
    let mut script = with_queue("", &entries(1..3, WRITER));
    script.keyspace.trouble = Trouble::Forbidden("PEXPIRE");
    assert_eq!(script.wait(2, WRITER), Resp::Integer(0));
}

#[test]
fn release_wakes_the_oldest_and_tells_two_backups() {
    let mut script = held_by(1, with_queue(&turn(1, 20), &entries(1..6, WRITER)));
    let leave = format!("l{}", entry(1, WRITER));
    assert_eq!(script.delete('r', &leave), numbers([0, 50]));
    script.assert_told(&[(2, 'n', 0), (3, 'b', 50), (5, 'b', 50)]);
    script.assert_queue(&turn(2, 50), &entries(2..6, WRITER));
}

#[test]
fn wake_up_that_reaches_nobody_drops_only_a_counted_client() {
    let polling = entry(12, "w0005-");
    let mut script = held_by(1, with_queue("", &(entry(11, WRITER) + &polling)));
    script.delete('r', "");
    script.assert_queue(&turn(12, 50), &polling);
}

#[test]
fn check_drops_a_missed_turn_and_wakes_twice_as_many() {
    // A turn that ends too far ahead was started before the clock was set back.
    for left in [0, 5_000] {
        let mut script = with_queue(&turn(1, left), &entries(1..5, WRITER));
        script.delete('q', "c");
        script.assert_told(&[(2, 'n', 0), (3, 'b', 0), (4, 'b', 50)]);
        script.assert_queue(&(turn(2, 50) + &turn(3, 50)), &entries(2..5, WRITER));
    }
}

#[test]
fn held_lock_starts_no_turn() {
    let mut script = held_by(2, with_queue("", &entries(1..3, WRITER)));
    script.delete('q', "");
    script.assert_told(&[]);
}

#[test]
fn give_back_restores_the_entry_and_wakes_the_oldest() {
    let mut script = held_by(1, with_queue("", &entries([1, 3], WRITER)));
    script.delete('b', &format!("b{}", entry(2, WRITER)));
    script.assert_told(&[(1, 'n', 0)]);
    script.assert_queue(&turn(1, 50), &entries(1..4, WRITER));
}

#[test]
fn minimum_hold_tells_the_backups_of_its_expiry() {
    let mut script = held_by(1, with_queue("", &entries(1..4, WRITER)));
    script.send('k', "", &[1, 100], "");
    script.assert_told(&[(1, 'b', 50), (3, 'b', 50)]);
}

#[test]
fn late_deletion_spares_the_entry_of_a_later_task() {
    let mut script = held_by(2, with_queue("", &entries(1..4, WRITER)));
    script.delete('q', &format!("l {:010x}000007{:016}{WRITER}", 2, 19));
    script.assert_queue("", &entries(1..4, WRITER));
}

#[test]
fn repeated_release_changes_nothing() {
    let mut script = with_queue("", &entries(2..4, WRITER));
    let leave = format!("l{}", entry(1, WRITER));
    assert_eq!(script.delete('r', &leave), Resp::Integer(-2));
    script.assert_told(&[]);
    script.assert_queue("", &entries(2..4, WRITER));
}

#[test]
fn a_malformed_last_permit_counts_as_zero() {
    for kind in ["p-105+", "pzz05+", "p 105+"] {
        let mut script = held_by(1, with_queue("", &entry(2, kind)));
        assert_eq!(script.delete('r', ""), numbers([0, 0]), "{kind}");
        script.assert_told(&[(2, 'n', 0)]);
    }
}
