//! Finds server settings that are allowed but risky: weak persistence, and key eviction.
//!
//! The probe checks them on every new connection (R1), and `quorlock doctor` reports them. The main risk is to completion marks.

use super::finding::Finding;
use super::info::Info;
use super::major_and_minor;
use crate::node::{Advice, Unfit};
use crate::options::literal;
use crate::protocol::node::fault::further_advice;
use crate::protocol::set::incarnation::Durability;

/// Returns whether every acknowledged write survives a crash of the server, and a finding if that is not certain.
///
/// `fsync` has the settings with `appendfsync` in their name. It is empty if the server rejected `CONFIG GET`.
/// The doctor adds `io-threads`.
pub(crate) fn durability(info: &Info, fsync: &[(String, String)]) -> (Durability, Option<Finding>) {
    // The advice uses `CONFIG SET`, which writes the append-only file at once. A server that restarts with `appendonly
    // yes` and without that file ignores its snapshot, and starts empty.
    const SWITCH_ON: &str = "run CONFIG SET appendonly yes and CONFIG SET appendfsync always, and only then put both into its \
                             configuration, or the server restarts empty";
    if info.text("aof_enabled") == Some("0") {
        let seen = "appendonly is off: a restart loses the completion marks of scheduled jobs, and the result of a change of the node set";
        return partial("appendonly_off", seen.to_owned(), SWITCH_ON);
    }
    match (
        setting(fsync, "appendfsync"),
        setting(fsync, "no-appendfsync-on-rewrite"),
    ) {
        (Some("always"), Some("yes")) => partial(
            "no_appendfsync_on_rewrite",
            "no-appendfsync-on-rewrite is yes: a crash may lose the latest completion marks of scheduled jobs".to_owned(),
            "use no-appendfsync-on-rewrite no",
        ),
        // M1 tolerates the loss that I/O threads risk, whereas a new ID at each restart would cost leases, and nodes of a pinned set.
        (Some("always"), _) => (Durability::Full, io_threads(info, fsync)),
        (Some(policy), _) => partial(
            "appendfsync_not_always",
            format!("appendfsync is {policy}: a crash may lose the latest completion marks of scheduled jobs"),
            "use appendfsync always",
        ),
        (None, _) => (Durability::Unknown, Some(fsync_unreadable())),
    }
}

/// Returns a finding if the server's I/O threads can send a reply before the write is on disk.
///
/// Redis has such threads since 8.0. Valkey's threads do that in 9.1 and 9.2 (its pull request 5803 has the fix).
/// Valkey shows its threads in `INFO` only while they are busy, so the setting counts, too.
fn io_threads(info: &Info, settings: &[(String, String)]) -> Option<Finding> {
    let may_reply_early = match info.text("valkey_version") {
        Some(version) => matches!(major_and_minor(version)?, (9, 1 | 2)),
        None => major_and_minor(info.text("redis_version")?)?.0 >= 8,
    };
    let has_threads = info.number("io_threads_active") == Some(1)
        || setting(settings, "io-threads").is_some_and(|threads| threads != "1");
    (may_reply_early && has_threads).then(|| {
        Finding::warning(
            "io_threads",
            "io-threads is above 1: despite appendfsync always, a crash may lose the latest locks and completion marks",
            "put io-threads 1 into the server's configuration, and restart it",
        )
    })
}

/// Returns partial durability, with a warning that explains it.
fn partial(code: &'static str, seen: String, advice: &str) -> (Durability, Option<Finding>) {
    (Durability::Partial, Some(Finding::warning(code, seen, advice)))
}

fn setting<'a>(settings: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = settings.iter().find(|(setting, _)| setting == name)?;
    Some(value)
}

/// Returns the finding for a server whose `appendfsync` setting cannot be read.
pub(crate) fn fsync_unreadable() -> Finding {
    Finding::warning(
        "appendfsync_unreadable",
        "appendfsync cannot be read, so each restart counts as a loss of data",
        "give the user +config|get, if the server has CONFIG",
    )
}

/// Returns the server's `maxmemory-policy`, unless that is `noeviction` or the server hides it.
pub(crate) fn eviction_policy(info: &Info) -> Option<&str> {
    info.text("maxmemory_policy")
        .filter(|policy| *policy != "noeviction")
}

/// Returns whether the server counts evictions, but does not show its policy, as some hosted services do.
pub(crate) fn hides_eviction_policy(info: &Info) -> bool {
    info.text("maxmemory_policy").is_none() && info.number("evicted_keys").is_some()
}

/// Returns whether clients must expect the server to evict lock keys (M2). A server that shows neither its
/// policy nor a count of evictions is trusted, because no client could notice an eviction there.
pub(crate) fn may_evict(info: &Info) -> bool {
    eviction_policy(info).is_some() || hides_eviction_policy(info)
}

/// Fails if the server may evict, and does not count its evictions. A lost lock could then start no restart guard (M2).
pub(crate) fn check_evictions_are_counted(info: &Info, advice: Option<Advice>) -> Result<(), Unfit> {
    if eviction_policy(info).is_some() && info.number("evicted_keys").is_none() {
        let detail = format!(
            "evicted_keys is missing, although the server may evict: set maxmemory-policy noeviction{}",
            further_advice(", or", advice)
        );
        return Err(Unfit::Unreadable {
            detail: detail.into(),
        });
    }
    Ok(())
}

/// Returns whether the server can evict even keys without an expiry. It could then lose both copies of a completion mark, and the
/// job would run again.
pub(crate) fn may_evict_marks(info: &Info) -> bool {
    eviction_policy(info).is_some_and(|policy| !policy.starts_with("volatile-"))
}

/// Returns a finding if the server can evict lock keys before they expire.
pub(crate) fn eviction(info: &Info) -> Option<Finding> {
    let policy = eviction_policy(info)?;
    let marks = if may_evict_marks(info) {
        ", and can evict the completion marks of scheduled jobs"
    } else {
        ""
    };
    let seen = format!("maxmemory-policy is {policy}: once it is full, the node grants no locks{marks}");
    let advice = "use noeviction";
    Some(match info.number("maxmemory") {
        // Without a limit, nothing is evicted until somebody sets one.
        Some(0) => Finding::warning("eviction", seen, advice),
        _ => Finding::error("eviction", seen, advice),
    })
}

/// Returns the finding for an ACL user that may not publish the messages which wake waiters after a release (W2).
pub(crate) fn cannot_publish(command: &str, prefix: &str) -> Finding {
    Finding::warning(
        "cannot_publish",
        "releases cannot be announced, so waiters in other processes notice them up to 16 s late",
        // A server refuses the pattern for a user that has all channels.
        format!(
            "give the user +{}; if it has that, give it &{}*",
            command.to_lowercase(),
            literal(prefix)
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::connection::probe::finding::Severity;

    #[test]
    fn evicting_server_must_count_evictions() {
        for (info, is_fit) in [
            ("maxmemory_policy:volatile-lru\r\n", false),
            ("maxmemory_policy:volatile-lru\r\nevicted_keys:0\r\n", true),
            ("maxmemory_policy:noeviction\r\n", true),
        ] {
            assert_eq!(
                check_evictions_are_counted(&Info::read(info), None).is_ok(),
                is_fit,
                "{info}"
            );
        }
    }

    #[test]
    fn hidden_policy_may_evict_if_evictions_are_counted() {
        for (info, expected) in [
            ("maxmemory_policy:noeviction\nevicted_keys:7", false),
            ("maxmemory_policy:volatile-lru\nevicted_keys:0", true),
            ("evicted_keys:0", true),
            ("", false),
        ] {
            assert_eq!(may_evict(&Info::read(info)), expected, "{info}");
        }
    }

    #[test]
    fn appendonly_advice_keeps_data() {
        let (_, finding) = durability(&Info::read("aof_enabled:0\r\n"), &[]);
        assert!(
            finding
                .unwrap()
                .advice
                .starts_with("run CONFIG SET appendonly yes")
        );
    }

    #[test]
    fn full_durability_needs_fsync_always() {
        for (info, fsync, durability, code) in [
            (
                "aof_enabled:1",
                &[("appendfsync", "always")][..],
                Durability::Full,
                None,
            ),
            (
                "aof_enabled:0",
                &[("appendfsync", "always")],
                Durability::Partial,
                Some("appendonly_off"),
            ),
            (
                "aof_enabled:1",
                &[("appendfsync", "everysec")],
                Durability::Partial,
                Some("appendfsync_not_always"),
            ),
            (
                "aof_enabled:1",
                &[("no-appendfsync-on-rewrite", "yes"), ("appendfsync", "always")],
                Durability::Partial,
                Some("no_appendfsync_on_rewrite"),
            ),
            (
                "redis_version:8.8.0\nio_threads_active:1",
                &[("appendfsync", "always")],
                Durability::Full,
                Some("io_threads"),
            ),
            (
                "redis_version:8.8.0\nio_threads_active:0",
                &[("appendfsync", "always")],
                Durability::Full,
                None,
            ),
            (
                "redis_version:7.2.4\nvalkey_version:9.1.0\nio_threads_active:1",
                &[("appendfsync", "always")],
                Durability::Full,
                Some("io_threads"),
            ),
            (
                "redis_version:7.2.4\nvalkey_version:9.2.2\nio_threads_active:0",
                &[("appendfsync", "always"), ("io-threads", "4")],
                Durability::Full,
                Some("io_threads"),
            ),
            (
                "redis_version:7.2.4\nvalkey_version:9.2.2\nio_threads_active:0",
                &[("appendfsync", "always"), ("io-threads", "1")],
                Durability::Full,
                None,
            ),
            (
                "redis_version:7.2.4\nvalkey_version:9.0.3\nio_threads_active:1",
                &[("appendfsync", "always"), ("io-threads", "4")],
                Durability::Full,
                None,
            ),
            ("", &[], Durability::Unknown, Some("appendfsync_unreadable")),
        ] {
            let fsync: Vec<_> = fsync
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect();
            let (found, finding) = self::durability(&Info::read(info), &fsync);
            assert_eq!(
                (found, finding.map(|finding| finding.code)),
                (durability, code),
                "{info}"
            );
        }
    }

    #[test]
    fn eviction_is_error_with_maxmemory() {
        for (info, severity) in [
            ("maxmemory_policy:noeviction\nmaxmemory:1", None),
            (
                "maxmemory_policy:allkeys-lru\nmaxmemory:0",
                Some(Severity::Warning),
            ),
            (
                "maxmemory_policy:volatile-ttl\nmaxmemory:1",
                Some(Severity::Error),
            ),
            ("", None),
        ] {
            let found = eviction(&Info::read(info));
            assert_eq!(found.map(|finding| finding.severity), severity, "{info}");
        }
    }
}
