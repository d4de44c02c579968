//! All code that uses the Redis client fred (feature `fred`). The rules are T15 to T18.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | [`Fred`], which the builder's `through_fred` chooses |
//! | `locks.rs` | a connection for locks |
//! | `pubsub.rs` | a connection for subscriptions |
//! | `client.rs` | starts a client of fred for either, and translates its errors |
//! | `config.rs` | converts fred's configuration to quorlock's, and back |

mod client;
mod config;
mod locks;
mod pubsub;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::wire::carrier::Carrier;
use super::wire::config::Config;
use super::wire::socket::Connection;
use super::wire::transport::Opened;
use crate::node::Fault;

/// Gives each connection a client of fred.
#[derive(Debug)]
pub(crate) struct Fred;

impl Carrier for Fred {
    fn has_sockets(&self) -> bool {
        cfg_select! {
            feature = "simulation" => super::wire::socket::DIAL.with_borrow(Option::is_none),
            _ => true,
        }
    }

    fn open_for_locks<'a>(
        &self,
        config: Config,
        peer: Option<SocketAddr>,
        client_name: &'a str,
    ) -> BoxFuture<'a, Result<Connection, Fault>> {
        Box::pin(async move { locks::open(&config, peer, client_name).await })
    }

    fn open_for_subscriptions<'a>(
        &self,
        config: Config,
        peer: Option<SocketAddr>,
        client_name: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Opened, Fault>> {
        Box::pin(async move { pubsub::open(&config, peer, client_name, timeout).await })
    }
}
