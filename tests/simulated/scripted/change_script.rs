//! The rules of `change.lua` (N), operation by operation. The tests in `changing/` run a Rust model of this script.

use super::ageing::Script;
use crate::node_model::{Keyspace, Resp, Trouble};

const SCRIPT: &str = include_str!("../../../src/redis/scripts/change.lua");
const RECORD: &str = "record";
const REGISTRATIONS: &str = "registrations";
const COUNTER: &str = "lock#fence";
const TABLE: &str = "#counters:1#views";
const MARK: &str = "job#done";
const BACKUP: &str = "#marks:1#views";
/// The 34 characters that the record begins with.
const INCARNATION: &str = "1 0123456789abcdef0123456789abcdef";
/// The node's time, in seconds since 1970.
const NOW: i64 = 1_795_000_000;
// The fields of an export.
const CURSOR: usize = 0;
const COUNTERS: usize = 1;
const MARKS: usize = 2;
const TABLES: usize = 4;
const UNREAD_BACKUPS: usize = 5;

fn node(strings: &[(&str, &str)]) -> Keyspace {
    let mut node = Keyspace::default();
    node.now = NOW * 1_000_000;
    node.execute(&["SET", RECORD, INCARNATION]);
    for &(key, value) in strings {
        node.execute(&["SET", key, value]);
    }
    node
}

fn run(node: &mut Keyspace, operation: &str, keys: &[&str], arguments: &[&str]) -> Resp {
    let keys = [&[RECORD, REGISTRATIONS], keys].concat();
    let arguments = [&[INCARNATION, operation], arguments].concat();
    Script::new(SCRIPT).try_run(node, &keys, &arguments)
}

fn export(node: &mut Keyspace) -> Resp {
    run(node, "export", &[], &["0", "*"])
}

/// Imports a mark for five seconds into a node that may evict.
fn import(node: &mut Keyspace, mark: &str) -> Resp {
    run(node, "import", &[MARK, BACKUP], &["1", mark, "5000"])
}

#[track_caller]
fn fields(reply: Resp) -> Vec<Resp> {
    let Resp::Array(fields) = reply else {
        panic!("{reply:?}")
    };
    fields
}

fn text(text: &str) -> Resp {
    Resp::Bulk(text.as_bytes().into())
}

fn format_error(key: &str) -> Resp {
    Resp::Error(format!("FORMAT {key}").into())
}

/// Returns a list of one mark, which has five seconds to live.
fn one_mark(value: &str) -> Resp {
    Resp::Array(vec![text(MARK), text(value), Resp::Integer(5_000)])
}

#[test]
fn node_that_may_have_lost_its_keys_executes_nothing() {
    let other_incarnation = format!("{}0", &INCARNATION[..33]);
    for mut node in [Keyspace::default(), node(&[(RECORD, &other_incarnation)])] {
        assert_eq!(run(&mut node, "state", &[], &["", "\nnew"]), Resp::Integer(-4));
        assert_eq!(export(&mut node), Resp::Integer(-4));
        assert_eq!(import(&mut node, "20:10"), Resp::Integer(-4));
        assert_eq!(node.string(MARK), None);
    }
}

#[test]
fn state_is_replaced_only_if_unchanged_since_the_read() {
    for (read, after) in [("\nold", "\nnew"), ("\nother", "\nold"), ("", "\nold")] {
        let mut node = node(&[(RECORD, &format!("{INCARNATION} rest\nold"))]);
        assert_eq!(
            fields(run(&mut node, "state", &[], &[read, "\nnew"]))[0],
            text(after)
        );
        assert_eq!(node.string(RECORD), Some(&*format!("{INCARNATION} rest{after}")));
    }
}

#[test]
fn state_reports_when_the_registrations_end() {
    let mut node = node(&[]);
    node.execute(&["SET", REGISTRATIONS, "1", "PX", "7000"]);
    let expected = [text(""), Resp::Integer(node.now), Resp::Integer(7_000)];
    assert_eq!(fields(run(&mut node, "state", &[], &[])), expected);
}

#[test]
fn export_finds_counters_tables_and_marks() {
    let mut node = node(&[(COUNTER, "1795000000000001"), (TABLE, "cells")]);
    node.execute(&["SET", MARK, "20:10", "PX", "5000"]);
    let page = fields(export(&mut node));
    assert_eq!(page[COUNTERS], Resp::Array(vec![text("1795000000000001")]));
    assert_eq!(page[MARKS], one_mark("20:10"));
    assert_eq!(page[TABLES], Resp::Array(vec![text(TABLE)]));
    assert_eq!(fields(run(&mut node, "table", &[TABLE], &[])), [text("cells")]);
}

#[test]
fn export_continues_the_scan() {
    // The keyspace returns all keys in one page. This SCAN returns empty pages without end.
    let paged_scan = "local server, redis = redis, {}
        function redis.call(command, ...)
          if command == 'SCAN' then return { ... .. '1', {} } end
          return server.call(command, ...)
        end";
    let script = Script::new(&format!("{paged_scan}\n{SCRIPT}"));
    let page = script.run(
        &mut node(&[]),
        &[RECORD, REGISTRATIONS],
        &[INCARNATION, "export", "7", "*"],
    );
    assert_eq!(fields(page)[CURSOR], text("71"));
}

#[test]
fn full_page_names_the_backups_that_it_has_not_read() {
    let expires = NOW * 1_000 + 5_000;
    let copies = String::from_iter((0..1_000).map(|job| format!("\n{expires} 20:10 {job}#done")));
    let mut node = node(&[
        ("#marks:0#views", &format!("1{copies}")),
        (BACKUP, &format!("1\n{expires} 20:10 {MARK}")),
        ("last#done", "20:10"),
    ]);
    let page = fields(export(&mut node));
    assert_eq!(fields(page[MARKS].clone()).len(), 3 * 1_001);
    assert_eq!(page[UNREAD_BACKUPS], Resp::Array(vec![text(BACKUP)]));
    assert_eq!(
        fields(run(&mut node, "backup", &[BACKUP], &[]))[0],
        one_mark("20:10")
    );
}

#[test]
fn export_fails_at_a_malformed_value() {
    for (key, value) in [
        (COUNTER, "1.5"),
        (COUNTER, "10000000000000000"),
        (MARK, "unknown"),
        (BACKUP, "2"),
    ] {
        assert_eq!(export(&mut node(&[(key, value)])), format_error(key), "{value}");
    }
}

#[test]
fn export_fails_at_a_counter_that_it_may_not_read() {
    let mut node = node(&[(COUNTER, "7")]);
    node.trouble = Trouble::ForbiddenKeys("#fence");
    assert!(matches!(export(&mut node), Resp::Error(_)));
}

#[test]
fn key_of_another_type_does_not_count_as_missing() {
    let mut node = node(&[]);
    for key in [TABLE, MARK] {
        node.execute(&["RPUSH", key, "data"]);
    }
    assert_eq!(run(&mut node, "table", &[TABLE], &[]), format_error(TABLE));
    assert_eq!(run(&mut node, "read", &[MARK, BACKUP], &[]), format_error(MARK));
    assert_eq!(import(&mut node, "20:10"), format_error(MARK));
    node.execute(&["RPUSH", BACKUP, "data"]);
    assert_eq!(run(&mut node, "backup", &[BACKUP], &[]), format_error(BACKUP));
}

#[test]
fn import_keeps_the_mark_that_ends_later_and_backs_it_up() {
    for (stored, after) in [
        (None, "20:10"),
        (Some("9:3"), "20:10"),
        (Some("20:5"), "20:5"),
        (Some("100:10"), "100:10"),
    ] {
        let mut node = node(&[]);
        if let Some(stored) = stored {
            node.execute(&["SET", MARK, stored, "PX", "5000"]);
        }
        assert_eq!(fields(import(&mut node, "20:10")), []);
        assert_eq!(node.string(MARK), Some(after));
        node.execute(&["DEL", MARK]);
        assert_eq!(
            fields(run(&mut node, "read", &[MARK, BACKUP], &[]))[0],
            one_mark(after)
        );
    }
}

#[test]
fn import_keeps_a_later_mark_that_was_evicted() {
    let mut node = node(&[]);
    import(&mut node, "30:10");
    node.execute(&["DEL", MARK]);
    import(&mut node, "20:10");
    assert_eq!(fields(export(&mut node))[MARKS], one_mark("30:10"));
}

#[test]
fn import_reports_a_failed_write() {
    let mut node = node(&[]);
    node.trouble = Trouble::OutOfMemory;
    assert!(matches!(import(&mut node, "20:10"), Resp::Error(_)));
}
