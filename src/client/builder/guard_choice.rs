//! Decides whether the restart guard is on, from `RedlockBuilder::restart_guard` and the URLs' `restart_guard`
//! parameter.
//!
//! The guard is one setting for the whole client, because a single unguarded node can complete a quorum for a second holder. So
//! URLs turn the guard off only if all of them do, and a contradiction is an error.

use super::RedlockBuilder;
use crate::options::ConfigError;
use crate::redis::Participation;
use crate::sys::log;

impl RedlockBuilder {
    /// Recomputes whether the restart guard is on. Call it whenever a node is added or the setting changes.
    pub(super) fn with_guard_decided(mut self) -> Self {
        let mut nodes = self.nodes.iter().flatten().peekable();
        // A mock ignores URLs.
        let has_urls = nodes.peek().is_some() && self.in_memory.is_none();
        let is_off_in_all_urls = has_urls && nodes.all(|node| node.is_disposable());
        self.defaults.restart_guard = self.chosen_guard.unwrap_or(!is_off_in_all_urls);
        self
    }

    /// Fails if a URL's `restart_guard` parameter contradicts the builder's setting or another URL. The URLs of spare nodes are
    /// checked too, because an operator can add those nodes to the node set later.
    pub(super) fn check_guard_choice(&self) -> Result<(), ConfigError> {
        // A benchmark client uses lock names of its own, so it is safe with or without the restart guard, whatever the URLs
        // specify.
        if self.participation == Participation::Alone {
            return Ok(());
        }
        let nodes: Vec<_> = self.nodes.iter().chain(&self.spare_nodes).flatten().collect();
        let unguarded = nodes.iter().find(|node| node.is_disposable());
        for node in &nodes {
            let reason = match (self.chosen_guard, node.restart_guard, unguarded) {
                (Some(true), Some(false), _) => {
                    "the URL has restart_guard=off, but the program calls restart_guard(true); remove one of the two".into()
                }
                (Some(false), Some(true), _) => "the URL has restart_guard=on, but the guard is turned off \
                    (restart_guard(false), --no-restart-guard or QUORLOCK_NO_RESTART_GUARD); remove one of the two"
                    .into(),
                (None, None | Some(true), Some(other)) => format!(
                    "this URL leaves the restart guard on, but the URL of {} has restart_guard=off; write that parameter in every \
             URL, or in none",
                    other.name()
                ),
                _ => continue,
            };
            return Err(ConfigError::Url {
                shown: node.name().clone(),
                reason: reason.into(),
            });
        }
        Ok(())
    }

    /// Logs a warning if the restart guard is off. Observers and benchmark clients are exempt, because they compete for no locks.
    pub(super) fn warn_if_unguarded(&self) {
        if !self.has_restart_guard() && self.participation == Participation::Full {
            log::warn!(
                target: "quorlock::guard_off",
                "the restart guard is off: after a restart, a flush or a failover, a lock can have two holders. Keep it on if the lock protects data"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{NodeConfig, Redlock, RedlockBuilder};

    const OFF: &str = "redis://a?restart_guard=off";

    fn outcome(builder: RedlockBuilder) -> Result<bool, String> {
        let (_, settings) = builder.node_settings().map_err(|error| error.to_string())?;
        assert_eq!(settings.rules.is_guarded, builder.has_restart_guard());
        Ok(builder.has_restart_guard())
    }

    #[test]
    fn every_url_scheme_accepts_parameter() {
        for start in [
            "redis://a?",
            "redis://:p@a/1?db=1&",
            #[cfg(feature = "_tls")]
            "rediss://a?",
            #[cfg(unix)]
            "unix:///run/redis.sock?password=p&",
            "redis-sentinel://a?sentinelServiceName=m&sentinelPassword=a+b&",
            "redis-cluster://a?partitions=2&",
        ] {
            for (value, is_on) in [("off", false), ("on", true)] {
                let url = format!("{start}restart_guard={value}");
                assert_eq!(outcome(Redlock::builder().url(&url)), Ok(is_on), "{url}");
            }
        }
    }

    #[test]
    fn mistyped_parameter_is_rejected() {
        for (url, advice) in [
            ("redis://a?restart_guard", "on or off"),
            ("redis://a?restart_guard=of", "on or off"),
            ("redis://a?restart_guard=off?db=1", "write '&'"),
            ("redis://a?db=1?restart_guard=off", "write &restart_guard="),
            ("redis://a&restart_guard=off", "write ?restart_guard=off"),
            ("redis://a?restart-guard=off", "write restart_guard=off"),
            ("redis://a?restart_guard=off&restart_guard=on", "twice"),
        ] {
            let error = outcome(Redlock::builder().url(url)).unwrap_err();
            assert!(error.contains(advice), "{url}: {error}");
        }
    }

    #[test]
    fn contradictions_are_rejected() {
        let with = |url: &str| Redlock::builder().url(url);
        let node = |url: &str| NodeConfig::from_url(url).unwrap();
        for (builder, advice) in [
            (with(OFF).url("redis://b"), "every URL"),
            (with("redis://b?restart_guard=on").url(OFF), "every URL"),
            (with(OFF).spare_node(node("redis://b")), "every URL"),
            (with("redis://b").spare_node(node(OFF)), "every URL"),
            (with(OFF).restart_guard(true), "restart_guard(true)"),
            (
                Redlock::builder().restart_guard(true).url(OFF),
                "restart_guard(true)",
            ),
            (
                with("redis://a?restart_guard=on").restart_guard(false),
                "restart_guard(false)",
            ),
        ] {
            let error = outcome(builder).unwrap_err();
            assert!(error.contains(advice), "{error}");
        }
        assert_eq!(
            outcome(with(OFF).url("redis://b").restart_guard(false)),
            Ok(false)
        );
        assert_eq!(
            outcome(with("redis://a?restart_guard=on").url("redis://b")),
            Ok(true)
        );
    }
}
