//! A [`Transport`] on a simulation's socket, which fred cannot use. It speaks RESP2.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::sync::Arc;

use fred::types::config::{Config, Server};
use fred::types::{Message, MessageKind};
use futures_util::future::BoxFuture;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio_util::bytes::BytesMut;

use super::transport::{MAX_UNREAD_MESSAGES, Running, Transport};
use crate::node::Fault;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Connection;

/// An encoded command. A `PING` comes with the sender that reports its reply.
type Command = (BytesMut, Option<oneshot::Sender<()>>);

struct Simulated {
    commands: mpsc::UnboundedSender<Command>,
    messages: broadcast::Sender<Message>,
}

pub(super) fn start(connection: Connection) -> (Arc<dyn Transport>, Running) {
    let (commands, unsent) = mpsc::unbounded_channel();
    let messages = broadcast::Sender::new(MAX_UNREAD_MESSAGES);
    let served = serve(connection, unsent, messages.clone());
    let running = async { served.await.err().unwrap_or_else(closed) };
    (Arc::new(Simulated { commands, messages }), Box::pin(running))
}

async fn serve(
    connection: Connection,
    mut unsent: mpsc::UnboundedReceiver<Command>,
    messages: broadcast::Sender<Message>,
) -> Result<(), Fault> {
    let (mut reader, mut writer) = connection.into_parts();
    let mut pings = VecDeque::new();
    loop {
        let reply = tokio::select! {
            biased;
            command = unsent.recv() => {
                let Some((bytes, ping)) = command else { return Ok(()) };
                pings.extend(ping);
                writer.next_commands(1).extend_from_slice(&bytes);
                poll_fn(|cx| writer.poll_flush(cx)).await?;
                continue;
            }
            reply = poll_fn(|cx| reader.poll_reply(cx)) => reply?.into_result()?,
        };
        let parts = match reply {
            Value::List(parts) => parts,
            // Without a subscription, `PING` has its ordinary reply.
            other => vec![other],
        };
        match &parts[..] {
            [Value::Text(kind), channel, Value::Text(text)] if kind.as_slice() == b"message" => {
                let _ = messages.send(Message {
                    channel: channel.as_str().unwrap_or_default().into(),
                    value: text.as_slice().into(),
                    kind: MessageKind::Message,
                    server: Server::new("", 0),
                });
            }
            [Value::Text(kind), ..] if kind.eq_ignore_ascii_case(b"pong") => {
                if let Some(ping) = pings.pop_front() {
                    let _ = ping.send(());
                }
            }
            _ => {}
        }
    }
}

fn closed() -> Fault {
    Fault::disconnected("connection closed")
}

impl Simulated {
    fn send(&self, words: &[impl AsRef<[u8]>], ping: Option<oneshot::Sender<()>>) -> Result<(), Fault> {
        self.commands
            .send((resp::command(words), ping))
            .map_err(|_| closed())
    }
}

/// Simulated servers are standalone, so no channel is sharded.
impl Transport for Simulated {
    fn messages(&self) -> broadcast::Receiver<Message> {
        self.messages.subscribe()
    }

    fn add_channels(&self, mut channels: Vec<String>, _: bool) -> BoxFuture<'_, Result<(), Fault>> {
        channels.insert(0, "SUBSCRIBE".into());
        Box::pin(ready(self.send(&channels, None)))
    }

    fn remove_channels(&self, mut channels: Vec<String>, _: bool) -> BoxFuture<'_, Result<(), Fault>> {
        channels.insert(0, "UNSUBSCRIBE".into());
        Box::pin(ready(self.send(&channels, None)))
    }

    fn authenticate(&self, _: Config) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(ready(Err(Fault::protocol(
            "RESP2 allows no AUTH on a subscribed connection",
        ))))
    }

    fn ping(&self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async {
            let (ping, pong) = oneshot::channel();
            self.send(&["PING"], Some(ping))?;
            pong.await.map_err(|_| closed())
        })
    }
}
