//! Precedence between the sources of options: the command line, then the environment, then the configuration file.
//!
//! Each source is a layer. A setting is discarded if a higher layer sets the same option or a conflicting option. A
//! password is also discarded if a higher layer sets the node URLs, so that it is never sent to the wrong servers.

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use quorlock::cli::typed;

use super::setting::{ADDRESS_MAP_OPTION, SENTINEL_PASSWORD_OPTION, Setting, is_password_option};
use crate::exit::Failure;

/// Returns the settings that environment variables supply for `options`. An empty variable is treated as unset.
pub(super) fn from_environment<'a>(options: &[&'a Arg]) -> Vec<Setting<'a>> {
    options.iter().copied().filter_map(from_variable).collect()
}

fn from_variable(option: &Arg) -> Option<Setting<'_>> {
    let variable = option.get_env()?;
    let value = std::env::var_os(variable).filter(|value| !value.is_empty())?;
    let is_flag = matches!(option.get_action(), ArgAction::SetTrue);
    let is_verbatim = ["key_prefix", "name"].contains(&option.get_id().as_str());
    let value = match value.to_str() {
        // Some env file loaders keep quotes or a carriage return, so an empty value can arrive as `""`.
        Some(text) if !is_verbatim && typed::bare(text).is_empty() => return None,
        Some(text) if is_flag => match typed::boolean(text) {
            Some(is_on) => is_on.to_string().into(),
            None => text.into(),
        },
        _ => value,
    };
    Some(Setting {
        option,
        values: vec![value],
        origin: variable.to_string_lossy().into_owned(),
        is_variable: true,
        directory: None,
    })
}

/// Returns the validated settings that take effect for `command`. `explicit` has the options from the command line, and
/// `layers` has the other sources, highest precedence first.
pub(super) fn merge<'a>(
    command: &'a Command,
    explicit: &ArgMatches,
    layers: [Vec<Setting<'a>>; 2],
) -> Result<Vec<Setting<'a>>, Failure> {
    let mut overrides = Vec::new();
    for option in command.get_arguments() {
        if !option.is_global_set()
            && explicit.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
        {
            overrides.push(Override {
                option,
                is_enabled: true,
                is_on_command_line: true,
            });
        }
    }
    let mut merged = Vec::new();
    for layer in layers {
        for setting in without_overridden(command, &overrides, layer)? {
            setting.validate()?;
            overrides.push(Override {
                option: setting.option,
                is_enabled: !setting.is_disabled_flag(),
                is_on_command_line: false,
            });
            merged.push(setting);
        }
    }
    Ok(merged)
}

/// An option that a higher layer has set, and that may override settings from lower layers.
struct Override<'a> {
    option: &'a Arg,
    /// `false` for a flag that is set to `false`. Such a flag does not conflict with other options.
    is_enabled: bool,
    is_on_command_line: bool,
}

impl Override<'_> {
    /// Returns whether a value for `option` from a source with lower precedence must be discarded.
    fn discards(&self, command: &Command, option: &Arg) -> bool {
        let is_same = self.option.get_id() == option.get_id();
        let can_coexist =
            is_no_restart_guard(option) || (is_no_restart_guard(self.option) && !self.is_on_command_line);
        let is_conflict = are_in_conflict(command, self.option, option) && !can_coexist;
        // A password from a source with lower precedence was meant for other nodes than the ones that this source sets.
        let is_password = is_password_option(option) || option.get_id() == SENTINEL_PASSWORD_OPTION;
        let is_password_for_other_nodes = self.option.get_id() == "node" && is_password;
        is_same || (self.is_enabled && (is_conflict || is_password_for_other_nodes))
    }
}

/// Returns the settings in `layer` (the environment or the file) that `command` accepts and that no source with higher precedence
/// overrides. Fails if two of the remaining settings conflict with each other.
fn without_overridden<'a>(
    command: &'a Command,
    overrides: &[Override<'_>],
    layer: Vec<Setting<'a>>,
) -> Result<Vec<Setting<'a>>, Failure> {
    let mut kept: Vec<Setting<'a>> = Vec::new();
    let are_nodes_overridden = overrides.iter().any(|higher| higher.option.get_id() == "node")
        && layer.iter().any(|setting| setting.option.get_id() == "node");
    for setting in layer {
        let option = setting.option;
        // If a source lists nodes and sets `no-restart-guard`, that unsafe flag was meant for those nodes. Drop the flag if a
        // source with higher precedence has replaced the nodes. Likewise an address map: another deployment may announce the same
        // private addresses, and its locks would then go to the wrong servers.
        if are_nodes_overridden && (is_no_restart_guard(option) || option.get_id() == ADDRESS_MAP_OPTION) {
            continue;
        }
        if !has_option(command, option) || overrides.iter().any(|higher| higher.discards(command, option)) {
            continue;
        }
        let conflicting = kept.iter().find(|other| {
            !other.is_disabled_flag()
                && !setting.is_disabled_flag()
                && are_in_conflict(command, other.option, option)
        });
        if let Some(other) = conflicting
            && !is_no_restart_guard(option)
            && !is_no_restart_guard(other.option)
        {
            return Err(Failure::usage(format!(
                "{} and {} exclude each other: remove one of them",
                other.origin, setting.origin
            )));
        }
        kept.push(setting);
    }
    Ok(kept)
}

/// Returns whether the option is `--no-restart-guard`.
///
/// On the command line, this flag conflicts with `--guard-window`. From the environment or the configuration file it does not, so
/// that a CI job can disable the restart guard for production scripts that set a guard window.
fn is_no_restart_guard(option: &Arg) -> bool {
    option.get_id() == "no_restart_guard"
}

fn has_option(command: &Command, option: &Arg) -> bool {
    command.get_arguments().any(|arg| arg.get_id() == option.get_id())
}

/// Returns whether two options of `command` cannot be used together. A conflict may be declared on either option.
fn are_in_conflict(command: &Command, first: &Arg, second: &Arg) -> bool {
    declares_conflict(command, first, second) || declares_conflict(command, second, first)
}

fn declares_conflict(command: &Command, option: &Arg, other: &Arg) -> bool {
    let conflicts = command.get_arg_conflicts_with(option);
    conflicts.iter().any(|arg| arg.get_id() == other.get_id())
}
