//! A TCP proxy in front of one node, which simulates network failures.

use std::{
    io,
    net::{Shutdown, SocketAddr},
    os::fd::OwnedFd,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc as sync_mpsc,
    },
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinSet,
    time::sleep,
};

use super::{
    background::Handle,
    error::TestbedError,
    forward::{self, Client, NetworkState},
    port::Port,
};

const LOG_TARGET: &str = module_path!();

/// A TCP proxy in front of a node. Its address never changes.
///
/// Each call takes effect before it returns, and blocks the thread for that moment only. The proxy runs on the testbed's own
/// thread, so a paused tokio clock or a blocked runtime does not affect it.
///
/// The proxy accepts a connection before it connects to the server. So if a node is down, clients see new connections reset at
/// once. To refuse connections, use [`cut`](Proxy::cut).
#[derive(Debug)]
pub struct Proxy {
    addr: SocketAddr,
    commands: mpsc::UnboundedSender<(Command, sync_mpsc::Sender<()>)>,
    open_connections: Arc<AtomicUsize>,
}

/// A request from a [`Proxy`] handle to its [`Acceptor`] task. The methods of [`Proxy`] describe the effects.
#[derive(Debug)]
enum Command {
    Delay(Duration),
    HoldToServer,
    HoldFromServer,
    Hold,
    DropConnections,
    Strand,
    Redirect(SocketAddr),
    Cut,
    Heal,
}

impl Proxy {
    pub(crate) fn start(background: &Handle, server: SocketAddr) -> Result<Proxy, TestbedError> {
        let _runtime = background.enter();
        let port = Port::pick().map_err(TestbedError::system("find a port for a proxy"))?;
        let listener = port
            .listen()
            .map_err(TestbedError::system("listen for a proxy"))?;
        let (commands, inbox) = mpsc::unbounded_channel();
        let open_connections = Arc::new(AtomicUsize::new(0));
        let addr = port.addr();
        let acceptor = Acceptor {
            port,
            listener: Some(listener),
            is_cut: false,
            server,
            network: watch::Sender::new(NetworkState::default()),
            stranded: Vec::new(),
            connections: JoinSet::new(),
            open_connections: open_connections.clone(),
        };
        background.spawn(acceptor.run(inbox));
        Ok(Proxy {
            addr,
            commands,
            open_connections,
        })
    }

    /// Returns the address where the proxy listens.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Sets the latency of each direction, so a round trip gains twice this time. Default: zero.
    ///
    /// This does not limit the bandwidth, up to some megabytes in flight per connection and direction. tokio's timer adds up to
    /// about 2 ms each way. Without a delay, the proxy adds some tenths of a millisecond. Connecting is not delayed. Data in
    /// flight keeps the delay that it got.
    pub fn delay(&self, one_way: Duration) {
        self.send_and_wait(Command::Delay(one_way));
    }

    /// Resets all connections and refuses new ones until [`heal`](Proxy::heal). Data in flight is lost.
    pub fn cut(&self) {
        self.send_and_wait(Command::Cut);
    }

    /// Holds back all bytes in both directions until [`heal`](Proxy::heal). Connections stay open, new ones are accepted, and
    /// nothing is answered.
    ///
    /// The bytes are **not lost**: `heal` delivers them in order, as after a partition that TCP survived. So a request may be
    /// executed long after its sender timed out. To lose the bytes, call [`drop_connections`](Proxy::drop_connections) before
    /// `heal`. The end of a connection is held back in the same way.
    pub fn blackhole(&self) {
        self.send_and_wait(Command::Hold);
    }

    /// As [`blackhole`](Proxy::blackhole), but only towards the server: answers still pass.
    pub fn blackhole_to_server(&self) {
        self.send_and_wait(Command::HoldToServer);
    }

    /// As [`blackhole`](Proxy::blackhole), but only from the server: requests are executed, and their answers are held back.
    pub fn blackhole_from_server(&self) {
        self.send_and_wait(Command::HoldFromServer);
    }

    /// Resets all open connections; data in flight is lost. New connections are not affected.
    pub fn drop_connections(&self) {
        self.send_and_wait(Command::DropConnections);
    }

    /// Holds back all bytes of the open connections, as if a router had dropped their state; neither end
    /// notices. New connections are not affected. Only [`drop_connections`](Proxy::drop_connections) ends
    /// this.
    pub fn strand(&self) {
        self.send_and_wait(Command::Strand);
    }

    /// Routes new connections to another server, as if that server had taken over the address. Open
    /// connections keep their server. To undo this, pass the node's own
    /// [`direct_addr`](super::TestNode::direct_addr).
    pub fn lead_to(&self, server: SocketAddr) {
        self.send_and_wait(Command::Redirect(server));
    }

    /// Undoes [`cut`](Proxy::cut) and all variants of [`blackhole`](Proxy::blackhole). The
    /// [`delay`](Proxy::delay) stays.
    pub fn heal(&self) {
        self.send_and_wait(Command::Heal);
    }

    /// Returns how many client connections are open, including connections whose bytes are being held back.
    pub fn connections(&self) -> usize {
        self.open_connections.load(Ordering::Acquire)
    }

    /// Sends `command` to the proxy's task, and blocks until the task has applied it.
    fn send_and_wait(&self, command: Command) {
        let (done, wait) = sync_mpsc::channel();
        // Sending and receiving fail only after the testbed has shut down, when there is nothing left to
        // apply.
        if self.commands.send((command, done)).is_ok() {
            let _ = wait.recv();
        }
    }
}

/// The proxy's task on the background thread: accepts connections, and applies commands.
struct Acceptor {
    port: Port,
    listener: Option<TcpListener>,
    /// Whether new connections are refused.
    is_cut: bool,
    server: SocketAddr,
    /// The simulated network state of all connections, except those that are permanently blocked (`stranded`).
    network: watch::Sender<NetworkState>,
    /// The permanently blocked network states of connections frozen by [`Proxy::strand`]. The senders are
    /// kept because dropping one would end its connections.
    stranded: Vec<watch::Sender<NetworkState>>,
    connections: JoinSet<()>,
    open_connections: Arc<AtomicUsize>,
}

impl Acceptor {
    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<(Command, sync_mpsc::Sender<()>)>) {
        loop {
            tokio::select! {
                biased;
                command = inbox.recv() => {
                    let Some((command, done)) = command else { return };
                    self.apply(command).await;
                    let _ = done.send(());
                }
                Some(_) = self.connections.join_next() => {}
                client = accept(self.listener.as_ref()), if !self.is_cut => match client {
                    Ok(client) => self.connect(client),
                    Err(error) => {
                        tracing::debug!(target: LOG_TARGET, %error, "a testbed proxy cannot accept connections");
                        sleep(Duration::from_millis(10)).await;
                        self.listen();
                    }
                },
            }
        }
    }

    async fn apply(&mut self, command: Command) {
        match command {
            Command::Delay(delay) => {
                // Yield first, so that the connections read data that was already sent and stamp it with the
                // old delay.
                tokio::task::yield_now().await;
                self.network.send_modify(|network| network.delay = delay);
            }
            Command::HoldToServer => self.network.send_modify(|network| network.to_server = false),
            Command::HoldFromServer => self.network.send_modify(|network| network.from_server = false),
            Command::Hold => self.network.send_modify(|network| network.set_open(false)),
            Command::DropConnections => self.drop_connections().await,
            Command::Strand => {
                self.accept_backlog().await;
                let network = *self.network.borrow();
                let stranded = std::mem::replace(&mut self.network, watch::Sender::new(network));
                stranded.send_modify(|network| network.set_open(false));
                self.stranded.push(stranded);
            }
            Command::Redirect(server) => {
                self.accept_backlog().await;
                self.server = server;
            }
            Command::Cut => {
                self.drop_connections().await;
                self.is_cut = true;
                if let Some(listener) = self.listener.take()
                    && let Err(error) = stop_listening(listener)
                {
                    tracing::debug!(target: LOG_TARGET, %error, "a testbed proxy cannot stop listening");
                }
            }
            Command::Heal => {
                self.network.send_modify(|network| network.set_open(true));
                self.is_cut = false;
                self.listen();
            }
        }
    }

    /// Resets all connections, including those still in the kernel's listen backlog.
    async fn drop_connections(&mut self) {
        self.accept_backlog().await;
        self.connections.shutdown().await;
        self.stranded.clear();
    }

    /// Accepts the connections that are still in the kernel's listen backlog, so that they count as open
    /// before a command is applied.
    async fn accept_backlog(&mut self) {
        tokio::task::yield_now().await; // lets the runtime poll the listener for readiness
        while let Some(Ok(client)) = accept(self.listener.as_ref()).now_or_never() {
            self.connect(client);
        }
    }

    /// Starts listening, unless the proxy already listens. After a failure, the accept loop in `run` retries.
    fn listen(&mut self) {
        if self.listener.is_none() {
            match self.port.listen() {
                Ok(listener) => self.listener = Some(listener),
                Err(error) => tracing::debug!(target: LOG_TARGET, %error, "a testbed proxy cannot listen"),
            }
        }
    }

    fn connect(&mut self, client: TcpStream) {
        let client = Client::new(client, self.open_connections.clone());
        self.connections.spawn(forward::proxy_connection(
            client,
            self.server,
            self.network.subscribe(),
        ));
    }
}

async fn accept(listener: Option<&TcpListener>) -> io::Result<TcpStream> {
    let listener = listener.ok_or(io::ErrorKind::NotConnected)?;
    listener.accept().await.map(|(client, _)| client)
}

/// Makes the kernel refuse further connections. Closing the listener is not enough, because a child process
/// between `fork` and `exec` holds a copy of the socket.
fn stop_listening(listener: TcpListener) -> io::Result<()> {
    let socket = std::net::TcpStream::from(OwnedFd::from(listener.into_std()?));
    match socket.shutdown(Shutdown::Both) {
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()), // macOS cannot shut down a listener, only close it
        done => done,
    }
}
