//! Configures running servers as a Sentinel group: the first server is the master, and the others are its
//! replicas.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, sleep};

use super::error::TestbedError;
use super::node::TestNode;
use super::polling;
use super::resp::Value;

/// The name under which the sentinels of a testbed monitor their master.
pub const SERVICE_NAME: &str = "quorlock";
/// Sentinel settings, in milliseconds: how long a master may be unresponsive, and how long a failover may
/// take. They are far shorter than the defaults, so that failovers in tests are quick.
const FAILOVER_SETTINGS: [(&str, &str); 2] =
    [("down-after-milliseconds", "3000"), ("failover-timeout", "5000")];
/// How long each step of forming a group or cluster may take. This is generous because sentinels discover
/// each other through hello messages, which are sent only every two seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets up replication and monitoring, and waits until each sentinel has discovered all replicas and all
/// other sentinels. Call this on the background thread.
pub(super) async fn form(
    servers: &[TestNode],
    sentinels: &[TestNode],
    password: Option<&str>,
) -> Result<(), TestbedError> {
    let [master, replicas @ ..] = servers else {
        return Err(TestbedError::NoNodes);
    };
    let address = master.group_addr();
    let host = address.ip().to_string();
    let port = address.port().to_string();
    for replica in replicas {
        execute(replica, &["REPLICAOF", &host, &port]).await?;
        execute(replica, &["CONFIG", "REWRITE"]).await?;
        // Wait for replication before the sentinels start monitoring. A sentinel refreshes the master's list
        // of replicas only every ten seconds, so a late replica would delay the start.
        wait_until_replicating(replica).await?;
    }
    let quorum = (sentinels.len() / 2 + 1).to_string();
    for sentinel in sentinels {
        execute(
            sentinel,
            &["SENTINEL", "MONITOR", SERVICE_NAME, &host, &port, &quorum],
        )
        .await?;
        if let Some(password) = password {
            execute(
                sentinel,
                &["SENTINEL", "SET", SERVICE_NAME, "auth-pass", password],
            )
            .await?;
        }
    }
    for sentinel in sentinels {
        for (subcommand, count) in [("SENTINELS", sentinels.len() - 1), ("REPLICAS", replicas.len())] {
            wait_until(
                sentinel,
                &["SENTINEL", subcommand, SERVICE_NAME],
                "the sentinel has not discovered all replicas and sentinels",
                |listed| listed.as_array().is_some_and(|listed| listed.len() == count),
            )
            .await?;
        }
    }
    // Shorten the timeouts last, so that a slow machine does not trigger a failover while the group is being
    // formed.
    for sentinel in sentinels {
        for (name, value) in FAILOVER_SETTINGS {
            execute(sentinel, &["SENTINEL", "SET", SERVICE_NAME, name, value]).await?;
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
    let mut url = format!(
        "{scheme}-sentinel://{login}{}?sentinelServiceName={SERVICE_NAME}{sentinel_login}",
        first.group_addr()
    );
    for other in others {
        url.push_str(&format!("&node={}", other.group_addr()));
    }
    Some(url)
}

/// Sends `command` to the node's server, and turns an error reply into an `Err`.
pub(super) async fn execute(node: &TestNode, command: &[&str]) -> Result<Value, TestbedError> {
    match node.command(command).await? {
        Value::Error(message) => Err(TestbedError::Refused {
            node: node.number(),
            message,
        }),
        reply => Ok(reply),
    }
}

/// Waits until `replica` reports that its connection to its master is up.
pub(super) async fn wait_until_replicating(replica: &TestNode) -> Result<(), TestbedError> {
    wait_until(
        replica,
        &["INFO", "replication"],
        "the replica is not connected to its master",
        |info| info.contains_text("master_link_status:up"),
    )
    .await
}

/// Repeats `command` until `is_done` accepts the reply. Fails with `failure_reason` after [`READY_TIMEOUT`].
pub(super) async fn wait_until(
    node: &TestNode,
    command: &[&str],
    failure_reason: &str,
    is_done: impl Fn(&Value) -> bool,
) -> Result<(), TestbedError> {
    let began = Instant::now();
    while !is_done(&execute(node, command).await?) {
        if began.elapsed() >= READY_TIMEOUT {
            return Err(TestbedError::NotReady {
                node: node.number(),
                waited: READY_TIMEOUT,
                last: failure_reason.to_owned(),
                log: String::new(),
            });
        }
        sleep(polling::pause(began.elapsed())).await;
    }
    Ok(())
}
