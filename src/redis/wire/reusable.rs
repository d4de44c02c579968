//! A connection that is opened on demand, kept for the next request, and reopened if it has died in between.
//!
//! Discovery polls and the wait for replicas use it. Their connections are idle most of the time, so firewalls and expiring credentials
//! may end them unnoticed. The connection for locks is reopened by the node's state machine instead.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{FutureExt, select_ok};
use tokio::time::timeout;
use tokio_util::bytes::BytesMut;

use super::hedge::hedge_every;
use super::resp::Value;
use super::socket::Connection;
use crate::node::Fault;

pub(crate) type Replies = Vec<Result<Value, Fault>>;

#[derive(Default)]
pub(crate) struct ReusableConnection {
    /// Taken out during a request. A cancelled request thus closes the connection, and its unread reply cannot answer a later request.
    idle: Option<Connection>,
}

impl ReusableConnection {
    /// Sends the commands over the existing connection. If there is none, or that fails, `parse` rejects the replies, or they take longer
    /// than `patience`, also sends them over a new connection. The commands must be safe to execute twice. The caller applies a timeout.
    pub(crate) async fn ask<T, F>(
        &mut self,
        commands: Vec<BytesMut>,
        patience: Duration,
        open: impl Fn() -> F,
        parse: impl Fn(Replies) -> Result<T, Fault>,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Connection, Fault>>,
    {
        let exchange = |mut connection: Connection| async {
            let answer = parse(connection.ask_all(commands.clone()).await?)?;
            Ok::<_, Fault>((connection, answer))
        };
        // A new connection needs at least twice as many round trips.
        let anew = hedge_every(2 * patience, || async { exchange(open().await?).await });
        let (connection, answer) = match self.idle.take() {
            None => anew.await?,
            Some(idle) => {
                let mut reused = pin!(exchange(idle));
                match timeout(patience, &mut reused).await {
                    Ok(Ok(answered)) => answered,
                    Ok(Err(_)) => anew.await?,
                    Err(_) => {
                        select_ok([reused.left_future(), pin!(anew).right_future()])
                            .await?
                            .0
                    }
                }
            }
        };
        self.idle = Some(connection);
        Ok(answer)
    }
}
