//! A connection for locks that a client of fred carries (T15 to T18).
//!
//! One client stands for one socket: it makes one attempt for each command, and never reconnects. So everything above the
//! socket works as on quorlock's own connection.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fred::clients::Client;
use fred::error::{Error, ErrorKind};
use fred::interfaces::{ClientLike, MetricsInterface};
use fred::socket2::TcpKeepalive;
use fred::types::config::{Config, ConnectionConfig, ServerConfig, TcpConfig};
use fred::types::{ConnectHandle, CustomCommand, Resp3Frame};
use futures_util::future::{BoxFuture, FutureExt, ready};
use futures_util::stream::{self, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_util::bytes::Bytes;

use super::address::pinned;
use super::fault;
use super::resp::Value;
use super::socket::{Channel, Connection};
use super::stage::Stage;
use crate::node::Fault;
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::timeouts::TCP_KEEPALIVE;

/// How long a dropped connection may take to write the commands that are still in fred's queue.
const LAST_WRITES: Duration = Duration::from_millis(50);

/// fred takes a list of these lengths for a published message, if the first item is a word such as `message` (T17).
const MESSAGE_LENGTHS: std::ops::Range<usize> = 3..6;

type Reply = BoxFuture<'static, Result<Resp3Frame, Error>>;

/// As [`Connection::open`], but `peer` is `None` only for a Unix socket.
#[inline(never)]
pub(crate) fn open<'a>(
    config: &'a Config,
    peer: Option<SocketAddr>,
    client_name: &'a str,
) -> BoxFuture<'a, Result<Connection, Fault>> {
    // A simulation has no sockets that fred could open.
    #[cfg(feature = "simulation")]
    if super::socket::DIAL.with_borrow(Option::is_some) {
        return Connection::open(config, peer, client_name);
    }
    Box::pin(async move {
        match connect(config, peer, client_name).await {
            // fred reports such a failure, for example a rejected certificate, only as text. quorlock's own connection
            // meets the same failure, and can name its cause and its cure (T11).
            Err(fault @ Fault::Disconnected { .. }) if !fault.has_cause(Cause::Refused) => {
                Connection::open(config, peer, client_name).await?;
                Err(fault)
            }
            outcome => outcome,
        }
    })
}

async fn connect(config: &Config, peer: Option<SocketAddr>, client_name: &str) -> Result<Connection, Fault> {
    let allowed = allowed_fields(pinned(config, peer))?;
    let stage = match allowed.uses_tls() {
        true => Stage::ConnectingOrTls,
        false => Stage::ConnectingOrReply,
    };
    stage.enter();
    // Zero means no timeout: the callers enforce the timeouts (T3), and a slow attempt may go on (T10).
    let client = Client::new(allowed, None, Some(settings(Duration::ZERO)), None);
    let (task, connected) = start_connecting(&client);
    let socket = Arc::new(Socket {
        client: client.clone(),
        task: task.abort_handle(),
        runtime: Handle::current(),
    });
    tokio::select! {
        biased;
        connected = connected => connected.map_err(|error| connect_fault(&error))?,
        fault = watch_handshake(config, peer) => return Err(fault),
    }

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

/// Starts the task of a client of fred. Returns that task, which owns the socket, and the result of
/// connecting. fred's `init` does not serve, because it leaves the task running if its future is dropped.
pub(crate) fn start_connecting(client: &Client) -> (ConnectHandle, BoxFuture<'_, Result<(), Error>>) {
    let mut connected = client.wait_for_connect().boxed();
    // Poll once before the task starts, because only the first poll subscribes to the result of connecting.
    let _ = connected.as_mut().now_or_never();
    (client.connect(), connected)
}

/// Returns a configuration with only the server, the login and the TLS connector of `config` (T18).
pub(crate) fn allowed_fields(config: Config) -> Result<Config, Fault> {
    let needs_tls = match config.server {
        ServerConfig::Centralized { .. } => config.uses_tls(),
        #[cfg(unix)]
        ServerConfig::Unix { .. } => false,
        _ => return Err(Fault::disconnected("more than one server configured")),
    };
    #[cfg(not(any(feature = "tls", feature = "tls-aws-lc")))]
    if needs_tls {
        return Err(Fault::disconnected(super::node_url::NEEDS_TLS));
    }
    Ok(Config {
        server: config.server,
        username: config.username,
        password: config.password,
        #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
        tls: match config.tls.filter(|_| needs_tls) {
            Some(tls) => Some(super::tls::only_rustls(&tls.connector)?.clone().into()),
            None => None,
        },
        ..Config::default()
    })
}

/// Returns the settings of each client of fred: no retries, and the socket options of quorlock's own connections.
pub(crate) fn settings(timeout: Duration) -> ConnectionConfig {
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE)
        .with_interval(TCP_KEEPALIVE);
    ConnectionConfig {
        connection_timeout: timeout,
        internal_command_timeout: timeout,
        // fred must not retry commands on its own (A8).
        max_command_attempts: 1,
        max_redirections: 0,
        // Naming the connection would need another command, and another ACL permission.
        auto_client_setname: false,
        tcp: TcpConfig {
            nodelay: Some(true),
            // Close with a TCP reset, so that the kernel does not deliver buffered commands after a network
            // partition has healed.
            linger: Some(Duration::ZERO),
            keepalive: Some(keepalive),
            ..TcpConfig::default()
        },
        ..ConnectionConfig::default()
    }
}

/// Completes only if a TLS connection has led to a port without TLS.
#[allow(unused_variables, reason = "only builds with TLS use them")]
async fn watch_handshake(config: &Config, peer: Option<SocketAddr>) -> Fault {
    #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
    if config.uses_tls()
        && let Some(address) = peer
    {
        return super::tls::watch_handshake(address).await;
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

fn value(frame: Resp3Frame) -> Result<Value, Fault> {
    Ok(match frame {
        Resp3Frame::Null => Value::Nil,
        Resp3Frame::Number { data, .. } => Value::Integer(data),
        Resp3Frame::BlobString { data, .. } | Resp3Frame::SimpleString { data, .. } => {
            Value::Text(data[..].into())
        }
        Resp3Frame::SimpleError { data, .. } => Value::Error(data.to_string()),
        Resp3Frame::Array { data, .. } => Value::List(data.into_iter().map(value).collect::<Result<_, _>>()?),
        // A nested list that looks like a published message, with fred's own first item (T17).
        Resp3Frame::Push { data, .. } => {
            Value::List(data.into_iter().skip(1).map(value).collect::<Result<_, _>>()?)
        }
        _ => return Err(not_redis()),
    })
}

fn not_redis() -> Fault {
    Fault::protocol("it does not speak the Redis protocol")
}

/// Returns the fault of a connection that has ended. Each such fault says that a request may have run (T16).
fn loss(error: &Error) -> Fault {
    // fred keeps only the `Debug` text of an I/O error.
    let after_code = error.details().strip_prefix("Os { code: ");
    if let Some(code) = after_code.and_then(|rest| rest.split(',').next()?.parse().ok()) {
        return fault::from_io(&io::Error::from_raw_os_error(code));
    }
    match error.kind() {
        ErrorKind::Protocol => not_redis(),
        ErrorKind::Canceled => Fault::connection_ended(),
        _ if error.details() == "Connection closed." => Fault::connection_lost("connection closed"),
        _ => Fault::connection_lost(&fault::short(error.details())),
    }
}

/// Returns the fault of connecting, before any request.
fn connect_fault(error: &Error) -> Fault {
    match error.kind() {
        // fred also reports this kind if the server closes the connection during the login.
        ErrorKind::Protocol => Fault::disconnected("no valid reply to the first commands"),
        ErrorKind::IO | ErrorKind::Canceled => loss(error).into_disconnected(),
        #[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
        ErrorKind::Tls => loss(error).into_disconnected(),
        _ => fault::from_message(error.details()),
    }
}

#[cfg(test)]
mod tests {
    use fred::types::RespVersion;
    use fred::types::config::Blocking;

    use super::*;

    #[test]
    fn fred_gets_only_the_server_and_the_login() {
        let allowed = Config::from_url("redis://user:secret@127.0.0.1:7000").unwrap();
        let given = Config {
            fail_fast: false,
            version: RespVersion::RESP3,
            blocking: Blocking::Interrupt,
            database: Some(3),
            ..allowed.clone()
        };
        assert_eq!(allowed_fields(given).unwrap(), allowed);
    }

    #[test]
    fn fred_never_finds_a_master_by_itself() {
        for url in [
            "redis-cluster://127.0.0.1:7000",
            "redis-sentinel://127.0.0.1:7000?sentinelServiceName=locks",
        ] {
            assert!(allowed_fields(Config::from_url(url).unwrap()).is_err(), "{url}");
        }
    }

    #[test]
    fn no_error_of_fred_says_that_a_request_did_not_run() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        for error in [
            Error::new(ErrorKind::Cluster, "CLUSTERDOWN The cluster is down"),
            Error::new(ErrorKind::Unknown, "LOADING Redis is loading the dataset"),
            Error::new(ErrorKind::Unknown, "READONLY You can't write"),
            Error::new(ErrorKind::Auth, "NOAUTH Authentication required."),
            Error::new(ErrorKind::IO, "Connection closed."),
            Error::new_canceled(),
            Error::from(refused),
            Error::from(io::Error::from_raw_os_error(104)),
        ] {
            assert!(matches!(loss(&error), Fault::ConnectionLost { .. }), "{error}");
        }
    }
}
