//! Real Redis masters on loopback, for tests and demonstrations (feature `testbed`).
//!
//! A [`Testbed`] runs independent `redis-server` or `valkey-server` processes on free ports, with their data in a temporary
//! directory. Their settings are those for locks: every write is on disk before it is acknowledged, and nothing is evicted. Nodes
//! can be [killed](TestNode::kill), [stopped](TestNode::stop) and [restarted](TestNode::restart), with or without their data. A
//! [`Proxy`] simulates network failures in front of a node.
//!
//! Dropping the testbed ends the servers and removes the directory, also in a panic and outside a runtime. The same happens if this
//! process dies in any way, `kill -9` included.
//!
//! ```
//! use quorlock::testbed::{Data, Testbed};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! let testbed = Testbed::start(3).await?;
//! println!("{}", testbed.urls().join(" ")); // hand these to the service under test
//!
//! let node = &testbed.nodes()[0];
//! node.command(&["SET", "greeting", "hello"]).await?;
//! node.restart(Data::Keep).await?;
//! assert_eq!(node.command(&["GET", "greeting"]).await?.as_str(), Some("hello"));
//!
//! testbed.shutdown().await;
//! # Ok(())
//! # })
//! # }
//! ```
//!
//! It needs Unix (`/bin/sh`) and a server binary: the one that the variable `QUORLOCK_REDIS_SERVER` names, otherwise
//! `valkey-server` or `redis-server` on the `PATH`.

// | file | job |
// |---|---|
// | `node.rs` | `TestNode`, the public handle to one node |
// | `slot.rs` | a node's ports, directory and settings, which outlive restarts of its server |
// | `server.rs` | starts one server process and waits until it is ready |
// | `binary.rs` | finds the server executable |
// | `polling.rs` | paces the loops that wait for another process |
// | `port.rs` | reserves free loopback ports |
// | `reaper.rs` | shell processes that kill the servers and remove the directory if this process dies |
// | `group.rs`, `cluster.rs` | configure running servers as a Sentinel group, or as a Redis Cluster |
// | `proxy.rs`, `forward.rs` | the fault-injecting TCP proxy, and one of its connections |
// | `background.rs` | the thread and runtime on which all of this runs |
// | `resp.rs` | a minimal Redis protocol client |
// | `error.rs` | `TestbedError` |
mod background;
mod binary;
mod cluster;
mod error;
mod forward;
mod group;
mod node;
mod polling;
mod port;
mod proxy;
mod reaper;
mod resp;
mod server;
mod slot;

use std::{
    env, fmt,
    path::{Path, PathBuf},
    thread,
};

use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::sync::oneshot;

use self::{
    background::{Background, SyncBoxFuture},
    reaper::Reaper,
    slot::{NodeSettings, Role, TlsFiles},
};
pub use self::{
    error::TestbedError, group::SERVICE_NAME, node::TestNode, proxy::Proxy, resp::Value, slot::Data,
};

const LOG_TARGET: &str = module_path!();

/// Running Redis masters. Dropping this ends them and removes their data.
///
/// The drop needs no runtime. It blocks for milliseconds; a process that does not end is killed after about two seconds.
/// [`shutdown`](Testbed::shutdown) does the same without blocking.
pub struct Testbed {
    nodes: Vec<TestNode>,
    sentinels: Vec<TestNode>,
    /// The single URL of the Sentinel group or cluster. `None` for independent masters.
    discovery_url: Option<String>,
    background: Option<Background>,
    /// A shell process that removes the directory, even if this process is killed.
    folder_reaper: Option<Reaper>,
    folder: Option<TempDir>,
    path: PathBuf,
}

impl Testbed {
    /// Starts this many nodes, without proxies. Returns when all of them answer.
    ///
    /// # Errors
    /// As [`TestbedBuilder::start`].
    ///
    /// # Cancel safety
    /// Dropping the future ends the nodes that were started.
    pub async fn start(nodes: usize) -> Result<Testbed, TestbedError> {
        Testbed::builder().nodes(nodes).start().await
    }

    /// Returns a builder, for other settings.
    pub fn builder() -> TestbedBuilder {
        TestbedBuilder::default()
    }

    /// Returns the nodes' URLs for clients, in order: those of the proxies if there are any, otherwise of the servers. With
    /// [sentinels](TestbedBuilder::sentinels), returns the one URL of the group; likewise for a
    /// [cluster](TestbedBuilder::cluster).
    pub fn urls(&self) -> Vec<String> {
        match &self.discovery_url {
            Some(url) => vec![url.clone()],
            None => self.nodes.iter().map(TestNode::url).collect(),
        }
    }

    /// Returns the [sentinels](TestbedBuilder::sentinels). They can be killed, stopped and restarted like nodes.
    pub fn sentinels(&self) -> &[TestNode] {
        &self.sentinels
    }

    /// Returns the nodes.
    pub fn nodes(&self) -> &[TestNode] {
        &self.nodes
    }

    /// Returns the node with this index, counted from 0. `None` if there is none.
    pub fn node(&self, index: usize) -> Option<&TestNode> {
        self.nodes.get(index)
    }

    /// Returns the directory with everything that the servers write. It is removed with the testbed.
    pub fn folder(&self) -> &Path {
        &self.path
    }

    /// Shuts the testbed down as dropping it does, but without blocking the runtime.
    ///
    /// # Cancel safety
    /// If the future is dropped, even before its first poll, the shutdown continues in the background.
    pub fn shutdown(self) -> impl Future<Output = ()> + Send {
        let (done, ended) = oneshot::channel::<()>();
        let end = move || {
            drop(self);
            drop(done);
        };
        // If the thread cannot be spawned, the closure is dropped here, which shuts the testbed down on this
        // thread.
        if let Err(error) = thread::Builder::new()
            .name("quorlock-testbed-end".into())
            .spawn(end)
        {
            tracing::warn!(target: LOG_TARGET, %error, "no thread could be started to shut down a testbed, so the shutdown blocked the caller");
        }
        async move {
            let _ = ended.await; // resolves when the sender is dropped
        }
    }

    fn end(&mut self) {
        let mut servers: Vec<_> = self
            .sentinels
            .iter()
            .chain(&self.nodes)
            .filter_map(TestNode::close)
            .collect();
        for server in &mut servers {
            server.reaper().release(); // signal all reapers before waiting for any, so that the servers exit in parallel
        }
        for server in servers {
            if let Err(error) = server.end() {
                tracing::warn!(target: LOG_TARGET, %error, "a testbed server could not be stopped, and may still be running");
            }
        }
        self.background = None; // stops the proxies, and any server that is still starting
        self.folder_reaper = None; // removes the folder
        if let Some(folder) = self.folder.take()
            && folder.path().exists()
            && let Err(error) = folder.close()
        {
            tracing::warn!(target: LOG_TARGET, %error, folder = %self.path.display(), "a testbed directory could not be removed");
        }
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for Testbed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Testbed")
            .field("folder", &self.path)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

/// Settings of a [`Testbed`].
#[derive(Clone, Debug)]
#[must_use = "nothing runs before `start`"]
pub struct TestbedBuilder {
    nodes: usize,
    sentinels: usize,
    shards: usize,
    server: Option<PathBuf>,
    settings: Vec<(String, String)>,
    key_prefixes: Vec<String>,
    password: Option<String>,
    tls: Option<TlsFiles>,
    proxies: bool,
    unix_sockets: bool,
}

impl Default for TestbedBuilder {
    fn default() -> Self {
        TestbedBuilder {
            nodes: 5,
            sentinels: 0,
            shards: 0,
            server: None,
            settings: Vec::new(),
            key_prefixes: vec!["quorlock:".to_owned()],
            password: None,
            tls: None,
            proxies: false,
            unix_sockets: false,
        }
    }
}

impl TestbedBuilder {
    /// Sets how many nodes to start, up to 1,000. Default: 5.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Configures the nodes as one Sentinel group, monitored by this many sentinels under [`SERVICE_NAME`].
    /// The first node is the master, and the others are its replicas. A master that does not respond for 3 s
    /// is failed over. The group uses TLS if the nodes have it, and bypasses the proxies. Default: 0, for
    /// independent masters.
    pub fn sentinels(mut self, sentinels: usize) -> Self {
        self.sentinels = sentinels;
        self.shards = 0;
        self
    }

    /// Configures the nodes as one Redis Cluster instead. The first `shards` nodes are masters with equal
    /// ranges of hash slots. Further nodes become their replicas, assigned round-robin. A master that does
    /// not respond for 3 s is failed over, and no shard depends on another
    /// (`cluster-require-full-coverage no`). The cluster uses neither TLS nor proxies. Default: 0, for
    /// independent masters.
    pub fn cluster(mut self, shards: usize) -> Self {
        self.sentinels = 0;
        self.shards = shards;
        self
    }

    /// Sets the server binary: a path, or a name on the `PATH`. A script must `exec` the server. Default: the binary that
    /// `QUORLOCK_REDIS_SERVER` names, otherwise `valkey-server` or `redis-server`.
    pub fn server(mut self, server: impl Into<PathBuf>) -> Self {
        self.server = Some(server.into());
        self
    }

    /// Adds a server setting, as in `redis.conf`, with or without leading dashes: `.arg("maxmemory", "10mb")`. It overrides the
    /// testbed's own. Do not set `port`, `bind`, `dir` and `logfile`: the testbed needs its own to find its servers. For
    /// `requirepass`, use [`password`](TestbedBuilder::password).
    ///
    /// If you set `appendonly` or `appendfsync`, the nodes begin in their [restart guard](crate::RedlockBuilder::restart_guard), as new
    /// servers do. A node that may have lost data is in its guard for every [key prefix](TestbedBuilder::key_prefix).
    pub fn arg(mut self, name: impl AsRef<str>, value: impl Into<String>) -> Self {
        let name = name.as_ref().trim_start_matches('-').to_owned();
        self.settings.push((name, value.into()));
        self
    }

    /// Lets the new nodes grant locks at once under this [key prefix](crate::RedlockBuilder::key_prefix), as they do under the default
    /// prefix. Each call adds a prefix, which may be empty. Your clients must still set their prefix.
    ///
    /// Under any other prefix, the nodes begin in their [restart guard](crate::RedlockBuilder::restart_guard).
    pub fn key_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.key_prefixes.push(prefix.into());
        self
    }

    /// Sets the password of all servers, which is part of the URLs. Default: none.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Sets whether each node has a [`Proxy`] in front. Default: no.
    pub fn proxies(mut self, proxies: bool) -> Self {
        self.proxies = proxies;
        self
    }

    /// Sets whether each server also listens on a Unix socket ([`TestNode::unix_url`]). Default: no.
    pub fn unix_sockets(mut self, unix_sockets: bool) -> Self {
        self.unix_sockets = unix_sockets;
        self
    }

    /// Lets each server also listen for TLS, on a port of its own ([`TestNode::tls_url`]). The PEM files are its certificate
    /// (valid for 127.0.0.1), the key, and the CA for client certificates. Clients need a certificate only with
    /// `.arg("tls-auth-clients", "yes")`. Default: no TLS.
    pub fn tls(mut self, cert: impl AsRef<Path>, key: impl AsRef<Path>, ca: impl AsRef<Path>) -> Self {
        self.tls = Some(TlsFiles {
            cert: absolute(cert.as_ref()),
            key: absolute(key.as_ref()),
            ca: absolute(ca.as_ref()),
        });
        self
    }

    /// Starts the nodes. Returns when all of them answer.
    ///
    /// # Errors
    /// [`TestbedError::ServerMissing`] without a server binary. [`TestbedError::Exited`] or [`TestbedError::NotReady`], with the
    /// end of its log, if a server did not start (a wrong setting, for example). The others are then ended.
    ///
    /// # Cancel safety
    /// Dropping the future ends the nodes that were started.
    pub async fn start(self) -> Result<Testbed, TestbedError> {
        self.start_boxed().await
    }

    /// Checks that the files for TLS exist. The server's error would quote a missing path, which may be a key.
    fn check_tls_files(&self) -> Result<(), TestbedError> {
        let mut paths = Vec::new();
        if let Some(files) = &self.tls {
            paths.push(("read the TLS certificate", &*files.cert));
            paths.push(("read the TLS key", &*files.key));
            paths.push(("read the TLS certificate authority", &*files.ca));
        }
        for (name, value) in &self.settings {
            if name.starts_with("tls-")
                && (name.ends_with("-file") || name.ends_with("-dir"))
                && !value.is_empty()
            {
                paths.push(("read the path of a tls- setting", Path::new(value)));
            }
        }
        for (doing, path) in paths {
            path.metadata().map_err(TestbedError::system(doing))?;
        }
        Ok(())
    }

    #[inline(never)]
    fn start_boxed(self) -> SyncBoxFuture<'static, Result<Testbed, TestbedError>> {
        Box::pin(async move {
            if self.nodes == 0 || self.nodes < self.shards {
                return Err(TestbedError::NoNodes);
            }
            let count = self.nodes.max(self.sentinels);
            if count > error::MAX_SERVERS {
                return Err(TestbedError::TooManyServers { count });
            }
            self.check_tls_files()?;
            let server = binary::find(self.server)?;
            let temporary = env::temp_dir();
            let folder = tempfile::Builder::new()
                .prefix("quorlock-testbed-")
                .tempdir()
                .map_err(TestbedError::folder("create a directory in", temporary))?;
            let path = folder.path().to_owned();
            let folder_reaper = Reaper::folder(&path).map_err(TestbedError::system(
                "start /bin/sh to clean up the testbed's directory",
            ))?;
            let background = Background::start()?;
            let handle = background.handle().clone();
            // From here on, dropping `testbed` cleans up after any error.
            let mut testbed = Testbed {
                nodes: Vec::new(),
                sentinels: Vec::new(),
                discovery_url: None,
                background: Some(background),
                folder_reaper: Some(folder_reaper),
                folder: Some(folder),
                path,
            };

            let node_settings = NodeSettings {
                role: match (self.sentinels, self.shards) {
                    (0, 0) => Role::Master,
                    (0, _) => Role::InCluster,
                    _ => Role::InGroup,
                },
                server,
                settings: self.settings,
                key_prefixes: self.key_prefixes,
                password: self.password,
                tls: self.tls,
                unix_sockets: self.unix_sockets,
                proxies: self.proxies,
            };
            let starts = (0..self.nodes + self.sentinels).map(|node| {
                let folder = testbed.path.join(node.to_string());
                let role = if node < self.nodes {
                    node_settings.role
                } else {
                    Role::Sentinel
                };
                handle.run(TestNode::start(
                    node,
                    NodeSettings {
                        role,
                        ..node_settings.clone()
                    },
                    folder,
                    handle.clone(),
                ))
            });
            testbed.nodes = try_join_all(starts).await?;
            testbed.sentinels = testbed.nodes.split_off(self.nodes);
            testbed.discovery_url = group::url(&testbed.sentinels, node_settings.password.as_deref());
            let servers: Vec<_> = testbed.nodes.iter().map(TestNode::direct_handle).collect();
            let sentinels: Vec<_> = testbed.sentinels.iter().map(TestNode::direct_handle).collect();
            if self.shards > 0 {
                testbed.discovery_url = cluster::url(&servers);
                let shards = self.shards;
                handle
                    .run(async move { cluster::form(&servers, shards, node_settings.prepared_prefixes()).await })
                    .await?;
            } else if self.sentinels > 0 {
                handle
                .run(
                    async move { group::form(&servers, &sentinels, node_settings.password.as_deref()).await },
                )
                .await?;
            }
            Ok(testbed)
        })
    }
}

/// Makes `path` absolute, because each server runs in its own directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
