//! Configures a builder from some of the `QUORLOCK_*` environment variables that the CLI reads, so that a service and the CLI use
//! the same locks.

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::typed::KEY_PREFIX;
use super::url_list::split_urls;
use super::{RedlockBuilder, typed};
use crate::options::ConfigError;
use crate::redis::wire::node_url::check_urls;
use crate::redis::{AddressMap, CredentialsProvider, NodeConfig};
use crate::sys::log;

const LOG_TARGET: &str = module_path!();

const NODES: &str = "QUORLOCK_NODES";
const PASSWORD_FILE: &str = "QUORLOCK_PASSWORD_FILE";
const SENTINEL_PASSWORD_FILE: &str = "QUORLOCK_SENTINEL_PASSWORD_FILE";
const ADDRESS_MAP: &str = "QUORLOCK_ADDRESS_MAP";
const CREDENTIALS_COMMAND: &str = "QUORLOCK_CREDENTIALS_COMMAND";
const ACKNOWLEDGED_BY: &str = "QUORLOCK_ACKNOWLEDGED_BY";
/// The default for `QUORLOCK_ACKNOWLEDGED_WITHIN`. It must match the CLI's default.
const DEFAULT_ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(1);

/// # Settings from the environment
impl RedlockBuilder {
    /// Returns a builder with the settings in the following environment variables, which the CLI reads too. Later calls of the
    /// builder's methods override them, except that further nodes are added to those of `QUORLOCK_NODES`.
    ///
    /// | variable | sets |
    /// |---|---|
    /// | `QUORLOCK_NODES` (required) | the [URLs](NodeConfig), separated by commas or blanks |
    /// | `QUORLOCK_KEY_PREFIX` | [`key_prefix`](Self::key_prefix); refused with whitespace, a control character, a quote, a `$` or a leading `#` |
    /// | `QUORLOCK_GUARD_WINDOW` | [`guard_window`](Self::guard_window) |
    /// | `QUORLOCK_NO_RESTART_GUARD` | [`restart_guard(false)`](Self::restart_guard) |
    /// | `QUORLOCK_ACCEPT_EVICTION` | [`accept_eviction`](Self::accept_eviction) |
    /// | `QUORLOCK_FOLLOW_CHANGES` | [`follow_changes`](Self::follow_changes) |
    /// | `QUORLOCK_CONNECT_TIMEOUT` | [`connect_timeout`](Self::connect_timeout) |
    /// | `QUORLOCK_PASSWORD_FILE` | [`CredentialsProvider::file`] for each node |
    /// | `QUORLOCK_SENTINEL_PASSWORD_FILE` | the same for [sentinels](NodeConfig::with_sentinel_credentials) |
    /// | `QUORLOCK_ADDRESS_MAP` | an [`AddressMap`] for each node |
    /// | `QUORLOCK_ACKNOWLEDGED_BY`, `QUORLOCK_ACKNOWLEDGED_WITHIN` (default 1 s) | [`NodeConfig::acknowledged_by`] for each node |
    /// | `QUORLOCK_TLS_CA`, `QUORLOCK_TLS_CERT`, `QUORLOCK_TLS_KEY`, `QUORLOCK_TLS_SERVER_NAME` | `TlsOptions` for each encrypted node (feature `tls`); refused if no URL uses TLS |
    ///
    /// Values are written as for the CLI: a switch is `1`, `true`, `yes` or `on`, or the opposite, and a duration is `30s` or `2m`.
    /// An empty variable counts as not set. An empty `QUORLOCK_KEY_PREFIX` also logs a warning: for keys without a prefix, call
    /// `key_prefix("")`. TLS files are read now, which blocks.
    ///
    /// Nothing else is read: neither the CLI's configuration file, nor `QUORLOCK_NAME` and `QUORLOCK_CONNECT_GRACE`, nor the
    /// options of a request, such as `QUORLOCK_TTL` and `QUORLOCK_WAIT`. **If the file sets a key prefix or a guard window, set
    /// its variable, too.** `QUORLOCK_CREDENTIALS_COMMAND` is refused, because the library starts no programs.
    ///
    /// [`connect`](Self::connect) reports a missing or invalid variable, as [`ConfigError::Variable`]. So it does for a
    /// password file that is still missing or empty after the [`connect_timeout`](Self::connect_timeout). With
    /// [`connect_within`](Self::connect_within), such a file counts as an outage.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), quorlock::ConnectError> {
    /// let redlock = quorlock::RedlockBuilder::from_env().name("billing").connect().await?;
    /// # Ok(()) }
    /// ```
    pub fn from_env() -> RedlockBuilder {
        Environment(&|name| std::env::var_os(name)).builder()
    }

    /// Returns a check for a failed `connect`: it fails if a password file from the environment cannot be used. For a caller that has
    /// chosen to wait for outages, a missing file is only another outage.
    pub(super) fn password_file_check(&self) -> impl FnOnce() -> Result<(), ConfigError> + use<> {
        let files = if self.connect_within.is_zero() {
            self.password_files.clone()
        } else {
            Vec::new()
        };
        move || {
            for (name, path) in files {
                CredentialsProvider::check_file(&path).map_err(|reason| unusable(name, reason))?;
            }
            Ok(())
        }
    }
}

/// The source of environment variables: a function from a name to its value. Tests replace the process's environment
/// with their own function.
struct Environment<'a>(&'a dyn Fn(&str) -> Option<OsString>);

impl Environment<'_> {
    /// Returns the configured builder. An invalid variable is stored as a failed node, so that `connect` reports the
    /// error.
    fn builder(&self) -> RedlockBuilder {
        self.read().unwrap_or_else(|error| RedlockBuilder {
            nodes: vec![Err(error)],
            ..RedlockBuilder::new()
        })
    }

    fn read(&self) -> Result<RedlockBuilder, ConfigError> {
        let mut builder = RedlockBuilder::new()
            .accept_eviction(self.is_on("QUORLOCK_ACCEPT_EVICTION")?)
            .follow_changes(self.is_on("QUORLOCK_FOLLOW_CHANGES")?);
        for node in self.nodes()? {
            builder = builder.node(node);
        }
        let has_sentinels = self
            .text(NODES)?
            .is_some_and(|list| list.to_lowercase().contains("-sentinel://"));
        for (name, is_needed) in [(PASSWORD_FILE, true), (SENTINEL_PASSWORD_FILE, has_sentinels)] {
            let path = self.path(name).filter(|_| is_needed);
            builder.password_files.extend(path.map(|path| (name, path)));
        }
        if let Some(prefix) = self.verbatim(KEY_PREFIX)? {
            typed::check_prefix_variable(&prefix)?;
            builder = builder.key_prefix(prefix);
        } else if (self.0)(KEY_PREFIX).is_some() {
            log::warn!(
                target: LOG_TARGET,
                "QUORLOCK_KEY_PREFIX is empty, which counts as not set: unset the variable. To share locks with clients that \
                 have no prefix, call key_prefix(\"\") on the builder"
            );
        }
        if let Some(window) = self.duration("QUORLOCK_GUARD_WINDOW")? {
            builder = builder.guard_window(window);
        }
        if let Some(timeout) = self.duration("QUORLOCK_CONNECT_TIMEOUT")? {
            builder = builder.connect_timeout(timeout);
        }
        // If the variable is off, do not call `restart_guard(true)`: that would conflict with URLs that have `restart_guard=off`.
        if self.is_on("QUORLOCK_NO_RESTART_GUARD")? {
            builder = builder.restart_guard(false);
        }
        Ok(builder)
    }

    fn nodes(&self) -> Result<Vec<NodeConfig>, ConfigError> {
        let list = self.text(NODES)?.unwrap_or_default();
        let urls = split_urls(&list).map_err(|error| unusable(NODES, error))?;
        check_urls(&urls).map_err(|error| unusable(NODES, error))?;
        if urls.is_empty() {
            return Err(invalid(
                NODES,
                "names no nodes: set it to their URLs, such as redis://HOST:6379, separated by commas",
            ));
        }
        if self.text(CREDENTIALS_COMMAND)?.is_some() {
            return Err(invalid(
                CREDENTIALS_COMMAND,
                "works only with the quorlock command, not with the library: unset it, and set QUORLOCK_PASSWORD_FILE",
            ));
        }
        let credentials = self.password_file(PASSWORD_FILE);
        let sentinel_credentials = self.password_file(SENTINEL_PASSWORD_FILE);
        let address_map = self.address_map()?;
        let acknowledgement = self.acknowledgement()?;
        #[cfg(feature = "_tls")]
        let tls = self.tls()?;
        let mut nodes = Vec::new();
        for url in urls {
            let mut node = NodeConfig::from_url(&url)?.with_address_map(address_map.clone());
            #[cfg(feature = "_tls")]
            if let Some(options) = &tls {
                node =
                    node.with_tls(options)
                        .map_err(|error| match options.variables_at_fault(&error)[..] {
                            [variable] => unusable(variable, error),
                            _ => unusable("QUORLOCK_TLS_*", error),
                        })?;
            }
            if let Some(provider) = &credentials {
                node = node.with_credentials(provider.clone());
            }
            if let Some(provider) = &sentinel_credentials {
                node = node.with_sentinel_credentials(provider.clone());
            }
            if let Some((replicas, within)) = acknowledgement {
                node = node.acknowledged_by(replicas.get(), within);
            }
            nodes.push(node);
        }
        #[cfg(feature = "_tls")]
        if tls.is_some() && !nodes.iter().any(NodeConfig::uses_tls) {
            return Err(invalid(
                NODES,
                "has no URL with TLS, so the variables QUORLOCK_TLS_* would encrypt nothing: write rediss:// in \
                 the URLs, or unset those variables",
            ));
        }
        Ok(nodes)
    }

    fn password_file(&self, name: &'static str) -> Option<CredentialsProvider> {
        Some(CredentialsProvider::file(self.path(name)?).given_by(name))
    }

    fn address_map(&self) -> Result<AddressMap, ConfigError> {
        let list = self.text(ADDRESS_MAP)?.unwrap_or_default();
        typed::bare(&list).parse().map_err(|error| match error {
            ConfigError::AddressMap { reason } => unusable(ADDRESS_MAP, reason),
            other => other,
        })
    }

    fn acknowledgement(&self) -> Result<Option<(NonZeroU32, Duration)>, ConfigError> {
        let within = self.duration("QUORLOCK_ACKNOWLEDGED_WITHIN")?;
        let Some(text) = self.text(ACKNOWLEDGED_BY)? else {
            return Ok(None);
        };
        match typed::bare(&text).parse() {
            Ok(replicas) => Ok(Some((replicas, within.unwrap_or(DEFAULT_ACKNOWLEDGED_WITHIN)))),
            Err(_) => Err(invalid(
                ACKNOWLEDGED_BY,
                "is not a number of replicas: write 1 or more",
            )),
        }
    }

    /// Returns `None` if no variable for TLS is set.
    #[cfg(feature = "_tls")]
    fn tls(&self) -> Result<Option<crate::redis::TlsOptions>, ConfigError> {
        const CERT: &str = "QUORLOCK_TLS_CERT";
        const KEY: &str = "QUORLOCK_TLS_KEY";

        let mut options = match (self.path(CERT), self.path(KEY)) {
            (Some(certificate), Some(key)) => {
                Some(crate::redis::TlsOptions::new().client_files(certificate, key))
            }
            (Some(_), None) => return Err(invalid(CERT, "needs QUORLOCK_TLS_KEY: set both")),
            (None, Some(_)) => return Err(invalid(KEY, "needs QUORLOCK_TLS_CERT: set both")),
            (None, None) => None,
        };
        if let Some(authorities) = self.path("QUORLOCK_TLS_CA") {
            options = Some(options.unwrap_or_default().ca_file(authorities));
        }
        if let Some(name) = self.text("QUORLOCK_TLS_SERVER_NAME")? {
            options = Some(options.unwrap_or_default().server_name(typed::bare(&name)));
        }
        Ok(options)
    }

    /// Returns the variable's value without stripping anything. `None` if the variable is unset or empty.
    fn verbatim(&self, name: &'static str) -> Result<Option<String>, ConfigError> {
        let value = (self.0)(name).filter(|value| !value.is_empty());
        let text = value.map(OsString::into_string).transpose();
        text.map_err(|_| invalid(name, "is not UTF-8"))
    }

    /// Like `verbatim`, but also returns `None` for a value that consists only of whitespace or a pair of quotes, as
    /// env files often produce.
    fn text(&self, name: &'static str) -> Result<Option<String>, ConfigError> {
        Ok(self.verbatim(name)?.filter(|text| !typed::bare(text).is_empty()))
    }

    fn path(&self, name: &'static str) -> Option<PathBuf> {
        let value = (self.0)(name)?;
        if value.to_str().is_some_and(|text| typed::bare(text).is_empty()) {
            return None;
        }
        Some(typed::path(Path::new(""), Path::new(&value)))
    }

    fn is_on(&self, name: &'static str) -> Result<bool, ConfigError> {
        let Some(text) = self.text(name)? else {
            return Ok(false);
        };
        typed::boolean(&text).ok_or_else(|| invalid(name, "is not a boolean: write 1 or 0, true or false"))
    }

    fn duration(&self, name: &'static str) -> Result<Option<Duration>, ConfigError> {
        let duration = self.text(name)?.map(|text| typed::duration(&text)).transpose();
        duration.map_err(|error| unusable(name, error))
    }
}

fn invalid(name: &'static str, reason: &str) -> ConfigError {
    ConfigError::Variable {
        name,
        reason: reason.into(),
    }
}

fn unusable(name: &'static str, error: impl std::fmt::Display) -> ConfigError {
    invalid(name, &format!("cannot be used: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the builder for these variables. If a name occurs twice, its first value is used.
    fn builder(variables: &[(&str, &str)]) -> RedlockBuilder {
        let value = |name: &str| Some(variables.iter().find(|(known, _)| *known == name)?.1.into());
        Environment(&value).builder()
    }

    #[test]
    fn accepts_quotes_and_carriage_returns() {
        let builder = builder(&[
            (NODES, "\"redis://locker@a, redis://locker@b\"\r"),
            ("QUORLOCK_KEY_PREFIX", "app:"),
            ("QUORLOCK_GUARD_WINDOW", "PT2M"),
            ("QUORLOCK_CONNECT_TIMEOUT", "'7s'"),
            ("QUORLOCK_NO_RESTART_GUARD", "Yes\r"),
            ("QUORLOCK_ACCEPT_EVICTION", "1"),
            ("QUORLOCK_FOLLOW_CHANGES", "on"),
            ("QUORLOCK_PASSWORD_FILE", "password"),
            ("QUORLOCK_TLS_CERT", "\"\""),
            (ACKNOWLEDGED_BY, "2"),
        ]);
        // Without the password file, a user name alone would be refused.
        let (books, settings) = builder.node_settings().unwrap();
        assert_eq!(books[0].own_list().join(" "), "a:6379 b:6379");
        assert!(books[0].follows);
        let acknowledgement = books[0].own[1].acknowledgement.unwrap();
        assert_eq!(
            (acknowledgement.replicas, acknowledgement.within.as_secs()),
            (2, 1)
        );
        assert_eq!(&*settings.prefix, "app:");
        assert_eq!(
            (settings.rules.window.as_secs(), settings.timeout.as_secs()),
            (120, 7)
        );
        assert!(!settings.rules.is_guarded && settings.rules.accepts_eviction);
    }

    #[test]
    fn empty_or_off_variables_are_ignored() {
        for (url, is_guarded) in [("redis://a", true), ("redis://a?restart_guard=off", false)] {
            let builder = builder(&[
                (NODES, url),
                ("QUORLOCK_KEY_PREFIX", ""),
                ("QUORLOCK_NO_RESTART_GUARD", "0"),
            ]);
            let (_, settings) = builder.node_settings().unwrap();
            assert_eq!(
                (&*settings.prefix, settings.rules.is_guarded),
                ("quorlock:", is_guarded)
            );
        }
    }

    #[test]
    fn empty_prefix_variable_warns() {
        let (log, _guard) = common::log::Log::start();
        let _unset = builder(&[(NODES, "redis://a")]);
        let _set = builder(&[(NODES, "redis://a"), (KEY_PREFIX, "app:")]);
        assert_eq!(log.lines("WARN", KEY_PREFIX), 0);
        let _empty = builder(&[(NODES, "redis://a"), (KEY_PREFIX, "")]);
        assert_eq!(log.lines("WARN", "QUORLOCK_KEY_PREFIX is empty"), 1);
    }

    #[test]
    fn prefix_with_leftovers_is_refused() {
        let settings = |prefix| builder(&[(NODES, "redis://a"), (KEY_PREFIX, prefix)]).node_settings();
        for (prefix, cause) in [
            ("\"app:\"", "is in quotes"),
            ("\"\"", "is in quotes"),
            ("'app:", "contains a quote"),
            ("app:\r", "carriage return"),
            ("\u{feff}app:", "byte-order mark"),
            ("app: # production", "contains a blank"),
            ("app:\u{1b}", "control character"),
            ("#empty", "begins with '#'"),
            ("${APP}:", "contains a '$'"),
        ] {
            let error = settings(prefix).err().unwrap().to_string();
            assert!(error.contains(KEY_PREFIX) && error.contains(cause), "{error}");
        }
        for prefix in ["app#1:", "{app}/bücher@eu:"] {
            assert_eq!(&*settings(prefix).unwrap().1.prefix, prefix);
        }
        let by_call = builder(&[(NODES, "redis://a")]).key_prefix("my $app: ");
        assert_eq!(&*by_call.node_settings().unwrap().1.prefix, "my $app: ");
    }

    #[cfg(feature = "_tls")]
    #[test]
    fn tls_variables_need_a_url_with_tls() {
        let settings =
            |urls| builder(&[(NODES, urls), ("QUORLOCK_TLS_SERVER_NAME", "redis")]).node_settings();
        let error = settings("redis://a,redis://b").err().unwrap().to_string();
        assert!(error.contains("write rediss://"), "{error}");
        assert!(settings("redis://a,rediss://b").is_ok());
    }

    #[test]
    fn advised_values_are_accepted() {
        for (name, wrong, advice, right) in [
            (
                NODES,
                "",
                "such as redis://HOST:6379",
                "redis://a:6379,redis://b:6379",
            ),
            (CREDENTIALS_COMMAND, "echo", "unset it", ""),
            (ACKNOWLEDGED_BY, "0", "write 1 or more", "1"),
            ("QUORLOCK_FOLLOW_CHANGES", "maybe", "true or false", "true"),
        ] {
            let error = |value| {
                builder(&[(name, value), (NODES, "redis://a")])
                    .node_settings()
                    .err()
            };
            assert!(error(wrong).unwrap().to_string().contains(advice), "{name}");
            assert_eq!(error(right), None);
        }
    }

    #[tokio::test]
    async fn missing_password_file_is_a_wrong_setting_after_the_connect_timeout() {
        let (master, group) = (
            "redis://127.0.0.1:1",
            "redis-sentinel://127.0.0.1:1?sentinelServiceName=m",
        );
        for (variable, url) in [(PASSWORD_FILE, master), (SENTINEL_PASSWORD_FILE, group)] {
            let builder = || builder(&[(NODES, url), (variable, "/no/such/file")]);
            let timeout = Duration::from_millis(200);
            let started = std::time::Instant::now();
            let error = builder().connect_timeout(timeout).connect().await.unwrap_err();
            assert!(started.elapsed() >= timeout, "{error}");
            assert!(
                matches!(&error, crate::ConnectError::Config(ConfigError::Variable { name, .. }) if *name == variable),
                "{error}"
            );
            let patient = builder().connect_within(Duration::from_secs(60));
            assert_eq!(patient.password_file_check()(), Ok(()));
            assert!(builder().connect_lazy().is_ok());
        }
        let unused = builder(&[(NODES, master), (SENTINEL_PASSWORD_FILE, "/no/such/file")]);
        assert_eq!(unused.password_file_check()(), Ok(()));
    }

    #[tokio::test]
    async fn no_error_quotes_a_variable() {
        let is_tls = cfg!(feature = "_tls");
        let url = if is_tls {
            "rediss://127.0.0.1:1"
        } else {
            "redis://127.0.0.1:1"
        };
        let names = std::cell::RefCell::new(std::collections::BTreeSet::new());
        let record = |name: &str| {
            names.borrow_mut().insert(name.to_owned());
            (name == NODES).then(|| url.into())
        };
        let _all_are_read = Environment(&record).builder();
        let names = names.into_inner();
        assert!(names.len() > 10, "{names:?}");
        for name in &names {
            for secret in [
                "1sEcReT",
                "redis://:sEcReT@127.0.0.1:1/x",
                "-----BEGIN PRIVATE KEY-----\nsEcReT\n-----END PRIVATE KEY-----\n",
            ] {
                let builder = builder(&[(name, secret), (NODES, url)]);
                let connected = builder.connect_timeout(Duration::from_millis(10)).connect().await;
                let error = connected.unwrap_err();
                let text = format!("{error} {error:?}");
                assert!(!text.to_lowercase().contains("secret"), "{name}: {text}");
            }
        }
    }

    #[tokio::test]
    async fn connect_names_invalid_variables() {
        for (name, value) in [
            (NODES, ""),
            (NODES, "redis://:SECRET SECRET@a"),
            (NODES, "SECRET"),
            ("QUORLOCK_GUARD_WINDOW", "5M"),
            ("QUORLOCK_GUARD_WINDOW", "30"),
            ("QUORLOCK_GUARD_WINDOW", "18446744073709551615s 1000000000ns"),
            ("QUORLOCK_NO_RESTART_GUARD", "maybe"),
            (ACKNOWLEDGED_BY, "0"),
            (ADDRESS_MAP, "a:1=redis://:SECRET@b:2"),
            (CREDENTIALS_COMMAND, "echo SECRET"),
            #[cfg(feature = "_tls")]
            ("QUORLOCK_TLS_KEY", "key.pem"),
        ] {
            let builder = builder(&[(name, value), (NODES, "redis://127.0.0.1:1")]);
            let error = builder.connect().await.unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("SECRET"), "{error}");
        }
    }

    #[cfg(feature = "_tls")]
    #[test]
    fn a_missing_tls_file_is_named_by_its_variable_and_its_directory() {
        let builder = builder(&[(NODES, "rediss://a"), ("QUORLOCK_TLS_CA", "missing.pem")]);
        let error = builder.node_settings().err().unwrap().to_string();
        let directory = format!("begins in {}", std::env::current_dir().unwrap().display());
        assert!(
            error.contains("QUORLOCK_TLS_CA ") && error.contains(&directory),
            "{error}"
        );
    }
}
