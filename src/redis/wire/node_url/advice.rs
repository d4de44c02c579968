//! Error messages for malformed URLs, which name the likely mistake and its fix.
//!
//! A malformed URL can have its password anywhere, so a message quotes only text that cannot be part of a password.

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
    match text.matches("://").count() {
        0 if text.contains("//") => return Err("no ':' before the \"//\"; write redis://host:port".into()),
        0 => return Err("no scheme; write redis://host:port".into()),
        1 => {}
        _ if text.contains("node=") => return Err("write &node=HOST:PORT, without a scheme".into()),
        _ => {
            return Err(
                "this is more than one URL; separate URLs by commas or blanks, and write %2F for a '/' in a password".into(),
            );
        }
    }
    if has_bare_ipv6(text) {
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

/// Returns whether the host is an IPv6 address without brackets.
fn has_bare_ipv6(text: &str) -> bool {
    let rest = text.split_once("://").map_or("", |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    host.matches(':').count() > 1 && host.chars().all(|c| c == ':' || c.is_ascii_hexdigit())
}

/// Returns advice on a character that is invalid in a host or a port. `None` if there is no such character, or if it
/// may be part of a password.
pub(super) fn stray_character(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("://")?;
    let address = rest.rsplit('@').next()?.split(['/', '?', '#']).next()?;
    let (at, stray) = address
        .char_indices()
        .find(|(_, c)| !c.is_alphanumeric() && !".-_:[]%".contains(*c))?;
    // Without an '@', what follows a colon may be a password whose host is missing.
    let is_safe_to_show = rest.contains('@') || !address[..at].contains(':');
    is_safe_to_show.then(|| format!("its host or port contains {stray:?}; remove that character"))
}

/// Returns the message for an unsupported parameter. Quotes only well-known names: any other name may be the rest of a
/// password with an unencoded '?' or '&'.
pub(super) fn unknown_parameter(name: &str) -> String {
    const OTHER_CLIENTS_PARAMETERS: [&str; 13] = [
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
            "the parameter {name:?} is for sentinels and clusters; write {CLUSTER_URL}, or {SENTINEL_URL}"
        ),
        "partitions" => format!(
            "the parameter {name:?} is for clusters; write redis-cluster://HOST:PORT?partitions=NUMBER"
        ),
        "sentinelServiceName" => format!("the parameter {name:?} is for sentinels; write {SENTINEL_URL}"),
        "master_name" | "sentinelMasterId" | "serviceName" => {
            format!("unknown parameter {name:?}; write {SENTINEL_URL}")
        }
        "ssl_cert_reqs" => format!(
            "unknown parameter {name:?}; to trust a self-signed certificate, give it to --tls-ca (TlsOptions::ca_file)"
        ),
        "restart-guard" | "restartGuard" | "no_restart_guard" | "no-restart-guard" => {
            format!("unknown parameter {name:?}; write restart_guard=off")
        }
        "ssl" | "tls" => format!("unknown parameter {name:?}; write rediss:// for TLS"),
        _ if OTHER_CLIENTS_PARAMETERS.contains(&name) => format!("unknown parameter {name:?}"),
        _ => "unknown parameter; write %3F for a '?' and %26 for a '&' in a password".into(),
    }
}
