//! [`Carrier`]: another client library, which carries connections in place of quorlock's own sockets (T15).

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::config::Config;
use super::socket::Connection;
use super::transport::Opened;
use crate::node::Fault;

/// Opens the connections for locks and for subscriptions. `peer` is `None` only for a Unix socket, and
/// dropping a future closes its connection.
///
/// Only the builder's method that chooses a carrier names its implementation. So the linker drops the other
/// library from a program that never calls that method.
pub(crate) trait Carrier: Debug + Sync {
    /// Returns whether this thread's connections can be carried. A simulation's streams cannot.
    fn has_sockets(&self) -> bool;

    /// As [`Connection::open`].
    fn open_for_locks<'a>(
        &self,
        config: Config,
        peer: Option<SocketAddr>,
        client_name: &'a str,
    ) -> BoxFuture<'a, Result<Connection, Fault>>;

    /// Connects and authenticates. `timeout` limits that, and each later command.
    fn open_for_subscriptions<'a>(
        &self,
        config: Config,
        peer: Option<SocketAddr>,
        client_name: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Opened, Fault>>;
}
