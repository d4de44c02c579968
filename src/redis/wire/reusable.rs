//! A connection that is opened on demand, kept for the next request, and reopened if it has died in between.
//!
//! Discovery polls and the wait for replicas use it. Their connections are idle most of the time, so firewalls and expiring credentials
//! may end them unnoticed. The connection for locks is reopened by the node's state machine instead.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::bytes::BytesMut;

use super::resp::Value;
use super::socket::Connection;
use crate::node::Fault;

pub(crate) type Replies = Vec<Result<Value, Fault>>;

#[derive(Default)]
pub(crate) struct ReusableConnection {
    /// Taken out during a request. A cancelled request thus closes the connection, and its unread reply cannot answer a later request.
    idle: Option<Connection>,
}

/// How long the server may take to reply.
#[derive(Clone, Copy)]
pub(crate) struct ReplyTimeouts {
    pub(crate) reused: Duration,
    pub(crate) new: Duration,
}

impl ReusableConnection {
    /// Sends the commands over the existing connection. If there is none, or that fails or `parse` rejects the replies, awaits `open`
    /// and sends them once more. The commands must be safe to execute twice.
    pub(crate) async fn ask<T>(
        &mut self,
        commands: Vec<BytesMut>,
        timeouts: ReplyTimeouts,
        open: impl Future<Output = Result<Connection, Fault>>,
        parse: impl Fn(Replies) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        if let Some(mut connection) = self.idle.take()
            && let Ok(Ok(replies)) = timeout(timeouts.reused, connection.ask_all(commands.clone())).await
            && let Ok(answer) = parse(replies)
        {
            self.idle = Some(connection);
            return Ok(answer);
        }
        let mut connection = open.await?;
        let replies = timeout(timeouts.new, connection.ask_all(commands)).await;
        let answer = parse(replies.unwrap_or(Err(Fault::Timeout { after: timeouts.new }))?)?;
        self.idle = Some(connection);
        Ok(answer)
    }
}
