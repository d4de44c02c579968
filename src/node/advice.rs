//! What to do about nodes in their restart guard.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::node::fault::Fault;
use crate::protocol::node::fault::wait::guard_pause_with_causes;
use crate::sys::text::shell_quoted;

pub(crate) const DEFAULT_KEY_PREFIX: &str = "quorlock:";

/// What to do about nodes in their restart guard. The default is to wait, which is always safe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuardAdvice {
    /// The key prefix for `quorlock init`, if the nodes may be new. A flushed server looks the same as a new
    /// one, so only the user can decide whether to skip the guard. On used nodes, locks may still be held.
    prefix_to_init: Option<Arc<str>>,
    /// Whether another client can extend the guard.
    may_last_longer: bool,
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
        Some(GuardAdvice {
            prefix_to_init: (!was_used && !is_replaced).then(|| key_prefix.into()),
            may_last_longer: is_replaced,
        })
    }

    /// Says that the guard prevents a quorum for the time `remaining`, why, and what to do. `means_to_wait`
    /// is the call or the option that waits, if the reader needs one.
    pub fn message(&self, remaining: Duration, means_to_wait: Option<&str>) -> String {
        let pause = guard_pause_with_causes(remaining, self.may_last_longer);
        format!("the nodes grant {pause}. {}", self.next_step(means_to_wait))
    }

    /// Returns the next step, and for nodes that may be new also how to do without the guard. That is for
    /// reports and the log, which are read during a setup.
    pub fn all_remedies(&self) -> String {
        let mut text = self.next_step(None);
        if self.prefix_to_init.is_some() {
            text += ". If two holders of a lock are harmless, add ?restart_guard=off to each URL";
        }
        text
    }

    /// Returns a sentence without its full stop.
    pub fn next_step(&self, means_to_wait: Option<&str>) -> String {
        let wait = means_to_wait.map_or("Wait".to_owned(), |means| format!("Wait with {means}"));
        match &self.prefix_to_init {
            Some(prefix) => format!("{wait}, or run `{}` if all servers are new", init_command(prefix)),
            None => format!("{wait}: earlier locks may still be held"),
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
    use super::*;

    #[test]
    fn init_is_advised_only_for_nodes_that_may_be_new() {
        let (ago, remaining) = (Duration::ZERO, Duration::from_secs(7));
        let advises_init = |fault, was_used| {
            let advice = GuardAdvice::of([&fault], was_used, DEFAULT_KEY_PREFIX)?;
            Some(
                advice
                    .next_step(None)
                    .contains("`quorlock init` if all servers are new"),
            )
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
