//! Checks the rules for readers and permits (B) in every interleaving of small worlds, and that weaker rules fail.
//!
//! The nodes run the real script (`server.rs`), and a weaker rule is an edit of its text (`edits.rs`). `exclusion.rs` has leases that
//! expire, are renewed and are repaired. `tokens.rs` has clients that decide with `src/protocol/fencing.rs`.

mod edits;
mod exclusion;
mod server;
mod tokens;

use crate::search::search;

/// The share of a writer, which takes the whole key.
const WRITER: &str = "";

/// Returns whether two leases must not be held together.
fn exclude(one: &str, other: &str) -> bool {
    one == WRITER || other == WRITER || one == other && one != "r"
}

fn holds(what: &str, outcome: Result<usize, &str>, fewest_states: usize) {
    let states = outcome.unwrap_or_else(|violation| panic!("{what}: {violation}"));
    println!("{what}: holds in {states} states");
    assert!(states > fewest_states, "{what}: only {states} states");
}

#[test]
fn writer_and_each_permit_have_one_holder() {
    for shares in [["r", "r", WRITER], [WRITER, "r", "w"], ["0/2", "1/2", "0/2"]] {
        holds(&format!("{shares:?}"), exclusion::check(shares, None), 10_000);
    }
}

#[test]
fn weaker_rules_for_entries_give_two_holders() {
    let readers = ["r", "r", WRITER];
    for (shares, edit) in [
        (readers, edits::NEWEST_ENTRY_SETS_THE_EXPIRY),
        (readers, edits::RELEASE_DELETES_THE_KEY),
        (readers, edits::RENEWAL_LENGTHENS_NOTHING),
        ([WRITER, "r", "w"], edits::SHARER_REPLACES_A_WRITER),
        (["0/2", "1/2", "0/2"], edits::PERMITS_ARE_ONLY_COUNTED),
    ] {
        assert_eq!(
            exclusion::check(shares, Some(edit)),
            Err(exclusion::TWO_HOLDERS),
            "{edit:?}"
        );
    }
}

#[test]
fn tokens_stay_ordered_with_concurrent_sharers() {
    for shares in [["r", WRITER], ["r", "r"], ["0/2", "0/2"]] {
        holds(
            &format!("{shares:?}"),
            tokens::check(shares, None, tokens::Rule::Complete),
            1_000,
        );
    }
}

#[test]
fn weaker_rules_for_tokens_fail() {
    use tokens::Rule::{AnyGrantCounts, Complete, NoCertification};
    for (shares, edit, rule) in [
        (["r", WRITER], None, NoCertification),
        (["0/2", "0/2"], None, AnyGrantCounts),
        (["0/2", "0/2"], Some(edits::RAISE_NEEDS_NO_ENTRY), Complete),
        (["0/2", "0/2"], Some(edits::SHARERS_DO_NOT_COUNT), Complete),
    ] {
        assert!(tokens::check(shares, edit, rule).is_err(), "{edit:?}, {rule:?}");
    }
}
