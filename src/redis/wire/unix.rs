//! Unix socket addresses. On a system without Unix sockets, such an address is a configuration error.

use fred::types::config::ServerConfig;

/// Returns fred's address for the Unix socket at `path`.
#[cfg(unix)]
pub(crate) fn server_at(path: &str) -> Result<ServerConfig, &'static str> {
    Ok(ServerConfig::Unix { path: path.into() })
}

#[cfg(not(unix))]
pub(crate) fn server_at(_path: &str) -> Result<ServerConfig, &'static str> {
    Err("this system has no Unix sockets; write redis://host:port")
}
