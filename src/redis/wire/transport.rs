//! What a subscriber needs from a pub/sub connection.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, Stream, StreamExt};
use tokio::sync::broadcast::{Receiver, error::RecvError};

use crate::node::Fault;

/// The buffer for unread announcements holds as many as one script call can publish. On overflow, listeners are told that they have
/// missed some. It is small because fred allocates this capacity for each of its nine broadcast channels.
pub(crate) const MAX_UNREAD_MESSAGES: usize = 128;

/// Owns a transport's socket, and resolves to why the connection has ended. Dropping it closes the connection.
pub(crate) type Running = BoxFuture<'static, Fault>;

/// A connection that has just opened.
pub(crate) type Opened = (Arc<dyn Transport>, Running);

/// An open pub/sub connection. It never reconnects.
pub(crate) trait Transport: Send + Sync {
    /// Returns the messages that arrive from now on, from all channels.
    fn messages(&self) -> Messages;

    /// Sends a subscription. It may not be in effect until a later [`ping`](Self::ping) has succeeded.
    /// Sharded channels must all be in one hash slot.
    fn add_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>>;

    fn remove_channels(&self, channels: Vec<String>, is_sharded: bool) -> BoxFuture<'_, Result<(), Fault>>;

    /// Succeeds when the server has executed all earlier commands.
    fn ping(&self) -> BoxFuture<'_, Result<(), Fault>>;
}

/// A published message. One that is not UTF-8 is no announcement, and is dropped.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) channel: Arc<str>,
    pub(crate) text: Arc<str>,
}

/// The receiver of a broadcast channel, whatever type a transport has for its messages.
pub(crate) struct Messages(Pin<Box<dyn Stream<Item = Result<Message, RecvError>> + Send + Sync>>);

impl Messages {
    /// Skips the messages for which `convert` returns `None`.
    pub(crate) fn new<T: Clone + Send + Sync + 'static>(
        receiver: Receiver<T>,
        convert: fn(T) -> Option<Message>,
    ) -> Messages {
        Messages(Box::pin(stream::unfold(
            receiver,
            move |mut receiver| async move {
                loop {
                    if let Some(next) = receiver.recv().await.map(convert).transpose() {
                        return Some((next, receiver));
                    }
                }
            },
        )))
    }

    /// As [`Receiver::recv`], and as safe to cancel.
    pub(crate) async fn recv(&mut self) -> Result<Message, RecvError> {
        self.0.next().await.unwrap_or(Err(RecvError::Closed))
    }
}
