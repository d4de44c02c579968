//! A connection that is opened on demand, kept for the next request, and reopened if it has died in between.
//!
//! Discovery polls and the wait for replicas use it. Their connections are idle most of the time, so firewalls and expiring credentials
//! may end them unnoticed. The connection for locks is reopened by the node's state machine instead.
//!
//! Concurrent requests are pipelined, so each takes one round trip.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, select_ok};
use tokio::time::timeout;
use tokio_util::bytes::BytesMut;

use super::handshake::Handshakes;
use super::hedge::hedge_dials;
use super::resp::Value;
use super::shared_connection::SharedConnection;
use super::socket::Connection;
use crate::node::Fault;
use crate::sys::mutex::lock;

pub(crate) type Replies = Vec<Result<Value, Fault>>;

#[derive(Default)]
pub(crate) struct ReusableConnection {
    kept: Mutex<Option<Arc<SharedConnection>>>,
    /// Held while a connection is opened, so that concurrent requests do not open one each.
    opening: tokio::sync::Mutex<()>,
}

/// A request on the kept connection. If the request fails or is cancelled, the connection may be dead, and is kept no longer.
struct InFlight<'a> {
    owner: &'a ReusableConnection,
    connection: Arc<SharedConnection>,
    has_succeeded: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            lock(&self.owner.kept).take_if(|kept| Arc::ptr_eq(kept, &self.connection));
        }
    }
}

impl ReusableConnection {
    pub(crate) fn is_open(&self) -> bool {
        self.kept().is_some()
    }

    fn kept(&self) -> Option<Arc<SharedConnection>> {
        lock(&self.kept).clone().filter(|kept| kept.is_open())
    }

    /// Sends the commands over the existing connection. If there is none, or that fails, `parse` rejects the replies, or they take longer
    /// than `hedge_after`, also sends them over a new connection. The commands must be safe to execute twice. The caller applies a timeout.
    pub(crate) async fn ask<T: Send, F>(
        &self,
        commands: Vec<BytesMut>,
        hedge_after: Duration,
        open: impl Fn() -> F + Sync,
        parse: impl Fn(Replies) -> Result<T, Fault> + Sync,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Connection, Fault>> + Send,
    {
        let answer = Mutex::new(Err(Fault::silence()));
        let accept = |replies| parse(replies).map(|parsed| *lock(&answer) = Ok(parsed));
        self.ask_until_accepted(commands, hedge_after, &|| open().boxed(), &accept)
            .await?;
        answer.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does the work of [`ask`](Self::ask). It has no type parameter, so that it is compiled once.
    async fn ask_until_accepted<'a>(
        &self,
        commands: Vec<BytesMut>,
        hedge_after: Duration,
        open: &(dyn Fn() -> BoxFuture<'a, Result<Connection, Fault>> + Sync),
        accept: &(dyn Fn(Replies) -> Result<(), Fault> + Sync),
    ) -> Result<(), Fault> {
        let exchange = |mut connection: Connection| async {
            accept(connection.ask_all(commands.clone()).await?)?;
            Ok::<_, Fault>(connection)
        };
        let reuse = |connection| async {
            let mut request = InFlight {
                owner: self,
                connection,
                has_succeeded: false,
            };
            let channel = request.connection.channel().map_err(Fault::into_disconnected)?;
            exchange(channel).await?;
            request.has_succeeded = true;
            Ok(())
        };
        let existing = self.kept();
        let anew = async {
            let opening = self.opening.lock().await;
            let is_newer = |kept: &_| {
                existing
                    .as_ref()
                    .is_none_or(|existing| !Arc::ptr_eq(existing, kept))
            };
            if let Some(newer) = self.kept().filter(is_newer) {
                drop(opening);
                return reuse(newer).await;
            }
            // A new connection needs at least twice as many round trips.
            let dials = hedge_dials(2 * hedge_after, || async { exchange(open().await?).await });
            let connection = Handshakes::default().track(dials).await?;
            *lock(&self.kept) = Some(SharedConnection::new(connection));
            Ok(())
        };
        let Some(connection) = existing.clone() else {
            return anew.await;
        };
        let mut reused = pin!(reuse(connection));
        match timeout(hedge_after, &mut reused).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => anew.await,
            Err(_) => {
                select_ok([reused.left_future(), pin!(anew).right_future()]).await?;
                Ok(())
            }
        }
    }
}
