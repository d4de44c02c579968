//! No file has a private key, because secret scanners refuse a push that contains one. Tests make their keys.

use std::fs;
use std::path::{Path, PathBuf};

use crate::root;

/// The shortest key, of Ed25519, has this many characters of Base64. The tests' invalid keys are shorter.
const SHORTEST_KEY: usize = 64;

fn has_private_key(text: &str) -> bool {
    let is_base64 = |character: char| character.is_ascii_alphanumeric() || "+/=".contains(character);
    let mut bodies = text.split("-----BEGIN ").filter_map(|block| {
        let (label, rest) = block.split_once("-----")?;
        label
            .ends_with("PRIVATE KEY")
            .then_some(rest.split_once("-----END")?.0)
    });
    bodies.any(|body| {
        body.split(|character| !is_base64(character))
            .any(|word| word.len() >= SHORTEST_KEY)
    })
}

fn files_with_keys(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .flat_map(|entry| files_with_keys(&entry.unwrap().path()))
            .collect();
    }
    let has_key = has_private_key(&String::from_utf8_lossy(&fs::read(path).unwrap()));
    Vec::from_iter(has_key.then(|| path.to_owned()))
}

#[test]
fn no_file_has_a_private_key() {
    let directories = [
        "benches", "cli", "deploy", "docs", "examples", "scripts", "src", "tests",
    ];
    let found = directories
        .map(|name| files_with_keys(&root().join(name)))
        .concat();
    assert!(found.is_empty(), "{found:?}");
}
