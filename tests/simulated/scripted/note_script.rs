//! The rules of `note.lua` (H7), with stored values as `docs/reference/formats.md` spells them.

use crate::node_model::{Keyspace, Resp, Runner};

const SCRIPT: &str = include_str!("../../../src/redis/scripts/note.lua");
const LOCK: &str = "lock";
const NOTES: &str = "lock#notes#views";

fn token(owner: u8) -> String {
    format!("{owner:x>36}")
}

fn encoded(notes: &[(u8, &str)]) -> String {
    let notes = notes
        .iter()
        .map(|(owner, text)| format!("{}{:04}{text}", token(*owner), text.len()));
    format!("1{}", String::from_iter(notes))
}

/// Returns a node with these holders, whose notes expire in five seconds.
fn node(holders: impl IntoIterator<Item = u8>, notes: &str) -> Keyspace {
    let mut node = Keyspace::default();
    node.execute(&["SET", LOCK, &String::from_iter(holders.into_iter().map(token))]);
    node.execute(&["SET", NOTES, notes, "PX", "5000"]);
    node
}

/// Stores the note of owner 1.
fn store(node: &mut Keyspace, note: &str, life_ms: i64) -> Resp {
    let args = [token(1), note.into(), life_ms.to_string()];
    let keys = [LOCK, NOTES].into_iter().map(str::as_bytes);
    Runner::new(SCRIPT)
        .unwrap()
        .run(node, keys, args.iter().map(String::as_bytes))
}

#[test]
fn note_replaces_its_owners_and_those_of_past_holders() {
    let mut node = node([1, 3], &encoded(&[(1, "old"), (2, "past"), (3, "present")]));
    store(&mut node, "new", 1_000);
    assert_eq!(node.string(NOTES), Some(&*encoded(&[(1, "new"), (3, "present")])));
}

#[test]
fn note_is_stored_on_a_node_that_lacks_the_lock() {
    let mut node = node([], &encoded(&[(2, "past")]));
    node.execute(&["DEL", LOCK]);
    store(&mut node, "new", 1_000);
    assert_eq!(node.string(NOTES), Some(&*encoded(&[(1, "new")])));
}

#[test]
fn life_is_raised_and_never_lowered() {
    for note in ["same", "new"] {
        for (asked, life) in [(1_000, 5_000), (9_000, 9_000)] {
            let mut node = node([1], &encoded(&[(1, "same")]));
            store(&mut node, note, asked);
            assert_eq!(node.execute(&["PTTL", NOTES]), Resp::Integer(life), "{note}");
        }
    }
}

#[test]
fn renewal_rewrites_nothing() {
    // A rewrite would put the owner's note first. As a Lua pattern, that note would not match itself.
    let notes = encoded(&[(2, "other"), (1, "build-7")]);
    let mut node = node([1, 2], &notes);
    store(&mut node, "build-7", 9_000);
    assert_eq!(node.string(NOTES), Some(&*notes));
}

#[test]
fn key_goes_with_the_last_note() {
    let mut node = node([1], &encoded(&[(1, "last")]));
    store(&mut node, "", 0);
    assert_eq!(node.string(NOTES), None);
}

#[test]
fn unknown_value_is_kept() {
    for value in ["2", "1cut short"] {
        let mut node = node([1], value);
        let reply = store(&mut node, "new", 1_000);
        assert!(format!("{reply:?}").contains("FORMAT"), "{reply:?}");
        assert_eq!(node.string(NOTES), Some(value));
    }
}

#[test]
fn notes_have_64_kb_in_all() {
    // With its token and length, each of these notes has 1 KB.
    let text = "n".repeat(984);
    let others = encoded(&Vec::from_iter((2..65).map(|owner| (owner, &*text))));
    let mut node = node(1..65, &others);
    assert!(matches!(store(&mut node, &text, 1_000), Resp::Error(_)));
    assert_eq!(node.string(NOTES), Some(&*others));
    store(&mut node, &text[1..], 1_000);
    assert_eq!(node.string(NOTES).map(str::len), Some(65_536));
}
