//! The connection to one sentinel or cluster server. It is opened on demand, and kept between polls.

use std::sync::Arc;

use tokio_util::bytes::BytesMut;

use super::{advice, slot_map};
use crate::node::Fault;
use crate::protocol::timeouts::{DISCOVERY_QUERY_TIMEOUT, DISCOVERY_REUSE_TIMEOUT};
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{Addresses, HostAndPort};
use crate::redis::wire::resp::Value;
use crate::redis::wire::reusable::{Replies, ReplyTimeouts, ReusableConnection};
use crate::redis::wire::socket::Connection;

pub(super) struct Peer {
    /// The address in the URL, or as it was announced.
    pub(super) address: HostAndPort,
    node: Arc<NodeConfig>,
    client_name: Arc<str>,
    connection: ReusableConnection,
}

impl Peer {
    pub(super) fn new(address: HostAndPort, node: Arc<NodeConfig>, client_name: Arc<str>) -> Peer {
        Peer {
            address,
            node,
            client_name,
            connection: ReusableConnection::default(),
        }
    }

    /// Sends the commands over the existing connection. Retries once on a new connection if that fails, times out, or
    /// `parse` rejects the replies.
    pub(super) async fn exchange<T>(
        &mut self,
        commands: Vec<BytesMut>,
        parse: impl Fn(Replies) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let timeouts = ReplyTimeouts {
            reused: DISCOVERY_REUSE_TIMEOUT,
            new: DISCOVERY_QUERY_TIMEOUT,
        };
        let open = async {
            let config = self.node.for_discovery_peer(&self.address).await?;
            let address = Addresses::new(&config).resolve().await?;
            let opened = Connection::open(&config, address, &self.client_name).await;
            let mapping = advice::mapping(&self.node, &self.address);
            let mut connection = opened.map_err(|fault| advice::at_mapping(mapping.as_deref(), fault))?;
            if self.node.is_on_cluster() {
                connection.decode_lists_with(slot_map::range_decoder());
            }
            Ok(connection)
        };
        self.connection.ask(commands, timeouts, open, parse).await
    }

    /// Sends the commands, and returns the reply to the last one. The server's error reply is an inner `Err`.
    pub(super) async fn last_reply(
        &mut self,
        commands: Vec<BytesMut>,
    ) -> Result<Result<Value, Fault>, Fault> {
        self.exchange(commands, |mut replies| {
            match replies.pop().unwrap_or(Ok(Value::Nil)) {
                // Only an authentication error needs a new connection.
                Err(fault @ Fault::Auth { .. }) => Err(fault),
                reply => Ok(reply),
            }
        })
        .await
    }
}
