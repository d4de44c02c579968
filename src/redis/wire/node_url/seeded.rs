//! Parses the URLs of Sentinel groups and clusters.
//!
//! Such a URL does not name the master. It lists *seeds*, the servers that the client first asks for the master: the
//! URL's host, and one more for each `node` parameter.

use url::Url;

use super::advice::{SENTINEL_URL, reject_zone, unknown_parameter};
use super::parsed::{Login, MAX_PARTITIONS, NodeUrl};
use super::standalone::{DEFAULT_PORT, host, tcp_config};
use crate::redis::wire::config::{HostAndPort, Location};

const SENTINEL_PORT: u16 = 26379;
const SENTINEL_PARAMETERS: &str =
    "sentinelServiceName, node, sentinelUsername, sentinelPassword, db and restart_guard";

/// Parses a cluster's URL. Apart from the parameters `node` and `partitions`, it has the form of a standalone server's
/// URL.
pub(super) fn parse_cluster_url(text: &str, url: &Url, uses_tls: bool) -> Result<NodeUrl, String> {
    let mut partitions = None;
    let mut seeds = vec![(host(url)?, url.port().unwrap_or(DEFAULT_PORT))];
    for (name, value) in url.query_pairs() {
        match &*name {
            "node" => seeds.push(parse_seed(&value, DEFAULT_PORT)?),
            "partitions" if partitions.is_some() => {
                return Err("the parameter \"partitions\" is given twice".into());
            }
            "partitions" => {
                let number = value
                    .parse()
                    .ok()
                    .filter(|number| (1..=MAX_PARTITIONS).contains(number));
                let hint = if value.contains('=') {
                    "; write '&' in front of each further parameter"
                } else {
                    ""
                };
                let wrong = format!("partitions is a number from 1 to {MAX_PARTITIONS}{hint}");
                partitions = Some(number.ok_or(wrong)?);
            }
            "db" if value == "0" => {}
            "db" => return Err("quorlock uses only database 0 of a cluster".into()),
            _ => {
                return Err(format!(
                    "{}; a cluster has only the parameters node and partitions, and restart_guard",
                    unknown_parameter(url, &name)
                ));
            }
        }
    }
    let mut rest = url.clone();
    rest.set_query(None);
    let mut config = tcp_config(text, &rest, uses_tls)?;
    if config.database.is_some_and(|number| number != 0) {
        return Err("quorlock uses only database 0 of a cluster".into());
    }
    config.location = Location::Cluster { seeds };
    Ok(NodeUrl {
        config,
        sentinel_login: Login::default(),
        partitions: partitions.unwrap_or(1),
        restart_guard: None,
    })
}

/// Parses a Sentinel group's URL. Its host and port are a sentinel's, but its credentials and its database are the
/// master's.
pub(super) fn parse_sentinel_url(text: &str, url: &Url, uses_tls: bool) -> Result<NodeUrl, String> {
    let mut seeds = vec![(host(url)?, url.port().unwrap_or(SENTINEL_PORT))];
    let mut service = None;
    let mut login = Login::default();
    let mut rest = url.clone();
    rest.set_query(None);
    // Keep a '+' literal instead of decoding it as a space, so that a sentinel's password is written like the master's.
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        let field = match &*name {
            "sentinelServiceName" => &mut service,
            "sentinelUsername" => &mut login.username,
            "sentinelPassword" => &mut login.password,
            "node" => {
                seeds.push(parse_seed(&value, SENTINEL_PORT)?);
                continue;
            }
            "db" => {
                rest.query_pairs_mut().append_pair(&name, &value);
                continue;
            }
            _ => {
                return Err(format!(
                    "{}; a group's are {SENTINEL_PARAMETERS}",
                    unknown_parameter(url, &name)
                ));
            }
        };
        if value.is_empty() || field.replace(value.into_owned()).is_some() {
            return Err(format!("the parameter {name:?} is empty, or is given twice"));
        }
    }
    let service = service.ok_or(format!(
        "it does not say which master of the sentinels is meant; write {SENTINEL_URL}"
    ))?;
    // The name becomes part of the node's address, where a '/' would be read as the start of the database number.
    if !service
        .chars()
        .all(|c| c.is_ascii_graphic() && !"/,?=".contains(c))
    {
        return Err(
            "sentinelServiceName is not a valid master name; write '&' in front of each further parameter"
                .into(),
        );
    }
    let mut config = tcp_config(text, &rest, uses_tls)?;
    config.location = Location::Sentinels { seeds, service };
    Ok(NodeUrl {
        config,
        sentinel_login: login,
        partitions: 1,
        restart_guard: None,
    })
}

/// Parses the value of a `node` parameter: the address of a further sentinel or cluster server.
fn parse_seed(text: &str, default_port: u16) -> Result<HostAndPort, String> {
    reject_zone(text)?;
    let is_bare_address = !text.contains(['@', '/', '?', '#', ',']);
    let url = if is_bare_address {
        Url::parse(&format!("redis://{text}")).ok()
    } else {
        None
    };
    let address = url.and_then(|url| Some((host(&url).ok()?, url.port().unwrap_or(default_port))));
    address.ok_or_else(|| "a parameter \"node\" is not one address; write &node=HOST:PORT for each".into())
}
