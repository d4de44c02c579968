//! Generates `docs/tool/options.md` from the definitions in `args/`, and checks that the page is current.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs};

use clap::{Arg, Command};

use super::layers::described;
use super::setting::key;
use crate::exit;

const HEAD: &str = "\
# Options and exit codes

`make options` generates this page. It has the first sentence about each option; `quorlock COMMAND --help` has the rest.

| option | commands | meaning | default |
|---|---|---|---|
";

fn spelled(option: &Arg) -> String {
    let value = option.get_value_names().and_then(<[_]>::first);
    let value = value.filter(|_| option.get_action().takes_values());
    let long = option.get_long().map(|long| format!("--{long}"));
    let words = [long, value.map(ToString::to_string)];
    let short = option.get_short().map(|short| format!(", `-{short}`"));
    let words = Vec::from_iter(words.into_iter().flatten()).join(" ");
    format!("`{words}`{}", short.unwrap_or_default())
}

/// Quotes the words that Markdown or rustdoc would read as markup.
fn quoted(text: &str) -> String {
    let word = |word: &str| {
        let bare = word.trim_end_matches([',', ';']);
        match !word.contains('`') && word.contains(['<', '[', '*', '$'])
            || bare.starts_with("redis") && bare.contains("://")
        {
            true => format!("`{bare}`{}", &word[bare.len()..]),
            false => word.to_owned(),
        }
    };
    Vec::from_iter(text.split_whitespace().map(word))
        .join(" ")
        .replace('|', "\\|")
}

/// Returns the cells with an option's meaning and its default. A default that depends on other options stands in the help text.
fn meaning(option: &Arg) -> String {
    let help = option.get_help().map(ToString::to_string).unwrap_or_default();
    let (help, told) = help.split_once(" [default: ").unwrap_or((&help, ""));
    let default = match option.get_default_values() {
        [value, ..] if option.get_action().takes_values() => format!("`{}`", value.display()),
        _ => quoted(told.trim_end_matches(']')),
    };
    format!(
        "{} | {default}",
        quoted(help.split(". ").next().unwrap_or_default())
    )
}

/// Names these commands, or the others if they are fewer.
fn among(users: &[&str], tool: &Command) -> String {
    let all = tool.get_subcommands().map(Command::get_name);
    let others = Vec::from_iter(all.filter(|name| !users.contains(name)));
    match others.len() {
        0 => "all".to_owned(),
        few if few < users.len() => format!("all but {}", others.join(", ")),
        _ => users.join(", "),
    }
}

fn page() -> String {
    let mut tool = described().disable_help_subcommand(true);
    tool.build();
    let mut options: BTreeMap<(String, String), Vec<&str>> = BTreeMap::new();
    let mut settings = BTreeSet::new();
    for command in tool.get_subcommands() {
        for option in command.get_arguments().filter(|option| !option.is_hide_set()) {
            if option.get_long().is_some_and(|long| long != "help") {
                let users = options.entry((spelled(option), meaning(option))).or_default();
                users.push(command.get_name());
            }
            if let Some(variable) = option.get_env() {
                let key = key(option).map_or("none".to_owned(), |key| format!("`{key}`"));
                settings.insert(format!(
                    "| {key} | `{}` | {} |\n",
                    variable.display(),
                    spelled(option)
                ));
            }
        }
    }
    let mut page = HEAD.to_owned();
    for ((option, meaning), users) in options {
        page += &format!("| {option} | {} | {meaning} |\n", among(&users, &tool));
    }
    page += "\n## Keys and variables\n\n| key in the file | variable | option |\n|---|---|---|\n";
    page.extend(settings);
    let codes = exit::TABLE.trim_start_matches("Exit codes:\n");
    page + &format!(
        "\n## Exit codes\n\nThese are the codes of `run`. The `--help` of each command lists its own.\n\n```text\n{codes}\n```\n"
    )
}

#[test]
fn the_page_of_options_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/tool/options.md");
    if env::var_os("QUORLOCK_WRITE_OPTIONS").is_some() {
        fs::write(&file, page()).expect("the page can be written");
    }
    let written = fs::read_to_string(file).expect("the page can be read");
    assert!(
        written == page(),
        "docs/tool/options.md is out of date: run `make options`"
    );
}
