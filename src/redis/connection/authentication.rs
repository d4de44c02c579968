//! Renews the credentials of an open connection before they expire. The connection stays in use if a renewal fails.

use std::future::pending;
use std::time::Duration;

use tokio::time::sleep;

use crate::node::Fault;
use crate::redis::config::credentials::{SHORTEST_PERIOD, renewed_after};
use crate::redis::config::login::Login;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::fault;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::redis::connection";

/// Calls `authenticate` with fresh credentials whenever the current ones, which are `valid_for` so long, are about to expire.
pub(crate) async fn renew_credentials<F: Future<Output = Result<(), Fault>>>(
    node: &NodeConfig,
    valid_for: Option<Duration>,
    timeout: Duration,
    authenticate: impl Fn(Login) -> F,
) -> ! {
    let Some(mut valid_for) = valid_for else {
        pending::<!>().await
    };
    let mut delay = renewed_after(valid_for);
    loop {
        sleep(delay).await;
        let renewal = async {
            let login = node.renewed_login().await?;
            let valid_for = login.valid_for();
            authenticate(login).await.map(|()| valid_for)
        };
        match fault::within(timeout, renewal).await {
            Ok(next) => {
                valid_for = next.unwrap_or(valid_for);
                delay = renewed_after(valid_for);
            }
            Err(fault) => {
                log::warn!(target: LOG_TARGET, node = &**node.name(), %fault, "not authenticated again, so the server may close the connection when the old credentials expire; retrying");
                // Renewal starts with a fifth of the validity left, so there is time for a retry.
                delay = (valid_for / 10).max(SHORTEST_PERIOD);
            }
        }
    }
}
