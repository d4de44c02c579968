//! Creates the second client, which rescues the leases that the first client's runtime no longer renews (L10).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::RedlockBuilder;
use crate::client::Redlock;
use crate::lock::lease::rescue::clients::{Connect, SecondClient};
use crate::node::ClientId;
use crate::protocol::set::restart_guard::heartbeat_period;
use crate::redis::NodeConfig;
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;
use crate::sys::join::join_all;
use crate::sys::runtime::Runtime;

struct RescuingClient(Redlock);

impl RedlockBuilder {
    /// Returns how to start a second client for the client `first`. `None` if that client needs none.
    pub(super) fn second_client(&self, runtime: &Runtime, first: ClientId) -> Option<Connect> {
        let template = runtime.may_stall().then(|| self.for_second_client())?;
        Some(Box::new(move || {
            let client = template.for_second_client().connect_lazy().ok()?;
            let context = &client.inner.context;
            let keep_name = keep_description(client.clone(), first, template.defaults.own_window());
            context
                .runtime
                .spawn(context.closed.clone().run_until_cancelled_owned(keep_name));
            Some(Arc::new(RescuingClient(client)))
        }))
    }

    fn for_second_client(&self) -> RedlockBuilder {
        let mark = |node: Result<NodeConfig, _>| node.map(NodeConfig::for_second_client);
        RedlockBuilder {
            nodes: self.nodes.iter().cloned().map(mark).collect(),
            spare_nodes: self.spare_nodes.iter().cloned().map(mark).collect(),
            last_polls: self.last_polls.clone(),
            system_store: self.system_store.clone(),
            first_resources: self.first_resources.clone(),
            password_files: Vec::new(),
            prefix: self.prefix.clone(),
            defaults: self.defaults.clone(),
            slept: self.slept.clone(),
            name: self.name.clone(),
            // A node that hangs must not use up the leases' time.
            connect_grace: Duration::ZERO,
            has_own_thread: true,
            owners: None,
            in_memory: None,
            ..*self
        }
    }
}

/// Keeps the first client's description on the nodes, as its heartbeats did. The owner tokens name that client, and an
/// operator needs its host and process to end work that hangs (H2).
async fn keep_description(client: Redlock, first: ClientId, window: Duration) {
    let period = heartbeat_period(window);
    loop {
        let partitions = client.inner.partitions.started();
        let nodes: Vec<_> = partitions.map(|partition| partition.context.nodes()).collect();
        let requests = nodes
            .iter()
            .flat_map(|nodes| nodes.iter())
            .map(|node| node.keep_client_info(first, window + 2 * period));
        let requests = join_all(Vec::from_iter(requests));
        let _ = tokio::join!(timeout(period, requests), sleep(period));
    }
}

impl SecondClient for RescuingClient {
    fn partition(&self, resource: &str) -> (&Context, &Cleanup) {
        let partition = self.0.inner.partitions.of(resource);
        (&partition.context, &partition.cleanup)
    }
}

impl Drop for RescuingClient {
    /// Ends the client's thread explicitly, because handles of its former leases may live on.
    fn drop(&mut self) {
        let client = self.0.clone();
        let runtime = &self.0.inner.context.runtime;
        runtime.stop_after(async move {
            // A dead node's long key could keep this thread for hours, and each rescue would add a thread.
            // So after one window, only a deletion that no quorum has confirmed is still awaited (L13).
            if !client.shutdown_within(client.inner.defaults().own_window()).await {
                let _ = client.drain(Duration::MAX).await;
            }
        });
    }
}
