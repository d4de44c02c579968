//! A setting: a value for an option that comes from an environment variable or from the configuration file.
//!
//! An option can be set this way if it has an `env` attribute in `args/`. Its key in the file is derived from the
//! variable's name: `QUORLOCK_KEY_PREFIX` becomes `key-prefix`.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::builder::ValueParser;
use clap::{Arg, ArgAction, Command};
use quorlock::cli::typed;

use crate::args::Wait;
use crate::args::variables::CONFIG;
use crate::connect::nodes;
use crate::exit::Failure;

pub(super) const VARIABLE_PREFIX: &str = "QUORLOCK_";
/// The clap IDs of the options that supply the nodes' password.
pub(super) const PASSWORD_OPTIONS: [&str; 2] = ["password_file", "credentials_command"];
pub(super) const SENTINEL_PASSWORD_OPTION: &str = "sentinel_password_file";
pub(super) const ADDRESS_MAP_OPTION: &str = "address_map";

/// The values that an environment variable or a key in the configuration file supplies for an option.
pub(super) struct Setting<'a> {
    pub(super) option: &'a Arg,
    pub(super) values: Vec<OsString>,
    /// Where the values came from, for messages: the variable's name, or the file, line and key.
    pub(super) origin: String,
    pub(super) is_variable: bool,
    /// The configuration file's directory, if the value is a path that begins there.
    pub(super) directory: Option<PathBuf>,
}

impl Setting<'_> {
    /// Returns the name of the option's variable, and how later errors name the place of the value.
    pub(super) fn place(&self) -> Option<(String, String)> {
        let place = match &self.directory {
            Some(directory) => format!("{} (relative to {})", self.origin, directory.display()),
            None => self.origin.clone(),
        };
        Some((self.option.get_env()?.to_str()?.to_owned(), place))
    }

    /// Returns whether the option is a flag that is set to `false`. Such a flag does not conflict with other options.
    pub(super) fn is_disabled_flag(&self) -> bool {
        matches!(self.option.get_action(), ArgAction::SetTrue) && self.values == ["false"]
    }

    /// Checks that the option's parser accepts each value. Unlike clap's own errors, the error names the variable or the
    /// line of the file that the value came from.
    pub(super) fn validate(&self) -> Result<(), Failure> {
        for value in &self.values {
            // clap can run a value parser only as part of a command, so build a command with this one argument.
            let argument = Arg::new("value").value_parser(value_parser(self.option));
            Command::new("")
                .no_binary_name(true)
                .arg(argument)
                .try_get_matches_from([OsStr::new("--"), value])
                .map_err(|error| self.invalid_value(value, &error))?;
        }
        let texts = self.values.iter().filter_map(|value| value.to_str());
        match self.option.get_id().as_str() {
            "node" => nodes::split(&self.origin, &Vec::from_iter(texts.map(str::to_owned))).map(drop),
            ADDRESS_MAP_OPTION => nodes::address_map(texts)
                .map(drop)
                .map_err(|error| Failure::usage(format!("{}: {error}", self.origin))),
            "key_prefix" if self.is_variable => {
                typed::check_prefix_variable(&String::from_iter(texts)).map_err(Failure::usage)
            }
            _ => Ok(()),
        }
    }

    fn invalid_value(&self, value: &OsStr, error: &clap::Error) -> Failure {
        let Setting { option, origin, .. } = self;
        if value.to_str().is_none() {
            return Failure::usage(format!("{origin} is not UTF-8"));
        }
        let reason = match std::error::Error::source(error) {
            Some(reason) => reason.to_string(),
            None => "expected true or false".to_owned(),
        };
        Failure::usage(format!("{origin}: invalid value for {option}: {reason}"))
    }
}

/// Returns the options of all subcommands. An option appears once for each subcommand that has it.
pub(super) fn all_options(cli: &Command) -> impl Iterator<Item = &Arg> {
    cli.get_subcommands().flat_map(Command::get_arguments)
}

/// Returns the option's key in the configuration file, or `None` if the file cannot set the option.
pub(super) fn file_key(option: &Arg) -> Option<String> {
    let variable = option.get_env()?.to_str()?;
    if option.get_long().is_none() || variable == CONFIG {
        return None;
    }
    let name = variable.strip_prefix(VARIABLE_PREFIX)?;
    Some(name.to_lowercase().replace('_', "-"))
}

pub(super) fn is_password_option(option: &Arg) -> bool {
    PASSWORD_OPTIONS.contains(&option.get_id().as_str())
}

/// Returns the parser for a value of `option` that comes from the environment or the configuration file.
fn value_parser(option: &Arg) -> ValueParser {
    // On the command line, `--wait 5` means seconds, for compatibility with flock(1). In a configuration, a number
    // without a unit could also be meant as milliseconds, so it is rejected.
    if option.get_id() == "wait" {
        return ValueParser::new(Wait::parse);
    }
    option.get_value_parser().clone()
}
