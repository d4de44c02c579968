//! Forwards one connection through the testbed's proxy.
//!
//! Each direction has a reader and a writer, joined by a bounded queue. The reader stamps each chunk with its
//! delivery time, which simulates latency. The writer pauses while its direction is blocked, which simulates
//! a network partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{future::Future, io, net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

const LOG_TARGET: &str = module_path!();

/// The maximum number of bytes read from a socket at once.
const CHUNK_BYTES: usize = 16 * 1024;
/// The maximum number of chunks in flight in each direction. Beyond this, the proxy stops reading.
const MAX_QUEUED_CHUNKS: usize = 256;

/// A client's connection to the proxy. It counts towards the proxy's open connections until it is dropped.
pub(super) struct Client {
    pub(super) stream: TcpStream,
    open_connections: Arc<AtomicUsize>,
}

impl Client {
    pub(super) fn new(stream: TcpStream, open_connections: Arc<AtomicUsize>) -> Client {
        open_connections.fetch_add(1, Ordering::AcqRel);
        Client {
            stream,
            open_connections,
        }
    }
}

impl AsRef<TcpStream> for Client {
    fn as_ref(&self) -> &TcpStream {
        &self.stream
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.open_connections.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The state of the simulated network between the clients and the server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkState {
    /// Whether bytes flow from the client to the server.
    pub(crate) to_server: bool,
    /// Whether bytes flow from the server to the client.
    pub(crate) from_server: bool,
    /// The added latency in each direction.
    pub(crate) delay: Duration,
}

impl NetworkState {
    /// Opens or blocks both directions.
    pub(crate) fn set_open(&mut self, is_open: bool) {
        self.to_server = is_open;
        self.from_server = is_open;
    }
}

impl Default for NetworkState {
    fn default() -> Self {
        NetworkState {
            to_server: true,
            from_server: true,
            delay: Duration::ZERO,
        }
    }
}

/// Forwards one connection until both sides have closed it, or one side has reset it. Dropping the future
/// resets both sides.
pub(crate) fn proxy_connection(
    client: Client,
    server: SocketAddr,
    network: watch::Receiver<NetworkState>,
) -> impl Future<Output = ()> + Send {
    // Wrap the client outside the async block, so that the connection is reset even if the future is never
    // polled.
    let client = ResetOnDrop {
        stream: client,
        is_closed_cleanly: false,
    };
    async move { connect_and_forward(client, server, network).await }
}

async fn connect_and_forward(
    mut client: ResetOnDrop<Client>,
    server: SocketAddr,
    mut network: watch::Receiver<NetworkState>,
) {
    // Connect to the server only when both directions are open, as a real TCP handshake would require.
    if network
        .wait_for(|network| network.to_server && network.from_server)
        .await
        .is_err()
    {
        return;
    }
    let Ok(server) = TcpStream::connect(server).await else {
        return;
    };
    let mut server = ResetOnDrop {
        stream: server,
        is_closed_cleanly: false,
    };
    for stream in [&client.stream.stream, &server.stream] {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(target: LOG_TARGET, %error, "a testbed proxy cannot set TCP_NODELAY");
        }
    }
    let (from_client, to_client) = client.stream.stream.split();
    let (from_server, to_server) = server.stream.split();
    let upstream = forward(from_client, to_server, network.clone(), |network| {
        network.to_server
    });
    let downstream = forward(from_server, to_client, network, |network| network.from_server);
    let is_closed_cleanly = tokio::try_join!(upstream, downstream).is_ok();
    client.is_closed_cleanly = is_closed_cleanly;
    server.is_closed_cleanly = is_closed_cleanly;
}

enum Chunk {
    Bytes(Vec<u8>),
    End,
    Reset(io::Error),
}

/// Forwards the bytes of one direction. `is_open` returns whether that direction currently passes data. On an
/// error, the caller must reset the connection.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    network: watch::Receiver<NetworkState>,
    is_open: fn(&NetworkState) -> bool,
) -> io::Result<()> {
    let (send, mut queue) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let mut writer_network = network.clone();
    let reading = async move {
        loop {
            let mut bytes = Vec::with_capacity(CHUNK_BYTES);
            let chunk = match from.read_buf(&mut bytes).await {
                Ok(0) => Chunk::End,
                Ok(_) => Chunk::Bytes(bytes),
                Err(error) => Chunk::Reset(error),
            };
            let is_last = !matches!(chunk, Chunk::Bytes(_));
            let due = Instant::now() + network.borrow().delay;
            if send.send((due, chunk)).await.is_err() || is_last {
                return Ok(());
            }
        }
    };
    let writing = async move {
        while let Some((due, chunk)) = queue.recv().await {
            // Skip the sleep if the chunk is already due, because tokio would round the sleep up to its next
            // timer tick.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            match chunk {
                Chunk::Bytes(bytes) => write(&mut to, &bytes, &mut writer_network, is_open).await?,
                Chunk::End => {
                    wait_until_open(&mut writer_network, is_open).await?;
                    to.shutdown().await?;
                }
                Chunk::Reset(error) => {
                    wait_until_open(&mut writer_network, is_open).await?;
                    return Err(error);
                }
            }
        }
        Ok(())
    };
    tokio::try_join!(reading, writing).map(drop)
}

/// Writes all of `bytes`, pausing whenever the direction is blocked.
async fn write(
    to: &mut WriteHalf<'_>,
    mut bytes: &[u8],
    network: &mut watch::Receiver<NetworkState>,
    is_open: fn(&NetworkState) -> bool,
) -> io::Result<()> {
    while !bytes.is_empty() {
        wait_until_open(network, is_open).await?;
        tokio::select! {
            biased;
            changed = network.changed() => changed.map_err(|_| proxy_stopped())?, // check again whether the direction is open
            written = to.write(bytes) => match written? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => bytes = &bytes[written..],
            },
        }
    }
    Ok(())
}

async fn wait_until_open(
    network: &mut watch::Receiver<NetworkState>,
    is_open: fn(&NetworkState) -> bool,
) -> io::Result<()> {
    network
        .wait_for(is_open)
        .await
        .map(drop)
        .map_err(|_| proxy_stopped())
}

/// Returns the error that ends a connection after its proxy has shut down.
fn proxy_stopped() -> io::Error {
    io::ErrorKind::ConnectionAborted.into()
}

/// A connection that sends a TCP reset when it is dropped, unless both sides have closed it cleanly.
struct ResetOnDrop<S: AsRef<TcpStream>> {
    stream: S,
    is_closed_cleanly: bool,
}

impl<S: AsRef<TcpStream>> Drop for ResetOnDrop<S> {
    fn drop(&mut self) {
        if !self.is_closed_cleanly
            && let Err(error) = self.stream.as_ref().set_zero_linger()
        {
            tracing::debug!(target: LOG_TARGET, %error, "a testbed proxy cannot reset a connection");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Timers tick once in a millisecond, so a wait for zero would move the paused clock to the next tick.
    #[tokio::test(start_paused = true)]
    async fn without_a_delay_none_is_added() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut echo, _) = listener.accept().await.unwrap();
        client.write_u8(7).await.unwrap();
        client.shutdown().await.unwrap();
        tokio::time::advance(Duration::from_micros(500)).await;

        let (network, began) = (watch::Sender::new(NetworkState::default()), Instant::now());
        let (from, to) = echo.split();
        forward(from, to, network.subscribe(), |_| true).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
