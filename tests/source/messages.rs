//! Each message that heads a row of `docs/reference/logging.md` occurs in a string of the source.

use std::fs;
use std::path::Path;

use crate::documents::files;
use crate::root;

/// Stands for the variable part of a quoted message.
const PLACEHOLDER: &str = "..";

/// Returns the text in backticks in the first column of the page's tables.
fn quotes(page: &str) -> Vec<&str> {
    let rows = page.lines().filter_map(|line| line.strip_prefix('|'));
    rows.filter_map(|row| row.split('|').next())
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect()
}

/// Returns each line of code from its first string on, with continued strings joined. Comments and unit
/// tests are left out, because they can repeat a message that the code has lost.
fn strings(source: &str) -> Vec<String> {
    let code = source.split("mod tests {").next().unwrap();
    let lines: Vec<_> = code.lines().map(str::trim_start).collect();
    let joined = lines.join("\n").replace("\\\n", "");
    joined
        .lines()
        .filter_map(|line| line.split_once('"'))
        .filter(|(before, _)| !before.contains("//"))
        .map(|(_, string)| string.to_owned())
        .collect()
}

fn is_test_file(file: &Path) -> bool {
    let in_crate = file.strip_prefix(root()).unwrap().with_extension("");
    in_crate
        .iter()
        .any(|name| name.to_string_lossy().ends_with("tests"))
}

/// Returns whether the string has the quote's fixed parts, in their order.
fn has_quote(string: &str, quote: &str) -> bool {
    quote
        .split(PLACEHOLDER)
        .try_fold(string, |rest, part| Some(rest.split_once(part)?.1))
        .is_some()
}

fn missing_quotes<'a>(page: &'a str, strings: &[String]) -> Vec<&'a str> {
    let mut quotes = quotes(page);
    quotes.retain(|quote| !strings.iter().any(|string| has_quote(string, quote)));
    quotes
}

#[test]
fn a_quote_is_missing_unless_a_string_of_the_code_has_it() {
    let source = [
        r#"// Logs "in a comment"."#,
        r#"warn!("no locks for {time}, so \"#,
        r#"       wait");"#,
        "#[cfg(all(test, unix))]",
        "pub(crate) mod tests {",
        r#"    const TEXT: &str = "in a test";"#,
        "}",
    ];
    let page = "| `no locks for .., so wait`, `reworded` | See `reason`. |\n\
                | `wait..no locks` | |\n\
                | `in a comment`, `in a test` | |";
    assert_eq!(
        missing_quotes(page, &strings(&source.join("\n"))),
        ["reworded", "wait..no locks", "in a comment", "in a test"]
    );
}

#[test]
fn each_log_message_that_the_manual_quotes_is_in_the_source() {
    let page = fs::read_to_string(root().join("docs/reference/logging.md")).unwrap();
    let strings: Vec<_> = files(&root().join("src"), "rs")
        .iter()
        .filter(|file| !is_test_file(file))
        .flat_map(|file| strings(&fs::read_to_string(file).unwrap()))
        .collect();
    let found = quotes(&page);
    assert!(found.len() > 20, "only {found:#?} were found");
    let missing = missing_quotes(&page, &strings);
    assert!(
        missing.is_empty(),
        "docs/reference/logging.md quotes {missing:#?}, which the source lacks"
    );
}
