//! Options from variables and from the configuration file.
//!
//! The command line is parsed twice. The second time, variables and the file are the options' defaults: an option
//! beats its default, and no default conflicts with an option.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap::builder::{PathBufValueParser, TypedValueParser, ValueHint};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
use quorlock::typed;

use super::file::File;
use super::setting::{PREFIX, Setting, check, is_off, key, options};
use super::{help, usage};
use crate::args::{Arguments, variables};
use crate::connect::nodes;
use crate::exit::Failure;
use crate::output::event::{Event, Weight};
use crate::output::report::Report;

/// Variables that are no settings: those set for a command, and those of the log and the testbed.
const OTHER_VARIABLES: [&str; 7] = [
    variables::RESOURCE,
    variables::READ_TOKEN,
    variables::PERMIT,
    variables::FENCING_TOKEN,
    variables::PERIOD,
    variables::LOG,
    variables::REDIS_SERVER,
];
/// The options that tell the nodes' password.
const PASSWORDS: [&str; 2] = ["password_file", "credentials_command"];
/// Values that are a part of a lock's key, and so are used as they stand.
const PARTS_OF_KEYS: [&str; 3] = ["key_prefix", "resource", "election"];

/// The command line alone.
pub(crate) struct Given {
    words: Vec<OsString>,
    matches: ArgMatches,
    /// The options without variables and file.
    pub(crate) arguments: Arguments,
}

impl Given {
    pub(crate) fn parse(words: Vec<OsString>) -> Result<Given, clap::Error> {
        let read = || {
            let matches = without_variables().try_get_matches_from(&words)?;
            let arguments = Arguments::from_arg_matches(&matches)?;
            Ok((matches, arguments))
        };
        match read() {
            Ok((matches, arguments)) => Ok(Given {
                words,
                matches,
                arguments,
            }),
            // The help names the variables.
            Err(error) if usage::is_help(&error) => {
                let tool = help::lay_out(described(), &words);
                Err(tool.try_get_matches_from(&words).err().unwrap_or(error))
            }
            Err(error) => Err(error),
        }
    }

    /// Adds variables and the configuration file.
    pub(crate) fn complete(self, report: &Report) -> Result<Arguments, Failure> {
        let mut known = described();
        known.build();
        let Some((command, given)) = self.matches.subcommand().and_then(|(name, given)| {
            let command = known.find_subcommand(name)?;
            Some((command, given))
        }) else {
            return Ok(self.arguments);
        };
        let options: Vec<&Arg> = command.get_arguments().filter(|arg| key(arg).is_some()).collect();
        if options.is_empty() {
            return Ok(self.arguments);
        }
        warn_of_unknown_variables(&known, report);
        let in_file = match File::find(self.arguments.config.as_deref())? {
            Some(file) => {
                let settings = file.settings(&known)?;
                file.warn_if_exposed(&settings, report);
                settings
            }
            None => Vec::new(),
        };
        let layers = [from_environment(&options), in_file];
        let is_password = |setting: &&Setting| PASSWORDS.contains(&setting.option.get_id().as_str());
        let password_place = layers
            .iter()
            .flatten()
            .find(is_password)
            .map(|setting| setting.place.clone());
        let settings = chosen(command, given, layers)?;
        let [is_ttl_given, is_wait_given, is_connect_timeout_given] =
            ["ttl", "wait", "connect_timeout"].map(|id| {
                let is_it = |option: &Arg| option.get_id() == id;
                settings.iter().any(|setting| is_it(setting.option))
                    || options.iter().any(|option| is_it(option))
                        && given.value_source(id) == Some(ValueSource::CommandLine)
            });
        let defaults = without_variables().mut_subcommand(command.get_name(), |command| {
            settings.into_iter().fold(command, |command, setting| {
                command.mut_arg(setting.option.get_id().as_str(), |arg| {
                    arg.default_values(setting.values)
                })
            })
        });
        let refused = |error| Failure::usage(usage::words(&error));
        let matches = defaults.try_get_matches_from(self.words).map_err(refused)?;
        if let Some(place) = password_place.filter(|_| has_nodes_without_password(&matches)) {
            report.event(&Event::Log {
                weight: Weight::Warning,
                text: &format!(
                    "{place} is not used, because the nodes are named elsewhere. If they need this password, add --password-file or --credentials-command"
                ),
            });
        }
        if let Some((_, values)) = matches.subcommand() {
            warn_of_slips(command, values, report);
        }
        let mut arguments = Arguments::from_arg_matches(&matches).map_err(refused)?;
        if let Some(times) = arguments.command.times() {
            times.is_ttl_given = is_ttl_given;
        }
        if let Some(lock) = arguments.command.locking() {
            lock.is_wait_given = is_wait_given;
            lock.is_connect_timeout_given = is_connect_timeout_given;
        }
        Ok(arguments)
    }
}

/// Warns of values that are valid, but probably mistakes. Also under `-q`: they can lead to two holders, or block a lock for months.
fn warn_of_slips(command: &Command, matches: &ArgMatches, report: &Report) {
    for option in command.get_arguments() {
        let values = matches.try_get_raw(option.get_id().as_str()).ok().flatten();
        let values = values.into_iter().flatten().filter_map(OsStr::to_str);
        for text in values.filter_map(|value| slip(option, value)) {
            report.print(&Event::Log {
                weight: Weight::Warning,
                text: &text,
            });
        }
    }
}

/// Says why a value is probably a mistake. `None` if it looks right.
fn slip(option: &Arg, value: &str) -> Option<String> {
    let id = option.get_id().as_str();
    if id == "handle" {
        // The message leaves the handle out: whoever knows it can release the lock.
        let stray = typed::stray(value)?;
        return Some(format!(
            "the handle {stray}: unless the lock's name does, too, give the handle exactly as it was printed"
        ));
    }
    if PARTS_OF_KEYS.contains(&id) {
        let is_prefix = id == "key_prefix";
        let stray = match typed::stray(value) {
            None if is_prefix && value.contains(" #") => "contains a comment",
            None if is_prefix && value.contains("${") => "contains a variable that was not expanded",
            stray => stray?,
        };
        let what = if is_prefix { "key prefix" } else { "name" };
        return Some(format!(
            "the {what} {value:?} {stray}. It is used as it stands, so clients that write it differently do not share its locks"
        ));
    }
    let is_duration = option
        .get_value_names()
        .is_some_and(|names| names == ["DURATION"]);
    (is_duration && typed::has_capital_m(value)).then(|| {
        let option = option.get_long().unwrap_or(id);
        format!("--{option}: M in {value:?} is months; write m for minutes, or months if that is meant")
    })
}

/// Returns whether the command has nodes, and no password for any of them.
fn has_nodes_without_password(matches: &ArgMatches) -> bool {
    let Some((_, command)) = matches.subcommand() else {
        return false;
    };
    let Ok(Some(mut lists)) = command.try_get_many::<String>("node") else {
        return false;
    };
    let is_set = |id: &&str| command.try_contains_id(id).unwrap_or(false);
    !PASSWORDS.iter().any(is_set) && !lists.any(|list| nodes::have_passwords(list))
}

/// Returns the command line for help, completions and manual pages. It has no values of variables, which may be secret.
pub(crate) fn described() -> Command {
    each_option(Arguments::command(), |arg| arg.hide_env_values(true))
}

/// Returns the command line as it is parsed first, without variables.
pub(crate) fn without_variables() -> Command {
    let command = each_option(Arguments::command(), |arg| match arg.get_long() {
        Some(_) => arg.env(None::<&'static str>),
        None => arg,
    });
    each_option(command, |arg| match arg.get_value_hint() {
        ValueHint::AnyPath => {
            arg.value_parser(PathBufValueParser::new().map(|path| typed::path(Path::new(""), &path)))
        }
        _ => arg,
    })
}

fn each_option(command: Command, change: fn(Arg) -> Arg) -> Command {
    command
        .mut_args(change)
        .mut_subcommands(|command| each_option(command, change))
}

/// Warns of variables that look like settings, and have no effect.
fn warn_of_unknown_variables(known: &Command, report: &Report) {
    let options = options(known).chain(known.get_arguments());
    let of_options = options.filter_map(Arg::get_env);
    let effective: Vec<&OsStr> = of_options.chain(OTHER_VARIABLES.map(OsStr::new)).collect();
    let mut unknown: Vec<String> = std::env::vars_os()
        .filter(|(name, value)| !value.is_empty() && !effective.contains(&&**name))
        .map(|(name, _)| name.to_string_lossy().into_owned())
        .filter(|name| typed::bare(name).starts_with(PREFIX))
        .collect();
    unknown.sort_unstable();
    if !unknown.is_empty() {
        report.event(&Event::Log {
            weight: Weight::Warning,
            text: &format!("unknown variables, which have no effect: {}", unknown.join(", ")),
        });
    }
}

/// Returns the variables that are set. An empty one counts as unset.
fn from_environment<'a>(options: &[&'a Arg]) -> Vec<Setting<'a>> {
    let setting = |option: &&'a Arg| {
        let variable = option.get_env()?;
        let value = std::env::var_os(variable).filter(|value| !value.is_empty())?;
        let is_flag = matches!(option.get_action(), ArgAction::SetTrue);
        let is_verbatim = ["key_prefix", "name"].contains(&option.get_id().as_str());
        let value = match value.to_str() {
            // What an env file leaves of an empty value.
            Some(text) if !is_verbatim && typed::bare(text).is_empty() => return None,
            Some(text) if is_flag => {
                typed::boolean(text).map_or_else(|| text.into(), |on| on.to_string().into())
            }
            _ => value,
        };
        Some(Setting {
            option,
            values: vec![value],
            place: variable.to_string_lossy().into_owned(),
        })
    };
    options.iter().filter_map(setting).collect()
}

/// Returns the settings that count for this command. Layers come in the order of their precedence, after the command line.
fn chosen<'a>(
    command: &'a Command,
    given: &ArgMatches,
    layers: [Vec<Setting<'a>>; 2],
) -> Result<Vec<Setting<'a>>, Failure> {
    let is_given = |arg: &&Arg| {
        !arg.is_global_set() && given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let given = command.get_arguments().filter(is_given);
    let mut taken: Vec<Taken> = given
        .map(|option| Taken {
            option,
            is_on: true,
            is_typed: true,
        })
        .collect();
    let mut chosen = Vec::new();
    for layer in layers {
        let layer = not_replaced(command, &taken, layer)?;
        layer.iter().try_for_each(check)?;
        taken.extend(layer.iter().map(|setting| Taken {
            option: setting.option,
            is_on: !is_off(setting),
            is_typed: false,
        }));
        chosen.extend(layer);
    }
    Ok(chosen)
}

/// An option that a stronger layer sets.
struct Taken<'a> {
    option: &'a Arg,
    /// `false` for a flag that is switched off, which excludes nothing.
    is_on: bool,
    /// Whether it stands on the command line.
    is_typed: bool,
}

impl Taken<'_> {
    /// Returns whether a setting of a weaker layer does not count.
    fn replaces(&self, command: &Command, option: &Arg) -> bool {
        let is_same = self.option.get_id() == option.get_id();
        let both_count = turns_guard_off(option) || turns_guard_off(self.option) && !self.is_typed;
        let is_excluded = exclude(command, self.option, option) && !both_count;
        is_same || self.is_on && (is_excluded || self.is_elsewhere(option))
    }

    /// Returns whether `option` is a password, and `self` names other nodes, which must not get it.
    fn is_elsewhere(&self, option: &Arg) -> bool {
        self.option.get_id() == "node" && PASSWORDS.contains(&option.get_id().as_str())
    }
}

/// Returns the settings of this command that nothing stronger replaces or rules out.
fn not_replaced<'a>(
    command: &'a Command,
    taken: &[Taken<'_>],
    layer: Vec<Setting<'a>>,
) -> Result<Vec<Setting<'a>>, Failure> {
    let mut left: Vec<Setting<'a>> = Vec::new();
    let has_other_nodes = taken.iter().any(|taken| taken.option.get_id() == "node")
        && layer.iter().any(|setting| setting.option.get_id() == "node");
    for setting in layer {
        let option = setting.option;
        // A layer that names its own nodes has declared only those disposable.
        if has_other_nodes && turns_guard_off(option) {
            continue;
        }
        if !has(command, option) || taken.iter().any(|taken| taken.replaces(command, option)) {
            continue;
        }
        let both =
            |other: &&Setting| !is_off(other) && !is_off(&setting) && exclude(command, other.option, option);
        if let Some(other) = left.iter().find(both)
            && !turns_guard_off(option)
            && !turns_guard_off(other.option)
        {
            return Err(Failure::usage(format!(
                "{} and {} exclude each other: remove one of them",
                other.place, setting.place
            )));
        }
        left.push(setting);
    }
    Ok(left)
}

/// Returns whether the option is `--no-restart-guard`. Its variable and key count beside any guard window, as the URL parameter does:
/// a CI job sets them for scripts that are written for production.
fn turns_guard_off(option: &Arg) -> bool {
    option.get_id() == "no_restart_guard"
}

fn has(command: &Command, option: &Arg) -> bool {
    command.get_arguments().any(|arg| arg.get_id() == option.get_id())
}

/// Returns whether two options of a command cannot be given together.
fn exclude(command: &Command, one: &Arg, other: &Arg) -> bool {
    let rules_out = |one: &Arg, other: &Arg| {
        let conflicts = command.get_arg_conflicts_with(one);
        conflicts.iter().any(|arg| arg.get_id() == other.get_id())
    };
    rules_out(one, other) || rules_out(other, one)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_option_is_a_setting_in_every_command_that_has_it() {
        let known = described();
        let options = || options(&known);
        let keys: BTreeMap<_, _> = options()
            .filter_map(|option| Some((option.get_id(), key(option)?)))
            .collect();
        assert!(keys.len() > 10);
        for option in options() {
            assert_eq!(key(option).as_ref(), keys.get(option.get_id()), "{option}");
        }
    }
}
