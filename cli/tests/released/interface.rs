//! Options, variables, keys, exit codes, features and JSON members, as one fact a line.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use super::{assert_kept, ends};

/// Returns the lines of the help that follow this heading, up to the next one.
fn section<'a>(help: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = help.lines().skip_while(move |line| *line != heading).skip(1);
    lines.take_while(|line| line.is_empty() || line.starts_with(' '))
}

/// Returns the entries of a section of the help, each as one line.
fn entries(help: &str, heading: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for line in section(help, heading).filter(|line| !line.trim().is_empty()) {
        // Descriptions are indented further than any name.
        match entries.last_mut().filter(|_| line.starts_with("        ")) {
            Some(entry) => *entry += &format!("  {}", line.trim()),
            None => entries.push(line.trim().to_owned()),
        }
    }
    entries
}

/// Returns each argument and option of a help: its spellings, whether it takes a value, its variable, default and values.
fn options(help: &str) -> Vec<String> {
    let mut facts = Vec::new();
    let arguments = entries(help, "Arguments:").into_iter().zip(1..);
    let mut all = Vec::from_iter(arguments.map(|(entry, place)| (format!("argument {place}"), entry)));
    facts.extend(all.iter().map(|(name, _)| name.clone()));
    let headings = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let groups = headings.filter(|line| line.ends_with(':') && !line.starts_with(' '));
    let groups = groups.filter(|heading| !["Arguments:", "Exit codes:"].contains(heading));
    for entry in groups.flat_map(|heading| entries(help, heading)) {
        let head = entry.split("  ").next().unwrap();
        let (short, long) = head.split_once(", ").unwrap_or(("", head));
        let (name, value) = long.split_once(' ').unwrap_or((long, ""));
        facts.push(match value.chars().next() {
            None => name.to_owned(),
            Some('[') => format!("{name} [VALUE]"),
            Some(_) => format!("{name} VALUE"),
        });
        facts.extend((!short.is_empty()).then(|| format!("{name} short: {short}")));
        all.push((name.to_owned(), entry.clone()));
    }
    for (name, entry) in all {
        let listed = entry
            .split("  - ")
            .skip(1)
            .filter_map(|item| item.split(':').next());
        facts.extend(listed.map(|value| format!("{name} value: {value}")));
        let entry = Vec::from_iter(entry.split_whitespace()).join(" ");
        for (kind, values) in entry
            .split('[')
            .filter_map(|note| note.split_once(']')?.0.split_once(": "))
        {
            let kind = kind
                .replace("aliases", "alias")
                .replace("possible values", "value");
            // A default with blanks is prose.
            let values = values.split(", ").filter(|value| !value.contains(' '));
            facts.extend(values.map(|value| format!("{name} {kind}: {value}")));
        }
    }
    facts
}

#[tokio::test]
async fn cli_interface_is_unchanged() {
    let mut facts = BTreeSet::new();
    let help = ends(&[], "--help", 0).await;
    let commands = section(&help, "Commands:").filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for command in commands.filter(|command| !["", "help"].contains(command)) {
        let help = ends(&[], &format!("{command} --help"), 0).await;
        let codes = section(&help, "Exit codes:").filter_map(|line| line.get(..6)?.trim().parse::<u8>().ok());
        let own = options(&help)
            .into_iter()
            .chain(codes.map(|code| format!("exits with {code}")));
        facts.extend(own.map(|fact| format!("{command} {fact}")));
    }
    // The message about an unknown key lists all keys.
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "unknown = 1").unwrap();
    let said = ends(&[], &format!("status --config {}", file.path().display()), 2).await;
    let (_, keys) = said.trim().split_once("the keys are ").unwrap();
    facts.extend(keys.split(", ").map(|key| format!("configuration key {key}")));

    for (kind, manifest) in [
        ("feature", include_str!("../../../Cargo.toml")),
        ("feature of the tool", include_str!("../../Cargo.toml")),
    ] {
        let manifest: toml::Table = manifest.parse().unwrap();
        let features = manifest["features"].as_table().unwrap().keys();
        let public = features.filter(|feature| !feature.starts_with('_'));
        facts.extend(public.map(|feature| format!("{kind} {feature}")));
    }
    assert_kept("tool.txt", &facts);
}

/// Adds the types and values that a schema allows at `path` and below. `?` marks a member that may be missing.
fn members(file: &str, schema: &Value, path: &str, facts: &mut BTreeSet<String>) {
    let list = |name: &str| match &schema[name] {
        Value::Array(all) => all.iter().collect(),
        one if schema.get(name).is_some() => vec![one],
        _ => Vec::new(),
    };
    if let Some((other, pointer)) = schema["$ref"].as_str().and_then(|target| target.split_once('#')) {
        let other = if other.is_empty() { file } else { other };
        members(other, read(other).pointer(pointer).unwrap(), path, facts);
    }
    for choice in [list("anyOf"), list("oneOf")].concat() {
        members(file, choice, path, facts);
    }
    let path = match schema["properties"]["event"]["const"].as_str() {
        Some(event) => &format!("{path}({event})"),
        None => path,
    };
    let types: Vec<&str> = list("type").into_iter().filter_map(Value::as_str).collect();
    facts.extend((!types.is_empty()).then(|| format!("{path}: {}", types.join(" or "))));
    facts.extend(
        [list("const"), list("enum")]
            .concat()
            .iter()
            .map(|value| format!("{path} = {value}")),
    );
    if schema["items"].is_object() {
        members(file, &schema["items"], &format!("{path}[]"), facts);
    }
    for (name, member) in schema["properties"].as_object().into_iter().flatten() {
        let mark = if list("required").iter().any(|required| *required == name) {
            ""
        } else {
            "?"
        };
        members(file, member, &format!("{path}.{name}{mark}"), facts);
    }
}

fn read(file: &str) -> Value {
    serde_json::from_slice(&fs::read(common::root().join("docs/schema").join(file)).unwrap()).unwrap()
}

/// The schemas are exact: `schema.rs` compares them with all JSON that the tests make the tool print.
#[test]
fn json_fields_are_unchanged() {
    let mut facts = BTreeSet::new();
    for file in fs::read_dir(common::root().join("docs/schema")).unwrap() {
        let file = file.unwrap().file_name().into_string().unwrap();
        members(&file, &read(&file), file.trim_end_matches(".json"), &mut facts);
    }
    assert_kept("json.txt", &facts);
}
