//! Makes a Sentinel group of running servers: the first is the master, and the others are its replicas.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, sleep};

use super::error::TestbedError;
use super::node::TestNode;
use super::resp::Value;

/// The name under which the sentinels of a testbed watch their master.
pub const SERVICE_NAME: &str = "quorlock";
/// In milliseconds: how long a master may be silent, and a fail-over may take. Far shorter than the defaults, to try fail-overs out.
const TIMES: [(&str, &str); 2] = [("down-after-milliseconds", "3000"), ("failover-timeout", "5000")];
/// Sentinels find each other by messages that come every two seconds.
const READY_WITHIN: Duration = Duration::from_secs(30);

/// Returns once each sentinel knows all replicas and all other sentinels. Call this on the background thread.
pub(super) async fn form(
    servers: &[TestNode],
    sentinels: &[TestNode],
    password: Option<&str>,
) -> Result<(), TestbedError> {
    let [master, replicas @ ..] = servers else {
        return Err(TestbedError::NoNodes);
    };
    let address = master.group_addr();
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    for replica in replicas {
        tell(replica, &["REPLICAOF", &host, &port]).await?;
        tell(replica, &["CONFIG", "REWRITE"]).await?;
        // Before the sentinels start to watch: they ask for a master's replicas only every ten seconds.
        let is_linked = |info: &Value| {
            info.as_str()
                .is_some_and(|info| info.contains("master_link_status:up"))
        };
        until(
            replica,
            &["INFO", "replication"],
            "no link to its master",
            is_linked,
        )
        .await?;
    }
    let quorum = (sentinels.len() / 2 + 1).to_string();
    for sentinel in sentinels {
        tell(
            sentinel,
            &["SENTINEL", "MONITOR", SERVICE_NAME, &host, &port, &quorum],
        )
        .await?;
        if let Some(password) = password {
            tell(
                sentinel,
                &["SENTINEL", "SET", SERVICE_NAME, "auth-pass", password],
            )
            .await?;
        }
    }
    for sentinel in sentinels {
        for (what, count) in [("SENTINELS", sentinels.len() - 1), ("REPLICAS", replicas.len())] {
            let knows_all = |known: &Value| known.as_array().is_some_and(|known| known.len() == count);
            until(
                sentinel,
                &["SENTINEL", what, SERVICE_NAME],
                "it does not know its whole group",
                knows_all,
            )
            .await?;
        }
    }
    // Last, so that no master is replaced while a slow machine forms the group.
    for sentinel in sentinels {
        for (name, value) in TIMES {
            tell(sentinel, &["SENTINEL", "SET", SERVICE_NAME, name, value]).await?;
        }
    }
    Ok(())
}

/// Returns the group's URL, which lists all sentinels.
pub(super) fn url(sentinels: &[TestNode], password: Option<&str>) -> Option<String> {
    let (first, others) = sentinels.split_first()?;
    let scheme = if first.tls_url().is_some() {
        "rediss"
    } else {
        "redis"
    };
    let password = password.map(|password| utf8_percent_encode(password, NON_ALPHANUMERIC));
    let (login, sentinel_login) = password
        .map(|password| (format!(":{password}@"), format!("&sentinelPassword={password}")))
        .unwrap_or_default();
    let url = format!(
        "{scheme}-sentinel://{login}{}?sentinelServiceName={SERVICE_NAME}{sentinel_login}",
        first.group_addr()
    );
    Some(
        others
            .iter()
            .fold(url, |url, other| format!("{url}&node={}", other.group_addr())),
    )
}

pub(super) async fn tell(node: &TestNode, command: &[&str]) -> Result<Value, TestbedError> {
    match node.command(command).await? {
        Value::Error(message) => Err(TestbedError::Refused {
            node: node.number(),
            message,
        }),
        answer => Ok(answer),
    }
}

pub(super) async fn until(
    node: &TestNode,
    command: &[&str],
    lack: &str,
    is_done: impl Fn(&Value) -> bool,
) -> Result<(), TestbedError> {
    let end = Instant::now() + READY_WITHIN;
    while !is_done(&tell(node, command).await?) {
        if Instant::now() >= end {
            return Err(TestbedError::NotReady {
                node: node.number(),
                waited: READY_WITHIN,
                last: lack.to_owned(),
                log: String::new(),
            });
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
