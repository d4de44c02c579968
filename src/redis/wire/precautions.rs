//! What a connection attempt checks before it sends a password, and whom it blames for a rejection.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::blocking::mark_rejected;
use super::config::Config;
use super::socket::Connection;
use super::{fault, resp};
use crate::node::{Fault, Reason};

/// What an attempt must know beside its configuration.
#[derive(Default)]
pub(crate) struct Precautions {
    /// Whether the client has TLS settings or encrypted nodes, so that a URL without TLS may be a mistake.
    pub(crate) is_beside_tls: bool,
    /// Why the TLS files could not be read, if the attempt uses the last good ones.
    pub(crate) tls_failure: Option<Reason>,
    /// The paths of the TLS files. Pipes among them are read again only after a rejection.
    pub(crate) tls_files: Vec<PathBuf>,
}

impl Precautions {
    /// Fails if the password would go in plain text to a port that may be for TLS. Such a port answers no
    /// command in plain text.
    pub(crate) async fn check_port(&self, config: &Config, peer: Option<SocketAddr>) -> Result<(), Fault> {
        let is_tcp = config.tcp_server().is_some();
        if self.is_beside_tls && is_tcp && !config.uses_tls() && config.password.is_some() {
            let mut connection = Connection::connect(config, peer).await?;
            let reply = connection.exchange(vec![resp::command(&["PING"])]).await;
            reply.map_err(Fault::during_plain_text_login)?;
        }
        Ok(())
    }

    /// Checks the port, and then opens a connection and authenticates.
    pub(crate) async fn open(
        &self,
        config: &Config,
        peer: Option<SocketAddr>,
        client_name: &str,
    ) -> Result<Connection, Fault> {
        self.check_port(config, peer).await?;
        Connection::open(config, peer, client_name).await
    }

    /// Blames the failed read if the server has rejected a kept certificate. Unlike a rejection, that fault
    /// ends no wait, because the source may soon give the right one.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        if fault::is_tls_rejection(&fault) {
            for path in &self.tls_files {
                mark_rejected(path, |_| true);
            }
        }
        match (&fault, &self.tls_failure) {
            (Fault::Tls { .. }, Some(failure)) => {
                Fault::disconnected(failure.followed_by(&format!("; with the last good ones: {fault}"), &[]))
            }
            _ => fault,
        }
    }
}
