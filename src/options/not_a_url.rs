//! Recognises what people paste in place of a node's URL, from other clients and from env files.

/// Returns what `text` is instead of a URL, and what to do. The message quotes nothing, because `text` may hold a password.
pub(crate) fn not_a_url(text: &str) -> Option<&'static str> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    // A URL's password may contain anything.
    let address = match rest.rsplit_once('@') {
        Some((_, address)) if !scheme.is_empty() => address,
        _ => rest,
    };
    let host = address.split(['/', '?', '&']).next().unwrap_or_default();
    let has_options = host
        .split_once([',', ';'])
        .is_some_and(|(_, options)| options.contains('='));
    // An '@' may also stand in a parameter's value.
    if has_options && (scheme.is_empty() || !rest.contains('?') && !scheme.contains("unix")) {
        Some(
            "a connection string (HOST:PORT,password=...) is not a URL: write redis://:PASSWORD@HOST:PORT, or rediss:// for ssl=true",
        )
    } else if (text.starts_with('#') || address.contains(" #")) && !address.contains('@') {
        Some("a comment stands among the nodes' URLs: remove it, with its '#'")
    } else if text.starts_with("redis-cli ") || text == "redis-cli" {
        Some("a command of redis-cli is not a URL: write redis://:PASSWORD@HOST:PORT, or rediss:// for --tls")
    } else if text.starts_with('$') && !text.contains('@') {
        Some("a variable was not expanded: write the node's URL in its place")
    } else {
        None
    }
}
