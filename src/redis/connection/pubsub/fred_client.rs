//! Configures the Redis client library fred, which serves pub/sub and `quorlock members`. Its automatic reconnects are turned off.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use fred::clients::Client;
use fred::error::{Error, ErrorKind};
use fred::interfaces::ClientLike;
use fred::socket2::TcpKeepalive;
use fred::types::config::{Config, ConnectionConfig, TcpConfig};
use fred::types::{ConnectHandle, CustomCommand, Value};

use crate::node::Fault;
use crate::protocol::timeouts::TCP_KEEPALIVE;
use crate::redis::wire::fault;

/// fred's background task, which owns the socket. Dropping only the fred client would leak that task and the socket.
pub(crate) struct Task(ConnectHandle);

impl Task {
    /// Waits until the connection ends. Returns why it ended.
    pub(crate) async fn ended(&mut self) -> Fault {
        Fault::disconnected(match (&mut self.0).await {
            Ok(Ok(())) => "connection closed".into(),
            Ok(Err(error)) => reason(&error),
            Err(_) => "connection task ended".into(),
        })
    }
}

impl Drop for Task {
    /// Closes the socket with a reset (linger is zero), so that the kernel sends no buffered data later.
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Connects. Avoids fred's `init`, which leaves the background task running if its future is dropped.
pub(crate) async fn start(client: &Client) -> Result<Task, Fault> {
    let mut connected = pin!(client.wait_for_connect());
    // Poll once before the task starts, because only the first poll subscribes to the result of connecting.
    let _ = futures_util::poll!(connected.as_mut());
    let task = Task(client.connect());
    connected.await.map_err(|error| refusal(&error))?;
    Ok(task)
}

pub(crate) fn client(config: Config, timeout: Duration) -> Client {
    Client::new(config, None, Some(settings(timeout)), None)
}

/// Runs a script with `EVAL` and a single key.
pub(crate) async fn run(client: &Client, script: &'static str, key: String) -> Result<Value, Fault> {
    let all = vec![
        Value::from_static_str(script),
        Value::Integer(1),
        Value::from(key),
    ];
    let answer = client.custom::<Value, Value>(command("EVAL"), all).await;
    answer.map_err(|error| refusal(&error))
}

pub(crate) fn command(name: &'static str) -> CustomCommand {
    CustomCommand::new_static(name, None::<u16>, false)
}

pub(crate) fn settings(timeout: Duration) -> ConnectionConfig {
    ConnectionConfig {
        connection_timeout: timeout,
        internal_command_timeout: timeout,
        // fred must not retry commands on its own (A8).
        max_command_attempts: 1,
        max_redirections: 0,
        // Naming the connection would need another command, and another ACL permission.
        auto_client_setname: false,
        tcp: TcpConfig {
            nodelay: Some(true),
            // Close with a TCP reset, so that the kernel does not deliver buffered commands after a network partition has healed.
            linger: Some(Duration::ZERO),
            keepalive: Some(
                TcpKeepalive::new()
                    .with_time(TCP_KEEPALIVE)
                    .with_interval(TCP_KEEPALIVE),
            ),
            ..TcpConfig::default()
        },
        ..ConnectionConfig::default()
    }
}

/// Converts fred's error into a fault. A lost connection becomes `Disconnected`, which means that no lock key can have been
/// set. That holds because lock requests never go through fred.
pub(crate) fn refusal(error: &Error) -> Fault {
    match error.kind() {
        ErrorKind::Timeout => Fault::disconnected("no answer for too long"),
        ErrorKind::IO | ErrorKind::Canceled => Fault::disconnected(reason(error)),
        _ => fault::named(error.details()).unwrap_or_else(|| unknown(error)),
    }
}

fn unknown(error: &Error) -> Fault {
    let details = error.details();
    // fred's error texts for a command whose connection has ended.
    if ["channel closed", "not initialized", "send command to router"]
        .iter()
        .any(|text| details.contains(text))
    {
        return Fault::disconnected(fault::short(details));
    }
    match error.kind() {
        ErrorKind::Protocol | ErrorKind::Parse => Fault::Protocol {
            detail: fault::short(details),
        },
        _ => Fault::Server {
            message: fault::short(details),
        },
    }
}

/// Returns fred's error message without the `Debug` syntax that fred prints around an I/O error.
fn reason(error: &Error) -> Arc<str> {
    fault::short(plain(error.details()))
}

/// Extracts the text from `Os { code: .., kind: .., message: "text" }` and `Custom { kind: .., error: text }`.
fn plain(details: &str) -> &str {
    let of_os = || {
        let (_, rest) = details.split_once("message: \"")?;
        rest.split_once('"').map(|(text, _)| text)
    };
    let custom = || {
        let (_, rest) = details.strip_prefix("Custom {")?.split_once("error: ")?;
        Some(rest.strip_suffix('}')?.trim().trim_matches('"'))
    };
    of_os().or_else(custom).unwrap_or(details)
}
