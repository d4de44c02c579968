//! A user who searches the manual for a warning or an error of the log finds it.

use std::fs;

use crate::documents::files;
use crate::root;

const OPENING_WORDS: usize = 5;

/// Returns the message among a log call's arguments: the first string that is not the target.
fn message(arguments: &str) -> &str {
    let mut strings = arguments.split('"').skip(1).step_by(2);
    strings.find(|text| !text.starts_with("quorlock::")).unwrap()
}

/// Returns the first words of a message's fixed text, within one clause. A message that has only placeholders has none.
fn opening(message: &str) -> Option<String> {
    let fixed_parts = message.split(['{', '}']).step_by(2);
    let mut clauses = fixed_parts.flat_map(|part| part.split([':', ',', ';']));
    let clause = clauses.find(|clause| clause.contains(char::is_alphabetic))?;
    let words: Vec<_> = clause.split_whitespace().take(OPENING_WORDS).collect();
    Some(words.join(" ").trim_start_matches('(').to_owned())
}

#[test]
fn an_opening_has_no_target_and_no_placeholder() {
    let arguments = r#"target: "quorlock::lease", node, "{causes}no locks for {time}: wait");"#;
    assert_eq!(opening(message(arguments)).as_deref(), Some("no locks for"));
    assert_eq!(opening("{warning}: {fault}"), None);
}

#[test]
fn the_manual_has_every_warning_and_error_of_the_log() {
    let page = fs::read_to_string(root().join("docs/reference/logging.md")).unwrap();
    let mut openings = Vec::new();
    for file in files(&root().join("src"), "rs") {
        let text = fs::read_to_string(file).unwrap();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let code: String = lines.collect();
        for call in ["tracing::warn!(", "tracing::error!("] {
            openings.extend(code.split(call).skip(1).map(message).filter_map(opening));
        }
    }
    assert!(openings.len() > 40, "only {openings:#?} were found");
    openings.retain(|words| !page.contains(words.as_str()));
    assert!(
        openings.is_empty(),
        "docs/reference/logging.md lacks {openings:#?}"
    );
}
