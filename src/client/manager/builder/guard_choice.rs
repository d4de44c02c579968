//! Decides whether a client has the restart guard, from `RedlockBuilder::restart_guard` and the URLs' parameter `restart_guard`.
//!
//! The guard is one setting for the whole client, because a single unguarded node can complete a second quorum. So URLs turn the guard
//! off only together, and a contradiction is an error.

use super::RedlockBuilder;
use crate::options::ConfigError;
use crate::redis::Participation;

impl RedlockBuilder {
    /// Returns whether the client will have the [restart guard](Self::restart_guard), given that setting and the URLs added so far.
    pub fn has_restart_guard(&self) -> bool {
        self.defaults.restart_guard
    }

    /// Updates the defaults after a change of the nodes or of the setting.
    pub(super) fn with_guard_decided(mut self) -> Self {
        let mut nodes = self.nodes.iter().flatten().peekable();
        // A mock ignores URLs.
        let has_urls = nodes.peek().is_some() && self.in_memory.is_none();
        let are_disposable = has_urls && nodes.all(|node| node.is_disposable());
        self.defaults.restart_guard = self.chosen_guard.unwrap_or(!are_disposable);
        self
    }

    /// Fails if a URL contradicts the setting or another URL. Spare nodes count, because they can become members.
    pub(super) fn check_guard_choice(&self) -> Result<(), ConfigError> {
        // A measurement takes locks that no other client wants, on any nodes.
        if self.participation == Participation::Alone {
            return Ok(());
        }
        let nodes = Vec::from_iter(self.nodes.iter().chain(&self.spare_nodes).flatten());
        let disposable = nodes.iter().find(|node| node.is_disposable());
        for node in &nodes {
            let reason = match (self.chosen_guard, node.restart_guard, disposable) {
                (Some(true), Some(false), _) => {
                    "it says restart_guard=off, but the program demands the guard with restart_guard(true); remove one of the two".into()
                }
                (Some(false), Some(true), _) => "it says restart_guard=on, but the guard is turned off (restart_guard(false), \
                                                 --no-restart-guard or QUORLOCK_NO_RESTART_GUARD); remove one of the two"
                    .into(),
                (None, None | Some(true), Some(other)) => format!(
                    "it keeps the restart guard on, but the URL of {} says restart_guard=off; write that in every URL, or in none",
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

    /// Logs that the guard is off, if this client takes locks that other clients may want.
    pub(super) fn warn_if_unguarded(&self) {
        if !self.has_restart_guard() && self.participation == Participation::Full {
            tracing::warn!(
                target: "quorlock::guard_off",
                "the restart guard is off: after a restart, a flush or a fail-over, a lock can have two holders. Keep it on in production"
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
    fn every_form_of_url_has_restart_guard() {
        for start in [
            "redis://a?",
            "redis://:p@a/1?db=1&",
            #[cfg(feature = "tls")]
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
    fn mistyped_restart_guard_is_refused() {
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
    fn contradictions_about_restart_guard_are_refused() {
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
