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
/// The shortest key, Ed25519's, fills exactly one line.
const PEM_LINE_LENGTH: usize = 64;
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
    PEM_MARKERS.iter().any(|marker| text.contains(marker))
        || has_line_of_a_key(text)
        || is_key_body(text.trim())
}

/// Returns whether the text has a line of a key's Base64. Such a line has far more capitals than a path.
fn has_line_of_a_key(text: &str) -> bool {
    text.as_bytes().windows(PEM_LINE_LENGTH).any(|line| {
        let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
        let capitals = line.iter().filter(|byte| byte.is_ascii_uppercase()).count();
        line.iter().all(is_base64) && capitals >= PEM_LINE_LENGTH / 4
    })
}

/// Returns whether the whole text is a key's Base64. Some encoders write shorter lines than PEM has.
fn is_key_body(text: &str) -> bool {
    let is_base64_or_line_end = |c: char| c.is_ascii_alphanumeric() || "+/=\\\r\n ".contains(c);
    let begins_like_der = ["MI", "MH", "MG", "MF", "ME", "MC"]
        .iter()
        .any(|start| text.starts_with(start));
    text.len() >= PEM_LINE_LENGTH && begins_like_der && text.chars().all(is_base64_or_line_end)
}
