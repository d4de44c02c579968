//! Reads what a server has spent: CPU time, script calls, and the bytes that a replica would receive.

use std::fs;
use std::time::Duration;

use quorlock::testbed::TestNode;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{Outcome, info, wire};

const READING_TIMEOUT: Duration = Duration::from_secs(2);
const SETTLING_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn script_calls(node: &TestNode) -> Outcome<f64> {
    let stats = info::info(node, "commandstats").await?;
    let calls = |name| {
        info::field(&stats, name)?
            .split(['=', ','])
            .nth(1)?
            .parse::<f64>()
            .ok()
    };
    Ok(["cmdstat_eval", "cmdstat_evalsha"]
        .into_iter()
        .filter_map(calls)
        .sum())
}

/// Poses as a replica for a moment. From then on, the master writes and counts its replication stream, and no replica needs a core.
pub(crate) async fn start_backlog(node: &TestNode) -> Outcome {
    node.command(&["CONFIG", "SET", "repl-backlog-ttl", "0"]).await?;
    let mut replica = TcpStream::connect(node.direct_addr()).await?;
    replica.write_all(&wire::command(&["PSYNC", "?", "-1"])).await?;
    until("a node has no replication backlog", async || {
        Ok(info::number(node, "replication", "repl_backlog_active").await? > 0.0)
    })
    .await
}

/// Asks Linux, which answers at once even for an overloaded server.
pub(crate) fn cpu_us(pid: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/schedstat")).unwrap_or_default();
    let nanoseconds = text.split(' ').next().and_then(|word| word.parse().ok());
    nanoseconds.unwrap_or(f64::NAN) / 1e3
}

pub(crate) async fn or_unknown(reading: impl Future<Output = Outcome<f64>>) -> f64 {
    match timeout(READING_TIMEOUT, reading).await {
        Ok(Ok(value)) => value,
        _ => f64::NAN,
    }
}

pub(crate) async fn until(otherwise: &str, holds: impl AsyncFn() -> Outcome<bool>) -> Outcome {
    let polling = async {
        while !holds().await? {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    let outcome = timeout(SETTLING_TIMEOUT, polling).await;
    outcome.map_err(|_| format!("{otherwise} after {SETTLING_TIMEOUT:?}"))?
}
