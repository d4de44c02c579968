//! Reads a list of URLs in one string, such as the value of `QUORLOCK_NODES`.

use super::typed::bare;
use crate::options::ConfigError;

/// Returns the URLs of a list, which commas or blanks separate. Does not read the URLs themselves. An empty list is no error.
///
/// # Errors
/// [`ConfigError::UrlList`] if a blank has split a URL, or an address contains a comma.
pub fn split_urls(list: &str) -> Result<Vec<String>, ConfigError> {
    let urls = split(list);
    refuse_slips(&urls).map_err(|reason| ConfigError::UrlList { reason })?;
    Ok(urls)
}

/// Splits a list of URLs at commas and blanks. A comma without a URL behind it is part of a password.
///
/// The list may be in quotes or brackets, and each URL in quotes.
fn split(list: &str) -> Vec<String> {
    let list = bare(list);
    let within_brackets = list.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let list = within_brackets.unwrap_or(list);
    let mut urls: Vec<String> = Vec::new();
    for word in list.split_whitespace() {
        let mut within = false;
        for piece in word.split(',').filter(|piece| !piece.is_empty()) {
            match urls.last_mut() {
                Some(url) if within && !piece.contains("://") => {
                    url.push(',');
                    url.push_str(piece);
                }
                _ => urls.push(piece.to_owned()),
            }
            within = true;
        }
    }
    urls.iter().map(|url| bare(url).to_owned()).collect()
}

/// Fails if a blank has split a URL, or an address contains a comma. The message omits the URL, which may hold a password.
fn refuse_slips(urls: &[String]) -> Result<(), &'static str> {
    let is_second_half = |url: &String| url.contains('@') && !url.contains("://");
    if urls.iter().skip(1).any(is_second_half) {
        return Err(
            "a node's URL has an '@' but no scheme: write %20 for a blank in a password, and redis:// in front of every node",
        );
    }
    let is_split = |pair: &[String]| pair[0].contains("sentinelPassword=") && !pair[1].contains("://");
    if urls.windows(2).any(is_split) {
        return Err(
            "a node's URL has no scheme: write %20 for a blank in sentinelPassword, and redis:// in front of every node",
        );
    }
    let has_comma = |url: &String| {
        let mut parts = url.rsplit('@').next().unwrap_or_default().split(['?', '&']);
        parts.any(|part| part.contains(',') && !part.starts_with("sentinelPassword="))
    };
    if !urls.iter().any(has_comma) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_separated_by_commas_and_blanks_but_not_in_passwords() {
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
