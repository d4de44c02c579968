//! Configures and starts a client of fred, for locks or for subscriptions, and translates its errors (T15 to T18).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use fred::clients::Client;
use fred::error::{Error, ErrorKind};
use fred::interfaces::{AuthInterface, ClientLike};
use fred::socket2::TcpKeepalive;
use fred::types::config::{ConnectionConfig, PerformanceConfig, TcpConfig};
use fred::types::{ConnectHandle, RespVersion};
use futures_util::FutureExt;
use tokio::task::AbortHandle;

use super::config::for_fred;
use crate::node::{Fault, Unfit};
use crate::protocol::timeouts::TCP_KEEPALIVE;
use crate::redis::wire::config::Config;
use crate::redis::wire::fault::{self, ErrKind};
use crate::redis::wire::stage::Stage;

/// Ends a client's task unless the client has connected.
struct Opening(Option<AbortHandle>);

impl Drop for Opening {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Connects to `peer` (`None`: to the configured address), logs in, and switches to RESP3 (T17). The client
/// stays in database 0. Dropping the future closes the connection.
///
/// The returned task owns the socket. The caller must abort it, because dropping only the client would leak both.
pub(super) async fn start(
    config: &Config,
    peer: Option<SocketAddr>,
    performance: PerformanceConfig,
) -> Result<(Client, ConnectHandle), Fault> {
    let mut config = for_fred(config, peer)?;
    let stage = match config.uses_tls() {
        true => Stage::ConnectingOrTls,
        false => Stage::ConnectingOrReply,
    };
    stage.enter();
    // fred would put the password into its `HELLO`. A server without that command quotes the password in its
    // error, which fred logs. So a connection with a password logs in by `AUTH`, and then sends a bare `HELLO`.
    let has_password = config.password.is_some();
    if !has_password {
        config.version = RespVersion::RESP3;
    }
    let settings = settings(performance.default_command_timeout);
    let client = Client::new(config, Some(performance), Some(settings), None);

    // fred's `init` does not serve, because it leaves the task running if its future is dropped.
    let mut connected = client.wait_for_connect().boxed();
    // Poll once before the task starts, because only the first poll subscribes to the result of connecting.
    let _ = connected.as_mut().now_or_never();
    let task = client.connect();
    let mut opening = Opening(Some(task.abort_handle()));
    let classify = if has_password { refusal } else { hello_fault };
    connected.await.map_err(|error| classify(&error))?;
    if has_password {
        let switched = client.hello(RespVersion::RESP3, None, None).await;
        switched.map_err(|error| hello_fault(&error))?;
    }
    opening.0.take();
    Ok((client, task))
}

/// Returns the settings of each client of fred: no retries, and the socket options of quorlock's own connections.
fn settings(timeout: Duration) -> ConnectionConfig {
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE)
        .with_interval(TCP_KEEPALIVE);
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
            // Close with a TCP reset, so that the kernel does not deliver buffered commands after a network
            // partition has healed.
            linger: Some(Duration::ZERO),
            keepalive: Some(keepalive),
            ..TcpConfig::default()
        },
        ..ConnectionConfig::default()
    }
}

/// Returns the fault of a connection that has ended. Each such fault says that a request may have run (T16).
pub(super) fn loss(error: &Error) -> Fault {
    // fred keeps only the `Debug` text of an I/O error.
    let details = error.details();
    let after_code = details.strip_prefix("Os { code: ");
    if let Some(code) = after_code.and_then(|rest| rest.split(',').next()?.parse().ok()) {
        return fault::from_io(&io::Error::from_raw_os_error(code));
    }
    let wrapped = details
        .strip_prefix("Custom {")
        .and_then(|rest| rest.split_once("error: ")?.1.strip_suffix(" }"));
    match error.kind() {
        ErrorKind::Protocol => {
            Fault::protocol("a reply that fred cannot decode, such as an error that is not UTF-8")
        }
        ErrorKind::Canceled => Fault::connection_ended(),
        _ if details == "Connection closed." => Fault::connection_lost("connection closed"),
        _ => Fault::connection_lost(&*fault::short(wrapped.unwrap_or(details))),
    }
}

/// Returns the fault of a command that cannot have set a lock's key. It must not serve lock requests (T16).
pub(super) fn refusal(error: &Error) -> Fault {
    match error.kind() {
        ErrorKind::Timeout => Fault::silence(),
        // fred also reports this kind if the server closes the connection during the login.
        ErrorKind::Protocol => Fault::disconnected("no valid reply"),
        ErrorKind::IO | ErrorKind::Canceled => loss(error).into_disconnected(),
        #[cfg(feature = "_tls")]
        ErrorKind::Tls => loss(error).into_disconnected(),
        _ => fault::from_message(error.details()),
    }
}

/// As [`refusal`], for `HELLO`.
fn hello_fault(error: &Error) -> Fault {
    let fault = refusal(error);
    match ErrKind::of(&fault) {
        Some(ErrKind::UnknownCommand | ErrKind::NotAllowed | ErrKind::UnknownProtocol) => {
            Fault::Unfit(Unfit::NoResp3)
        }
        _ => fault,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_error_of_fred_says_that_a_request_did_not_run() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        for error in [
            Error::new(ErrorKind::Cluster, "CLUSTERDOWN The cluster is down"),
            Error::new(ErrorKind::Unknown, "LOADING Redis is loading the dataset"),
            Error::new(ErrorKind::Unknown, "READONLY You can't write"),
            Error::new(ErrorKind::Auth, "NOAUTH Authentication required."),
            Error::new(ErrorKind::IO, "Connection closed."),
            Error::new_canceled(),
            Error::from(refused),
            Error::from(io::Error::from_raw_os_error(104)),
        ] {
            assert!(matches!(loss(&error), Fault::ConnectionLost { .. }), "{error}");
        }
    }
}
