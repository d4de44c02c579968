//! Finds the ACL permissions that the user lacks on a server.
//!
//! Only administrators can read a user's ACL rules. So the doctor sends a harmless form of each command in [`RIGHTS`],
//! and looks for permission errors.

use tokio_util::bytes::BytesMut;

use super::judge::{CHANNEL, EXISTING_KEY, MISSING_KEY, MissingRight, Purpose, RIGHTS, TABLE_KEY};
use crate::error::missing_rule;
use crate::node::{Fault, Permission};
use crate::redis::admin::write_probe::ProbeKey;
use crate::redis::scripts::table::table_key;
use crate::redis::wire::fault::{self, ErrKind};
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Connection;

/// What the server denies to the user.
pub(super) struct Denials {
    pub(super) missing_rights: Vec<MissingRight>,
    /// Database 0 needs no `SELECT`, so only the commands on keys show that the user may not access it.
    pub(super) is_database_denied: bool,
}

/// Tries every command that the library needs, and returns the permissions that are missing. `is_sharded` selects the
/// commands of sharded Pub/Sub. May leave the connection in subscriber mode. The rules name `common_prefix`, which has no
/// slot's hash tag, because slots move between servers.
pub(super) async fn try_rights(
    connection: &mut Connection,
    prefix: &str,
    common_prefix: &str,
    is_sharded: bool,
) -> Result<Denials, Fault> {
    let key = ProbeKey::new(prefix);
    let missing = ProbeKey::new(prefix);
    let table = table_key(prefix);
    let written = connection.exchange(vec![key.write()]).await?;
    // If the write was rejected, skip the commands on that key: `INCR` would create it without an expiry.
    let is_written = !matches!(written[..], [Value::Error(_)]);
    let rights = RIGHTS
        .iter()
        .map(|right| if is_sharded { right.sharded() } else { right })
        .filter(|right| is_written || !right.trial.contains(&EXISTING_KEY));
    let rights: Vec<_> = rights.collect();
    // Write the key again and delete it in the same batch as the trials. Between two batches it could expire, and
    // `INCR` would then recreate it without an expiry. The deletion goes before the Pub/Sub commands, because a
    // subscribed connection accepts few other commands.
    let first_subscriber_command = rights
        .iter()
        .position(|right| right.purpose == Purpose::Listening);
    let first_subscriber_command = first_subscriber_command.unwrap_or(rights.len());
    let mut commands: Vec<BytesMut> = rights
        .iter()
        .map(|right| encode_trial(right.trial, &key, &missing, &table))
        .collect();
    commands.insert(first_subscriber_command, key.delete());
    commands.insert(0, key.write());
    let mut replies = connection.exchange(commands).await?;
    // Drop the replies to the write and the deletion.
    if replies.len() == rights.len() + 2 {
        replies.remove(first_subscriber_command + 1);
        replies.remove(0);
    }
    let missing_rights = rights.iter().zip(&replies).filter_map(|(right, reply)| {
        Some(MissingRight {
            name: right_denied_by(reply, right.name, common_prefix)?,
            purpose: right.purpose,
        })
    });
    Ok(Denials {
        missing_rights: missing_rights.collect(),
        is_database_denied: replies.iter().any(denies_database),
    })
}

fn denies_database(reply: &Value) -> bool {
    matches!(reply, Value::Error(message) if fault::from_message(message).is_database_denied())
}

/// Encodes a command that tests a permission, with real key and channel names in place of its placeholders.
fn encode_trial(trial: &[&str], existing: &ProbeKey, missing: &ProbeKey, table: &str) -> BytesMut {
    let words: Vec<&str> = trial
        .iter()
        .map(|word| match *word {
            EXISTING_KEY => existing.name(),
            MISSING_KEY | CHANNEL => missing.name(),
            TABLE_KEY => table,
            word => word,
        })
        .collect();
    resp::command(&words)
}

/// If `reply` is a permission error, returns the ACL rule that the user lacks: `right` itself, or access to the keys or
/// the channels under `prefix`. If the server lacks the command, returns its name.
fn right_denied_by(reply: &Value, right: &str, prefix: &str) -> Option<String> {
    let Value::Error(message) = reply else { return None };
    // A command that the server has renamed or removed is just as unusable as a forbidden one.
    if ErrKind::of_message(message) == Some(ErrKind::UnknownCommand) {
        return Some(right.trim_start_matches('+').replace('|', " ").to_uppercase());
    }
    let denial = fault::named(message)?;
    let Fault::NoPermission { needs } = &denial else {
        return None;
    };
    match needs {
        // The server checks the command before the database, so the user has this permission.
        Permission::Database => None,
        Permission::Keys | Permission::Channels => missing_rule(&denial, prefix),
        // Redis 6.2 names the whole command, where one subcommand is enough.
        Permission::Rules(_) | Permission::Unnamed => Some(right.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_missing_right() {
        for (message, right) in [
            (
                "NOPERM this user has no permissions to run the 'get' command or its subcommand",
                Some("+get"),
            ),
            (
                "NOPERM User app has no permissions to run the 'get' command",
                Some("+get"),
            ),
            (
                "ERR unknown command 'GET', with args beginning with: 'x' ",
                Some("GET"),
            ),
            (
                "NOPERM this user has no permissions to access one of the keys used as arguments",
                Some("~p:*"),
            ),
            ("NOPERM No permissions to access a key", Some("~p:*")),
            (
                "NOPERM this user has no permissions to access one of the channels used as arguments",
                Some("&p:*"),
            ),
            ("NOPERM No permissions to access a channel", Some("&p:*")),
            ("NOPERM No permissions to access database", None),
            ("NOSCRIPT No matching script. Please use EVAL.", None),
            ("ERR value is not an integer or out of range", None),
            ("OOM command not allowed when used memory > 'maxmemory'.", None),
        ] {
            let found = right_denied_by(&Value::Error(message.to_owned()), "+get", "p:");
            assert_eq!(found.as_deref(), right, "{message}");
        }
        assert_eq!(right_denied_by(&Value::Nil, "+get", "p:"), None);
    }
}
