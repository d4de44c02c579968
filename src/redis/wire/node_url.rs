//! The URL of a node.

use std::sync::Arc;

use fred::types::config::{Config, Server, ServerConfig};
use percent_encoding::percent_decode_str;
use url::{Host, Url};

use crate::options::ConfigError;

const ENCODED: &str = "write %2F for a '/' in a password";
/// The characters that end the part of a URL with the user name and the password, and their escapes.
const ESCAPES: [(char, &str); 3] = [('/', "%2F"), ('?', "%3F"), ('#', "%23")];
const DEFAULT_PORT: u16 = 6379;
#[cfg(not(feature = "tls"))]
pub(crate) const NEEDS_TLS: &str = "TLS needs quorlock's feature \"tls\", which this build does not have";
const CLUSTER_URL: &str = "redis-cluster://HOST:PORT?node=HOST:PORT";
/// With more, the heartbeats of a client would be a load of their own.
pub(crate) const MAX_PARTITIONS: usize = 64;
const SENTINEL_PORT: u16 = 26379;
const GROUP_URL: &str = "redis-sentinel://HOST:PORT?sentinelServiceName=NAME";
const GROUP_PARAMETERS: &str =
    "sentinelServiceName, node, sentinelUsername, sentinelPassword, db and restart_guard";

/// What a URL says.
pub(crate) struct NodeUrl {
    pub(crate) config: Config,
    pub(crate) sentinel_login: Login,
    pub(crate) partitions: usize,
    /// `None` if the URL has no parameter `restart_guard`.
    pub(crate) restart_guard: Option<bool>,
}

/// The user and the password for a group's sentinels.
#[derive(Clone, Default)]
pub(crate) struct Login {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
}

/// Reads a URL into a configuration of the client library. The error shows the URL without its credentials.
pub(crate) fn read(text: &str) -> Result<NodeUrl, ConfigError> {
    let wrong = |reason: String| ConfigError::Url {
        shown: redacted(text),
        reason: reason.into(),
    };
    if text.trim().is_empty() {
        return Err(wrong("it is empty".into()));
    }
    if text.starts_with('\u{feff}') {
        return Err(wrong(
            "it begins with a byte-order mark; save its file without one".into(),
        ));
    }
    if text.contains("://") && text.trim_start().starts_with(['"', '\'', '[']) {
        return Err(wrong("it begins with a quote or a bracket; remove them".into()));
    }
    match text.matches("://").count() {
        0 if text.contains("//") => {
            return Err(wrong("no ':' before the \"//\"; write redis://host:port".into()));
        }
        0 => return Err(wrong("no scheme; write redis://host:port".into())),
        1 => {}
        _ if text.contains("node=") => return Err(wrong("write &node=HOST:PORT, without a scheme".into())),
        _ => {
            return Err(wrong(
                "this is more than one URL; separate URLs by commas or blanks, and write %2F for a '/' in a password".into(),
            ));
        }
    }
    if has_bare_ipv6(text) {
        return Err(wrong("an IPv6 address needs brackets: redis://[::1]:6379".into()));
    }
    for (name, value) in [
        ("node", "HOST:PORT"),
        ("partitions", "NUMBER"),
        ("restart_guard", "off"),
    ] {
        if text.contains(&format!("&{name}=")) && !text.contains('?') {
            return Err(wrong(format!(
                "the first parameter follows a '?': write ?{name}={value}"
            )));
        }
    }
    parse(text).map_err(|reason| wrong(unescaped_characters(text).unwrap_or(reason)))
}

/// Names the characters that end the user name or the password too early. `None` unless the URL is valid once they are escaped.
fn unescaped_characters(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let (login, address) = rest.rsplit_once('@')?;
    // The '@' is in a socket's path, or in the value of a parameter.
    if scheme.contains("unix") || login.to_lowercase().contains("password=") {
        return None;
    }
    let mut escaped = login.to_owned();
    let mut advice = Vec::new();
    for (character, escape) in ESCAPES {
        if login.contains(character) {
            escaped = escaped.replace(character, escape);
            advice.push(format!("{escape} for '{character}'"));
        }
    }
    if advice.is_empty() || parse(&format!("{scheme}://{escaped}@{address}")).is_err() {
        return None;
    }
    Some(format!(
        "the user name or password has a character that must be escaped; write {}",
        advice.join(", ")
    ))
}

/// Names a character that no host or port has. `None` if there is none, or if the text may be a password.
fn stray_character(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("://")?;
    let address = rest.rsplit('@').next()?.split(['/', '?', '#']).next()?;
    let is_usual = |c: char| c.is_alphanumeric() || ".-_:[]%".contains(c);
    let (at, stray) = address.char_indices().find(|(_, c)| !is_usual(*c))?;
    // Without an '@', what follows a colon may be a password whose host is missing.
    let is_shown = rest.contains('@') || !address[..at].contains(':');
    is_shown.then(|| format!("its host or port contains {stray:?}; remove that character"))
}

fn parse(text: &str) -> Result<NodeUrl, String> {
    let mut rest = Url::parse(text).map_err(|error| match stray_character(text) {
        Some(stray) => format!("{error}: {stray}"),
        None => error.to_string(),
    })?;
    let restart_guard = take_restart_guard(&mut rest)?;
    Ok(NodeUrl {
        restart_guard,
        ..by_scheme(text, &rest)?
    })
}

/// Removes the parameter `restart_guard`, which every form of URL has, and returns its value.
fn take_restart_guard(url: &mut Url) -> Result<Option<bool>, String> {
    // The other parameters keep their bytes: a '+' means a blank in some of them only.
    let query = url.query().unwrap_or_default().to_owned();
    let mut others = Vec::new();
    let mut restart_guard = None;
    for parameter in query.split('&') {
        // Otherwise the parameter would become a part of the value before it, which may be a password.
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

fn by_scheme(text: &str, url: &Url) -> Result<NodeUrl, String> {
    let config = match url.scheme() {
        "redis" | "valkey" => over_tcp(text, url, false),
        "rediss" | "valkeys" => over_tcp(text, url, true),
        "redis+unix" | "valkey+unix" | "unix" => over_unix(url),
        "redis-sentinel" | "valkey-sentinel" => return of_group(text, url, false),
        "rediss-sentinel" | "valkeys-sentinel" => return of_group(text, url, true),
        scheme if scheme.contains("sentinel") => Err(format!("unknown scheme {scheme:?}; write {GROUP_URL}")),
        "redis-cluster" | "valkey-cluster" => return of_cluster(text, url, false),
        "rediss-cluster" | "valkeys-cluster" => return of_cluster(text, url, true),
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

/// Reads a cluster's URL. Without its further seeds, it is a master's URL.
fn of_cluster(text: &str, url: &Url, tls: bool) -> Result<NodeUrl, String> {
    let mut partitions = None;
    let mut hosts = vec![(host(url)?, url.port().unwrap_or(DEFAULT_PORT))];
    for (name, value) in url.query_pairs() {
        match &*name {
            "node" => hosts.push(further_seed(&value, DEFAULT_PORT)?),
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
            "db" => return Err("a cluster has only the database 0".into()),
            "user" | "username" | "pass" | "password" => {
                return Err(format!(
                    "the parameter {name:?} is for sockets; write {}://user:password@host",
                    url.scheme()
                ));
            }
            _ => {
                return Err(format!(
                    "{}; a cluster has only the parameters node and partitions, and restart_guard",
                    unknown_parameter(&name)
                ));
            }
        }
    }
    let mut rest = url.clone();
    rest.set_query(None);
    let config = over_tcp(text, &rest, tls)?;
    match config.database {
        None | Some(0) => Ok(NodeUrl {
            config: Config {
                server: ServerConfig::new_clustered(hosts),
                ..config
            },
            sentinel_login: Login::default(),
            partitions: partitions.unwrap_or(1),
            restart_guard: None,
        }),
        Some(_) => Err("a cluster has only the database 0".into()),
    }
}

/// Reads a Sentinel group's URL. Without the group's parameters, it is a master's URL with a sentinel's address.
fn of_group(text: &str, url: &Url, tls: bool) -> Result<NodeUrl, String> {
    let mut hosts = vec![(host(url)?, url.port().unwrap_or(SENTINEL_PORT))];
    let (mut service, mut login, mut rest) = (None, Login::default(), url.clone());
    rest.set_query(None);
    // A '+' is no blank here, as in the master's password.
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        let once = match &*name {
            "sentinelServiceName" => &mut service,
            "sentinelUsername" => &mut login.username,
            "sentinelPassword" => &mut login.password,
            "node" => {
                hosts.push(further_seed(&value, SENTINEL_PORT)?);
                continue;
            }
            "db" => {
                rest.query_pairs_mut().append_pair(&name, &value);
                continue;
            }
            _ => {
                return Err(format!(
                    "{}; a group's are {GROUP_PARAMETERS}",
                    unknown_parameter(&name)
                ));
            }
        };
        if value.is_empty() || once.replace(value.into_owned()).is_some() {
            return Err(format!("the parameter {name:?} is empty, or is given twice"));
        }
    }
    let service = service.ok_or(format!(
        "it does not say which master of the sentinels is meant; write {GROUP_URL}"
    ))?;
    // The name becomes a part of the node's address, where a '/' would begin the database.
    if !service
        .chars()
        .all(|c| c.is_ascii_graphic() && !"/,?=".contains(c))
    {
        return Err(
            "sentinelServiceName is no name of a master; write '&' in front of each further parameter".into(),
        );
    }
    if login.username.is_some() && login.password.is_none() {
        return Err("sentinelUsername needs sentinelPassword".into());
    }
    let mut config = over_tcp(text, &rest, tls)?;
    config.server = ServerConfig::new_sentinel(hosts, service);
    Ok(NodeUrl {
        config,
        sentinel_login: login,
        partitions: 1,
        restart_guard: None,
    })
}

/// Reads the value of a parameter `node`.
fn further_seed(text: &str, default_port: u16) -> Result<(String, u16), String> {
    let url = Url::parse(&format!("redis://{text}")).ok();
    let url = url.filter(|_| !text.contains(['@', '/', '?', '#', ',']));
    let address = url.and_then(|url| Some((host(&url).ok()?, url.port().unwrap_or(default_port))));
    address.ok_or_else(|| "a parameter \"node\" is not one address; write &node=HOST:PORT for each".into())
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

fn over_tcp(text: &str, url: &Url, tls: bool) -> Result<Config, String> {
    let host = host(url)?;
    if let Some((name, _)) = url.query_pairs().find(|(name, _)| name != "db") {
        return Err(unknown_parameter(&name));
    }
    refuse_fragment(url)?;
    let mut number = match url.path().trim_matches('/') {
        "" => None,
        path if path.contains('@') => {
            return Err(format!(
                "the part after the '/' is not the number of a database; {ENCODED}"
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
    // The parser drops an empty password.
    if url.password().is_none() && text.split(['/', '?', '#']).any(|part| part.contains(":@")) {
        given(String::new())?;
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
    if tls { encrypted(config) } else { Ok(config) }
}

/// The connector trusts nobody: [`NodeConfig`](crate::redis::NodeConfig) adds the authorities.
#[cfg(feature = "tls")]
fn encrypted(config: Config) -> Result<Config, String> {
    let connector = super::tls::TlsOptions::default()
        .trusting(rustls::RootCertStore::empty(), Vec::new())
        .map_err(|error| error.to_string())?;
    Ok(Config {
        tls: Some(connector.into()),
        ..config
    })
}

#[cfg(not(feature = "tls"))]
fn encrypted(_: Config) -> Result<Config, String> {
    Err(NEEDS_TLS.into())
}

fn over_unix(url: &Url) -> Result<Config, String> {
    if url.host_str().is_some_and(|host| !host.is_empty()) {
        return Err("a socket's path is absolute: redis+unix:///path/to/socket".into());
    }
    let path = decoded(url.path())?;
    if path.trim_matches('/').is_empty() {
        return Err("it has no path".into());
    }
    refuse_fragment(url)?;
    let mut config = Config {
        server: super::unix::server_at(&path)?,
        ..Config::default()
    };
    for (name, value) in url.query_pairs() {
        match &*name {
            "db" => config.database = Some(database(&value, "the parameter \"db\"")?),
            "username" | "user" => config.username = Some(value.into_owned()),
            "password" | "pass" => config.password = Some(given(value.into_owned())?),
            _ => return Err(unknown_parameter(&name)),
        }
    }
    Ok(config)
}

/// Returns whether the host is an IPv6 address without brackets.
fn has_bare_ipv6(text: &str) -> bool {
    let rest = text.split_once("://").map_or("", |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    host.matches(':').count() > 1 && host.chars().all(|c| c == ':' || c.is_ascii_hexdigit())
}

/// Refuses an empty password, which most likely comes from a variable that is not set.
fn given(password: String) -> Result<String, String> {
    match password.is_empty() {
        true => Err("an empty password; leave it out, with its colon, if the server has none or it is given in another way".into()),
        false => Ok(password),
    }
}

fn refuse_fragment(url: &Url) -> Result<(), String> {
    match url.fragment() {
        Some(_) => Err("it contains a '#'; write %23 for one in a password".into()),
        None => Ok(()),
    }
}

fn database(text: &str, place: &str) -> Result<u8, String> {
    text.parse()
        .map_err(|_| format!("{place} is not the number of a database, from 0 to 255"))
}

/// Shows only well-known names: another name may be part of a password with a '?' or '&' that is not encoded.
fn unknown_parameter(name: &str) -> String {
    const KNOWN_ELSEWHERE: [&str; 13] = [
        "partition",
        "shards",
        "database",
        "decode_responses",
        "dial_timeout",
        "family",
        "health_check_interval",
        "socket_connect_timeout",
        "socket_timeout",
        "ssl_ca_certs",
        "protocol",
        "client_name",
        "timeout",
    ];
    match name {
        "user" | "username" | "pass" | "password" => {
            format!("the parameter {name:?} is for sockets; write redis://user:password@host")
        }
        "node" => format!(
            "the parameter {name:?} is for sentinels and clusters; write {CLUSTER_URL}, or {GROUP_URL}"
        ),
        "partitions" => format!(
            "the parameter {name:?} is for clusters; write redis-cluster://HOST:PORT?partitions=NUMBER"
        ),
        "sentinelServiceName" => format!("the parameter {name:?} is for sentinels; write {GROUP_URL}"),
        "master_name" | "sentinelMasterId" | "serviceName" => {
            format!("unknown parameter {name:?}; write {GROUP_URL}")
        }
        "ssl_cert_reqs" => format!(
            "unknown parameter {name:?}; to trust a self-signed certificate, give it to --tls-ca (TlsOptions::ca_file)"
        ),
        "restart-guard" | "restartGuard" | "no_restart_guard" | "no-restart-guard" => {
            format!("unknown parameter {name:?}; write restart_guard=off")
        }
        "ssl" | "tls" => format!("unknown parameter {name:?}; write rediss:// for TLS"),
        _ if KNOWN_ELSEWHERE.contains(&name) => format!("unknown parameter {name:?}"),
        _ => "unknown parameter; write %3F for a '?' and %26 for a '&' in a password".into(),
    }
}

fn decoded(text: &str) -> Result<String, String> {
    let bytes = percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| "its percent-encoding is not UTF-8; write %25 for '%'")?;
    Ok(bytes.into_owned())
}

/// Returns what may be shown of a URL, also of a malformed one: scheme, host and port, or a socket's path; no part of a password.
fn redacted(text: &str) -> Arc<str> {
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (format!("{scheme}://"), rest),
        None => (String::new(), text),
    };
    let is_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.:/".contains(c);
    if !scheme.chars().all(is_scheme) || scheme.matches(':').count() > 1 {
        return "***".into();
    }
    let path_is_shown = scheme.contains("unix");
    let head = rest.split(['?', '#']).next().unwrap_or_default();
    let host = |text: &str| -> String {
        if path_is_shown {
            text.into()
        } else {
            // An '&' stands for a mistyped '?', in front of parameters that may be passwords.
            text.split(['/', '&']).next().unwrap_or_default().into()
        }
    };
    match head.rsplit_once('@') {
        // A '?' or '#' in a password is not encoded.
        _ if rest[head.len()..].contains('@') => format!("{scheme}***").into(),
        Some((_, after)) => format!("{scheme}***@{}", host(after)).into(),
        // The host is missing ("redis://:secret").
        None if head.starts_with(':') => format!("{scheme}***").into(),
        None if path_is_shown => format!("{scheme}{head}").into(),
        None => format!("{scheme}{}", without_password(&host(head))).into(),
    }
}

/// Hides the text after the first colon unless it is a port. In a URL without a host, that text is a password.
fn without_password(authority: &str) -> String {
    match authority.split_once(':') {
        Some((name, behind)) if !name.starts_with('[') && !behind.chars().all(|c| c.is_ascii_digit()) => {
            format!("{name}:***")
        }
        _ => authority.to_owned(),
    }
}
