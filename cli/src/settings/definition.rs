//! The clap definition from `args/`, adapted for parsing and for documentation.

use std::path::Path;

use clap::builder::{PathBufValueParser, TypedValueParser, ValueHint};
use clap::{Arg, Command, CommandFactory};
use quorlock::cli::typed;

use crate::args::Arguments;

/// Returns the full definition, for help, completions and manual pages. It names each option's environment variable,
/// but hides the variable's current value, which may be secret.
pub(crate) fn with_variables() -> Command {
    map_options(Arguments::command(), |arg| arg.hide_env_values(true))
}

/// Returns the definition for parsing. clap does not read the options' environment variables here, because `layers.rs`
/// applies them with its own precedence rules. Path arguments get `~` expanded.
pub(crate) fn without_variables() -> Command {
    let command = map_options(Arguments::command(), |arg| match arg.get_long() {
        Some(_) => arg.env(None::<&'static str>),
        None => arg,
    });
    map_options(command, |arg| match arg.get_value_hint() {
        ValueHint::AnyPath => {
            arg.value_parser(PathBufValueParser::new().map(|path| typed::path(Path::new(""), &path)))
        }
        _ => arg,
    })
}

/// Applies `change` to every argument of `command` and of its subcommands.
fn map_options(command: Command, change: fn(Arg) -> Arg) -> Command {
    command
        .mut_args(change)
        .mut_subcommands(|command| map_options(command, change))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::settings::setting::{all_options, file_key};

    #[test]
    fn option_has_same_key_in_all_commands() {
        let cli = with_variables();
        let keys: BTreeMap<_, _> = all_options(&cli)
            .filter_map(|option| Some((option.get_id(), file_key(option)?)))
            .collect();
        assert!(keys.len() > 10);
        for option in all_options(&cli) {
            assert_eq!(file_key(option).as_ref(), keys.get(option.get_id()), "{option}");
        }
    }
}
