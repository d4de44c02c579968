//! [`NodeConfig`]: the address, credentials and TLS options of one node.
//!
//! A configuration comes from a URL, or from a configuration of the Redis client fred. Credentials and certificate
//! files may change, so they are fetched again for each connection. `tests.rs` tests the parsing of URLs.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::address_map::AddressMap;
use super::credentials::CredentialsProvider;
use super::login::{Login, Source};
use super::slots::Slot;
use super::system_store::SystemStore;
use crate::node::{Fault, Reason};
use crate::options::{ConfigError, MAX_CONNECT_TIMEOUT};
use crate::protocol::node::fault::reason::Cause;
use crate::redis::wire::address::{HostAndPort, shown};
#[cfg(feature = "_tls")]
use crate::redis::wire::config::Encryption;
use crate::redis::wire::config::{Config, Location};
use crate::redis::wire::node_url::{self, RejectionHints};
use crate::redis::wire::precautions::Precautions;
#[cfg(feature = "_tls")]
use crate::redis::wire::tls::{Authorities, TlsClient, TlsError, TlsOptions};

/// How to reach one node: its address and credentials.
///
/// | URL | |
/// |---|---|
/// | `redis://host:6379/0` | also `valkey://`; port and database may be left out; `?db=0` is the same as `/0` |
/// | `redis://user:password@host`, `redis://:password@host` | percent-encoded where needed |
/// | `redis://[::1]:6379` | IPv6 |
/// | `rediss://host:6380` | TLS (feature `tls` or `tls-aws-lc`); also `valkeys://` |
/// | `redis+unix:///run/redis.sock?db=1&username=u&password=p` | also `unix://`, and `user` and `pass` |
/// | `redis-sentinel://a:26379?sentinelServiceName=NAME&node=b:26379` | a [Sentinel group](crate::docs::reference::deployments#a-sentinel-group); `rediss-sentinel://` for TLS |
/// | `redis-cluster://a:6379?node=b:6379` | a [cluster](crate::docs::reference::deployments#a-cluster), which is a whole set; `rediss-cluster://` for TLS |
/// | `redis-cluster://a:6379?partitions=4` | the same, with the names spread over [partitions](crate::docs::reference::deployments#partitions) |
/// | `redis://localhost?restart_guard=off` | a server for tests, or for locks that only save duplicate work: no [restart guard](crate::RedlockBuilder::restart_guard). Every form has this parameter; its other value is `on` |
///
/// Every form also accepts redis-rs's parameter `protocol` (`2`, `3`, `resp2` or `resp3`), which has no effect.
/// Anything else is refused, such as an unknown scheme or parameter. `Debug` shows no credentials.
#[derive(Clone)]
pub struct NodeConfig {
    name: Arc<str>,
    config: Config,
    credentials: Option<CredentialsProvider>,
    rejection_hints: RejectionHints,
    sentinel_login: node_url::Login,
    sentinel_credentials: Option<CredentialsProvider>,
    address_map: AddressMap,
    /// The hash slot that acts as this node. Set only in the configurations that the method `nodes` derives from a cluster's.
    slot: Option<Slot>,
    partitions: usize,
    /// The value of the URL's parameter `restart_guard`, if it has one.
    pub(crate) restart_guard: Option<bool>,
    pub(crate) acknowledgement: Option<Acknowledgement>,
    /// The client's connect timeout, which limits a read of the credentials or the TLS files.
    pub(super) connect_timeout: Duration,
    /// Whether this node has TLS options, or another node of its client is encrypted.
    pub(super) is_beside_tls: bool,
    #[cfg(feature = "_tls")]
    tls: Tls,
}

#[cfg(feature = "_tls")]
#[derive(Clone, Default)]
struct Tls {
    /// Set only if the options name files, which are read again for each connection.
    options: Option<TlsOptions>,
    /// What `with_tls` built from its options. `None` for a connector that came with a configuration of fred.
    client: Option<TlsClient>,
    /// Whether the options name no authorities, so that `client` trusts no server without `system_authorities`.
    trusts_system: bool,
    /// Set when a client is built, if `trusts_system`.
    system_authorities: Option<Authorities>,
    /// The name to verify in the servers' certificates, instead of their host names.
    server_name: Option<String>,
    /// Comes with a connector of fred.
    host_mapping: Option<HostMapping>,
}

/// Returns the name to verify in the certificate of a cluster's server, if its announced host will not do. Gets
/// that host, and the first seed that has a name.
#[cfg(feature = "_tls")]
pub(crate) type HostMapping = Arc<dyn Fn(&str, Option<&str>) -> Option<String> + Send + Sync>;

/// What a new connection needs.
pub(crate) struct Current {
    pub(crate) config: Config,
    pub(crate) login: Login,
    pub(crate) precautions: Precautions,
}

/// A grant or renewal counts only if this many `replicas` acknowledge it `within` the timeout. `on_disk` selects
/// `WAITAOF` instead of `WAIT`.
#[derive(Clone, Copy)]
pub(crate) struct Acknowledgement {
    pub(crate) replicas: u32,
    pub(crate) within: Duration,
    pub(crate) on_disk: bool,
}

impl NodeConfig {
    /// Reads a URL. A URL with a user name and no password needs [`with_credentials`](Self::with_credentials), or for
    /// sentinels [`with_sentinel_credentials`](Self::with_sentinel_credentials).
    ///
    /// # Errors
    /// [`ConfigError::Url`] with the reason. The error quotes no part of the URL.
    pub fn from_url(text: &str) -> Result<Self, ConfigError> {
        let url = node_url::read(text)?;
        let rejection_hints = node_url::rejection_hints(text, &url);
        let node = NodeConfig::new(url.config).ok_or_else(|| ConfigError::Url {
            shown: "".into(),
            reason: "it names no server".into(),
        })?;
        let node = NodeConfig {
            rejection_hints,
            sentinel_login: url.sentinel_login,
            partitions: url.partitions,
            restart_guard: url.restart_guard,
            ..node
        };
        #[cfg(feature = "_tls")]
        let node = node
            .with_certificates(&TlsOptions::new())
            .map_err(|error| ConfigError::Url {
                shown: "".into(),
                reason: error.to_string().into(),
            })?;
        Ok(node)
    }

    /// Returns a node with the default settings. `None` if `config` lists no server.
    pub(crate) fn new(config: Config) -> Option<NodeConfig> {
        Some(NodeConfig {
            name: name_of(&config)?,
            config,
            credentials: None,
            rejection_hints: RejectionHints::default(),
            sentinel_login: node_url::Login::default(),
            sentinel_credentials: None,
            address_map: AddressMap::new(),
            slot: None,
            partitions: 1,
            restart_guard: None,
            acknowledgement: None,
            connect_timeout: MAX_CONNECT_TIMEOUT,
            is_beside_tls: false,
            #[cfg(feature = "_tls")]
            tls: Tls::default(),
        })
    }

    #[cfg(all(feature = "fred", feature = "_tls"))]
    pub(crate) fn with_host_mapping(mut self, mapping: Option<HostMapping>) -> NodeConfig {
        self.tls.host_mapping = mapping;
        self
    }

    /// Asks the provider for credentials for each connection. They replace those in the URL or the `fred` configuration.
    /// Sentinels do not get them.
    pub fn with_credentials(mut self, provider: CredentialsProvider) -> Self {
        self.credentials = Some(provider);
        self
    }

    /// Asks the provider for credentials for each connection to a sentinel. They replace `sentinelPassword` in the URL, and
    /// `sentinelUsername` if they have a user name. Has no effect unless the node is a Sentinel group.
    pub fn with_sentinel_credentials(mut self, provider: CredentialsProvider) -> Self {
        self.sentinel_credentials = Some(provider);
        self
    }

    /// Connects to the map's reachable addresses in place of those that the sentinels or the cluster announce. This
    /// applies to every connection, also to a server in the URL. Addresses without an entry are used as announced. Has no
    /// effect unless the node is a Sentinel group or a cluster.
    pub fn with_address_map(mut self, map: AddressMap) -> Self {
        self.address_map = map;
        self
    }

    /// Lets this node's grants and renewals count only once `replicas` replicas have them
    /// ([`WAIT`](https://redis.io/docs/latest/commands/wait/)). For a single master with a failover. Off by default.
    ///
    /// A vote that is not acknowledged `within` this time (1 ms to an hour) is [`Fault::NotReplicated`]. Keep it below the request
    /// timeout, which covers the whole request and reports only a timeout.
    ///
    /// **After a failover, the new master has one replica fewer.** If that leaves fewer than `replicas`, leases
    /// end, and no lock is granted until another replica has joined.
    ///
    /// This costs a connection, a second round trip to the master, and one to its replicas. The ACL user needs `+wait`.
    /// [The manual](crate::docs::reference::deployments#one-master-with-replicas) explains what this guarantees.
    ///
    /// ```no_run
    /// # use {quorlock::{NodeConfig, Redlock}, std::time::Duration};
    /// # async fn example() -> Result<(), quorlock::ConnectError> {
    /// let master = NodeConfig::from_url("redis://primary.example")?.acknowledged_by(1, Duration::from_millis(500));
    /// let redlock = Redlock::builder().node(master).connect().await?;
    /// # Ok(()) }
    /// ```
    pub fn acknowledged_by(mut self, replicas: u32, within: Duration) -> Self {
        self.acknowledgement = Some(Acknowledgement {
            replicas,
            within,
            on_disk: false,
        });
        self
    }

    /// As [`acknowledged_by`](Self::acknowledged_by), but the replicas must have the vote on their disks
    /// ([`WAITAOF`](https://redis.io/docs/latest/commands/waitaof/)). Needs Redis 7.2 or Valkey, the permission `+waitaof`, and replicas
    /// with `appendonly yes` and `appendfsync always`.
    pub fn persisted_by(mut self, replicas: u32, within: Duration) -> Self {
        self.acknowledgement = Some(Acknowledgement {
            replicas,
            within,
            on_disk: true,
        });
        self
    }

    /// Replaces the TCP sockets of this thread's connections for locks and for pub/sub by streams from `dial(host)`.
    /// For simulations on runtimes with one thread; not covered by semantic versioning.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn simulate_on_this_thread<S>(dial: impl Fn(&str) -> S + 'static)
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
    {
        crate::redis::wire::socket::DIAL.set(Some(Box::new(move |host| Box::new(dial(host)))));
    }

    /// Replaces this thread's DNS lookups by `resolve(host)`. For the same simulations.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn simulate_dns_on_this_thread(resolve: impl Fn(&str) -> Vec<std::net::IpAddr> + 'static) {
        crate::redis::wire::address::RESOLVE.set(Some(Box::new(resolve)));
    }

    /// Rejects a user name without a password, and replica acknowledgement settings that are out of bounds.
    pub(crate) fn check(self) -> Result<Self, ConfigError> {
        // The lower bound is 1 ms, because `WAIT` treats a timeout of 0 as infinite.
        let limits = Duration::from_millis(1)..=Duration::from_hours(1);
        if let Some(Acknowledgement { replicas, within, .. }) = self.acknowledgement
            && (replicas == 0 || !limits.contains(&within))
        {
            return Err(ConfigError::Acknowledgement { replicas, within });
        }
        let node_url::Login { username, password } = &self.sentinel_login;
        if username.is_some() && password.is_none() && self.sentinel_credentials.is_none() {
            return Err(self.url_error("sentinelUsername needs sentinelPassword, or NodeConfig::with_sentinel_credentials (--sentinel-password-file)"));
        }
        match (&self.config.username, &self.config.password, &self.credentials) {
            (Some(_), None, None) => Err(self.url_error("a user name without a password; write user:password@host, or :password@host for the default user")),
            _ => Ok(self),
        }
    }

    pub(super) fn url_error(&self, reason: &str) -> ConfigError {
        ConfigError::Url {
            shown: self.name.clone(),
            reason: reason.into(),
        }
    }

    /// Returns the address without credentials, as messages show it.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns whether connections are encrypted.
    #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
    pub fn uses_tls(&self) -> bool {
        self.config.uses_tls()
    }

    /// Uses these certificates in place of the system's.
    ///
    /// A node whose URL lacks TLS stays unencrypted. But it then gets a password only after it has answered a command
    /// in plain text, so that a port for TLS never sees that password. The same holds beside any encrypted node.
    ///
    /// Files are read now, which blocks, and again in the background for each connection.
    ///
    /// # Errors
    /// [`TlsError`] if a certificate or key cannot be read.
    #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
    pub fn with_tls(mut self, options: &TlsOptions) -> Result<Self, TlsError> {
        self.is_beside_tls = true;
        self.with_certificates(options)
    }

    #[cfg(feature = "_tls")]
    fn with_certificates(mut self, options: &TlsOptions) -> Result<Self, TlsError> {
        if self.uses_tls() {
            let client = options.client()?;
            self.config.encryption = Encryption::Rustls(client.connector());
            self.tls.client = Some(client);
            self.tls.trusts_system = options.trusts_system();
            self.tls.server_name = options.checked_server_name()?;
            self.tls.options = Some(options.clone()).filter(TlsOptions::has_files);
        }
        Ok(self)
    }

    /// Takes the authorities of `store`, if this node is encrypted and has no authorities of its own.
    #[cfg(feature = "_tls")]
    pub(super) fn use_system_store(&mut self, store: &SystemStore) -> Result<(), ConfigError> {
        let loaded = self.tls.trusts_system.then(|| store.authorities()).transpose();
        self.tls.system_authorities = loaded.map_err(|error| self.url_error(&error.to_string()))?;
        Ok(())
    }

    #[cfg(not(feature = "_tls"))]
    pub(super) fn use_system_store(&mut self, _: &SystemStore) -> Result<(), ConfigError> {
        Ok(())
    }

    /// Returns whether the node's URL has `restart_guard=off`, so that the node grants locks right after a restart.
    pub(crate) fn is_disposable(&self) -> bool {
        self.restart_guard == Some(false)
    }

    /// Returns a configuration for the node called `name`, with the credentials and settings of `self`. For nodes that
    /// join the set without a configured URL. `None` unless `name` is exactly in the form that `name_of` writes.
    pub(super) fn at(&self, name: &str) -> Option<NodeConfig> {
        let with_database = name
            .rsplit_once('/')
            .and_then(|(address, database)| Some((address, Some(database.parse().ok()?))));
        let (address, database) = with_database.unwrap_or((name, None));
        let location = if address.starts_with('/') {
            Location::unix(address).ok()?
        } else {
            let group = address.rsplit_once('@');
            let (host, port) = group.map_or(address, |(_, sentinel)| sentinel).rsplit_once(':')?;
            let address = (host.trim_matches(['[', ']']).into(), port.parse().ok()?);
            match group {
                Some((service, _)) => Location::Sentinels {
                    seeds: vec![address],
                    service: service.into(),
                },
                None => Location::tcp(address),
            }
        };
        let config = Config {
            location,
            database,
            ..self.config.clone()
        };
        Some(NodeConfig {
            name: name_of(&config).filter(|written| **written == *name)?,
            config,
            ..self.clone()
        })
    }

    /// Returns the configuration as it was given. Its credentials and certificates may be outdated; use `current` to
    /// connect.
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the nodes that this configuration stands for: the hash slots of a cluster, one partition after the other,
    /// or else itself.
    pub fn nodes(&self) -> Vec<NodeConfig> {
        if !self.is_on_cluster() || self.slot.is_some() {
            return vec![self.clone()];
        }
        Slot::all(self.partitions)
            .into_iter()
            .map(|slot| NodeConfig {
                name: slot.name(),
                slot: Some(slot),
                ..self.clone()
            })
            .collect()
    }

    /// Returns the number of [partitions](crate::docs::reference::deployments#partitions) of a cluster. Other nodes have one.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// Returns the index of the partition that this node belongs to. Always 0 outside a cluster.
    pub(crate) fn partition(&self) -> usize {
        self.slot.map_or(0, |slot| slot.partition)
    }

    pub(crate) fn is_on_cluster(&self) -> bool {
        matches!(self.config.location, Location::Cluster { .. })
    }

    /// Returns whether sentinels or a cluster replace the node's master when it fails.
    pub(crate) fn fails_over(&self) -> bool {
        self.is_on_cluster() || self.service().is_some()
    }

    pub(crate) fn slot(&self) -> Option<Slot> {
        self.slot
    }

    /// Returns the prefix of this node's keys: `prefix`, followed on a cluster by the hash tag of the node's slot.
    pub(crate) fn key_prefix(&self, prefix: &str) -> Arc<str> {
        format!("{prefix}{}", self.slot.map(Slot::tag).unwrap_or_default()).into()
    }

    /// Returns the name under which the sentinels monitor the master. `None` unless the node is a Sentinel group.
    pub(crate) fn service(&self) -> Option<&str> {
        match &self.config.location {
            Location::Sentinels { service, .. } => Some(service),
            _ => None,
        }
    }

    /// Returns the addresses in the URL, from which the discovery of the master starts: sentinels, or a cluster's
    /// servers.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = HostAndPort> {
        let seeds = match &self.config.location {
            Location::Tcp(server) => vec![server.address()],
            #[cfg(unix)]
            Location::Unix(_) => Vec::new(),
            Location::Sentinels { seeds, .. } | Location::Cluster { seeds } => seeds.clone(),
        };
        seeds.into_iter()
    }

    /// Returns the address at which this client reaches the sentinel or server that is `announced`.
    pub(crate) fn reachable<'a>(&'a self, announced: &'a HostAndPort) -> &'a HostAndPort {
        self.address_map.get(announced).unwrap_or(announced)
    }

    /// Returns the configuration for a new connection, with the current credentials and certificates. For a Sentinel
    /// group or a hash slot, pass the announced address of its `master`; the configuration then has the reachable one.
    #[inline(never)]
    pub(crate) fn current<'a>(
        &'a self,
        master: Option<&'a HostAndPort>,
    ) -> BoxFuture<'a, Result<Current, Fault>> {
        Box::pin(async move {
            let mut config = self.config.clone();
            if let Some(announced) = master {
                config.location = self.location_of(announced);
            }
            let (provider, hint) = (self.credentials.as_ref(), self.rejection_hints.of_node);
            let current = self.logged_in(config, provider, hint, no_credentials).await?;
            self.with_current_tls(current, master).await
        })
    }

    /// Returns the configuration for connecting to the sentinel or cluster server that is `announced`, to ask it for the
    /// current master. A sentinel gets its own credentials, and no database.
    pub(crate) async fn for_discovery_peer(&self, announced: &HostAndPort) -> Result<Current, Fault> {
        if self.is_on_cluster() {
            return self.current(Some(announced)).await;
        }
        let node_url::Login { username, password } = self.sentinel_login.clone();
        let config = Config {
            location: self.location_of(announced),
            username,
            password,
            database: None,
            ..self.config.clone()
        };
        let provider = self.sentinel_credentials.as_ref();
        let current = self
            .logged_in(config, provider, self.rejection_hints.of_sentinels, |error| {
                format!("no credentials for the sentinels: {error}").into()
            })
            .await?;
        self.with_current_tls(current, Some(announced)).await
    }

    /// Describes the entry of the address map that applies to `announced`, if any.
    pub(crate) fn describe_mapping(&self, announced: &HostAndPort) -> Option<String> {
        let reachable = self.reachable(announced);
        (reachable != announced).then(|| format!("{} is mapped to {}", shown(announced), shown(reachable)))
    }

    fn location_of(&self, announced: &HostAndPort) -> Location {
        Location::tcp(self.reachable(announced).clone())
    }

    /// Adds the provider's credentials to `config`. `describe` explains the provider's error.
    async fn logged_in(
        &self,
        config: Config,
        provider: Option<&CredentialsProvider>,
        rejection_hint: Option<&'static str>,
        describe: fn(String) -> Reason,
    ) -> Result<Current, Fault> {
        let login = match provider {
            Some(provider) => self.source(provider, &config, describe).login().await?,
            None => Login::from_url(rejection_hint),
        };
        Ok(Current {
            config: login.apply(&config),
            login,
            precautions: Precautions {
                is_beside_tls: self.is_beside_tls,
                ..Precautions::default()
            },
        })
    }

    fn source(
        &self,
        provider: &CredentialsProvider,
        config: &Config,
        describe: fn(String) -> Reason,
    ) -> Source {
        Source {
            provider: provider.clone(),
            username: config.username.clone(),
            connect_timeout: self.connect_timeout,
            describe,
        }
    }

    /// Adds the current certificates, and the names that the server's certificate may have. `announced` is
    /// `None` for a server whose address is in the URL.
    #[cfg(feature = "_tls")]
    async fn with_current_tls(
        &self,
        mut current: Current,
        announced: Option<&HostAndPort>,
    ) -> Result<Current, Fault> {
        let config = &mut current.config;
        let mut client = self.tls.client.clone();
        if let Some(options) = &self.tls.options {
            current.precautions.tls_files =
                Vec::from_iter(options.files().into_iter().flatten().map(Into::into));
            let answer = options.current_client(self.connect_timeout).await;
            let answer = answer.map_err(Fault::disconnected)?;
            current.precautions.tls_failure = answer
                .failure
                .map(|reason| format!("no new certificates: {reason}").into());
            client = Some(answer.value);
        }
        if let Some(authorities) = &self.tls.system_authorities {
            client = client.map(|client| client.trusting(authorities));
        }
        if let Some(client) = &client {
            config.encryption = Encryption::Rustls(client.connector());
        }
        let Location::Tcp(server) = &mut config.location else {
            return Ok(current);
        };
        if let Some(name) = &self.tls.server_name {
            server.tls_name = Some(name.as_str().into());
        } else if let Some((announced, _)) = announced {
            let reachable = server.host.clone();
            // Only a name can be sent as SNI, so prefer the announced host to a reachable IP address.
            if reachable.parse::<std::net::IpAddr>().is_ok() {
                server.tls_name = Some(announced.clone());
            }
            if let Some(client) = client {
                let in_url = self.seeds().map(|(host, _)| host);
                let hosts = in_url.chain([announced.clone(), reachable]);
                config.encryption = Encryption::Rustls(client.also_accepting(hosts));
            } else if let Some(name) = self.mapped_tls_name(announced) {
                server.tls_name = Some(name.into());
            }
        }
        Ok(current)
    }

    /// Returns the name that the host mapping gives to a cluster's server.
    #[cfg(feature = "_tls")]
    fn mapped_tls_name(&self, announced: &str) -> Option<String> {
        let mapping = self.tls.host_mapping.as_ref().filter(|_| self.is_on_cluster())?;
        let mut hosts = self.seeds().map(|(host, _)| host);
        let named_seed = hosts.find(|host| host.parse::<std::net::IpAddr>().is_err());
        mapping(announced, named_seed.as_deref())
    }

    #[cfg(not(feature = "_tls"))]
    async fn with_current_tls(&self, current: Current, _: Option<&HostAndPort>) -> Result<Current, Fault> {
        Ok(current)
    }

    /// Returns new credentials for an open connection.
    pub(crate) async fn renewed_login(&self) -> Result<Login, Fault> {
        match &self.credentials {
            Some(provider) => {
                self.source(provider, &self.config, no_credentials)
                    .renewal()
                    .await
            }
            None => Ok(Login::default()),
        }
    }

    /// Returns the configuration for the second client, whose connections begin with the last accepted
    /// credentials (T19).
    pub(crate) fn for_second_client(mut self) -> NodeConfig {
        for provider in [&mut self.credentials, &mut self.sentinel_credentials] {
            *provider = provider.take().map(CredentialsProvider::for_second_client);
        }
        self
    }

    pub(crate) fn has_credentials_provider(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns a copy that logs in with the last accepted credentials, if they are valid, and calls no
    /// provider.
    pub(crate) fn with_accepted_credentials(&self) -> NodeConfig {
        let repeating = self
            .credentials
            .as_ref()
            .and_then(CredentialsProvider::repeating_accepted);
        NodeConfig {
            credentials: repeating.or_else(|| self.credentials.clone()),
            ..self.clone()
        }
    }
}

impl fmt::Debug for NodeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeConfig")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Returns a node's name: its address and database, without credentials. `None` if `config` lists no server.
fn name_of(config: &Config) -> Option<Arc<str>> {
    let address = match &config.location {
        Location::Tcp(server) => shown(&server.address()),
        // Many groups share a service name, such as "mymaster", so the node's name includes a sentinel. Taking the
        // smallest address makes the name independent of the order in the URL.
        Location::Sentinels { seeds, service } => format!("{service}@{}", shown(seeds.iter().min()?)),
        #[cfg(unix)]
        Location::Unix(path) => path.display().to_string(),
        Location::Cluster { seeds } => format!("cluster@{}", shown(seeds.iter().min()?)),
    };
    Some(match config.database {
        Some(database) if database > 0 => format!("{address}/{database}").into(),
        _ => address.into(),
    })
}

#[cfg(test)]
mod tests;

fn no_credentials(error: String) -> Reason {
    Reason::caused_by([Cause::Credentials], format!("no credentials: {error}"))
}
