//! A connection for locks that a client of fred carries (T15 to T18).
//!
//! One client stands for one socket: it makes one attempt for each command, and never reconnects. So everything above the
//! socket works as on quorlock's own connection.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fred::clients::Client;
use fred::error::{Error, ErrorKind};
use fred::interfaces::{ClientLike, MetricsInterface};
use fred::types::config::PerformanceConfig;
use fred::types::{ConnectHandle, CustomCommand, Resp3Frame};
use futures_util::future::{BoxFuture, FutureExt, ready};
use futures_util::stream::{self, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_util::bytes::Bytes;

use super::client::{self, loss};
use crate::node::Fault;
use crate::protocol::node::fault::reason::Cause;
use crate::redis::wire::config::Config;
use crate::redis::wire::resp::Value;
use crate::redis::wire::socket::{Channel, Connection};

/// How long a dropped connection may take to write the commands that are still in fred's queue.
const LAST_WRITES: Duration = Duration::from_millis(50);

/// fred takes a list of these lengths for a published message, if the first item is a word such as `message` (T17).
const MESSAGE_LENGTHS: std::ops::Range<usize> = 3..6;

type Reply = BoxFuture<'static, Result<Resp3Frame, Error>>;

/// As [`Connection::open`], but `peer` is `None` only for a Unix socket.
pub(super) async fn open(
    config: &Config,
    peer: Option<SocketAddr>,
    client_name: &str,
) -> Result<Connection, Fault> {
    match connect(config, peer, client_name).await {
        // fred reports such a failure, for example a rejected certificate, only as text. quorlock's own connection
        // meets the same failure, and can name its cause and its cure (T11).
        Err(fault @ Fault::Disconnected { .. }) if !fault.has_cause(Cause::Refused) => {
            Connection::open(config, peer, client_name).await?;
            Err(fault)
        }
        outcome => outcome,
    }
}

async fn connect(config: &Config, peer: Option<SocketAddr>, client_name: &str) -> Result<Connection, Fault> {
    let performance = PerformanceConfig {
        // Zero means no timeout: the callers enforce the timeouts (T3), and a slow attempt may go on (T10).
        default_command_timeout: Duration::ZERO,
        ..PerformanceConfig::default()
    };
    let (client, task) = tokio::select! {
        biased;
        started = client::start(config, peer, performance) => started?,
        fault = watch_handshake(config, peer) => return Err(fault),
    };
    let socket = Arc::new(Socket {
        client,
        task: task.abort_handle(),
        runtime: Handle::current(),
    });

    let (awaited, queue) = mpsc::unbounded_channel();
    let reader = Replies {
        queue,
        task,
        _socket: socket.clone(),
    };
    let replies = stream::unfold(Some(reader), async |reader| {
        let mut reader = reader?;
        let reply = reader.next().await;
        let reader = reply.is_ok().then_some(reader);
        Some((reply, reader))
    });
    let commands = Box::new(Commands { socket, awaited });
    let mut connection = Connection::from_stream(commands, replies.fuse().boxed());
    // fred has sent `AUTH`, so only the database and the name are left.
    let logged_in = Config {
        password: None,
        ..config.clone()
    };
    connection.introduce(&logged_in, client_name).await?;
    Ok(connection)
}

/// Completes only if a TLS connection has led to a port without TLS.
#[allow(unused_variables, reason = "only builds with TLS use them")]
async fn watch_handshake(config: &Config, peer: Option<SocketAddr>) -> Fault {
    #[cfg(feature = "_tls")]
    if config.uses_tls()
        && let Some(address) = peer
    {
        use crate::redis::wire::{stage::Progress, tls};

        let fault = tls::watch_handshake(address).await;
        // The port answers plain text, but it may accept TLS, too. fred does not tell when its handshake has
        // ended, so only another handshake shows that.
        let own = Progress::default().track(Connection::connect(config, peer));
        if own.await.is_err_and(|own| own == fault) {
            return fault;
        }
    }
    pending().await
}

/// Owns fred's task, and so the socket. Dropping only the client would leak both.
struct Socket {
    client: Client,
    task: AbortHandle,
    runtime: Handle,
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.client.command_queue_len() == 0 || self.task.is_finished() {
            self.task.abort();
            return;
        }
        // quorlock's own connection would have written these commands already, and they may be deletions (A12).
        let (client, task) = (self.client.clone(), self.task.clone());
        let finish = async move {
            let written = async {
                while client.command_queue_len() > 0 {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let _ = timeout(LAST_WRITES, written).await;
            task.abort();
        };
        self.runtime.spawn(finish.boxed());
    }
}

/// The sending half. It passes each command to fred, and the future of the command's reply to [`Replies`].
struct Commands {
    socket: Arc<Socket>,
    awaited: mpsc::UnboundedSender<Reply>,
}

impl Channel for Commands {
    // The count is of no use, because a `SharedConnection` passes on many commands as one.
    fn send(&self, bytes: &[u8], _: usize) -> Result<(), Fault> {
        if self.socket.task.is_finished() {
            return Err(Fault::connection_ended());
        }
        let mut rest = Bytes::copy_from_slice(bytes);
        while !rest.is_empty() {
            let (name, arguments) =
                take_command(&mut rest).ok_or_else(|| Fault::protocol("a malformed command"))?;
            let mut reply = call(self.socket.client.clone(), name, arguments).boxed();
            // The first poll queues the command, which keeps the order (T1). That poll needs no runtime, because
            // the command has no timeout (T6).
            if let Some(result) = reply.as_mut().now_or_never() {
                reply = ready(result).boxed();
            }
            let _ = self.awaited.send(reply);
        }
        Ok(())
    }

    // Hash slots share the `SharedConnection` above this channel, and not the channel itself.
    fn close_for_all(&self, _: &Fault) {}
}

/// Executes one command. An `MGET` gets so many keys that its reply cannot look like a published message (T17).
async fn call(
    client: Client,
    name: CustomCommand,
    mut arguments: Vec<fred::types::Value>,
) -> Result<Resp3Frame, Error> {
    let keys = arguments.len();
    let needs_padding = name.cmd == "MGET" && MESSAGE_LENGTHS.contains(&keys);
    if needs_padding {
        arguments.resize(MESSAGE_LENGTHS.end, arguments[0].clone());
    }
    let mut reply = client.custom_raw(name, arguments).await?;
    if needs_padding && let Resp3Frame::Array { data, .. } = &mut reply {
        if data.len() != MESSAGE_LENGTHS.end {
            return Err(Error::new(ErrorKind::Protocol, "a reply of another length"));
        }
        data.truncate(keys);
    }
    Ok(reply)
}

/// Splits one encoded command off `bytes`. `resp::decode` does not serve, because its limits are for replies.
fn take_command(bytes: &mut Bytes) -> Option<(CustomCommand, Vec<fred::types::Value>)> {
    let count = take_length(bytes)?;
    let mut words = (0..count).map(|_| {
        let length = take_length(bytes).filter(|length| length + 2 <= bytes.len())?;
        Some(bytes.split_to(length + 2).slice(..length))
    });
    let name = CustomCommand::new(str::from_utf8(&words.next()??).ok()?, None::<u16>, false);
    let arguments = words.map(|word| word.map(fred::types::Value::Bytes));
    Some((name, arguments.collect::<Option<_>>()?))
}

/// Splits a line such as `*3` or `$5` off `bytes`, and returns its number.
fn take_length(bytes: &mut Bytes) -> Option<usize> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let line = bytes.split_to(end + 1);
    let digits = line.get(1..)?.strip_suffix(b"\r\n")?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The receiving half.
struct Replies {
    queue: mpsc::UnboundedReceiver<Reply>,
    task: ConnectHandle,
    _socket: Arc<Socket>,
}

impl Replies {
    /// Waits for the reply to the oldest command. An error reply is a frame, so each `Err` of fred ends the connection.
    async fn next(&mut self) -> Result<Value, Fault> {
        let reply = async { Some(self.queue.recv().await?.await) };
        tokio::select! {
            biased;
            Some(reply) = reply => reply.map_err(|error| loss(&error)).and_then(value),
            // A command that is queued while the task ends gets no reply.
            ended = &mut self.task => Err(match ended {
                Ok(Err(error)) => loss(&error),
                _ => Fault::connection_ended(),
            }),
        }
    }
}

/// Converts a reply to the form that it has in RESP2.
fn value(frame: Resp3Frame) -> Result<Value, Fault> {
    Ok(match frame {
        Resp3Frame::Null => Value::Nil,
        Resp3Frame::Number { data, .. } => Value::Integer(data),
        Resp3Frame::BlobString { data, .. }
        | Resp3Frame::SimpleString { data, .. }
        | Resp3Frame::VerbatimString { data, .. } => Value::Text(data[..].into()),
        Resp3Frame::SimpleError { data, .. } => Value::Error(data.to_string()),
        Resp3Frame::BlobError { data, .. } => Value::Error(String::from_utf8_lossy(&data).into_owned()),
        Resp3Frame::Array { data, .. } => Value::List(data.into_iter().map(value).collect::<Result<_, _>>()?),
        Resp3Frame::Map { data, .. } => {
            let entries = data.into_iter().flat_map(|(name, content)| [name, content]);
            Value::List(entries.map(value).collect::<Result<_, _>>()?)
        }
        _ => return Err(Fault::protocol("a reply of a type that no command of locks has")),
    })
}

#[cfg(feature = "testbed")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::wire::resp::command;
    use crate::testbed::Testbed;

    #[tokio::test]
    async fn replies_are_those_of_the_own_connection() {
        let testbed = Testbed::start(1).await.unwrap();
        let node = crate::NodeConfig::from_url(&testbed.urls()[0]).unwrap();
        let mut own = Connection::open(node.config(), None, "test").await.unwrap();
        let mut fred = open(node.config(), None, "test").await.unwrap();
        let words = [
            "MSET",
            "m",
            "message",
            "p",
            "pmessage",
            "s",
            "subscribe",
            "x",
            "pubsub",
        ];
        own.ask(command(&words)).await.unwrap();
        let commands = [
            // Without padding, fred would keep the replies to these for itself (T17).
            &["MGET", "m", "none", "s"][..],
            &["MGET", "s", "m", "m"],
            &["MGET", "p", "m", "m", "m"],
            &["MGET", "x", "p", "m", "m", "m"],
            // RESP3 has types of its own for these.
            &["CONFIG", "GET", "appendfsync"],
            &["INFO", "cluster"],
            &["EVAL", "return { false, true, {}, { 'message', 1, 2 } }", "0"],
            &["GET", "none"],
        ];
        let commands = Vec::from(commands.map(command));
        let replies = timeout(Duration::from_secs(60), fred.exchange(commands.clone())).await;
        assert_eq!(replies.unwrap().unwrap(), own.exchange(commands).await.unwrap());
    }
}
