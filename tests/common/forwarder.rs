//! A TCP forwarder that can change or delay what it carries. For failures of the network, use the testbed's `Proxy`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

/// Takes bytes from the front of those that have arrived, and returns what to send for them. `None` waits for more bytes.
pub trait Filter: FnMut(&mut Vec<u8>) -> Option<Chunk> + Send + 'static {}

impl<F: FnMut(&mut Vec<u8>) -> Option<Chunk> + Send + 'static> Filter for F {}

/// Bytes to send. Chunks keep their order.
pub struct Chunk {
    bytes: Vec<u8>,
    due: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_last: bool,
}

impl Chunk {
    pub fn new(bytes: Vec<u8>) -> Chunk {
        Chunk {
            bytes,
            due: None,
            is_last: false,
        }
    }

    /// Holds the bytes back until `due` completes.
    pub fn after(mut self, due: impl Future + Send + 'static) -> Chunk {
        self.due = Some(Box::pin(async move {
            due.await;
        }));
        self
    }

    /// Sets whether the connection is closed after these bytes.
    pub fn last(self, is_last: bool) -> Chunk {
        Chunk { is_last, ..self }
    }
}

/// The filter that passes everything on.
pub fn unchanged(arrived: &mut Vec<u8>) -> Option<Chunk> {
    Some(Chunk::new(std::mem::take(arrived)))
}

/// Listens on a loopback address of its own, where the system has many. For a forwarder that stops before its clients do.
///
/// A clean-up keeps connecting after the port is free again. If it reached another test's server there, it would take that server
/// for a former one and replace its incarnation (M1), and that test's lists of nodes would conflict (M4).
pub async fn listen_apart() -> TcpListener {
    let address = if cfg!(target_os = "linux") {
        let [second, third, fourth, ..] = uuid::Uuid::new_v4().into_bytes();
        // Fixed addresses begin with 127.0, and the broadcast address with 127.255.
        Ipv4Addr::new(127, second.clamp(1, 254), third, fourth)
    } else {
        Ipv4Addr::LOCALHOST
    };
    TcpListener::bind((address, 0)).await.unwrap()
}

/// Runs until [`stop`](Forwarder::stop), or until the test's runtime ends.
pub struct Forwarder {
    addr: SocketAddr,
    sources: Arc<Mutex<Vec<SocketAddr>>>,
    task: JoinHandle<()>,
}

impl Forwarder {
    /// Forwards to `server`. For each connection, `filters` returns one filter for the requests, and one for the replies.
    pub async fn start<Q: Filter, R: Filter>(
        server: SocketAddr,
        filters: impl FnMut() -> (Q, R) + Send + 'static,
    ) -> Forwarder {
        Forwarder::on(TcpListener::bind("127.0.0.1:0").await.unwrap(), server, filters)
    }

    /// As [`start`](Forwarder::start), on an address of the caller's choice.
    pub fn on<Q: Filter, R: Filter>(
        listener: TcpListener,
        server: SocketAddr,
        mut filters: impl FnMut() -> (Q, R) + Send + 'static,
    ) -> Forwarder {
        let addr = listener.local_addr().unwrap();
        let sources = Arc::<Mutex<Vec<_>>>::default();
        let seen = sources.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                while connections.try_join_next().is_some() {}
                if let Ok((client, _)) = listener.accept().await
                    && let Ok(server) = TcpStream::connect(server).await
                {
                    seen.lock().unwrap().extend(server.local_addr());
                    connections.spawn(connect(client, server, filters()));
                }
            }
        });
        Forwarder { addr, sources, task }
    }

    /// Forwards to `server`. For the words of a command, `rule` may return another command, which the server gets instead.
    pub async fn rewriting(
        server: SocketAddr,
        rule: impl Fn(&[String]) -> Option<Vec<String>> + Clone + Send + 'static,
    ) -> Forwarder {
        let rewrite = move |arrived: &mut Vec<u8>| {
            // An inline command, such as fred's `HELLO`.
            if arrived[0] != b'*' {
                return unchanged(arrived);
            }
            let (words, length) = first_command(arrived)?;
            let original = Vec::from_iter(arrived.drain(..length));
            let other = rule(&words).map(|words| redis::Cmd::new().arg(words).get_packed_command());
            Some(Chunk::new(other.unwrap_or(original)))
        };
        Forwarder::start(server, move || (rewrite.clone(), unchanged)).await
    }

    /// Forwards to `server`, and removes the `maxmemory` settings from its `INFO`, as some hosted services do.
    pub async fn hiding_eviction_policy(server: SocketAddr) -> Forwarder {
        const SCRIPT: &str = r"return (redis.call('INFO', unpack(ARGV)):gsub('\nmaxmemory[^\n]*', ''))";
        let hide = |words: &[String]| {
            let call = ["EVAL", SCRIPT, "0"].map(String::from);
            (words[0] == "INFO").then(|| [&call, &words[1..]].concat())
        };
        Forwarder::rewriting(server, hide).await
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }

    /// Returns whether the server has seen a forwarded connection come from this address.
    pub fn has_connected_from(&self, source: SocketAddr) -> bool {
        self.sources.lock().unwrap().contains(&source)
    }

    /// Closes the port and all connections.
    pub fn stop(&self) {
        self.task.abort();
    }
}

async fn connect(
    mut client: TcpStream,
    mut server: TcpStream,
    (requests, replies): (impl Filter, impl Filter),
) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    tokio::try_join!(
        carry(from_client, to_server, requests),
        carry(from_server, to_client, replies)
    )?;
    Ok(())
}

/// Carries one direction. An error ends the other direction, too.
async fn carry(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut filter: impl Filter) -> io::Result<()> {
    // Reading goes on while chunks wait, so that their delays do not add up.
    let (queue, mut waiting) = mpsc::unbounded_channel();
    let read = async move {
        let (mut arrived, mut buffer) = (Vec::new(), vec![0; 65_536]);
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            arrived.extend_from_slice(&buffer[..length]);
            while !arrived.is_empty()
                && let Some(chunk) = filter(&mut arrived)
            {
                let is_last = chunk.is_last;
                if queue.send(chunk).is_err() || is_last {
                    return Ok(());
                }
            }
        }
        Ok(())
    };
    let write = async {
        while let Some(chunk) = waiting.recv().await {
            if let Some(due) = chunk.due {
                due.await;
            }
            to.write_all(&chunk.bytes).await?;
            if chunk.is_last {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

/// Returns the words of the first command, and its length in bytes. `None` if the command is not complete.
fn first_command(bytes: &[u8]) -> Option<(Vec<String>, usize)> {
    let (count, mut rest) = header(bytes)?;
    let mut words = Vec::new();
    for _ in 0..count {
        let (length, word) = header(rest)?;
        rest = word.get(length + 2..)?;
        words.push(String::from_utf8_lossy(&word[..length]).into_owned());
    }
    Some((words, bytes.len() - rest.len()))
}

/// Returns the number in a line such as `*3` or `$5`, and the bytes after that line.
fn header(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let number = str::from_utf8(bytes.get(1..end)?).ok()?.trim_end().parse().ok()?;
    Some((number, &bytes[end + 1..]))
}
