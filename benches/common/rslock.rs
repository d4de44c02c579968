//! Builds rslock for all benchmarks. `benches/README.md` lists the peers' settings.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use redis::io::tcp::TcpSettings;
use redis::{Client, IntoConnectionInfo, RedisResult};
use rslock::LockManager;
use tokio::runtime::Handle;

/// Sets `TCP_NODELAY`, as quorlock does. With redis-rs's default, a task's request can wait for the reply to another task's.
pub(crate) fn client(urls: &[String]) -> RedisResult<LockManager> {
    let mut servers = Vec::new();
    for url in urls {
        let tcp = TcpSettings::default().set_nodelay(true);
        let server = url.as_str().into_connection_info()?.set_tcp_settings(tcp);
        servers.push(Client::open(server)?);
    }
    Ok(LockManager::from_clients(servers))
}

/// Clients that take turns. Each call of a client locks that client's mutex, which limits many tasks on several threads.
pub(crate) struct Pool {
    clients: Vec<LockManager>,
    calls: AtomicUsize,
}

impl Pool {
    /// Returns one client for a few `tasks`, and for many, one client for each worker of the current runtime.
    pub(crate) fn for_tasks(urls: &[String], tasks: usize) -> RedisResult<Pool> {
        const TASKS_PER_CLIENT: usize = 32;
        let workers = Handle::current().metrics().num_workers();
        let count = (tasks / TASKS_PER_CLIENT).clamp(1, workers);
        Ok(Pool {
            clients: (0..count).map(|_| client(urls)).collect::<RedisResult<_>>()?,
            calls: AtomicUsize::new(0),
        })
    }

    pub(crate) fn next(&self) -> &LockManager {
        &self.clients[self.calls.fetch_add(1, Relaxed) % self.clients.len()]
    }
}
