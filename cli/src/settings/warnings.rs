//! Warnings about options and environment variables that are accepted, but are probably mistakes.

use std::ffi::OsStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use quorlock::cli::typed;

use super::setting::{
    ADDRESS_MAP_OPTION, PASSWORD_OPTIONS, SENTINEL_PASSWORD_OPTION, VARIABLE_PREFIX, all_options,
};
use crate::args::variables;
use crate::connect::nodes;
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;

/// Known `QUORLOCK_*` variables that set no option: those that the CLI sets for a child process, the log filter, the
/// testbed's server executable, and those of the compose file.
const NON_OPTION_VARIABLES: [&str; 12] = [
    variables::RESOURCE,
    variables::READ_TOKEN,
    variables::PERMIT,
    variables::FENCING_TOKEN,
    variables::PERIOD,
    variables::LOG,
    variables::REDIS_SERVER,
    "QUORLOCK_REDIS_IMAGE",
    "QUORLOCK_BINARY",
    "QUORLOCK_EXPORTER_IMAGE",
    "QUORLOCK_GRAFANA_IMAGE",
    "QUORLOCK_PROMETHEUS_IMAGE",
];
/// Arguments that become part of a lock's Redis key. They are used verbatim, without trimming spaces or quotes.
const KEY_ARGUMENTS: [&str; 3] = ["key_prefix", "resource", "election"];

/// Warns about `QUORLOCK_*` environment variables that the CLI does not recognise, such as misspelled ones.
pub(super) fn warn_of_unknown_variables(cli: &Command, report: &Report) {
    let known: Vec<&OsStr> = all_options(cli)
        .chain(cli.get_arguments())
        .filter_map(Arg::get_env)
        .chain(NON_OPTION_VARIABLES.map(OsStr::new))
        .collect();
    let mut unknown: Vec<String> = std::env::vars_os()
        .filter(|(name, value)| !value.is_empty() && !known.contains(&&**name))
        .map(|(name, _)| name.to_string_lossy().into_owned())
        .filter(|name| typed::bare(name).starts_with(VARIABLE_PREFIX))
        .collect();
    unknown.sort_unstable();
    if !unknown.is_empty() {
        report.ignored_setting(&format!(
            "unknown variables, which have no effect: {}",
            unknown.join(", ")
        ));
    }
}

/// Warns if the password setting from `origin` was discarded, and the nodes are left without any password. A password
/// is discarded when a source with higher precedence sets the node URLs.
pub(super) fn warn_if_password_unused(origin: &str, matches: &ArgMatches, report: &Report) {
    if has_nodes_without_password(matches) {
        report.ignored_setting(&format!(
            "{origin} is not used, because the node URLs come from a source with higher precedence. If they \
             need this password, add --password-file or --credentials-command"
        ));
    }
}

/// Returns whether the subcommand has node URLs, but neither the URLs nor an option supply a password.
fn has_nodes_without_password(matches: &ArgMatches) -> bool {
    let Some((_, command)) = matches.subcommand() else {
        return false;
    };
    let Ok(Some(mut lists)) = command.try_get_many::<String>("node") else {
        return false;
    };
    let has_password_option = PASSWORD_OPTIONS
        .iter()
        .any(|id| command.try_contains_id(id).unwrap_or(false));
    !has_password_option && !lists.any(|list| nodes::contains_password(list))
}

/// As [`warn_if_password_unused`], for the sentinels' password. `matches` are the subcommand's.
pub(super) fn warn_if_sentinel_password_unused(origin: &str, matches: &ArgMatches, report: &Report) {
    let is_needed = node_lists(matches)
        .iter()
        .any(|list| list.contains("-sentinel://") && !list.contains("sentinelpassword="));
    if is_needed && !matches.try_contains_id(SENTINEL_PASSWORD_OPTION).unwrap_or(false) {
        report.ignored_setting(&format!(
            "{origin} is not used, because the node URLs come from a source with higher precedence. If their \
             sentinels need this password, add --sentinel-password-file"
        ));
    }
}

/// Warns if there is an address map, but no node announces addresses. `matches` are the subcommand's.
pub(super) fn warn_if_address_map_unused(matches: &ArgMatches, report: &Report) {
    let lists = node_lists(matches);
    let is_announcing = lists
        .iter()
        .any(|list| list.contains("-sentinel://") || list.contains("-cluster://"));
    let has_map = matches!(matches.try_get_many::<String>(ADDRESS_MAP_OPTION), Ok(Some(_)));
    if has_map && !lists.is_empty() && !is_announcing {
        report.ignored_setting(
            "the address map has no effect, because no node is a Sentinel group or a cluster: remove it, and \
             write the reachable addresses in the nodes' URLs",
        );
    }
}

/// Warns if `QUORLOCK_KEY_PREFIX` is empty, but keys get a prefix from the default or the file. `--quiet` does not suppress the
/// warning, because a client without a prefix could hold the same lock. `matches` are the subcommand's.
pub(super) fn warn_if_empty_prefix_ignored(matches: &ArgMatches, report: &Report) {
    let Ok(Some(mut prefixes)) = matches.try_get_raw("key_prefix") else {
        return;
    };
    let is_variable_empty = std::env::var_os("QUORLOCK_KEY_PREFIX").is_some_and(|value| value.is_empty());
    let is_explicit = matches.value_source("key_prefix") == Some(ValueSource::CommandLine);
    if is_variable_empty && !is_explicit && prefixes.any(|prefix| !prefix.is_empty()) {
        report.print(&Event::Log {
            weight: EventLevel::Warning,
            text: "QUORLOCK_KEY_PREFIX is empty, which counts as not set, so locks are not shared with clients that have no \
                   prefix: unset the variable, or give --key-prefix '' for keys without a prefix",
        });
    }
}

/// Returns the values of `--node`, in lower case.
fn node_lists(matches: &ArgMatches) -> Vec<String> {
    let lists = matches.try_get_many::<String>("node").ok().flatten();
    lists
        .into_iter()
        .flatten()
        .map(|list| list.to_lowercase())
        .collect()
}

/// Warns about values that are valid, but probably mistakes. `--quiet` does not suppress these warnings, because such a
/// mistake can give a lock two holders.
pub(super) fn warn_of_likely_mistakes(command: &Command, matches: &ArgMatches, report: &Report) {
    for option in command.get_arguments() {
        let Ok(Some(values)) = matches.try_get_raw(option.get_id().as_str()) else {
            continue;
        };
        for value in values.filter_map(OsStr::to_str) {
            if let Some(text) = likely_mistake(option, value) {
                report.print(&Event::Log {
                    weight: EventLevel::Warning,
                    text: &text,
                });
            }
        }
    }
}

/// Returns a warning if `value` is probably a mistake, such as a lock name with a trailing space.
fn likely_mistake(option: &Arg, value: &str) -> Option<String> {
    let id = option.get_id().as_str();
    if id == "handle" {
        // The message omits the handle itself, because anyone who has the handle can release the lock.
        let problem = typed::stray(value.trim_end_matches(['\r', '\n']))?;
        return Some(format!(
            "the handle {problem}: unless that is part of the lock's name, give the handle exactly as it was printed"
        ));
    }
    if !KEY_ARGUMENTS.contains(&id) {
        return None;
    }
    let is_prefix = id == "key_prefix";
    let problem = match typed::stray(value) {
        Some(problem) => problem,
        None if is_prefix && value.contains(" #") => "contains a comment",
        None if is_prefix && value.contains("${") => "contains a variable that was not expanded",
        None => return None,
    };
    let what = if is_prefix {
        "key prefix".to_owned()
    } else {
        format!("name {:?}", typed::excerpt(value))
    };
    Some(format!(
        "the {what} {problem}. It is used verbatim, so clients that write it differently do not share its locks"
    ))
}
