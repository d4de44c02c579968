//! Fits the advice about a node's restart guard to the client's key prefix.

use crate::sys::text::shell_quoted;

pub(crate) const DEFAULT_KEY_PREFIX: &str = "quorlock:";

/// Adds `key_prefix` to the command `quorlock init` in `advice`, because that command ends the restart guard for only one prefix.
pub fn with_key_prefix(advice: &str, key_prefix: &str) -> String {
    if key_prefix == DEFAULT_KEY_PREFIX {
        return advice.to_owned();
    }
    let is_printable = |c: char| c.is_ascii_graphic() || c.is_alphanumeric() || c == ' ';
    let word = if key_prefix.chars().all(is_printable) {
        shell_quoted(key_prefix)
    } else {
        format!("$'{}'", key_prefix.as_bytes().escape_ascii())
    };
    // As a separate word, such a prefix would be read as an option.
    let separator = if key_prefix.starts_with('-') { '=' } else { ' ' };
    advice.replace(
        "`quorlock init`",
        &format!("`quorlock init --key-prefix{separator}{word}`"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advised_prefix_is_one_word_for_a_shell() {
        for (prefix, option) in [
            ("quorlock:", ""),
            ("app:", " --key-prefix app:"),
            ("", " --key-prefix ''"),
            ("-app", " --key-prefix=-app"),
            ("{ä} $(it's)", r" --key-prefix '{ä} $(it'\''s)'"),
            ("it's\x1b\r", r" --key-prefix $'it\'s\x1b\r'"),
        ] {
            assert_eq!(
                with_key_prefix("run `quorlock init`", prefix),
                format!("run `quorlock init{option}`")
            );
        }
    }
}
