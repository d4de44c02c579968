//! Removes the credentials from a URL, so that an error can show it.
//!
//! This works on the raw text, because the URLs in errors are those that could not be parsed.

use std::sync::Arc;

/// Returns the parts of a URL that are safe to show: the scheme, the host and the port, or a socket's path. Shows no
/// part of a password, even if the URL is malformed.
pub(super) fn redacted(text: &str) -> Arc<str> {
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (format!("{scheme}://"), rest),
        None => (String::new(), text),
    };
    let is_valid_scheme = scheme
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "+-.:/".contains(c));
    if !is_valid_scheme || scheme.matches(':').count() > 1 {
        return "***".into();
    }
    let is_socket = scheme.contains("unix");
    let head = rest.split(['?', '#']).next().unwrap_or_default();
    match head.rsplit_once('@') {
        // An '@' after the first '?' or '#' suggests a password with such a character unencoded. Any part may then be
        // secret.
        _ if rest[head.len()..].contains('@') => format!("{scheme}***").into(),
        // A connection string has its password after the host.
        _ if head.to_lowercase().contains("password=") || head.starts_with("redis-cli") => {
            format!("{scheme}***").into()
        }
        Some((_, after)) => format!("{scheme}***@{}", location(after, is_socket)).into(),
        // The host is missing ("redis://:secret").
        None if head.starts_with(':') => format!("{scheme}***").into(),
        None if is_socket => format!("{scheme}{head}").into(),
        None => format!("{scheme}{}", without_password(location(head, is_socket))).into(),
    }
}

/// Returns the host and port with which `text` begins, or all of `text` if it is a socket's path.
fn location(text: &str, is_socket: bool) -> &str {
    if is_socket {
        return text;
    }
    // An '&' may be a mistyped '?', and the parameters after it may hold passwords.
    text.split(['/', '&']).next().unwrap_or_default()
}

/// Hides the text after the first colon unless it is a port. In a URL whose host is missing, that text is a password.
fn without_password(authority: &str) -> String {
    match authority.split_once(':') {
        Some((name, behind)) if !name.starts_with('[') && !behind.chars().all(|c| c.is_ascii_digit()) => {
            format!("{name}:***")
        }
        _ => authority.to_owned(),
    }
}
