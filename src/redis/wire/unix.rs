//! Unix sockets, on the systems that have them.

use fred::types::config::ServerConfig;

/// Returns the server at the socket with this path.
#[cfg(unix)]
pub(crate) fn server_at(path: &str) -> Result<ServerConfig, &'static str> {
    Ok(ServerConfig::Unix { path: path.into() })
}

#[cfg(not(unix))]
pub(crate) fn server_at(_path: &str) -> Result<ServerConfig, &'static str> {
    Err("this system has no Unix sockets; write redis://host:port")
}
