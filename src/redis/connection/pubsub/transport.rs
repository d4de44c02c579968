//! What the task in `announcements.rs` needs from a pub/sub connection, and how fred provides it.

use fred::clients::Client;
use fred::interfaces::{ClientLike, EventInterface, PubsubInterface};
use fred::types::{Message, Value};
use futures_util::future::{BoxFuture, try_join_all};
use tokio::sync::broadcast::Receiver;

use super::fred_client::{command, refusal};
use crate::node::Fault;

/// The buffer for unread announcements holds as many as one script call can publish. On overflow, listeners are told that they have
/// missed some. It is small because fred allocates this capacity for each of its nine broadcast channels.
pub(super) const MAX_UNREAD_MESSAGES: usize = 128;

/// Owns a transport's socket, and resolves to why the connection has ended. Dropping it closes the connection.
pub(super) type Running = BoxFuture<'static, Fault>;

/// An open pub/sub connection. It never reconnects.
pub(super) trait Transport: Send + Sync {
    /// Returns the messages that arrive from now on, from all channels.
    fn messages(&self) -> Receiver<Message>;

    /// Sends a subscription. It may not be in effect until a later [`ping`](Self::ping) has succeeded.
    fn add_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>>;

    fn remove_channel(&self, channel: String, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>>;

    /// Succeeds when the server has executed all earlier commands.
    fn ping(&self) -> BoxFuture<'_, Result<(), Fault>>;
}

impl Transport for Client {
    fn messages(&self) -> Receiver<Message> {
        self.message_rx()
    }

    fn add_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let sent = if is_sharded {
                // One pipelined `SSUBSCRIBE` for each channel. The server replies once for each channel, but fred expects one reply
                // for each command, and would give the others to later commands.
                let commands: Vec<_> = channels.into_iter().map(|name| self.ssubscribe(name)).collect();
                try_join_all(commands).await.map(drop)
            } else {
                self.subscribe(channels).await
            };
            sent.map_err(|error| refusal(&error))
        })
    }

    fn remove_channel(&self, channel: String, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let sent = if is_sharded {
                self.sunsubscribe(channel).await
            } else {
                self.unsubscribe(channel).await
            };
            sent.map_err(|error| refusal(&error))
        })
    }

    fn ping(&self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let question = vec![Value::from_static_str("subscribed")];
            match self.custom::<Value, Value>(command("PING"), question).await {
                Ok(answer) if answer.as_str().as_deref() == Some("subscribed") => Ok(()),
                Ok(_) => Err(Fault::disconnected(
                    "the reply to PING belongs to another command",
                )),
                Err(error) => Err(refusal(&error)),
            }
        })
    }
}
