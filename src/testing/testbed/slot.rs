//! The part of a test node that outlives restarts: its ports, directory and server command line.
//!
//! A [`Slot`] holds at most one running server process, and serialises kills and restarts. It is unrelated to
//! the hash slots of Redis Cluster.

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::sleep;

use super::{
    background::blocking,
    error::TestbedError,
    port::Port,
    resp,
    server::{LaunchError, Server, Spec, connect},
};

/// Whether a restarted server keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    /// Keep all data. Each write was on disk before it was acknowledged.
    Keep,
    /// Delete all data, as if the disk had been lost.
    Wipe,
}

/// How many ports a new node tries, in case another process takes a port before the server binds it.
const MAX_PORT_ATTEMPTS: usize = 10;
/// How long a restart is retried while another process is using the node's port.
const PORT_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration file in a node's directory. Sentinels and the servers that they monitor need such a file to
/// persist their roles.
const CONFIG_FILE: &str = "server.conf";

/// Redis 8.12 starts a cluster node without TLS only if this setting is off. Many older servers reject the setting, so only a server
/// that asks for it gets it. The testbed's cluster bus listens only on loopback.
const BUS_PROTECTION: &str = "cluster-bus-port-protected-mode";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// An independent master.
    Master,
    /// The master or a replica of a Sentinel group.
    InGroup,
    /// A master or replica of a Redis Cluster.
    InCluster,
    Sentinel,
}

/// The builder's settings for one node.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    pub(crate) role: Role,
    pub(crate) server: PathBuf,
    /// Extra `redis.conf` settings from the user.
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) key_prefixes: Vec<String>,
    pub(crate) password: Option<String>,
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) unix_sockets: bool,
    pub(crate) proxies: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct TlsFiles {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) ca: PathBuf,
}

/// A node's ports and directory, and the server process that currently uses them.
pub(crate) struct Slot {
    pub(crate) spec: Arc<Spec>,
    unix_socket: Option<PathBuf>,
    state: Mutex<SlotState>,
    /// Held while the server is being killed or started, so that these operations do not overlap.
    lifecycle_lock: tokio::sync::Mutex<()>,
    /// Reserved for the node's lifetime, so that a restarted server gets the same ports.
    ports: Ports,
}

struct SlotState {
    server: Option<Server>,
    /// Set when the testbed shuts down. A server that finishes starting after that is killed again.
    is_closed: bool,
}

impl NodeSettings {
    /// Returns the key prefixes under which a new node skips its restart guard. There are none if the user has changed the persistence,
    /// because the prepared record says that the server syncs every write to disk.
    pub(super) fn prepared_prefixes(&self) -> &[String] {
        if self.has_setting("appendonly") || self.has_setting("appendfsync") {
            return &[];
        }
        &self.key_prefixes
    }

    fn has_setting(&self, wanted: &str) -> bool {
        self.settings.iter().any(|(name, _)| name == wanted)
    }
}

struct Ports {
    plain: Port,
    tls: Option<Port>,
    /// Reserves the Redis Cluster bus port, on which the servers talk to each other.
    _bus: Option<Port>,
}

impl Slot {
    /// Picks free ports and starts a server on them. Call this on the background thread.
    pub(crate) async fn open(
        index: usize,
        node: &NodeSettings,
        folder: PathBuf,
    ) -> Result<Slot, TestbedError> {
        let data = folder.join("data");
        fs::create_dir_all(&data).map_err(TestbedError::folder("create", &data))?;
        if matches!(node.role, Role::InGroup | Role::Sentinel) {
            fs::write(folder.join(CONFIG_FILE), "").map_err(TestbedError::folder("write to", &folder))?;
        }
        let unix_socket = node.unix_sockets.then(|| folder.join("redis.sock"));
        let mut node = node.clone();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let ports = Ports::pick(&node).map_err(TestbedError::system("find a free port"))?;
            let spec = Arc::new(Spec {
                node: index,
                server: node.server.clone(),
                arguments: arguments(&node, &ports, &folder, unix_socket.as_deref()),
                addr: ports.plain.addr(),
                folder: folder.clone(),
                password: node.password.clone(),
            });
            match Server::launch(spec.clone()).await {
                Ok(server) => {
                    for prefix in node.prepared_prefixes() {
                        match node.role {
                            Role::Master => write_incarnation_record(&spec, prefix, "").await?,
                            Role::InGroup => write_incarnation_record(&spec, prefix, "/0").await?,
                            Role::InCluster | Role::Sentinel => {}
                        }
                    }
                    let state = Mutex::new(SlotState {
                        server: Some(server),
                        is_closed: false,
                    });
                    return Ok(Slot {
                        spec,
                        unix_socket,
                        state,
                        lifecycle_lock: tokio::sync::Mutex::new(()),
                        ports,
                    });
                }
                Err(LaunchError::PortTaken(_)) if attempts < MAX_PORT_ATTEMPTS => {}
                Err(LaunchError::Other(TestbedError::Exited { log, .. }))
                    if log.contains(BUS_PROTECTION) && !node.has_setting(BUS_PROTECTION) =>
                {
                    node.settings.push((BUS_PROTECTION.to_owned(), "no".to_owned()));
                }
                Err(LaunchError::PortTaken(error) | LaunchError::Other(error)) => return Err(error),
            }
        }
    }

    pub(crate) fn url(&self, addr: SocketAddr) -> String {
        self.with_password(&format!("redis://{addr}"))
    }

    pub(crate) fn tls_addr(&self) -> Option<SocketAddr> {
        self.ports.tls.as_ref().map(Port::addr)
    }

    pub(crate) fn tls_url(&self) -> Option<String> {
        Some(self.with_password(&format!("rediss://{}", self.tls_addr()?)))
    }

    pub(crate) fn unix_url(&self) -> Option<String> {
        let path = self.unix_socket.as_deref()?.display();
        // URL parsers accept a password only together with a host. The host is ignored for a Unix socket.
        Some(match &self.spec.password {
            None => format!("redis+unix://{path}"),
            Some(_) => self.with_password(&format!("redis+unix://localhost{path}")),
        })
    }

    /// Returns the server's pid. `None` while no server runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.state().server.as_ref().and_then(Server::pid)
    }

    /// Sends the signal with this name, such as `STOP`, to the server.
    pub(crate) fn signal(&self, signal: &str) -> Result<(), TestbedError> {
        let not_running = TestbedError::NotRunning { node: self.spec.node };
        let mut state = self.state();
        let Some(server) = state.server.as_mut() else {
            return Err(not_running);
        };
        let is_delivered = server
            .reaper()
            .signal(signal)
            .map_err(TestbedError::system("signal a server"))?;
        if is_delivered { Ok(()) } else { Err(not_running) }
    }

    pub(crate) async fn kill(&self) -> Result<(), TestbedError> {
        let _guard = self.lifecycle_lock.lock().await;
        self.end().await
    }

    pub(crate) async fn restart(&self, data: Data) -> Result<(), TestbedError> {
        let _guard = self.lifecycle_lock.lock().await;
        self.end().await?;
        if data == Data::Wipe {
            self.wipe().await?;
        }
        let server = self.launch().await?;
        let mut state = self.state();
        if state.is_closed {
            return Err(TestbedError::Ended);
        }
        state.server = Some(server);
        Ok(())
    }

    /// Takes the running server, if any, and prevents further servers from being installed.
    pub(crate) fn close(&self) -> Option<Server> {
        let mut state = self.state();
        state.is_closed = true;
        state.server.take()
    }

    fn state(&self) -> MutexGuard<'_, SlotState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn end(&self) -> Result<(), TestbedError> {
        let server = self.state().server.take();
        match server {
            Some(server) => blocking(move || server.end()).await,
            None => Ok(()),
        }
    }

    async fn wipe(&self) -> Result<(), TestbedError> {
        let data = self.spec.folder.join("data");
        blocking(move || {
            let wiped = match fs::remove_dir_all(&data) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => fs::create_dir(&data),
            };
            wiped.map_err(TestbedError::folder("wipe", data))
        })
        .await
    }

    /// Starts the server again on its original ports, retrying while another process is using them.
    async fn launch(&self) -> Result<Server, TestbedError> {
        let deadline = Instant::now() + PORT_RETRY_TIMEOUT;
        loop {
            match Server::launch(self.spec.clone()).await {
                Ok(server) => return Ok(server),
                Err(LaunchError::PortTaken(_)) if Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                Err(LaunchError::PortTaken(error) | LaunchError::Other(error)) => return Err(error),
            }
        }
    }

    fn with_password(&self, plain: &str) -> String {
        let Some(password) = &self.spec.password else {
            return plain.to_owned();
        };
        let password = utf8_percent_encode(password, NON_ALPHANUMERIC);
        plain.replacen("://", &format!("://:{password}@"), 1)
    }
}

/// Writes the incarnation record for a brand-new server. Without the record, clients would assume data loss and exclude the
/// server for the guard window (30 s by default). [`Data::Wipe`] deletes the record too, so a wiped server is excluded as in
/// production.
///
/// On a cluster, `prefix` ends with a slot's hash tag. `epoch_suffix` is the `/EPOCH` of a Sentinel group, and
/// empty otherwise. `docs/design/encodings.md` describes the format.
pub(super) async fn write_incarnation_record(
    spec: &Spec,
    prefix: &str,
    epoch_suffix: &str,
) -> Result<(), TestbedError> {
    let failed = |source| TestbedError::Connection {
        node: spec.node,
        addr: spec.addr,
        source,
    };
    let mut stream = connect(spec).await?;
    let info = resp::call(&mut stream, &["INFO", "server"])
        .await
        .map_err(failed)?;
    let mut lines = info.as_str().unwrap_or_default().lines();
    let Some(run_id) = lines.find_map(|line| line.trim_end().strip_prefix("run_id:")) else {
        return Ok(());
    };
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| failed(error.into()))?;
    let id = uuid::Uuid::from_bytes(random).simple();
    let record = format!("1 {id} {0:016} {0:016} + {run_id}{epoch_suffix} -", 0);
    // Ignore an error reply: the user's settings may make the server reject writes, and a cluster master
    // rejects keys of slots that it does not serve.
    let _refused = resp::call(&mut stream, &["SET", &format!("{prefix}#node"), &record, "NX"])
        .await
        .map_err(failed)?;
    Ok(())
}

impl Ports {
    fn pick(node: &NodeSettings) -> io::Result<Ports> {
        let tls = if node.tls.is_some() {
            Some(Port::pick()?)
        } else {
            None
        };
        let (plain, _bus) = if node.role == Role::InCluster || node.has_setting("cluster-enabled") {
            Port::pick_with_bus().map(|(plain, bus)| (plain, Some(bus)))?
        } else {
            (Port::pick()?, None)
        };
        Ok(Ports { plain, tls, _bus })
    }
}

/// Returns the server's command-line arguments. The user's settings come last, so that they override the
/// testbed's defaults.
fn arguments(node: &NodeSettings, ports: &Ports, folder: &Path, unix_socket: Option<&Path>) -> Vec<String> {
    let mut settings = vec![
        ("bind", ports.plain.addr().ip().to_string()),
        ("port", ports.plain.addr().port().to_string()),
        ("protected-mode", "no".to_owned()),
        ("daemonize", "no".to_owned()),
        ("dir", path_string(&folder.join("data"))),
        ("loglevel", "notice".to_owned()),
        ("logfile", path_string(&folder.join("server.log"))),
    ];
    if let Some(password) = &node.password {
        settings.push(("requirepass", password.clone()));
    }
    if let Some(socket) = unix_socket {
        settings.push(("unixsocket", path_string(socket)));
    }
    if let (Some(files), Some(port)) = (&node.tls, &ports.tls) {
        settings.extend([
            ("tls-port", port.addr().port().to_string()),
            ("tls-cert-file", path_string(&files.cert)),
            ("tls-key-file", path_string(&files.key)),
            ("tls-ca-cert-file", path_string(&files.ca)),
            ("tls-auth-clients", "no".to_owned()),
        ]);
    }
    // The configuration file and `--sentinel` come before the settings.
    let mut leading = Vec::new();
    if matches!(node.role, Role::InGroup | Role::Sentinel) {
        leading.push(path_string(&folder.join(CONFIG_FILE)));
        if node.tls.is_some() {
            settings.push(("tls-replication", "yes".to_owned()));
        }
    }
    if node.role == Role::InCluster {
        settings.extend([
            ("cluster-enabled", "yes".to_owned()),
            ("cluster-config-file", path_string(&folder.join("nodes.conf"))),
            ("cluster-node-timeout", "3000".to_owned()),
            ("cluster-require-full-coverage", "no".to_owned()),
        ]);
    }
    if matches!(node.role, Role::InGroup | Role::InCluster) {
        settings.push(("repl-diskless-sync-delay", "0".to_owned()));
        if let Some(password) = &node.password {
            settings.push(("masterauth", password.clone()));
        }
    }
    if node.role == Role::Sentinel {
        leading.push("--sentinel".to_owned());
    } else {
        settings.extend([
            ("appendonly", "yes".to_owned()),
            ("appendfsync", "always".to_owned()),
            ("maxmemory-policy", "noeviction".to_owned()),
            ("save", String::new()),
        ]);
        for (name, value) in &node.settings {
            settings.push((name.as_str(), value.clone()));
        }
    }
    let options = settings
        .into_iter()
        .flat_map(|(name, value)| [format!("--{name}"), value]);
    leading.into_iter().chain(options).collect()
}

fn path_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
