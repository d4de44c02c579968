//! A [`Transport`] on a client of fred (T15).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fred::clients::Client;
use fred::interfaces::{ClientLike, EventInterface, PubsubInterface};
use fred::types::config::PerformanceConfig;
use fred::types::{CustomCommand, Value};
use futures_util::future::{BoxFuture, FutureExt, try_join_all};
use tokio_util::task::AbortOnDropHandle;

use super::client::{self, refusal};
use crate::node::Fault;
use crate::redis::wire::config::Config;
use crate::redis::wire::handshake;
use crate::redis::wire::transport::{MAX_UNREAD_MESSAGES, Message, Messages, Opened, Running, Transport};

/// Connects to `peer`, authenticates, and gives the connection this `name`.
pub(super) async fn open(
    config: &Config,
    peer: Option<SocketAddr>,
    name: &str,
    timeout: Duration,
) -> Result<Opened, Fault> {
    if let Some(server) = peer.filter(|_| config.uses_tls()) {
        handshake::begin(server);
    }
    let performance = PerformanceConfig {
        default_command_timeout: timeout,
        broadcast_channel_capacity: MAX_UNREAD_MESSAGES,
        ..Default::default()
    };
    let (client, task) = client::start(config, peer, performance).await?;
    let task = AbortOnDropHandle::new(task);
    // The first poll queues the command. Its reply is of no interest, because the user may lack the permission.
    let naming = client.custom::<Value, &str>(command("CLIENT"), vec!["SETNAME", name]);
    let _ = naming.now_or_never();
    let running: Running = Box::pin(async {
        match task.await {
            Ok(Err(error)) => refusal(&error),
            _ => Fault::disconnected("connection closed"),
        }
    });
    Ok((Arc::new(client), running))
}

impl Transport for Client {
    fn messages(&self) -> Messages {
        Messages::new(self.message_rx(), |message| {
            Some(Message {
                channel: (*message.channel).into(),
                text: message.value.as_str()?.into(),
            })
        })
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

    fn remove_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let sent = if is_sharded {
                let commands: Vec<_> = channels.into_iter().map(|name| self.sunsubscribe(name)).collect();
                try_join_all(commands).await.map(drop)
            } else {
                self.unsubscribe(channels).await
            };
            sent.map_err(|error| refusal(&error))
        })
    }

    // If a `SUBSCRIBE` fails, fred mistakes its error for this reply. All later replies would be mismatched, so
    // the caller must reconnect.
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

fn command(name: &'static str) -> CustomCommand {
    CustomCommand::new_static(name, None::<u16>, false)
}
