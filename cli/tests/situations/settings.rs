//! The variables of the trial `regressions`, which `docs/design/testing.md` describes.

use std::env;
use std::fmt::Display;

pub(super) struct Settings {
    pub(super) old_tool: String,
    pub(super) new_tool: String,
    pub(super) seed: u64,
    filter: String,
}

impl Settings {
    pub(super) fn from_env() -> Settings {
        let old_tool = env::var("QUORLOCK_OLD_TOOL")
            .expect("QUORLOCK_OLD_TOOL is not set: run `make trial NAME=regressions`");
        let new_tool =
            env::var("QUORLOCK_NEW_TOOL").unwrap_or_else(|_| env!("CARGO_BIN_EXE_quorlock").to_owned());
        let seed =
            env::var("QUORLOCK_SEED").map_or(1, |seed| seed.parse().expect("QUORLOCK_SEED is no number"));
        let filter = env::var("QUORLOCK_SITUATION").unwrap_or_default();
        println!("old: {old_tool}\nnew: {new_tool}\nQUORLOCK_SEED={seed}");
        Settings {
            old_tool,
            new_tool,
            seed,
            filter,
        }
    }

    /// Keeps the situations whose description has all words of the filter.
    pub(super) fn select<S: Display>(&self, mut situations: Vec<S>) -> Vec<S> {
        let all = situations.len();
        situations.retain(|situation| {
            let description = situation.to_string();
            let has = |wanted| {
                description
                    .split(' ')
                    .any(|word| word.eq_ignore_ascii_case(wanted))
            };
            self.filter.split_whitespace().all(has)
        });
        println!("playing {} of {all} situations", situations.len());
        situations
    }
}
