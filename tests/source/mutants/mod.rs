//! Deliberate faults, each of which the tests must notice (`scripts/mutants`). The TOML files in this folder list them. The test
//! here checks that each entry still applies.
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

/// One fault.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Mutant {
    /// How the faulty code behaves.
    why: String,
    file: String,
    old: String,
    new: String,
    /// Further edits of the same fault.
    #[serde(default)]
    also: Vec<Edit>,
    /// The suites that must notice the fault, tried in this order until one fails. `unit` stands for the tests in `src/`.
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
fn each_still_applies() {
    let into = env::var_os("QUORLOCK_MUTANTS_INTO").map(PathBuf::from);
    let mut mutants: BTreeMap<String, Mutant> = BTreeMap::new();
    for entry in fs::read_dir(root().join("tests/source/mutants")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            let text = fs::read_to_string(&path).unwrap();
            let entries: BTreeMap<String, Mutant> =
                toml::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            for (name, mutant) in entries {
                let twice = mutants.insert(name.clone(), mutant).is_some();
                assert!(!twice, "two mutants are called {name}");
            }
        }
    }
    assert!(!mutants.is_empty());
    let failure = |(name, mutant): (String, Mutant)| {
        let into = into.as_ref().map(|into| into.join(&name));
        let error = mutant.apply(into.as_deref()).err()?;
        Some(format!("{name}: {error}"))
    };
    let failures: Vec<String> = mutants.into_iter().filter_map(failure).collect();
    assert!(
        failures.is_empty(),
        "{}",
        failures.join(
            "

"
        )
    );
}

impl Mutant {
    /// Makes the edits, and writes them if there is a folder for them.
    fn apply(self, into: Option<&Path>) -> Result<(), Box<dyn Error>> {
        let is_there = |suite: &String| {
            let suite = suite.split(':').next().unwrap();
            let paths = ["", "simulated/", "servers/"].map(|binary| format!("tests/{binary}{suite}"));
            suite == "unit" || paths.iter().any(|path| root().join(path).exists())
        };
        if let Some(suite) = self.suites.iter().find(|suite| !is_there(suite)) {
            return Err(format!("there is no suite {suite}").into());
        }
        let first = Edit {
            file: self.file,
            old: self.old,
            new: self.new,
        };
        let mut changed: BTreeMap<String, String> = BTreeMap::new();
        for Edit { file, old, new } in [first].into_iter().chain(self.also) {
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

/// Returns where the text contains these words, with any white space between them; nothing without words.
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
