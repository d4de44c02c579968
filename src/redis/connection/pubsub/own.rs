//! A [`Transport`] on quorlock's own connection, whose decoder limits the size and the nesting of a reply.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use futures_util::future::BoxFuture;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tokio_util::bytes::BytesMut;

use crate::node::Fault;
use crate::redis::discovery::route::Route;
use crate::redis::wire::resp::{self, Value};
use crate::redis::wire::socket::Connection;
use crate::redis::wire::transport::{MAX_UNREAD_MESSAGES, Message, Messages, Opened, Transport};

/// An encoded command. A `PING` comes with the sender that reports its reply.
type Command = (BytesMut, Option<oneshot::Sender<()>>);

struct Own {
    commands: mpsc::UnboundedSender<Command>,
    messages: broadcast::Sender<Message>,
    /// Why the connection has ended, for example a subscription that the user may not make.
    ended: OnceLock<Fault>,
}

/// Connects to the address that `route` has chosen, and gives the connection this `name`.
#[inline(never)]
pub(crate) fn connect<'a>(route: &'a Route, name: &'a str) -> BoxFuture<'a, Result<Opened, Fault>> {
    Box::pin(async move { Ok(start(route.dial(name).await?)) })
}

fn start(connection: Connection) -> Opened {
    let (commands, mut unsent) = mpsc::unbounded_channel();
    let own = Arc::new(Own {
        commands,
        messages: broadcast::Sender::new(MAX_UNREAD_MESSAGES),
        ended: OnceLock::new(),
    });
    let transport = own.clone();
    let running = async move {
        // The pings and the queue outlive `serve`, so that a caller who finds them dropped also finds the reason.
        let mut pings = VecDeque::new();
        let Err(fault) = own.serve(connection, &mut unsent, &mut pings).await;
        own.ended.get_or_init(|| fault.into_disconnected()).clone()
    };
    (transport, Box::pin(running))
}

impl Own {
    /// Writes commands and reads replies. Any error reply ends the connection.
    async fn serve(
        &self,
        connection: Connection,
        unsent: &mut mpsc::UnboundedReceiver<Command>,
        pings: &mut VecDeque<oneshot::Sender<()>>,
    ) -> Result<!, Fault> {
        let (mut reader, mut writer) = connection.into_parts();
        loop {
            let reply = poll_fn(|cx| {
                while let Poll::Ready(Some((bytes, ping))) = unsent.poll_recv(cx) {
                    pings.extend(ping);
                    writer.next_commands(1).extend_from_slice(&bytes);
                }
                if !writer.is_flushed()
                    && let Poll::Ready(Err(fault)) = writer.poll_flush(cx)
                {
                    return Poll::Ready(Err(fault));
                }
                reader.poll_reply(cx)
            });
            let parts = match reply.await?.into_result()? {
                Value::List(parts) => parts,
                // Without a subscription, `PING` has its ordinary reply.
                other => vec![other],
            };
            match &parts[..] {
                [kind, channel, text] if matches!(kind.as_str(), Some("message" | "smessage")) => {
                    if let (Some(channel), Some(text)) = (channel.as_str(), text.as_str()) {
                        let (channel, text) = (channel.into(), text.into());
                        let _ = self.messages.send(Message { channel, text });
                    }
                }
                [Value::Text(kind), ..] if kind.eq_ignore_ascii_case(b"pong") => {
                    if let Some(ping) = pings.pop_front() {
                        let _ = ping.send(());
                    }
                }
                _ => {}
            }
            // One read can bring more messages than the buffer holds, so let the receivers run in between.
            consume_budget().await;
        }
    }

    fn send(
        &self,
        name: &str,
        mut words: Vec<String>,
        ping: Option<oneshot::Sender<()>>,
    ) -> Result<(), Fault> {
        words.insert(0, name.into());
        let command = (resp::command(&words), ping);
        self.commands.send(command).map_err(|_| self.reason_for_end())
    }

    fn reason_for_end(&self) -> Fault {
        let reason = self.ended.get().cloned();
        reason.unwrap_or_else(|| Fault::disconnected("connection closed"))
    }
}

impl Transport for Own {
    fn messages(&self) -> Messages {
        Messages::new(self.messages.subscribe(), Some)
    }

    fn add_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>> {
        let name = if is_sharded { "SSUBSCRIBE" } else { "SUBSCRIBE" };
        Box::pin(ready(self.send(name, channels, None)))
    }

    fn remove_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>> {
        let name = if is_sharded { "SUNSUBSCRIBE" } else { "UNSUBSCRIBE" };
        Box::pin(ready(self.send(name, channels, None)))
    }

    fn ping(&self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async {
            let (ping, pong) = oneshot::channel();
            self.send("PING", Vec::new(), Some(ping))?;
            pong.await.map_err(|_| self.reason_for_end())
        })
    }
}
