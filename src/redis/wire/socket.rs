//! Opens a connection to a server, writes commands, and reads the replies in order.
//!
//! A `Connection` sends one batch of commands at a time, which suits authentication, probing and polls. For pipelined
//! lock requests it is split into a [`Reader`] and a [`Writer`]. Underneath is a socket, a channel in a
//! connection that several hash slots share, or a connection of a [`Carrier`](super::carrier::Carrier).

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
#[cfg(feature = "fred")]
use futures_util::stream::BoxStream;
use futures_util::stream::Stream;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
#[cfg(unix)]
use tokio::net::UnixStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_util::bytes::{Buf, BytesMut};
use tokio_util::codec::{Decoder, FramedRead};

use super::config::{Config, Encryption, Location};
use super::fault::{self, ErrKind};
use super::long_lists::LongLists;
use super::long_values::LongValues;
use super::resp::{self, Value};
use super::stage::Stage;
use crate::node::Fault;
use crate::protocol::timeouts::TCP_KEEPALIVE;

/// A socket: TCP, Unix, TLS, or a simulation's stream.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

type BoxSocket = Box<dyn Socket>;

/// Opens a simulated stream to the given IP address.
#[cfg(feature = "simulation")]
pub(crate) type Dial = Box<dyn Fn(&str) -> BoxSocket>;

#[cfg(feature = "simulation")]
thread_local! {
    /// If set, connections that this thread opens use simulated streams instead of TCP.
    pub(crate) static DIAL: std::cell::RefCell<Option<Dial>> = const { std::cell::RefCell::new(None) };
}

/// The sending side of a channel on a socket that several hash slots share (`shared_connection.rs`), or of a
/// carrier's connection.
pub(crate) trait Channel: Send {
    /// Sends `bytes`, which must hold exactly `commands` complete commands.
    fn send(&self, bytes: &[u8], commands: usize) -> Result<(), Fault>;

    /// Closes the shared socket, and fails all its users with `fault`.
    fn close_for_all(&self, fault: &Fault);
}

/// The receiving half of a connection.
pub(crate) struct Reader {
    source: Source,
    /// Replies that were read, while the rest of their call is still missing.
    received: Vec<Value>,
}

enum Source {
    Socket(FramedRead<ReadHalf<BoxSocket>, ReplyDecoder>),
    Channel(UnboundedReceiver<Result<Value, Fault>>),
    #[cfg(feature = "fred")]
    Carried(BoxStream<'static, Result<Value, Fault>>),
}

/// The sending half of a connection. It buffers commands until `poll_flush`.
pub(crate) struct Writer {
    sink: Sink,
    unsent: BytesMut,
    /// The number of commands appended since the last completed flush.
    unsent_commands: usize,
}

enum Sink {
    Socket(WriteHalf<BoxSocket>),
    Channel(Box<dyn Channel>),
}

#[derive(Default)]
struct ReplyDecoder {
    long_values: LongValues,
    long_lists: Option<Box<LongLists>>,
}

impl Decoder for ReplyDecoder {
    type Item = Value;
    type Error = ReadError;

    fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Value>, ReadError> {
        if let Some(lists) = &mut self.long_lists
            && lists.is_next(bytes)
        {
            return lists.decode(bytes).map_err(ReadError);
        }
        while self.long_values.discard_arrived(bytes) {
            match resp::decode(bytes) {
                Ok(Some((value, length))) => {
                    bytes.advance(length);
                    return Ok(Some(value));
                }
                Ok(None) => break,
                Err(_) if self.long_values.skip_next(bytes) => {}
                Err(fault) => return Err(ReadError(fault)),
            }
        }
        Ok(None)
    }
}

/// Wraps a `Fault`, because a `Decoder`'s error must implement `From<io::Error>`.
struct ReadError(Fault);

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        ReadError(fault::from_io(&error))
    }
}

impl Reader {
    /// Polls for the next reply. After an `Err`, the connection is unusable.
    pub(crate) fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<Value, Fault>> {
        let reply = match &mut self.source {
            Source::Socket(frames) => {
                ready!(Pin::new(frames).poll_next(cx)).map(|reply| reply.map_err(|ReadError(fault)| fault))
            }
            Source::Channel(replies) => ready!(replies.poll_recv(cx)),
            #[cfg(feature = "fred")]
            Source::Carried(replies) => ready!(replies.as_mut().poll_next(cx)),
        };
        Poll::Ready(reply.unwrap_or_else(|| Err(closed())))
    }

    /// Reads replies until [`received`](Self::received) has `count` of them. After an `Err`, the connection is unusable.
    pub(crate) fn poll_received(&mut self, count: usize, cx: &mut Context<'_>) -> Poll<Result<(), Fault>> {
        while self.received.len() < count {
            let reply = ready!(self.poll_reply(cx))?;
            self.received.push(reply);
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the replies that `poll_received` has read.
    pub(crate) fn received(&mut self) -> &mut Vec<Value> {
        &mut self.received
    }
}

impl Writer {
    /// Returns the write buffer, to which the caller must append exactly `count` commands. The next flush sends them.
    pub(crate) fn next_commands(&mut self, count: usize) -> &mut BytesMut {
        self.unsent_commands += count;
        &mut self.unsent
    }

    /// Returns whether there is nothing to flush.
    pub(crate) fn is_flushed(&self) -> bool {
        self.unsent_commands == 0
    }

    /// If other hash slots share the socket, closes it for all of them. After a reply that does not match its request, they
    /// may be receiving the wrong replies, too.
    pub(crate) fn close_for_all(&self, fault: &Fault) {
        if let Sink::Channel(channel) = &self.sink {
            channel.close_for_all(fault);
        }
    }

    /// Writes the buffered commands. If the socket is full, returns `Pending`, and wakes `cx` when it is writable
    /// again.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Fault>> {
        match &mut self.sink {
            Sink::Socket(half) => {
                while self.unsent.has_remaining() {
                    match ready!(Pin::new(&mut *half).poll_write(cx, &self.unsent)).map_err(io_fault)? {
                        0 => return Poll::Ready(Err(closed())),
                        // Clearing reuses the same memory, which is still in the cache.
                        written if written == self.unsent.len() => self.unsent.clear(),
                        written => self.unsent.advance(written),
                    }
                }
                // The TLS layer may still buffer data that the TCP socket has not accepted.
                ready!(Pin::new(half).poll_flush(cx)).map_err(io_fault)?;
            }
            Sink::Channel(channel) if self.unsent_commands > 0 => {
                channel.send(&self.unsent, self.unsent_commands)?;
                self.unsent.clear();
            }
            Sink::Channel(_) => {}
        }
        self.unsent_commands = 0;
        Poll::Ready(Ok(()))
    }
}

fn io_fault(error: io::Error) -> Fault {
    fault::from_io(&error)
}

fn closed() -> Fault {
    Fault::connection_lost("connection closed")
}

/// A connection without pipelining: it sends a batch of commands, and then waits for all their replies.
pub(crate) struct Connection {
    reader: Reader,
    writer: Writer,
}

impl Connection {
    /// Connects to `peer` (`None`: to the configured address) and authenticates. Dropping the future closes the connection.
    #[inline(never)]
    pub(crate) fn open<'a>(
        config: &'a Config,
        peer: Option<SocketAddr>,
        client_name: &'a str,
    ) -> BoxFuture<'a, Result<Connection, Fault>> {
        Box::pin(async move {
            let mut connection = Connection::connect(config, peer).await?;
            let is_tcp = config.tcp_server().is_some();
            match connection.introduce(config, client_name).await {
                Err(fault) if !config.uses_tls() && is_tcp => Err(fault.during_plain_text_login()),
                outcome => outcome.map(|()| connection),
            }
        })
    }

    /// Connects, including the TLS handshake, but sends no command.
    pub(crate) async fn connect(config: &Config, peer: Option<SocketAddr>) -> Result<Connection, Fault> {
        Stage::Connecting.enter();
        let socket = connect(config, peer).await.map_err(Fault::into_disconnected)?;
        let (read, write) = tokio::io::split(socket);
        Ok(Connection::new(
            Source::Socket(FramedRead::new(read, ReplyDecoder::default())),
            Sink::Socket(write),
        ))
    }

    /// Wraps a channel on a socket that several hash slots share.
    pub(crate) fn from_channel(
        channel: Box<dyn Channel>,
        replies: UnboundedReceiver<Result<Value, Fault>>,
    ) -> Connection {
        Connection::new(Source::Channel(replies), Sink::Channel(channel))
    }

    /// Wraps a carrier's connection.
    #[cfg(feature = "fred")]
    pub(crate) fn from_stream(
        channel: Box<dyn Channel>,
        replies: BoxStream<'static, Result<Value, Fault>>,
    ) -> Connection {
        Connection::new(Source::Carried(replies), Sink::Channel(channel))
    }

    fn new(source: Source, sink: Sink) -> Connection {
        Connection {
            reader: Reader {
                source,
                received: Vec::new(),
            },
            writer: Writer {
                sink,
                unsent: BytesMut::new(),
                unsent_commands: 0,
            },
        }
    }

    /// Sends `AUTH` and `SELECT` if needed, and `CLIENT SETNAME`.
    pub(crate) async fn introduce(&mut self, config: &Config, client_name: &str) -> Result<(), Fault> {
        let mut commands: Vec<_> = authentication(config).into_iter().collect();
        if let Some(number) = config.database.filter(|number| *number > 0) {
            commands.push(resp::command(&["SELECT", &number.to_string()]));
        }
        let required = commands.len();
        commands.push(resp::command(&["CLIENT", "SETNAME", client_name]));
        let mut replies = match self.ask_all(commands).await {
            Err(fault @ Fault::Disconnected { .. }) if config.uses_tls() => {
                return Err(self.unread_alert().await.unwrap_or(fault));
            }
            replies => replies?,
        };
        let setname_reply = replies.split_off(required);
        for reply in replies {
            reply?;
        }
        match setname_reply.into_iter().next() {
            // A server that rejects the connection, for example at its client limit, sends the reason in place of the
            // first reply.
            Some(Err(fault @ Fault::Server { .. })) => match ErrKind::of(&fault) {
                Some(ErrKind::UnknownCommand | ErrKind::UnknownArgument) => Ok(()),
                _ => Err(fault),
            },
            // The name is optional: the ACL user may lack the permission for `CLIENT SETNAME`.
            _ => Ok(()),
        }
    }

    /// Reads the TLS alert that a server has sent before the connection failed, if any.
    ///
    /// In TLS 1.3, a server rejects the client's certificate after the client has finished the handshake. The server then resets the
    /// connection, so the first write can fail while the alert is still unread.
    async fn unread_alert(&mut self) -> Option<Fault> {
        if !matches!(self.reader.source, Source::Socket(_)) {
            return None;
        }
        let fault = poll_fn(|cx| self.reader.poll_reply(cx)).await.err()?;
        Some(fault.into_disconnected()).filter(fault::is_tls_rejection)
    }

    /// Lets `lists` decode all further replies that are lists. Has no effect on a channel of a shared socket.
    pub(crate) fn decode_lists_with(&mut self, lists: LongLists) {
        if let Source::Socket(frames) = &mut self.reader.source {
            frames.decoder_mut().long_lists = Some(Box::new(lists));
        }
    }

    /// Sends one command, and returns its reply. An error reply becomes a `Fault`.
    pub(crate) async fn ask(&mut self, command: BytesMut) -> Result<Value, Fault> {
        self.ask_all(vec![command]).await?.remove(0)
    }

    /// Sends a batch of commands, and returns a reply for each. An error reply becomes an inner `Err`; the outer `Err`
    /// means that the connection failed.
    pub(crate) async fn ask_all(
        &mut self,
        commands: Vec<BytesMut>,
    ) -> Result<Vec<Result<Value, Fault>>, Fault> {
        let replies = self.exchange(commands).await?;
        Ok(replies.into_iter().map(Value::into_result).collect())
    }

    /// As `ask_all`, but returns error replies unclassified, as `Value::Error`.
    pub(crate) async fn exchange(&mut self, commands: Vec<BytesMut>) -> Result<Vec<Value>, Fault> {
        Stage::Reply.enter();
        let mut replies = Vec::with_capacity(commands.len());
        for command in &commands {
            self.writer.next_commands(1).extend_from_slice(command);
        }
        poll_fn(|cx| {
            while replies.len() < commands.len() {
                if let Poll::Ready(Err(fault)) = self.writer.poll_flush(cx) {
                    return Poll::Ready(Err(fault.into_disconnected()));
                }
                let reply = ready!(self.reader.poll_reply(cx)).map_err(Fault::into_disconnected)?;
                replies.push(reply);
            }
            Poll::Ready(Ok(()))
        })
        .await?;
        Ok(replies)
    }

    pub(crate) fn from_parts(reader: Reader, writer: Writer) -> Connection {
        Connection { reader, writer }
    }

    pub(crate) fn into_parts(self) -> (Reader, Writer) {
        (self.reader, self.writer)
    }
}

/// Encodes `AUTH`. `None` without a password.
pub(crate) fn authentication(config: &Config) -> Option<BytesMut> {
    let password = config.password.as_ref()?;
    Some(match &config.username {
        Some(user) => resp::command(&["AUTH", user, password]),
        None => resp::command(&["AUTH", password]),
    })
}

async fn connect(config: &Config, peer: Option<SocketAddr>) -> Result<BoxSocket, Fault> {
    let server = match &config.location {
        Location::Tcp(server) => server,
        #[cfg(unix)]
        Location::Unix(path) => {
            let stream = UnixStream::connect(path)
                .await
                .map_err(|error| match error.kind() {
                    io::ErrorKind::PermissionDenied => Fault::socket_denied(),
                    _ => io_fault(error),
                })?;
            return Ok(Box::new(stream));
        }
        _ => return Err(Fault::disconnected("more than one server configured")),
    };
    #[cfg(feature = "simulation")]
    {
        let host = || peer.map_or_else(|| server.host.to_string(), |peer| peer.ip().to_string());
        if let Some(stream) = DIAL.with_borrow(|dial| Some(dial.as_ref()?(&host()))) {
            return Ok(stream);
        }
    }
    let stream = match peer {
        Some(peer) => TcpStream::connect(peer).await,
        None => TcpStream::connect((&*server.host, server.port)).await,
    };
    let stream = stream.map_err(io_fault)?;
    set_socket_options(&stream).map_err(io_fault)?;
    match &config.encryption {
        Encryption::Off => Ok(Box::new(stream)),
        #[cfg(feature = "_tls")]
        Encryption::Rustls(connector) => {
            Stage::Tls.enter();
            let encrypted = super::tls::handshake(connector, server.certified_name(), stream).await?;
            Ok(Box::new(encrypted))
        }
        #[cfg(feature = "fred")]
        Encryption::Unsupported(fault) => Err(fault.clone()),
    }
}

fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    // Reset the connection on close. Otherwise the kernel could still deliver buffered requests much later, when a
    // network partition ends, and a late `SET` would block a lock that nobody has got. The price is that an exit
    // during a partition also discards the release, so the manual advises a long drain for long keys.
    socket.set_linger(Some(Duration::ZERO))?;
    // Keepalive does not run while bytes are unacknowledged. This ends such a connection after the same time, if it has died (T12).
    #[cfg(any(target_os = "linux", target_os = "android"))]
    // Some sandboxes lack the option.
    let _ = socket.set_tcp_user_timeout(Some(10 * TCP_KEEPALIVE));
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE)
            .with_interval(TCP_KEEPALIVE),
    )
}

#[cfg(all(test, feature = "_tls"))]
mod tests {
    use tokio::io::ReadBuf;

    use super::*;

    struct Alert(rustls::AlertDescription);

    impl AsyncRead for Alert {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::Error::other(rustls::Error::AlertReceived(self.0))))
        }
    }

    #[tokio::test]
    async fn failed_first_write_does_not_hide_a_rejected_certificate() {
        let node = crate::NodeConfig::from_url("rediss://127.0.0.1").unwrap();
        for (alert, words) in [
            (rustls::AlertDescription::UnknownCA, "the client's certificate"),
            (rustls::AlertDescription::InternalError, "broken pipe"),
        ] {
            let (broken, _) = tokio::io::duplex(1);
            let socket: BoxSocket = Box::new(tokio::io::join(Alert(alert), broken));
            let (read, write) = tokio::io::split(socket);
            let source = Source::Socket(FramedRead::new(read, ReplyDecoder::default()));
            let mut connection = Connection::new(source, Sink::Socket(write));
            let fault = connection.introduce(node.config(), "test").await.unwrap_err();
            assert!(fault.to_string().contains(words), "{fault}");
        }
    }
}
