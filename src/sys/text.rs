//! Prepares users' text for messages: shortens oversized input, so that a pasted file does not flood a log, hides keys, and quotes
//! words for a shell.

use std::path::Path;

const MAX_VALUE_CHARACTERS: usize = 200;
const MAX_MESSAGE_CHARACTERS: usize = 2_000;
/// How PEM text begins, also if it is encoded in Base64, as in a Kubernetes secret. Base64 has three forms of the opening, depending on
/// the number of bytes before it.
const PEM_OPENINGS: [&str; 4] = ["-----BEGIN", "LS0tLS1CRUdJT", "0tLS0tQkVHSU", "tLS0tLUJFR0lO"];
const PEM_PLACEHOLDER: &str = "<PEM text, where a path is wanted>";

/// Returns a path as a message may quote it. Platforms pass secrets in variables, so a "path" may be the text of a private key.
#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
pub fn without_pem(path: &Path) -> &Path {
    let text = path.to_string_lossy();
    if PEM_OPENINGS.iter().any(|opening| text.contains(opening)) || is_key_body(text.trim()) {
        return Path::new(PEM_PLACEHOLDER);
    }
    path
}

/// Returns whether the text looks like a PEM key without its first and last lines. The shortest key, Ed25519's, has 64 characters.
fn is_key_body(text: &str) -> bool {
    let is_base64_or_line_end = |c: char| c.is_ascii_alphanumeric() || "+/=\\\r\n ".contains(c);
    // Base64 of a DER SEQUENCE's tag and the first bits of its length.
    let begins_like_der = ["MI", "MH", "MG", "MF", "ME", "MC"]
        .iter()
        .any(|start| text.starts_with(start));
    text.len() >= 64 && begins_like_der && text.chars().all(is_base64_or_line_end)
}

/// Returns a value as an error may quote it: whole, or only its two ends if it is oversized.
pub fn excerpt(value: &str) -> String {
    without_middle(value, MAX_VALUE_CHARACTERS)
}

/// Shortens a finished message that quotes an oversized value. The ends stay, because they name the setting and give the advice.
pub fn abridged(message: &str) -> String {
    without_middle(message, MAX_MESSAGE_CHARACTERS)
}

/// Quotes `word` where necessary, so that a shell does not interpret it.
pub fn shell_quoted(word: &str) -> String {
    let is_plain = word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_./:,@+".contains(c));
    if is_plain && !word.is_empty() {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

fn without_middle(text: &str, limit: usize) -> String {
    let length = text.chars().count();
    if length <= limit {
        return text.to_owned();
    }
    let kept = limit / 4;
    let start: String = text.chars().take(kept).collect();
    let end: String = text.chars().skip(length - kept).collect();
    format!("{start}[{} characters omitted]{end}", length - 2 * kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_oversized_values_are_shortened() {
        assert_eq!(excerpt(&"é".repeat(200)), "é".repeat(200));
        let end = "é".repeat(50);
        assert_eq!(
            excerpt(&"é".repeat(201)),
            format!("{end}[101 characters omitted]{end}")
        );
    }
}
