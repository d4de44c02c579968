//! Tries the commands that every lock needs, in forms that change nothing.
//!
//! A server that cannot renew or release a lock must be refused before the work starts. And an error from a script may not name the
//! command that has failed.

use crate::error::missing_rule;
use crate::node::{Fault, Unfit};
use crate::options::{PROBE_SUFFIX, RECORD_SUFFIX, SET_SUFFIX, VIEWS_SUFFIX};
use crate::redis::wire::fault::ErrKind;

/// A command's name and arguments.
pub(crate) type Trial = (&'static str, Vec<String>);

pub(crate) fn trials(prefix: &str) -> Vec<Trial> {
    // No client creates the first key.
    let [absent, record, views, set] =
        [PROBE_SUFFIX, RECORD_SUFFIX, VIEWS_SUFFIX, SET_SUFFIX].map(|suffix| format!("{prefix}{suffix}"));
    vec![
        // A service that shards keys refuses these together, unless the prefix has a hash tag.
        ("EVAL", vec!["return 0".into(), "3".into(), record, views, set]),
        ("TIME", Vec::new()),
        ("GET", vec![absent.clone()]),
        ("PTTL", vec![absent.clone()]),
        ("PEXPIRE", vec![absent.clone(), "1".into()]),
        ("DEL", vec![absent]),
    ]
}

/// Only explains a failure of the incarnation script, which has then tried `SET` already.
pub(crate) fn set_trial(prefix: &str) -> Trial {
    (
        "SET",
        vec![format!("{prefix}{PROBE_SUFFIX}"), "x".into(), "XX".into()],
    )
}

/// Returns the ACL rules that the user lacks, given the trials that have failed. Fails if no rule can help.
pub(crate) fn missing_rules(
    failures: impl Iterator<Item = (&'static str, Fault)>,
    prefix: &str,
) -> Result<Vec<String>, Unfit> {
    let mut rules = Vec::new();
    for (command, failure) in failures {
        match failure {
            Fault::Unfit(Unfit::CrossSlot) => return Err(Unfit::CrossSlot),
            Fault::Server { message } if ErrKind::of(&failure) == Some(ErrKind::UnknownCommand) => {
                return Err(match command {
                    "EVAL" => Unfit::NoScripts { reply: message },
                    _ => Unfit::MissingCommand { command },
                });
            }
            // No rule for commands or keys helps, and the incarnation script fails with the same fault.
            _ if failure.is_database_denied() => {}
            _ => rules.extend(missing_rule(&failure, prefix)),
        }
    }
    rules.sort();
    rules.dedup();
    Ok(rules)
}
