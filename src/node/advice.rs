//! What to do about nodes in their restart guard.

use std::fmt;
use std::sync::Arc;

use crate::protocol::node::fault::Fault;
use crate::sys::text::shell_quoted;

pub(crate) const DEFAULT_KEY_PREFIX: &str = "quorlock:";

/// What to do about nodes in their restart guard. Displays as a clause to follow a fault's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardAdvice {
    remedy: Remedy,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Remedy {
    /// The locks of earlier clients may still be held, so skipping the guard would be unsafe.
    Wait,
    /// A flushed server looks the same as a new one, so only the user can decide whether to skip the guard.
    InitIfNew { key_prefix: Arc<str> },
}

impl GuardAdvice {
    /// Returns the advice for those of `faults` that come from the restart guard. `None` if none does.
    /// `was_used` says whether the nodes are known to have been in use.
    pub fn of<'a>(
        faults: impl IntoIterator<Item = &'a Fault>,
        was_used: bool,
        key_prefix: &str,
    ) -> Option<GuardAdvice> {
        let guarded = faults.into_iter().filter(|fault| fault.is_restart_guard());
        let is_replaced = guarded
            .map(|fault| matches!(fault, Fault::Replaced { .. }))
            .max()?;
        let remedy = if was_used || is_replaced {
            Remedy::Wait
        } else {
            let key_prefix = key_prefix.into();
            Remedy::InitIfNew { key_prefix }
        };
        Some(GuardAdvice { remedy })
    }
}

impl fmt::Display for GuardAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Remedy::Wait => f.write_str("wait, because earlier locks may still be held"),
            Remedy::InitIfNew { key_prefix } => write!(
                f,
                "wait; if all servers are new and up, run `{}`; if two holders do no harm, add \
                 ?restart_guard=off to each URL",
                init_command(key_prefix)
            ),
        }
    }
}

/// Returns the command that ends the restart guard for `key_prefix`, quoted for a shell.
fn init_command(key_prefix: &str) -> String {
    if key_prefix == DEFAULT_KEY_PREFIX {
        return "quorlock init".to_owned();
    }
    let is_printable = |c: char| c.is_ascii_graphic() || c.is_alphanumeric() || c == ' ';
    let word = if key_prefix.chars().all(is_printable) {
        shell_quoted(key_prefix)
    } else {
        format!("$'{}'", key_prefix.as_bytes().escape_ascii())
    };
    // As a separate word, such a prefix would be read as an option.
    let separator = if key_prefix.starts_with('-') { '=' } else { ' ' };
    format!("quorlock init --key-prefix{separator}{word}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn init_is_advised_only_for_nodes_that_may_be_new() {
        let (ago, remaining) = (Duration::ZERO, Duration::from_secs(7));
        let advises_init = |fault, was_used| {
            let advice = GuardAdvice::of([&fault], was_used, DEFAULT_KEY_PREFIX)?;
            Some(advice.to_string().contains("`quorlock init`"))
        };
        assert_eq!(
            advises_init(Fault::Restarted { ago, remaining }, false),
            Some(true)
        );
        assert_eq!(
            advises_init(Fault::Restarted { ago, remaining }, true),
            Some(false)
        );
        assert_eq!(advises_init(Fault::Replaced { remaining }, false), Some(false));
        assert_eq!(
            advises_init(
                Fault::Evicted {
                    remaining,
                    advice: None
                },
                false
            ),
            None
        );
    }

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
            assert_eq!(init_command(prefix), format!("quorlock init{option}"));
        }
    }
}
