//! Users filter the log by target, so a target must not follow its file when the file moves.

use std::collections::BTreeSet;

use crate::purity::modules;

const MACROS: [&str; 5] = ["trace", "debug", "info", "warn", "error"];

#[test]
fn every_log_call_names_its_target() {
    for (module, code) in modules("src") {
        for level in MACROS {
            for call in code.split(&format!("tracing::{level}!(")).skip(1) {
                assert!(
                    call.trim_start().starts_with("target:"),
                    "{module:?} has a {level}! without a target"
                );
            }
        }
    }
}

#[test]
fn log_targets_are_the_released_ones() {
    let mut used = BTreeSet::new();
    for code in modules("src").into_values() {
        for rest in code.split("\"quorlock::").skip(1) {
            used.insert(format!("quorlock::{}", rest.split('"').next().unwrap()));
        }
    }
    let released = include_str!("../released/log-targets.txt").lines();
    assert_eq!(used, released.map(str::to_owned).collect());
}
