//! Recognises PEM text where a path or a name is wanted, so that no message quotes a private key.
//!
//! The testbed imports none of the client's modules, and compiles this file as a module of its own. So this
//! file may use only `std`.

use std::path::Path;

/// How the first and the last line of PEM text begin. The text may also be encoded in Base64, as in a
/// Kubernetes secret. Base64 has three forms of the opening, depending on the number of bytes before it.
const PEM_MARKERS: [&str; 5] = [
    "-----BEGIN",
    "-----END",
    "LS0tLS1CRUdJT",
    "0tLS0tQkVHSU",
    "tLS0tLUJFR0lO",
];
const PEM_PLACEHOLDER: &str = "<PEM text, where a path is wanted>";

/// Returns a path as a message may quote it. Platforms pass secrets in variables, so a "path" may be the text
/// of a private key.
#[allow(unreachable_pub, reason = "only the feature `cli` exports this function")]
pub fn without_pem(path: &Path) -> &Path {
    if is_pem(&path.to_string_lossy()) && !path.exists() {
        return Path::new(PEM_PLACEHOLDER);
    }
    path
}

/// Returns whether the text looks like PEM text, or like a part of it that has a key.
pub(crate) fn is_pem(text: &str) -> bool {
    PEM_MARKERS.iter().any(|marker| text.contains(marker)) || is_key_body(text)
}

/// Returns whether the text looks like a PEM key without its first and last lines. The shortest key,
/// Ed25519's, has 64 characters.
fn is_key_body(text: &str) -> bool {
    let text = text.trim_matches(|c: char| c.is_whitespace() || "\"'".contains(c));
    let is_base64_or_line_end = |c: char| c.is_ascii_alphanumeric() || "+/=\\\r\n ".contains(c);
    // A key is a DER SEQUENCE, and Base64 of that tag begins with an M.
    text.len() >= 64 && text.starts_with('M') && text.chars().all(is_base64_or_line_end)
}
