//! Converts a configuration of fred to quorlock's, and back. Only the fields that T18 allows are kept.

use std::net::SocketAddr;

use fred::types::config::{Config as FredConfig, Server, ServerConfig};
#[cfg(feature = "_tls")]
use fred::types::config::{TlsConnector, TlsHostMapping};

use crate::node::Fault;
use crate::options::ConfigError;
#[cfg(feature = "_tls")]
use crate::redis::config::node_config::HostMapping;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::config::{Config, Encryption, HostAndPort, Location, TcpServer};

impl NodeConfig {
    /// Takes a configuration of the `fred` client, for settings that a URL cannot have.
    ///
    /// Server, user, password, database, rustls connector, `tls_server_name` and a cluster's `TlsHostMapping` are
    /// used. The rest is ignored, for instance the version of the protocol. A connector of native-tls is refused
    /// when connecting. Sentinels get their password from
    /// [`with_sentinel_credentials`](Self::with_sentinel_credentials).
    ///
    /// fred's `credential-provider` is not used, so give such credentials to
    /// [`with_credentials`](Self::with_credentials). fred also drops a URL's `restart_guard=off`, so use
    /// [the builder's setting](crate::RedlockBuilder::restart_guard).
    ///
    /// Connections go through fred itself only with [`through_fred`](crate::RedlockBuilder::through_fred).
    ///
    /// # Errors
    /// [`ConfigError::Url`] if it names no server.
    pub fn from_fred(config: FredConfig) -> Result<Self, ConfigError> {
        let node = NodeConfig::new(Config {
            encryption: encryption(&config),
            location: location(config.server),
            username: config.username,
            password: config.password,
            database: config.database,
        });
        #[cfg(feature = "_tls")]
        let node = node.map(|node| node.with_host_mapping(config.tls.map(|tls| host_mapping(tls.hostnames))));
        node.ok_or_else(|| ConfigError::Url {
            shown: "fred configuration".into(),
            reason: "it names no server".into(),
        })
    }
}

fn location(server: ServerConfig) -> Location {
    match server {
        ServerConfig::Centralized { server } => {
            let (host, port) = address(&server);
            Location::Tcp(TcpServer {
                host,
                port,
                #[cfg(feature = "_tls")]
                tls_name: server.tls_server_name.as_deref().map(Into::into),
            })
        }
        #[cfg(unix)]
        ServerConfig::Unix { path } => Location::Unix(path),
        ServerConfig::Sentinel {
            hosts, service_name, ..
        } => Location::Sentinels {
            seeds: hosts.iter().map(address).collect(),
            service: service_name,
        },
        ServerConfig::Clustered { hosts, .. } => Location::Cluster {
            seeds: hosts.iter().map(address).collect(),
        },
    }
}

/// Removes the brackets that fred keeps around an IPv6 address from a URL.
fn address(server: &Server) -> HostAndPort {
    (server.host.trim_matches(['[', ']']).into(), server.port)
}

/// Another crate may have enabled TLS back ends in fred that this build lacks.
fn encryption(config: &FredConfig) -> Encryption {
    if !config.uses_tls() {
        return Encryption::Off;
    }
    cfg_select! {
        feature = "_tls" => match config.tls.as_ref().map(|tls| &tls.connector) {
            Some(TlsConnector::Rustls(connector)) => Encryption::Rustls(connector.clone()),
            _ => Encryption::Unsupported(Fault::Tls {
                reason: "only rustls is supported".into(),
            }),
        },
        _ => Encryption::Unsupported(Fault::disconnected(crate::redis::wire::node_url::NEEDS_TLS)),
    }
}

#[cfg(feature = "_tls")]
fn host_mapping(mapping: TlsHostMapping) -> HostMapping {
    std::sync::Arc::new(move |announced, named_seed| {
        let address = announced.parse().ok()?;
        match &mapping {
            TlsHostMapping::None => None,
            TlsHostMapping::DefaultHost => named_seed.map(str::to_owned),
            TlsHostMapping::Custom(mapping) => mapping.map(&address, named_seed.unwrap_or(announced)),
        }
    })
}

/// Returns fred's configuration for a connection to `peer` (`None`: to the configured address). It has only the
/// server, the login and the TLS connector.
pub(super) fn for_fred(config: &Config, peer: Option<SocketAddr>) -> Result<FredConfig, Fault> {
    let login = FredConfig {
        username: config.username.clone(),
        password: config.password.clone(),
        ..FredConfig::default()
    };
    let server = match &config.location {
        Location::Tcp(server) => ServerConfig::Centralized {
            server: pinned(server, peer),
        },
        #[cfg(unix)]
        Location::Unix(path) => {
            let server = ServerConfig::Unix { path: path.clone() };
            return Ok(FredConfig { server, ..login });
        }
        _ => return Err(Fault::disconnected("more than one server configured")),
    };
    match &config.encryption {
        Encryption::Off => Ok(FredConfig { server, ..login }),
        #[cfg(feature = "_tls")]
        Encryption::Rustls(connector) => Ok(FredConfig {
            server,
            tls: Some(connector.clone().into()),
            ..login
        }),
        Encryption::Unsupported(fault) => Err(fault.clone()),
    }
}

/// Replaces the host name by `peer`, because fred would try a name's addresses one after the other, and wait for
/// each. TLS still verifies the certificate against the host name.
fn pinned(server: &TcpServer, peer: Option<SocketAddr>) -> Server {
    let mut pinned = Server::new(&*server.host, server.port);
    #[cfg(feature = "_tls")]
    pinned.tls_server_name.replace(server.certified_name().into());
    if let Some(peer) = peer {
        // Format the whole socket address: unlike `peer.ip()`, it keeps the scope ID of a link-local IPv6 address.
        let text = peer.to_string();
        let host = text.rsplit_once(':').map_or(&*text, |(host, _)| host);
        pinned.host = host.trim_matches(['[', ']']).into();
        pinned.port = peer.port();
    }
    pinned
}

#[cfg(test)]
mod tests {
    use fred::types::RespVersion;
    use fred::types::config::Blocking;

    use super::*;

    fn and_back(config: FredConfig, peer: Option<SocketAddr>) -> Result<FredConfig, Fault> {
        for_fred(NodeConfig::from_fred(config).unwrap().config(), peer)
    }

    #[test]
    fn fred_config_needs_server() {
        assert_eq!(
            &**NodeConfig::from_fred(FredConfig::default()).unwrap().name(),
            "127.0.0.1:6379"
        );
        let cluster = FredConfig {
            server: ServerConfig::new_clustered(Vec::<(String, u16)>::new()),
            ..FredConfig::default()
        };
        assert!(
            NodeConfig::from_fred(cluster)
                .unwrap_err()
                .to_string()
                .contains("it names no server")
        );
    }

    #[test]
    fn fred_config_loses_the_brackets_of_ipv6() {
        for url in [
            "redis://[::1]:7000",
            "redis-cluster://[::1]:7000",
            "redis-sentinel://[::1]:7000?sentinelServiceName=locks",
        ] {
            let node = NodeConfig::from_fred(FredConfig::from_url(url).unwrap()).unwrap();
            assert_eq!(node.name(), NodeConfig::from_url(url).unwrap().name());
            assert_eq!(Vec::from_iter(node.seeds()), [("::1".into(), 7000)]);
        }
    }

    #[test]
    fn fred_gets_only_the_server_and_the_login() {
        let allowed = FredConfig::from_url("redis://user:secret@127.0.0.1:7000").unwrap();
        let given = FredConfig {
            fail_fast: false,
            version: RespVersion::RESP3,
            blocking: Blocking::Interrupt,
            database: Some(3),
            ..allowed.clone()
        };
        assert_eq!(and_back(given, None).unwrap(), allowed);
    }

    #[test]
    fn fred_never_finds_a_master_by_itself() {
        for url in [
            "redis-cluster://127.0.0.1:7000",
            "redis-sentinel://127.0.0.1:7000?sentinelServiceName=locks",
        ] {
            assert!(
                and_back(FredConfig::from_url(url).unwrap(), None).is_err(),
                "{url}"
            );
        }
    }

    #[test]
    fn pinning_keeps_tls_server_name() {
        let mut config = FredConfig::from_url("redis://name:7").unwrap();
        for (address, host) in [("10.0.0.1:8", "10.0.0.1"), ("[fe80::1%2]:8", "fe80::1%2")] {
            let pinned = and_back(config.clone(), Some(address.parse().unwrap())).unwrap();
            let ServerConfig::Centralized { server } = pinned.server else {
                panic!("not one server")
            };
            assert_eq!((&*server.host, server.port), (host, 8));
            #[cfg(feature = "_tls")]
            assert_eq!(server.tls_server_name.as_deref(), Some("name"));
        }
        config.username = Some("user".into());
        assert_eq!(and_back(config.clone(), None).unwrap(), config);
    }

    #[test]
    fn unsupported_tls_never_falls_back_to_plain_text() {
        let config = Config {
            encryption: Encryption::Unsupported(Fault::disconnected("no such TLS")),
            ..Config::new(Location::tcp(("name".into(), 7)))
        };
        assert!(config.uses_tls());
        assert_eq!(for_fred(&config, None), Err(Fault::disconnected("no such TLS")));
    }
}
