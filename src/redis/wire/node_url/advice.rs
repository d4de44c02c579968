//! Error messages for malformed URLs, which name the likely mistake and its fix.
//!
//! A malformed URL can have its password anywhere, so a message quotes none of its text.

use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;
use url::Url;

pub(super) const ALWAYS_VERIFIED: &str =
    "Certificates are always verified: to trust a self-signed one, give it to --tls-ca (TlsOptions::ca_file)";
pub(super) const CLUSTER_URL: &str = "redis-cluster://HOST:PORT?node=HOST:PORT";
pub(super) const SENTINEL_URL: &str = "redis-sentinel://HOST:PORT?sentinelServiceName=NAME";

/// Rejects frequent mistakes that the URL parser would accept, or would report with an unhelpful message.
pub(super) fn reject_common_typos(text: &str) -> Result<(), String> {
    if text.trim().is_empty() {
        return Err("it is empty".into());
    }
    if text.starts_with('\u{feff}') {
        return Err("it begins with a byte-order mark; save its file without one".into());
    }
    if text.contains("://") && text.trim_start().starts_with(['"', '\'', '[']) {
        return Err("it begins with a quote or a bracket; remove them".into());
    }
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    if scheme.contains('=') {
        return Err("a name stands before the URL; remove it, with its '='".into());
    }
    if let Some(advice) = misplaced_password(text) {
        return Err(advice.into());
    }
    match text.matches("://").count() {
        0 if text.contains("//") => return Err("no ':' before the \"//\"; write redis://host:port".into()),
        0 if text.starts_with('/') || text.starts_with("unix:") => {
            return Err("for a socket, write unix:///PATH".into());
        }
        0 => return Err("no scheme; write redis://host:port".into()),
        1 => {}
        _ if text.contains(";sentinel://") => {
            return Err(format!(
                "a group has one URL; write {SENTINEL_URL}&node=HOST:PORT"
            ));
        }
        _ if text.contains("node=") => return Err("write &node=HOST:PORT, without a scheme".into()),
        _ => {
            return Err(
                "this is more than one URL; separate URLs by commas (in a program, pass them one by one), and write %2F for a '/' in a password".into(),
            );
        }
    }
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    reject_zone(host)?;
    if host.matches(':').count() > 1 && host.chars().all(|c| c == ':' || c.is_ascii_hexdigit()) {
        return Err("an IPv6 address needs brackets: redis://[::1]:6379".into());
    }
    for (name, value) in [
        ("node", "HOST:PORT"),
        ("partitions", "NUMBER"),
        ("restart_guard", "off"),
    ] {
        if text.contains(&format!("&{name}=")) && !text.contains('?') {
            return Err(format!(
                "the first parameter follows a '?': write ?{name}={value}"
            ));
        }
    }
    Ok(())
}

/// Returns advice if `text` has a password where it would count as part of the address. Messages show a
/// node's address, and the other nodes store it.
pub(crate) fn misplaced_password(text: &str) -> Option<&'static str> {
    let text = text.to_lowercase();
    let (scheme, rest) = text.split_once("://").unwrap_or(("", &text));
    if scheme.contains("unix") {
        let path = percent_decode_str(rest.split('?').next()?).decode_utf8_lossy();
        let has_login = (!rest.starts_with('/') && rest.contains('@'))
            || path
                .split_once("@/")
                .is_some_and(|(login, _)| login.contains(':'));
        let has_password = has_login
            || ["password=", "pass=", "/:"]
                .iter()
                .any(|sign| path.contains(sign));
        return has_password
            .then_some("a socket's password is a parameter; write unix:///PATH?password=PASSWORD");
    }
    // In a URL, a password may contain anything, and parameters have advice of their own.
    let address = match scheme {
        "" => rest,
        _ => rest.rsplit('@').next()?.split('?').next()?,
    };
    let mut options = address.split([',', ';']);
    options.any(|option| option.trim_start().starts_with("password=")).then_some(
        "a connection string is not a URL; write redis://:PASSWORD@HOST:PORT, or for ssl=True rediss://:PASSWORD@HOST:PORT, \
         and leave the other options out",
    )
}

/// Rejects an IPv6 address with a zone, as in `[fe80::1%eth0]:6379`, which the parsers would call invalid.
pub(crate) fn reject_zone(address: &str) -> Result<(), &'static str> {
    match address.trim_start_matches('[').split_once('%') {
        Some((ip, _)) if ip.parse::<Ipv6Addr>().is_ok() => Err(
            "an IPv6 address with a zone (%INTERFACE) is not supported; use an address that is not link-local",
        ),
        _ => Ok(()),
    }
}

/// Returns advice on a character that is invalid in a host or a port. `None` if there is no such character.
pub(super) fn stray_character(text: &str) -> Option<&'static str> {
    let (_, rest) = text.split_once("://")?;
    let address = rest.rsplit('@').next()?.split(['/', '?', '#']).next()?;
    let stray = address
        .chars()
        .find(|c| !c.is_alphanumeric() && !".-_:[]%".contains(*c))?;
    Some(match stray {
        ',' => {
            "it has several hosts; give each master its own URL, and each further sentinel or seed a parameter node=HOST:PORT"
        }
        _ => "its host or port has a blank or a punctuation mark; remove that character",
    })
}

/// Returns the message for a parameter that `url` cannot have. Knows the spellings of other clients,
/// and names only those: any other name may be the rest of a password.
pub(super) fn unknown_parameter(url: &Url, name: &str) -> String {
    let advice = match &*name.to_lowercase().replace(['_', '-'], "") {
        "user" | "username" | "pass" | "password" | "auth" if url.has_host() => {
            format!("write {}://user:password@host", url.scheme())
        }
        "node" | "addr" => format!("write {CLUSTER_URL}, or {SENTINEL_URL}&node=HOST:PORT"),
        "partitions" | "partition" | "shards" => "write redis-cluster://HOST:PORT?partitions=NUMBER".into(),
        "sentinelservicename" | "mastername" | "sentinelmasterid" | "servicename" => {
            format!("write {SENTINEL_URL}")
        }
        // Without its database, the URL would lead to other locks.
        "db" | "database" | "dbindex" | "virtualhost" => "write db=NUMBER".into(),
        "prefix" | "keyprefix" | "namespace" => {
            "remove it, and use --key-prefix (RedlockBuilder::key_prefix)".into()
        }
        "restartguard" | "norestartguard" => "write restart_guard=off".into(),
        "ssl" | "tls" => {
            "remove it, and for TLS write rediss:// (or rediss-sentinel://, rediss-cluster://)".into()
        }
        "sslcertreqs" | "sslcacerts" | "sslcheckhostname" | "skipverify" | "insecure" | "verifypeer"
        | "rejectunauthorized" => format!("remove it. {ALWAYS_VERIFIED}"),
        _ => {
            return "unknown parameter; remove it, or write %3F for a '?' and %26 for a '&' in a password"
                .into();
        }
    };
    format!("unknown parameter {name:?}; {advice}")
}

/// Rewrites the example URLs in `reason` for TLS if `text` asks for it, so that following the advice does not end the encryption.
pub(super) fn keeping_tls(text: &str, reason: String) -> String {
    if !text.starts_with("rediss") && !text.starts_with("valkeys") {
        return reason;
    }
    reason
        .replace("redis://", "rediss://")
        .replace("redis-sentinel://", "rediss-sentinel://")
        .replace("redis-cluster://", "rediss-cluster://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_password_in_the_address_is_misplaced() {
        for url in [
            "unix:///run/redis@6379/redis:a.sock",
            "unix:///run/password/redis.sock?password=a/:b@/c&pass=d",
            "redis://:a,password=b@host",
            "redis-sentinel://host?sentinelServiceName=m&sentinelPassword=a,password=b",
        ] {
            assert_eq!(misplaced_password(url), None, "{url}");
        }
        for url in [
            "unix:///run/redis.sock&password=a",
            "host:6380,password=a,ssl=True",
        ] {
            assert_eq!(
                reject_common_typos(url).unwrap_err(),
                misplaced_password(url).unwrap()
            );
        }
    }
}
