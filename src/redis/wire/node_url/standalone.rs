//! Parses the URL of a standalone server: its address, credentials and database.
//!
//! The URLs of Sentinel groups and clusters build on the TCP form.

use std::sync::Arc;

use percent_encoding::percent_decode_str;
use url::{Host, Url};

use super::advice::{ALWAYS_VERIFIED, unknown_parameter};
use crate::redis::wire::config::{Config, Encryption, Location};

const SLASH_ADVICE: &str = "write %2F for a '/' in a password";
pub(super) const DEFAULT_PORT: u16 = 6379;
#[cfg(not(feature = "_tls"))]
pub(crate) const NEEDS_TLS: &str = "TLS needs quorlock's feature \"tls\" or \"tls-aws-lc\", which this build does not have: \
     choose \"tls-aws-lc\" if your program's rustls uses aws-lc-rs, its default provider, and otherwise \"tls\"";

pub(super) fn host(url: &Url) -> Result<Arc<str>, String> {
    match url.host() {
        Some(Host::Domain(name)) if name.contains(['&', '=']) => {
            Err("write a '?' in front of the first parameter".into())
        }
        // The brackets of an IPv6 address may be percent-encoded.
        Some(Host::Domain(name)) if !name.is_empty() => Ok(decoded(name)?.trim_matches(['[', ']']).into()),
        Some(Host::Ipv4(ip)) => Ok(ip.to_string().into()),
        Some(Host::Ipv6(ip)) => Ok(ip.to_string().into()),
        _ => Err("it has no host".into()),
    }
}

/// Parses a `redis://` or `rediss://` URL. `text` is the original text of `url`.
pub(super) fn tcp_config(text: &str, url: &Url, uses_tls: bool) -> Result<Config, String> {
    let host = host(url)?;
    if let Some((name, _)) = url.query_pairs().find(|(name, _)| name != "db") {
        let unknown = unknown_parameter(url, &name);
        return Err(format!(
            "{unknown}; a server has only the parameters db, protocol and restart_guard"
        ));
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
    Ok(Config {
        location: Location::tcp((host, port)),
        username,
        password,
        database: number,
        encryption: if uses_tls { tls()? } else { Encryption::Off },
    })
}

/// Returns a placeholder connector that trusts no certificate. [`NodeConfig`](crate::redis::NodeConfig)
/// replaces it with the configured one.
#[cfg(feature = "_tls")]
fn tls() -> Result<Encryption, String> {
    crate::redis::wire::tls::TlsOptions::default()
        .client()
        .map(|client| Encryption::Rustls(client.connector()))
        .map_err(|error| error.to_string())
}

#[cfg(not(feature = "_tls"))]
fn tls() -> Result<Encryption, String> {
    Err(NEEDS_TLS.into())
}

/// Parses a Unix socket's URL, which has the credentials and the database as parameters.
pub(super) fn unix_config(url: &Url) -> Result<Config, String> {
    if url.host_str().is_some_and(|host| !host.is_empty()) {
        return Err("a socket's path is absolute: redis+unix:///path/to/socket".into());
    }
    let path = decoded(url.path())?;
    if path.trim_matches('/').is_empty() {
        return Err("it has no path".into());
    }
    reject_fragment(url)?;
    let mut config = Config::new(Location::unix(&path)?);
    for (name, value) in url.query_pairs() {
        match &*name {
            "db" => config.database = Some(database(&value, "the parameter \"db\"")?),
            "username" | "user" => config.username = Some(value.into_owned()),
            "password" | "pass" => config.password = Some(non_empty_password(value.into_owned())?),
            _ => {
                let unknown = unknown_parameter(url, &name);
                return Err(format!(
                    "{unknown}; a socket has only the parameters db, username, password, protocol and restart_guard"
                ));
            }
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
        Some("insecure") => Err(format!(
            "#insecure is not supported; remove it. {ALWAYS_VERIFIED}"
        )),
        Some(_) => {
            Err("it contains a '#'; remove it and what follows, or write %23 for one in a password".into())
        }
        None => Ok(()),
    }
}

/// Parses a database number. `place` names the part of the URL for the error message.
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
