//! Background work for an open connection: renewing its credentials, and following the node's host name to a new address.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::node::Fault;
use crate::redis::config::credentials::{SHORTEST_PERIOD, renewed_after};
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::{Link, Opened};
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::wire::socket::authentication;

const LOG_TARGET: &str = "quorlock::redis::master::reconnect";

/// Runs beside the connection. Completes with a connection to the new server if the node's address changes.
pub(super) async fn run(
    endpoint: Arc<Endpoint>,
    pipeline: Arc<Pipeline>,
    link: Arc<Link>,
    credentials_valid_for: Option<Duration>,
) -> Opened {
    let opened = tokio::select! {
        biased;
        never = renew_credentials(&endpoint, &pipeline, &link, credentials_valid_for) => match never {},
        opened = follow_address(&endpoint, &pipeline, &link) => opened,
    };
    if let (Some(from), Some(to)) = (link.peer(), opened.link.peer()) {
        tracing::info!(target: LOG_TARGET, node = &*endpoint.name, %from, %to, "node moved: its host name resolves to a new address, which the client has switched to");
    }
    opened
}

/// Waits until the host name resolves to another server that passes the probe. The old connection stays in use until then (M3).
async fn follow_address(endpoint: &Endpoint, pipeline: &Pipeline, link: &Link) -> Opened {
    let mut logged_fault = None;
    loop {
        let window_changes = endpoint.window.changes().count();
        // Look the name up twice within the longest time between heartbeats, so that the new server is also connected and
        // checked within that time.
        let interval = endpoint.heartbeat_period() / 2;
        let addresses = tokio::select! {
            biased;
            addresses = link.addresses(endpoint).moved(link.peer(), interval) => addresses,
            // The time between heartbeats derives from the stored TTL limit (guard window), so recompute the interval.
            _ = endpoint.window.changes().after(window_changes) => continue,
        };
        let rejected = pipeline.rejected_incarnation();
        let opened = if endpoint.discovery.is_some() {
            Link::open(endpoint, None, rejected).await
        } else {
            Link::open_at(endpoint, addresses, rejected).await
        };
        let fault = match opened.and_then(|opened| opened.adopt(endpoint, Some(link))) {
            Ok(opened) => return opened,
            Err(fault) => fault,
        };
        if logged_fault.as_ref() != Some(&fault) {
            tracing::info!(target: LOG_TARGET, node = &*endpoint.name, %fault, "the name leads to another server, which cannot be used: the connection is kept");
        }
        logged_fault = Some(fault);
    }
}

/// Sends `AUTH` with fresh credentials before the current ones expire. Never completes.
async fn renew_credentials(
    endpoint: &Endpoint,
    pipeline: &Pipeline,
    link: &Arc<Link>,
    valid_for: Option<Duration>,
) -> Infallible {
    let Some(mut valid_for) = valid_for else {
        return std::future::pending().await;
    };
    let mut delay = renewed_after(valid_for);
    loop {
        sleep(delay).await;
        let outcome = timeout(endpoint.timeout, authenticate(endpoint, pipeline, link)).await;
        match outcome.unwrap_or_else(|_| Err(Fault::disconnected("no answer"))) {
            Ok(next) => {
                valid_for = next.unwrap_or(valid_for);
                delay = renewed_after(valid_for);
            }
            Err(fault) => {
                tracing::warn!(target: LOG_TARGET, node = &*endpoint.name, %fault, "not authenticated again, so the server may close the connection when the old credentials expire; retrying");
                // Renewal starts with a fifth of the validity left, so there is time for a retry.
                delay = (valid_for / 10).max(SHORTEST_PERIOD);
            }
        }
    }
}

/// Fetches the current credentials, and logs in with them. Returns how long they are valid.
async fn authenticate(
    endpoint: &Endpoint,
    pipeline: &Pipeline,
    link: &Arc<Link>,
) -> Result<Option<Duration>, Fault> {
    let (config, valid_for) = endpoint.node.with_current_credentials().await?;
    let commands: Vec<_> = authentication(&config).into_iter().collect();
    let replies = pipeline.ask(link, &commands).await?;
    if replies.iter().any(|reply| reply.as_str() != Some("OK")) {
        return Err(Fault::disconnected("the server did not accept AUTH"));
    }
    Ok(valid_for)
}
