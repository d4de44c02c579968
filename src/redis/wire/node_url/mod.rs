//! Parses a node's URL into a configuration for the client library, fred.
//!
//! The scheme selects a standalone server over TCP or a Unix socket, a Sentinel group, or a cluster. Parsing is strict:
//! an unknown parameter is an error.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the entry point, [`read`], and the URLs of standalone servers |
//! | `seeded.rs` | the URLs of Sentinel groups and clusters |
//! | `advice.rs` | error messages that name the likely mistake |
//! | `redact.rs` | removes the credentials from a URL that an error shows |

mod advice;
mod redact;
mod seeded;

use fred::types::config::{Config, Server, ServerConfig};
use percent_encoding::percent_decode_str;
use url::{Host, Url};

use self::advice::{reject_common_typos, stray_character, unescaped_characters, unknown_parameter};
use self::redact::redacted;
use self::seeded::{parse_cluster_url, parse_sentinel_url};
use super::unix;
use crate::options::ConfigError;

const SLASH_ADVICE: &str = "write %2F for a '/' in a password";
const DEFAULT_PORT: u16 = 6379;
#[cfg(not(feature = "tls"))]
pub(crate) const NEEDS_TLS: &str = "TLS needs quorlock's feature \"tls\", which this build does not have";
const CLUSTER_URL: &str = "redis-cluster://HOST:PORT?node=HOST:PORT";
/// The limit for `?partitions=`. Each partition has its own heartbeats, so more partitions would put a noticeable load
/// on the cluster.
pub(crate) const MAX_PARTITIONS: usize = 64;
const SENTINEL_URL: &str = "redis-sentinel://HOST:PORT?sentinelServiceName=NAME";

/// A parsed node URL.
pub(crate) struct NodeUrl {
    pub(crate) config: Config,
    pub(crate) sentinel_login: Login,
    /// A cluster's number of partitions. 1 for other nodes.
    pub(crate) partitions: usize,
    /// `None` if the URL has no parameter `restart_guard`.
    pub(crate) restart_guard: Option<bool>,
}

/// The user name and the password for a group's sentinels, which may differ from the master's.
#[derive(Clone, Default)]
pub(crate) struct Login {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
}

/// Parses a node's URL. The error shows the URL without its credentials.
pub(crate) fn read(text: &str) -> Result<NodeUrl, ConfigError> {
    let parsed = reject_common_typos(text)
        .and_then(|()| parse(text).map_err(|reason| unescaped_characters(text).unwrap_or(reason)));
    parsed.map_err(|reason| ConfigError::Url {
        shown: redacted(text),
        reason: reason.into(),
    })
}

fn parse(text: &str) -> Result<NodeUrl, String> {
    let mut rest = Url::parse(text).map_err(|error| match stray_character(text) {
        Some(stray) => format!("{error}: {stray}"),
        None => error.to_string(),
    })?;
    let restart_guard = take_restart_guard(&mut rest)?;
    Ok(NodeUrl {
        restart_guard,
        ..parse_by_scheme(text, &rest)?
    })
}

/// Removes the parameter `restart_guard`, which is valid with every scheme, and returns its value.
fn take_restart_guard(url: &mut Url) -> Result<Option<bool>, String> {
    // Split the raw query, so that the other parameters keep their exact bytes: decoding turns '+' into a space, which
    // is wrong for a sentinel's password.
    let query = url.query().unwrap_or_default().to_owned();
    let mut others = Vec::new();
    let mut restart_guard = None;
    for parameter in query.split('&') {
        // After a second '?', the parameter would silently become part of the previous value, which may be a password.
        if parameter.contains("?restart_guard=") {
            return Err("it has a second '?'; write &restart_guard= behind another parameter".into());
        }
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        if name != "restart_guard" {
            others.push(parameter);
            continue;
        }
        let is_on = match &*value.to_ascii_lowercase() {
            "on" => true,
            "off" => false,
            _ if value.contains('=') => {
                return Err(
                    "restart_guard is on or off; write '&' in front of each further parameter".into(),
                );
            }
            _ => return Err("restart_guard is on or off".into()),
        };
        if restart_guard.replace(is_on).is_some() {
            return Err("the parameter \"restart_guard\" is given twice".into());
        }
    }
    if restart_guard.is_some() {
        url.set_query(Some(&others.join("&")));
    }
    Ok(restart_guard)
}

fn parse_by_scheme(text: &str, url: &Url) -> Result<NodeUrl, String> {
    let config = match url.scheme() {
        "redis" | "valkey" => tcp_config(text, url, false),
        "rediss" | "valkeys" => tcp_config(text, url, true),
        "redis+unix" | "valkey+unix" | "unix" => unix_config(url),
        "redis-sentinel" | "valkey-sentinel" => return parse_sentinel_url(text, url, false),
        "rediss-sentinel" | "valkeys-sentinel" => return parse_sentinel_url(text, url, true),
        scheme if scheme.contains("sentinel") => {
            Err(format!("unknown scheme {scheme:?}; write {SENTINEL_URL}"))
        }
        "redis-cluster" | "valkey-cluster" => return parse_cluster_url(text, url, false),
        "rediss-cluster" | "valkeys-cluster" => return parse_cluster_url(text, url, true),
        scheme if scheme.contains("cluster") => {
            Err(format!("unknown scheme {scheme:?}; write {CLUSTER_URL}"))
        }
        scheme => Err(format!(
            "unknown scheme {scheme:?}; known are redis, rediss, valkey, valkeys, redis+unix, redis-sentinel and redis-cluster"
        )),
    };
    Ok(NodeUrl {
        config: config?,
        sentinel_login: Login::default(),
        partitions: 1,
        restart_guard: None,
    })
}

fn host(url: &Url) -> Result<String, String> {
    match url.host() {
        Some(Host::Domain(name)) if name.contains(['&', '=']) => {
            Err("write a '?' in front of the first parameter".into())
        }
        Some(Host::Domain(name)) if !name.is_empty() => decoded(name),
        Some(Host::Ipv4(ip)) => Ok(ip.to_string()),
        Some(Host::Ipv6(ip)) => Ok(ip.to_string()),
        _ => Err("it has no host".into()),
    }
}

fn tcp_config(text: &str, url: &Url, uses_tls: bool) -> Result<Config, String> {
    let host = host(url)?;
    if let Some((name, _)) = url.query_pairs().find(|(name, _)| name != "db") {
        return Err(unknown_parameter(&name));
    }
    reject_fragment(url)?;
    let mut number = match url.path().trim_matches('/') {
        "" => None,
        path if path.contains('@') => {
            return Err(format!(
                "the part after the '/' is not the number of a database; {SLASH_ADVICE}"
            ));
        }
        number => Some(database(number, "the part after the '/'")?),
    };
    for (_, value) in url.query_pairs() {
        let given = database(&value, "the parameter \"db\"")?;
        if *number.get_or_insert(given) != given {
            return Err("it names two databases; keep the one after the '/'".into());
        }
    }
    let username = Some(decoded(url.username())?).filter(|name| !name.is_empty());
    // The `url` crate reports an empty password as a missing one, so look for it in the original text.
    if url.password().is_none() && text.split(['/', '?', '#']).any(|part| part.contains(":@")) {
        non_empty_password(String::new())?;
    }
    let password = url.password().map(decoded).transpose()?;
    let port = url.port().unwrap_or(DEFAULT_PORT);
    let config = Config {
        server: ServerConfig::Centralized {
            server: Server::new(host, port),
        },
        username,
        password,
        database: number,
        ..Config::default()
    };
    if uses_tls { with_tls(config) } else { Ok(config) }
}

/// Enables TLS with a placeholder connector that trusts no certificate. [`NodeConfig`](crate::redis::NodeConfig)
/// replaces it with the configured one.
#[cfg(feature = "tls")]
fn with_tls(config: Config) -> Result<Config, String> {
    let connector = crate::redis::wire::tls::TlsOptions::default()
        .trusting(rustls::RootCertStore::empty(), Vec::new())
        .map_err(|error| error.to_string())?;
    Ok(Config {
        tls: Some(connector.into()),
        ..config
    })
}

#[cfg(not(feature = "tls"))]
fn with_tls(_: Config) -> Result<Config, String> {
    Err(NEEDS_TLS.into())
}

fn unix_config(url: &Url) -> Result<Config, String> {
    if url.host_str().is_some_and(|host| !host.is_empty()) {
        return Err("a socket's path is absolute: redis+unix:///path/to/socket".into());
    }
    let path = decoded(url.path())?;
    if path.trim_matches('/').is_empty() {
        return Err("it has no path".into());
    }
    reject_fragment(url)?;
    let mut config = Config {
        server: unix::server_at(&path)?,
        ..Config::default()
    };
    for (name, value) in url.query_pairs() {
        match &*name {
            "db" => config.database = Some(database(&value, "the parameter \"db\"")?),
            "username" | "user" => config.username = Some(value.into_owned()),
            "password" | "pass" => config.password = Some(non_empty_password(value.into_owned())?),
            _ => return Err(unknown_parameter(&name)),
        }
    }
    Ok(config)
}

/// Rejects an empty password, which most likely comes from an unset environment variable.
fn non_empty_password(password: String) -> Result<String, String> {
    if password.is_empty() {
        return Err("an empty password; leave it out, with its colon, if the server has none or it is given in another way".into());
    }
    Ok(password)
}

fn reject_fragment(url: &Url) -> Result<(), String> {
    match url.fragment() {
        Some(_) => Err("it contains a '#'; write %23 for one in a password".into()),
        None => Ok(()),
    }
}

fn database(text: &str, place: &str) -> Result<u8, String> {
    text.parse()
        .map_err(|_| format!("{place} is not the number of a database, from 0 to 255"))
}

fn decoded(text: &str) -> Result<String, String> {
    let bytes = percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| "its percent-encoding is not UTF-8; write %25 for '%'")?;
    Ok(bytes.into_owned())
}
