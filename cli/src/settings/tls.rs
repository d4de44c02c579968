//! Refuses TLS settings that would encrypt nothing, because no URL uses TLS.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use quorlock::NodeConfig;

use super::setting::Setting;
use crate::connect::nodes;
use crate::exit::Failure;

const OPTIONS: [&str; 4] = ["tls_ca", "tls_cert", "tls_key", "tls_server_name"];

/// Returns where a TLS setting comes from that is meant for the nodes in use. The settings of a source are
/// meant for other nodes if that source has a list of nodes, and a higher source overrides that list.
pub(super) fn origin(options: &[&Arg], explicit: &ArgMatches, layers: &[Vec<Setting<'_>>]) -> Option<String> {
    let is_tls = |option: &Arg| OPTIONS.contains(&option.get_id().as_str());
    let is_list = |option: &Arg| option.get_id() == "node";
    let mut given = options
        .iter()
        .filter(|option| explicit.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine));
    let mut has_higher_list = given.clone().any(|option| is_list(option));
    if let Some(option) = given.find(|option| is_tls(option)) {
        return Some(format!("--{}", option.get_long()?));
    }
    for layer in layers {
        let has_list = layer.iter().any(|setting| is_list(setting.option));
        if !(has_list && has_higher_list)
            && let Some(setting) = layer.iter().find(|setting| is_tls(setting.option))
        {
            return Some(setting.origin.clone());
        }
        has_higher_list |= has_list;
    }
    None
}

/// Fails if the subcommand has URLs, and neither those of the nodes nor those of a change use TLS.
pub(super) fn check_urls(origin: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let values = |id| Vec::from_iter(matches.try_get_many(id).into_iter().flatten().flatten().cloned());
    let mut urls = Vec::new();
    for id in ["node", "to", "add", "remove"] {
        urls.extend(nodes::split(&format!("--{id}"), &values(id))?);
    }
    for pair in values("replace") {
        urls.extend(nodes::split_replacement(&pair)?);
    }
    let uses_tls = |url: &String| NodeConfig::from_url(url).is_ok_and(|node| node.uses_tls());
    if urls.is_empty() || urls.iter().any(uses_tls) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{origin} is set, but no node's URL uses TLS, so nothing would be encrypted: write rediss:// in the \
         URLs, or remove the TLS settings"
    )))
}
