//! Checks the rules for readers and permits (B) in every interleaving of small worlds, and that weaker rules fail.
//!
//! The nodes run the real script (`server.rs`), and a weaker rule is an edit of its text. `exclusion.rs` has leases that expire, are
//! renewed and are repaired. `tokens.rs` has clients that decide with `src/protocol/fencing.rs`.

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
    for (shares, old, new) in [
        // The newest entry sets the key's expiry.
        (
            readers,
            "if expiries[index] > latest then latest = expiries[index] end",
            "latest = tonumber(group.value:match('%d+$'))",
        ),
        // A release deletes the whole key.
        (
            readers,
            "groups.remove_entry(group, request.token)",
            "groups.remove_entry(group, request.token); group = groups.empty()",
        ),
        // A renewal lengthens nothing.
        (
            readers,
            "groups.set_expiry(group, request.token, choose, call.millis() + wanted)",
            "",
        ),
        // A reader or a reservation replaces a writer.
        (
            [WRITER, "r", "w"],
            "group = groups.read(key, holder) else",
            "group = groups.read(key, holder) or groups.empty() else",
        ),
        // Each node counts the permits, and does not tell them apart.
        (
            ["0/2", "1/2", "0/2"],
            "if not has(group, ':' .. wanted .. '/') then",
            "if select(2, refusal_by(group, '/')) >= limit + 0 then return (refusal_by(group, '/', 6)) else",
        ),
    ] {
        assert_eq!(
            exclusion::check(shares, Some((old, new))),
            Err(exclusion::TWO_HOLDERS),
            "{new}"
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
    let without_entry = ("if refusal then return refusal end\nlocal raised", "local raised");
    let uncounted = (
        "if request.operation == 'a' then step = 1 end",
        "if not request.is_shared then step = 1 end",
    );
    for (shares, edit, rule) in [
        (["r", WRITER], None, NoCertification),
        (["0/2", "0/2"], None, AnyGrantCounts),
        (["0/2", "0/2"], Some(without_entry), Complete),
        (["0/2", "0/2"], Some(uncounted), Complete),
    ] {
        assert!(tokens::check(shares, edit, rule).is_err(), "{edit:?}, {rule:?}");
    }
}
