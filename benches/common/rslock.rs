//! Builds rslock for all benchmarks. `docs/reference/benchmarks/README.md` lists the peers' settings.

use redis::io::tcp::TcpSettings;
use redis::{Client, IntoConnectionInfo, RedisResult};
use rslock::LockManager;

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
