//! The rules for readers and permits (B1 to B6), with stored values as `group.lua` spells them. Most requests come from owner 1.

use super::*;

const READER: &str = "r";
const RESERVATION: &str = "w";
const DONE: Resp = Resp::Integer(0);
const MISSING: Resp = Resp::Integer(-2);
const FOREIGN: Resp = Resp::Integer(-3);

/// An owner, its share, and the milliseconds from [`NOW`] to the expiry.
type Entry = (u128, &'static str, i64);

fn group(entries: &[Entry]) -> String {
    let entries = entries.iter().map(|(holder, share, left_ms)| {
        format!(
            " {}:{share}:{}",
            owner(*holder).value(),
            NOW / MILLISECOND + left_ms
        )
    });
    format!("v2 group{}", String::from_iter(entries))
}

fn with_value(value: &str) -> Script {
    let mut script = Script::new();
    script.command(&["SET", KEY, value, "PX", "5000"]);
    script
}

fn with_group(entries: &[Entry]) -> Script {
    with_value(&group(entries))
}

impl Script {
    /// Asks for a share for ten seconds, without a fencing token.
    fn join(&mut self, share: &str) -> Resp {
        self.send_as(owner(1), 'S', &format!("10000 {share}"), &[0, NOW, 0], "")
    }

    /// Asks for a reader's share with a fencing token from the counter key.
    fn join_with_token(&mut self) -> Resp {
        self.send_as(owner(1), 'A', "10000 r", &[0, NOW, 0, NOW, LEAD, 0, 0, 0], "")
    }

    #[track_caller]
    fn assert_group(&self, entries: &[Entry]) {
        assert_eq!(self.keyspace.string(KEY), Some(&*group(entries)));
    }
}

#[track_caller]
fn assert_refuses(value: &str, share: &str) {
    let mut script = with_value(value);
    let answer = script.join(share);
    let is_refusal = matches!(&answer, Resp::Array(fields) if matches!(fields[1], Resp::Bulk(_)));
    assert!(is_refusal, "{share} beside {value}: {answer:?}");
    assert_eq!(script.keyspace.string(KEY), Some(value));
}

#[test]
fn writer_or_unknown_value_excludes_every_share() {
    for share in [READER, RESERVATION, "0/2"] {
        assert_refuses(&owner(2).value(), share);
        assert_refuses(&group(&[]), share);
        let expired = group(&[(2, READER, -1)]);
        assert_refuses(&expired.replace("v2", "v3"), share);
        assert_refuses(&format!("{expired} unknown"), share);
    }
}

#[test]
fn readers_and_permits_exclude_a_writer_through_their_last_millisecond() {
    for share in [READER, "0/2"] {
        let entries = [(2, RESERVATION, 5_000), (3, share, 0)];
        let mut script = with_group(&entries);
        script.ask(plain_acquire()).unwrap();
        script.assert_group(&entries);
        script.pass(1);
        assert_eq!(script.ask(plain_acquire()), Ok(Reply::Granted { counter: None }));
    }
}

#[test]
fn readers_and_permits_exclude_each_other() {
    assert_refuses(&group(&[(2, READER, 5_000)]), "0/2");
    for share in [READER, "r!", "w!"] {
        assert_refuses(&group(&[(2, "0/2", 5_000)]), share);
    }
}

#[test]
fn permit_has_one_holder_whatever_the_limit() {
    for share in ["1/2", "1/3"] {
        assert_refuses(&group(&[(2, "1/2", 5_000)]), share);
    }
}

#[test]
fn grant_of_a_permit_reports_another_limit() {
    let answer = with_group(&[(2, "1/3", 5_000)]).join("0/2");
    assert_eq!(answer, Resp::Array(vec![DONE, Resp::Integer(3)]));
}

#[test]
fn refusal_suggests_no_permit_beyond_the_limit() {
    let answer = with_group(&[(2, "0/2", 5_000), (3, "1/2", 5_000)]).join("1/2");
    let Resp::Array(fields) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(fields.last(), Some(&Resp::Integer(-1)));
}

#[test]
fn key_expires_with_its_latest_entry() {
    for (other_ms, key_ms) in [(5_000, 10_000), (20_000, 20_000)] {
        let mut script = with_group(&[(2, READER, other_ms)]);
        assert_eq!(script.join(READER), DONE);
        script.assert_group(&[(2, READER, other_ms), (1, READER, 10_000)]);
        assert_eq!(script.ttl(KEY), Resp::Integer(key_ms));
    }
}

#[test]
fn release_leaves_the_key_the_latest_remaining_expiry() {
    for other_ms in [2_000, 5_000, 9_000] {
        let mut script = with_group(&[(2, READER, other_ms), (1, READER, 5_000), (3, READER, 1_000)]);
        script.ask(release()).unwrap();
        assert_eq!(script.ttl(KEY), Resp::Integer(other_ms));
    }
}

#[test]
fn entry_that_was_not_stored_stays_out_of_the_rest_of_its_call() {
    let mut script = with_group(&[(2, READER, 5_000)]);
    script.command(&["RPUSH", COUNTER, "data"]);
    let answers = script.send_batch(&[
        (owner(1), 'A', "20000 r", &[0, NOW, 0, NOW, LEAD, 0, 0, 0], ""),
        (owner(3), 'S', "1000 r", &[0, NOW, 0], ""),
        (owner(2), 'r', "", &[2], ""),
    ]);
    assert!(matches!(answers[0], Resp::Bulk(_)), "{answers:?}");
    script.assert_group(&[(3, READER, 1_000)]);
    assert_eq!(script.ttl(KEY), Resp::Integer(1_000));
}

#[test]
fn resent_request_extends_only_its_entry_and_never_shortens() {
    for (before_ms, after_ms) in [(5_000, 10_000), (20_000, 20_000)] {
        let mut script = with_group(&[(2, "0/3", 1_000), (1, "1/3", before_ms), (3, "2/3", 2_000)]);
        assert_eq!(script.join("1/3"), DONE);
        script.assert_group(&[(2, "0/3", 1_000), (1, "1/3", after_ms), (3, "2/3", 2_000)]);
    }
}

#[test]
fn expired_entry_is_not_extended() {
    let mut script = with_group(&[(1, READER, -1), (2, READER, 5_000)]);
    assert_eq!(script.send_as(owner(1), 'e', "10000", &[0, NOW, 0], ""), MISSING);
}

#[test]
fn release_removes_only_its_entry_and_expired_entries() {
    let mut script = with_group(&[
        (2, READER, 1_000),
        (3, READER, -1),
        (1, READER, 5_000),
        (4, READER, 2_000),
    ]);
    script.ask(release()).unwrap();
    script.assert_group(&[(2, READER, 1_000), (4, READER, 2_000)]);
}

#[test]
fn release_reports_an_entry_that_its_holder_should_have_excluded() {
    let [writer, reader, first_permit] = [1, 2, 3];
    for (holder_kind, share, expected) in [
        (writer, READER, FOREIGN),
        (writer, RESERVATION, MISSING),
        (reader, "0/2", FOREIGN),
        (reader, READER, MISSING),
        (first_permit, READER, FOREIGN),
        (first_permit, "0/2", FOREIGN),
        (first_permit, "1/2", MISSING),
    ] {
        let answer = with_group(&[(2, share, 5_000)]).send_as(owner(1), 'r', "", &[holder_kind], "");
        assert_eq!(answer, expected, "{holder_kind} beside {share}");
    }
}

#[test]
fn grant_of_a_share_advances_the_counter() {
    let mut script = Script::new();
    script.set_counter_key((NOW + 5, -1));
    assert_eq!(script.join_with_token(), Resp::Integer(NOW + 6));
    script.assert_group(&[(1, READER, 10_000)]);
}

#[test]
fn counter_error_stores_no_entry() {
    let mut script = Script::new();
    script.command(&["RPUSH", COUNTER, "data"]);
    assert!(matches!(script.join_with_token(), Resp::Bulk(_)));
    assert_eq!(script.keyspace.string(KEY), None);
}

#[test]
fn failed_write_is_no_grant() {
    let mut script = Script::new();
    script.keyspace.trouble = Trouble::OutOfMemory;
    assert!(matches!(script.join(READER), Resp::Bulk(error) if error.starts_with(b"OOM")));
}
