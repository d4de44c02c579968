//! A backup remembers each mark for its life, in little more space than its copies need (L7).

use std::collections::BTreeMap;

use fastrand::Rng;

use super::{START, Script, advance, new_node};
use crate::node_model::{Keyspace, Resp, Trouble};

const BACKUP: &str = "#marks:0#views";
const SWEEP: &str = include_str!("../../../../src/redis/scripts/sweep_backups.lua");

/// Makes a step of the sweep, if one is due.
fn step(sweep: &Script, node: &mut Keyspace, state: &str) {
    if let Resp::Integer(first) = sweep.run(node, &["#sweep#views"], &[state]) {
        let backups = Vec::from_iter((first..first + 64).map(|number| format!("#marks:{number}#views")));
        let keys = Vec::from_iter(
            ["#sweep#views"]
                .into_iter()
                .chain(backups.iter().map(String::as_str)),
        );
        sweep.run(node, &keys, &[state, &first.to_string()]);
    }
}

fn lines(node: &Keyspace, backup: &str) -> usize {
    node.string(backup).unwrap_or_default().matches('\n').count()
}

#[test]
fn evicted_marks_are_found_until_they_end() {
    let store = Script::new("return require('marks').store(KEYS[1], KEYS[2], ARGV[1], ARGV[2] + 0, true)");
    let read = Script::new("return (require('marks').read(KEYS[1], KEYS[2]))");
    let sweep = Script::new(SWEEP);
    let marks = Vec::from_iter((0..12).map(|number| format!("100% a\n{number}#done")));
    for seed in 0..10 {
        let mut random = Rng::with_seed(seed);
        let mut node = new_node();
        if seed % 5 == 0 {
            node.trouble = Trouble::Forbidden("APPEND");
        }
        let mut model = BTreeMap::new();
        for round in 0..100 {
            let now = advance(&mut node, 2_000 * random.i64(0..3));
            let mark = &marks[random.usize(..marks.len())];
            let value = format!("{round}:1");
            let life = 2_000 * random.i64(1..30);
            assert_eq!(
                store.run(&mut node, &[mark, BACKUP], &[&value, &life.to_string()]),
                Resp::Nil
            );
            model.insert(mark, (value, now + life));
            model.retain(|_, (_, expires)| *expires > now);
            assert!(3 * lines(&node, BACKUP) <= 4 * model.len(), "seed {seed}");

            node.evict(|_, has_expiry| has_expiry);
            step(&sweep, &mut node, "");
            for mark in &marks {
                let expected = model
                    .get(mark)
                    .map_or(Resp::Nil, |(value, _)| Resp::Bulk(value.as_bytes().into()));
                assert_eq!(
                    read.run(&mut node, &[mark, BACKUP], &[]),
                    expected,
                    "seed {seed}, round {round}"
                );
            }
        }
    }
}

#[test]
fn the_sweep_reaches_all_backups_at_its_own_pace() {
    let sweep = Script::new(SWEEP);
    let mut node = new_node();
    for number in 0..1_024 {
        node.execute(&["SET", &format!("#marks:{number}#views"), "1\n5 999:1 a#done"]);
    }
    node.execute(&["SET", "#marks:1000#views", "v2 later"]);
    for _ in 0..100 {
        step(&sweep, &mut node, "");
    }
    assert_eq!(node.keys(b"#marks:*").count(), 1_024 - 64);
    for _ in 1..16 {
        advance(&mut node, 250);
        step(&sweep, &mut node, "");
    }
    assert_eq!(node.keys(b"#marks:*").count(), 1);
    assert_eq!(node.string("#marks:1000#views"), Some("v2 later"));
}

#[test]
fn only_a_full_node_rewrites_a_backup_for_one_line() {
    for (state, expected) in [("roomy", 10), ("full", 9)] {
        let mut node = new_node();
        let copies =
            String::from_iter((0..10).map(|number| format!("\n{} 999:1 {number}#done", START + number)));
        node.execute(&["SET", BACKUP, &format!("1{copies}")]);
        step(&Script::new(SWEEP), &mut node, state);
        assert_eq!(lines(&node, BACKUP), expected, "{state}");
    }
}
