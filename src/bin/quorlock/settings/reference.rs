//! A test that generates `docs/reference/tool/options.md` from the definitions in `args/`, and checks that the committed page is
//! up to date. `make options` rewrites the page.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs};

use clap::{Arg, Command};

use super::definition;
use super::setting::file_key;
use crate::exit;

const PAGE_HEADER: &str = "\
# Options and exit codes

`make options` generates this page. It has the first sentence about each option; `quorlock COMMAND --help` has the rest.

| option | commands | meaning | default |
|---|---|---|---|
";

/// Formats an option's long name, value name and short name as Markdown.
fn syntax(option: &Arg) -> String {
    let value = if option.get_action().takes_values() {
        option.get_value_names().and_then(<[_]>::first)
    } else {
        None
    };
    let long = option.get_long().map(|long| format!("--{long}"));
    let words = [long, value.map(ToString::to_string)];
    let short = option.get_short().map(|short| format!(", `-{short}`"));
    let words = words.into_iter().flatten().collect::<Vec<_>>().join(" ");
    format!("`{words}`{}", short.unwrap_or_default())
}

/// Puts backticks around the words that Markdown or rustdoc would interpret as markup.
fn escape_markup(text: &str) -> String {
    let words: Vec<String> = text.split_whitespace().map(escape_word).collect();
    words.join(" ").replace('|', "\\|")
}

fn escape_word(word: &str) -> String {
    let bare = word.trim_end_matches([',', ';']);
    let is_markup = !word.contains('`') && word.contains(['<', '[', '*', '$']);
    let is_url = bare.starts_with("redis") && bare.contains("://");
    if is_markup || is_url {
        format!("`{bare}`{}", &word[bare.len()..])
    } else {
        word.to_owned()
    }
}

/// Returns the table cells "meaning" and "default" for an option. If clap has no fixed default, the default is taken
/// from a `[default: ...]` suffix in the help text.
fn meaning(option: &Arg) -> String {
    let help = option.get_help().map(ToString::to_string).unwrap_or_default();
    let (help, documented_default) = help.split_once(" [default: ").unwrap_or((&help, ""));
    let default = match option.get_default_values() {
        [value, ..] if option.get_action().takes_values() => format!("`{}`", value.display()),
        _ => escape_markup(documented_default.trim_end_matches(']')),
    };
    format!(
        "{} | {default}",
        escape_markup(help.split(". ").next().unwrap_or_default())
    )
}

/// Returns the table cell that lists `commands`, or "all but ..." if that form names fewer commands.
fn commands_cell(commands: &[&str], cli: &Command) -> String {
    let all = cli.get_subcommands().map(Command::get_name);
    let others: Vec<&str> = all.filter(|name| !commands.contains(name)).collect();
    match others.len() {
        0 => "all".to_owned(),
        few if few < commands.len() => format!("all but {}", others.join(", ")),
        _ => commands.join(", "),
    }
}

fn page() -> String {
    let mut cli = definition::with_variables().disable_help_subcommand(true);
    cli.build();
    let mut options: BTreeMap<(String, String), Vec<&str>> = BTreeMap::new();
    let mut settings = BTreeSet::new();
    for command in cli.get_subcommands() {
        for option in command.get_arguments().filter(|option| !option.is_hide_set()) {
            if option.get_long().is_some_and(|long| long != "help") {
                let commands = options.entry((syntax(option), meaning(option))).or_default();
                commands.push(command.get_name());
            }
            if let Some(variable) = option.get_env() {
                let key = file_key(option).map_or("none".to_owned(), |key| format!("`{key}`"));
                settings.insert(format!(
                    "| {key} | `{}` | {} |\n",
                    variable.display(),
                    syntax(option)
                ));
            }
        }
    }
    let mut page = PAGE_HEADER.to_owned();
    for ((option, meaning), commands) in options {
        page += &format!("| {option} | {} | {meaning} |\n", commands_cell(&commands, &cli));
    }
    page += "\n## Keys and variables\n\n| key in the file | variable | option |\n|---|---|---|\n";
    page.extend(settings);
    let codes = exit::help::RUN.trim_start_matches("Exit codes:\n");
    page + &format!(
        "\n## Exit codes\n\nThese are the codes of `run`. The `--help` of each command lists its own.\n\n```text\n{codes}\n```\n"
    )
}

#[test]
fn the_page_of_options_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/tool/options.md");
    if env::var_os("QUORLOCK_WRITE_OPTIONS").is_some() {
        fs::write(&file, page()).expect("the page can be written");
    }
    let written = fs::read_to_string(file).expect("the page can be read");
    assert!(
        written == page(),
        "docs/reference/tool/options.md is out of date: run `make options`"
    );
}
