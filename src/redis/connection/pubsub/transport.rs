//! The commands and messages of a pub/sub connection, in RESP2.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};

use tokio::sync::{broadcast, mpsc, oneshot};
use tokio_util::bytes::BytesMut;

use crate::node::Fault;
use crate::redis::wire::fault::as_disconnected;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Connection;

/// The buffer for unread announcements holds as many as one script call can publish. On overflow, listeners are told that they have
/// missed some.
const MAX_UNREAD_MESSAGES: usize = 128;

/// An encoded command. A `PING` comes with the sender that reports its reply.
type Command = (BytesMut, Option<oneshot::Sender<()>>);

#[derive(Clone)]
pub(super) struct Message {
    pub(super) channel: String,
    pub(super) text: String,
}

/// An open pub/sub connection. It never reconnects, and any error reply ends it.
#[derive(Clone)]
pub(super) struct Transport {
    commands: mpsc::UnboundedSender<Command>,
    messages: broadcast::Sender<Message>,
}

impl Transport {
    /// Also returns the future that owns the socket, and resolves to why the connection has ended.
    pub(super) fn start(connection: Connection) -> (Transport, impl Future<Output = Fault>) {
        let (commands, unsent) = mpsc::unbounded_channel();
        let messages = broadcast::Sender::new(MAX_UNREAD_MESSAGES);
        let served = serve(connection, unsent, messages.clone());
        let closed = || Fault::disconnected("connection closed");
        let running = async move { served.await.err().map_or_else(closed, as_disconnected) };
        (Transport { commands, messages }, running)
    }

    /// Returns the messages that arrive from now on, from all channels.
    pub(super) fn messages(&self) -> broadcast::Receiver<Message> {
        self.messages.subscribe()
    }

    /// Sends a subscription. It may not be in effect until a later [`ping`](Self::ping) has returned.
    pub(super) fn add_channels(&self, mut channels: Vec<&str>, is_sharded: bool) {
        if is_sharded {
            // The channels of one command would have to be in one slot.
            for channel in channels {
                self.send(&["SSUBSCRIBE", channel], None);
            }
        } else if !channels.is_empty() {
            channels.insert(0, "SUBSCRIBE");
            self.send(&channels, None);
        }
    }

    pub(super) fn remove_channel(&self, channel: &str, is_sharded: bool) {
        let name = if is_sharded { "SUNSUBSCRIBE" } else { "UNSUBSCRIBE" };
        self.send(&[name, channel], None);
    }

    /// Returns when the server has executed all earlier commands. Never returns if the connection ends, which has its own report.
    pub(super) async fn ping(&self) {
        let (ping, pong) = oneshot::channel();
        self.send(&["PING"], Some(ping));
        if pong.await.is_err() {
            pending().await
        }
    }

    fn send(&self, words: &[&str], ping: Option<oneshot::Sender<()>>) {
        let _ = self.commands.send((resp::command(words), ping));
    }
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
            [Value::Text(kind), channel, text] if kind == b"message" || kind == b"smessage" => {
                if let (Some(channel), Some(text)) = (channel.as_str(), text.as_str()) {
                    let (channel, text) = (channel.to_owned(), text.to_owned());
                    let _ = messages.send(Message { channel, text });
                    // One read may hold more messages than the buffer, so the listeners' tasks must get to run.
                    if messages.len() == MAX_UNREAD_MESSAGES {
                        tokio::task::yield_now().await;
                    }
                }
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
