//! What opening a connection needs: where the server is, the login, and the encryption.

#[cfg(unix)]
use std::path::PathBuf;
use std::sync::Arc;

/// A host's name or IP address, without brackets, and a port.
pub(crate) type HostAndPort = (Arc<str>, u16);

/// The settings of a connection. It has no `Debug`, because it holds a password.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) location: Location,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) database: Option<u8>,
    pub(crate) encryption: Encryption,
}

impl Config {
    /// Returns a configuration without a login, a database or encryption.
    pub(crate) fn new(location: Location) -> Config {
        Config {
            location,
            username: None,
            password: None,
            database: None,
            encryption: Encryption::Off,
        }
    }

    pub(crate) fn uses_tls(&self) -> bool {
        !matches!(self.encryption, Encryption::Off)
    }

    /// Returns the server, if it is a single one with a TCP port.
    pub(crate) fn tcp_server(&self) -> Option<&TcpServer> {
        match &self.location {
            Location::Tcp(server) => Some(server),
            _ => None,
        }
    }
}

/// Where a node's server is, or which servers to ask for it. Only a single server can be connected to.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    Tcp(TcpServer),
    #[cfg(unix)]
    Unix(PathBuf),
    Sentinels {
        seeds: Vec<HostAndPort>,
        /// The name under which the sentinels monitor the master.
        service: String,
    },
    Cluster {
        seeds: Vec<HostAndPort>,
    },
}

impl Location {
    pub(crate) fn tcp((host, port): HostAndPort) -> Location {
        Location::Tcp(TcpServer {
            host,
            port,
            #[cfg(feature = "_tls")]
            tls_name: None,
        })
    }

    /// Returns the Unix socket at `path`. Fails on a system without Unix sockets.
    pub(crate) fn unix(path: &str) -> Result<Location, &'static str> {
        cfg_select! {
            unix => Ok(Location::Unix(path.into())),
            _ => {
                let _ = path;
                Err("this system has no Unix sockets; write redis://host:port")
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct TcpServer {
    /// A name or an IP address, without brackets.
    pub(crate) host: Arc<str>,
    pub(crate) port: u16,
    /// The name to verify in the server's certificate, instead of `host`.
    #[cfg(feature = "_tls")]
    pub(crate) tls_name: Option<Arc<str>>,
}

impl TcpServer {
    pub(crate) fn address(&self) -> HostAndPort {
        (self.host.clone(), self.port)
    }

    /// Returns the name that the server's certificate must have.
    #[cfg(feature = "_tls")]
    pub(crate) fn certified_name(&self) -> &str {
        self.tls_name.as_ref().unwrap_or(&self.host)
    }
}

/// How a TCP connection is encrypted. A Unix socket never is.
#[derive(Clone)]
pub(crate) enum Encryption {
    Off,
    #[cfg(feature = "_tls")]
    Rustls(tokio_rustls::TlsConnector),
    /// A configuration of fred asks for TLS that this build cannot provide. Each connection fails with this
    /// fault, so that no password is sent in plain text.
    #[cfg(feature = "fred")]
    Unsupported(crate::node::Fault),
}
