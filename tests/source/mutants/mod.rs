//! Hand-written mutants: deliberate faults that the tests must catch (`scripts/mutants`). The TOML files in this folder list them, and the
//! test here checks that each still applies. A mutant replaces the result of a Lua function, or else a text.
//!
//! A mutant that quotes source text breaks whenever that text is refactored. So these mutants may only edit Lua scripts, which
//! cargo-mutants cannot mutate, `src/protocol/`, and [`PLAIN_REPLIES`]. For other Rust code, use `make trial NAME=mutants-rust`.
//!
//! With `QUORLOCK_MUTANTS_INTO=DIR`, it writes the script's input into `DIR/<name>/`: the changed files under `tree/`, the
//! suites in `suites`, the reason in `why`.

use std::collections::BTreeMap;
use std::env;
use std::error::Error;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::root;

/// This file repeats the lock script's checks for an acquire without a script, so it gets the same mutants.
const PLAIN_REPLIES: &str = "src/redis/plain/replies.rs";

/// One fault.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Mutant {
    /// How the faulty code behaves.
    why: String,
    file: String,
    /// A local function of a Lua file, which does nothing but return the expression `returns`.
    function: Option<String>,
    returns: Option<String>,
    /// Otherwise, an [`Edit`].
    old: Option<String>,
    new: Option<String>,
    /// Further edits of the same fault.
    #[serde(default)]
    also: Vec<Edit>,
    /// The suites that must notice the fault, tried in this order until one fails. `unit` stands for the tests in `src/`,
    /// and `cli` for those in `cli/tests/`.
    /// `SUITE:FILTER` runs only the tests with the filter in their name.
    suites: Vec<String>,
}

/// Replaces `old`, which must occur exactly once in the file. Any white space in `old` matches any other.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    file: String,
    old: String,
    new: String,
}

#[test]
fn each_mutant_still_applies() {
    let into = env::var_os("QUORLOCK_MUTANTS_INTO").map(PathBuf::from);
    let mut mutants: BTreeMap<String, Mutant> = BTreeMap::new();
    for entry in fs::read_dir(root().join("tests/source/mutants")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            let text = fs::read_to_string(&path).unwrap();
            let entries: BTreeMap<String, Mutant> =
                toml::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            for (name, mutant) in entries {
                let is_duplicate = mutants.insert(name.clone(), mutant).is_some();
                assert!(!is_duplicate, "two mutants are called {name}");
            }
        }
    }
    assert!(!mutants.is_empty());
    let mut failures = Vec::new();
    for (name, mutant) in mutants {
        let folder = into.as_ref().map(|into| into.join(&name));
        if let Err(error) = mutant.apply(folder.as_deref()) {
            failures.push(format!("{name}: {error}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn mutant_outside_lua_and_protocol_is_rejected() {
    let mutant = Mutant {
        why: String::new(),
        file: "src/sys/mutex.rs".into(),
        function: None,
        returns: None,
        old: Some("mutex.lock()".into()),
        new: Some("mutex.try_lock()".into()),
        also: Vec::new(),
        suites: vec!["unit".into()],
    };
    let error = mutant.apply(None).unwrap_err().to_string();
    assert!(error.contains("make trial NAME=mutants-rust"), "{error}");
}

impl Mutant {
    /// Applies the edits in memory. If `into` is given, writes the result there.
    fn apply(self, into: Option<&Path>) -> Result<(), Box<dyn Error>> {
        if let Some(suite) = self.suites.iter().find(|suite| !suite_exists(suite)) {
            return Err(format!("there is no suite {suite}").into());
        }
        let file = self.file;
        let first = match (self.function.zip(self.returns), self.old.zip(self.new)) {
            (Some((function, result)), None) => Edit::early_return(file, &function, &result)?,
            (None, Some((old, new))) => Edit { file, old, new },
            _ => return Err("give either `function` and `returns`, or `old` and `new`".into()),
        };
        let mut changed: BTreeMap<String, String> = BTreeMap::new();
        for Edit { file, old, new } in [first].into_iter().chain(self.also) {
            if !file.ends_with(".lua") && !file.starts_with("src/protocol/") && file != PLAIN_REPLIES {
                let advice = "use `make trial NAME=mutants-rust` for other code";
                return Err(format!("{file} is neither a Lua script nor in src/protocol/: {advice}").into());
            }
            let text = match changed.remove(&file) {
                Some(text) => text,
                None => fs::read_to_string(root().join(&file)).map_err(|error| format!("{file}: {error}"))?,
            };
            let [place] = &places(&text, &old)[..] else {
                let times = places(&text, &old).len();
                return Err(format!(
                    "{file} contains this text {times} times, and should contain it once:\n{old}"
                )
                .into());
            };
            let text = [&text[..place.start], &new, &text[place.end..]].concat();
            changed.insert(file, text);
        }
        let Some(into) = into else {
            return Ok(());
        };
        for (file, text) in changed {
            let path = into.join("tree").join(file);
            fs::create_dir_all(path.parent().unwrap())?;
            fs::write(path, text)?;
        }
        fs::write(into.join("suites"), self.suites.join(" "))?;
        fs::write(into.join("why"), self.why)?;
        Ok(())
    }
}

impl Edit {
    /// Returns the edit that makes a Lua function return `result` at once.
    fn early_return(file: String, function: &str, result: &str) -> Result<Edit, Box<dyn Error>> {
        let text = fs::read_to_string(root().join(&file)).map_err(|error| format!("{file}: {error}"))?;
        let head = text
            .find(&format!("local function {function}("))
            .and_then(|start| text[start..].split_inclusive(')').next())
            .ok_or_else(|| format!("{file} has no function {function}"))?;
        Ok(Edit {
            old: head.into(),
            new: format!("{head} do return {result} end"),
            file,
        })
    }
}

fn suite_exists(suite: &str) -> bool {
    let suite = suite.split(':').next().unwrap();
    let paths = ["", "simulated/", "servers/"].map(|binary| format!("tests/{binary}{suite}"));
    ["unit", "cli"].contains(&suite) || paths.iter().any(|path| root().join(path).exists())
}

/// Returns the ranges of `text` that match `words`, ignoring differences in white space. Empty `words` match nowhere.
fn places(text: &str, words: &str) -> Vec<Range<usize>> {
    let first = words.split_whitespace().next();
    let starts = first
        .into_iter()
        .flat_map(|first| text.match_indices(first).map(|(start, _)| start));
    let end = |start: usize| {
        let mut rest = &text[start..];
        for (at, word) in words.split_whitespace().enumerate() {
            let next = rest.trim_start();
            if at > 0 && next.len() == rest.len() {
                return None;
            }
            rest = next.strip_prefix(word)?;
        }
        Some(start..text.len() - rest.len())
    };
    starts.filter_map(end).collect()
}
