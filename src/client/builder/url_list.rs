//! Splits a string that contains several URLs, such as the value of `QUORLOCK_NODES`, and detects common typing
//! mistakes.

use super::typed::bare;
use crate::options::ConfigError;
use crate::redis::wire::node_url::misplaced_password;

/// Splits a list of URLs at commas and whitespace. The URLs themselves are not parsed, and an empty list is accepted.
///
/// # Errors
/// [`ConfigError::UrlList`] if a blank or a line feed has split a URL, or an address contains a comma or a
/// password.
pub fn split_urls(list: &str) -> Result<Vec<String>, ConfigError> {
    let urls = split(list);
    let checked = check_lines(list).and_then(|()| check_split(&urls));
    checked.map_err(|reason| ConfigError::UrlList { reason })?;
    Ok(urls)
}

/// Fails if a line begins with what follows a user name or a password in a URL. Other line feeds separate URLs.
fn check_lines(list: &str) -> Result<(), &'static str> {
    let continues_url =
        |line: &str| line.starts_with(['@', '&']) || (line.starts_with(':') && line.contains('@'));
    if list.lines().skip(1).any(continues_url) {
        return Err(
            "a node's URL contains a line feed, as after a secret that `echo` has written: remove it where the \
             secret is stored, or write %0A if the server's password has it, too",
        );
    }
    Ok(())
}

/// Splits a list of URLs at commas and whitespace. A comma that is not followed by a URL with a scheme is kept, because
/// it may be part of a password.
///
/// The list may be in quotes or brackets, and each URL in quotes.
fn split(list: &str) -> Vec<String> {
    let list = bare(list);
    let within_brackets = list.strip_circumfix('[', ']');
    let list = within_brackets.unwrap_or(list);
    let mut urls: Vec<String> = Vec::new();
    for word in list.split_whitespace() {
        let mut follows_comma = false;
        for piece in word.split(',').filter(|piece| !piece.is_empty()) {
            match urls.last_mut() {
                Some(url) if follows_comma && !piece.contains("://") => {
                    url.push(',');
                    url.push_str(piece);
                }
                _ => urls.push(piece.to_owned()),
            }
            follows_comma = true;
        }
    }
    urls.iter().map(|url| bare(url).to_owned()).collect()
}

/// Fails if a blank has split a URL, or an address contains a comma or a password. The message omits the URL.
fn check_split(urls: &[String]) -> Result<(), &'static str> {
    // First, because the commas of a connection string separate no nodes.
    if let Some(advice) = urls.iter().find_map(|url| misplaced_password(url)) {
        return Err(advice);
    }
    // The second half of a URL whose password contains a blank has the '@', but no scheme.
    if urls
        .iter()
        .skip(1)
        .any(|url| url.contains('@') && !url.contains("://"))
    {
        return Err(
            "a node's URL has an '@' but no scheme: write %20 for a blank in a password, and redis:// in front of every node",
        );
    }
    if urls
        .array_windows()
        .any(|[url, next]| url.contains("sentinelPassword=") && !next.contains("://"))
    {
        return Err(
            "a node's URL has no scheme: write %20 for a blank in sentinelPassword, and redis:// in front of every node",
        );
    }
    if !urls.iter().any(|url| has_comma_outside_password(url)) {
        return Ok(());
    }
    if urls
        .iter()
        .any(|url| url.contains("sentinel://") || url.contains("cluster://"))
    {
        return Err(
            "a node's address contains a comma: write each further sentinel or seed as a parameter, ?node=HOST:PORT&node=HOST:PORT",
        );
    }
    Err("a node's address contains a comma: write redis:// in front of every node")
}

fn has_comma_outside_password(url: &str) -> bool {
    let after_credentials = url.rsplit('@').next().unwrap_or_default();
    after_credentials
        .split(['?', '&'])
        .any(|part| part.contains(',') && !part.starts_with("sentinelPassword="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_feed_is_named_only_if_it_follows_a_secret() {
        for (list, is_named) in [
            ("redis://:sEc\n@a", true),
            ("redis://a\nredis://u:sEc\r\n@b", true),
            ("redis://u\n:sEc@a", true),
            (
                "redis-sentinel://a?sentinelPassword=sEc\n&sentinelServiceName=m",
                true,
            ),
            ("unix:///s?password=sEc\n&db=1", true),
            ("redis://a\nredis://:sEc x@b", false),
        ] {
            let error = split_urls(list).unwrap_err().to_string();
            assert_eq!(error.contains("line feed"), is_named, "{error}");
            assert!(!error.contains("sEc"), "{error}");
        }
        assert_eq!(split_urls("redis://:p@a\nredis://:p@b\n").unwrap().len(), 2);
    }

    #[test]
    fn split_keeps_commas_in_passwords() {
        for (list, urls) in [
            ("redis://a", &["redis://a"][..]),
            ("redis://a,redis://b", &["redis://a", "redis://b"]),
            (" redis://a ,, redis://b,\n", &["redis://a", "redis://b"]),
            ("redis://:p,w@a,redis://b", &["redis://:p,w@a", "redis://b"]),
            ("a b", &["a", "b"]),
            (" , ", &[]),
            ("\"redis://a,redis://b\"\r", &["redis://a", "redis://b"]),
            ("\u{feff}redis://a", &["redis://a"]),
            ("'redis://a' 'redis://b'", &["redis://a", "redis://b"]),
            (
                "[\"redis://:p,w@a\", \"redis://[::1]\"]",
                &["redis://:p,w@a", "redis://[::1]"],
            ),
            ("redis://:p,'w',x@[::1]", &["redis://:p,'w',x@[::1]"]),
            ("unix:///s?password='w'", &["unix:///s?password='w'"]),
        ] {
            assert_eq!(split(list), urls, "{list:?}");
        }
    }
}
