//! The models' edits of the lock script still apply. The models check that too, but only in `make thorough`.

#[path = "../models/groups/edits.rs"]
mod edits;

use std::fs;

use crate::documents::files;
use crate::root;

/// Returns the lock script and the modules, without indentation and comments, as `script.rs` sends them.
fn lock_script() -> String {
    let scripts = root().join("src/redis/scripts");
    let mut paths = files(&scripts.join("modules"), "lua");
    paths.push(scripts.join("lock.lua"));
    let source = String::from_iter(paths.iter().map(|path| fs::read_to_string(path).unwrap()));
    let lines = source.lines().map(str::trim);
    Vec::from_iter(lines.map(|line| if line.starts_with("--") { "" } else { line })).join("\n")
}

#[test]
fn each_edit_of_a_model_still_applies() {
    let script = lock_script();
    let names = fs::read_to_string(root().join("src/redis/scripts/names.rs")).unwrap();
    let is_name = |word: &&str| word.starts_with(char::is_uppercase) && names.contains(&format!(" {word}:"));
    for (old, new) in edits::ALL {
        let times = script.matches(old).count();
        assert_eq!(
            times, 1,
            "tests/models/groups/edits.rs quotes this text, which the script must have once:\n{old}"
        );
        let both = format!("{old} {new}");
        let name = both
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .find(is_name);
        assert_eq!(
            name, None,
            "the models' script has a value in the place of this name"
        );
    }
}
