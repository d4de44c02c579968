//! Parses the reply to `INFO`, which has one `name:value` field per line, and hides the differences between Redis and
//! Valkey.

use std::time::Duration;

use crate::redis::wire::resp::Value;

/// The fields of an `INFO`, by name. Each heartbeat reads a few of some 200, so they are searched and not indexed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Info(String);

impl Info {
    /// Reads a reply. `None` if it is no string.
    ///
    /// The reply need not be UTF-8: the server counts errors by their first word, which any program's script
    /// can choose.
    pub(crate) fn of(reply: &Value) -> Option<Info> {
        reply.to_str_lossy().map(|text| Info::read(&text))
    }

    pub(crate) fn read(text: &str) -> Info {
        Info(format!("\n{text}"))
    }

    /// Returns a field. `None` if the server does not have it.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        let (_, rest) = self.0.rsplit_once(&format!("\n{name}:"))?;
        Some(rest.lines().next().unwrap_or_default().trim_end())
    }

    /// Returns a numeric field. `None` if it is missing or is not a number.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// Returns whether there is a field of each section that a heartbeat reads.
    pub(crate) fn has_heartbeat_sections(&self) -> bool {
        ["run_id", "maxmemory_policy", "evicted_keys", "role"]
            .iter()
            .all(|name| self.text(name).is_some())
    }

    /// Returns how long the server's process has run, in whole seconds.
    pub(crate) fn uptime(&self) -> Option<Duration> {
        self.number("uptime_in_seconds").map(Duration::from_secs)
    }

    /// Returns the server's own version. Valkey's `redis_version` is always 7.2.4, the Redis that it is compatible with.
    pub(crate) fn version(&self) -> Option<&str> {
        ["valkey_version", "kvrocks_version", "redis_version"]
            .into_iter()
            .find_map(|name| self.text(name))
    }

    /// Returns "standalone", "cluster" or "sentinel". Valkey 8 and later have another name for the field.
    pub(crate) fn mode(&self) -> Option<&str> {
        self.text("redis_mode").or_else(|| self.text("server_mode"))
    }
}
