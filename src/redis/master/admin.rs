//! The operators' calls on a Redis node. Each adds the node's key prefix, and delegates to `redis/admin/` or to the heartbeat.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};

use super::RedisNode;
use crate::node::inspection::StoredQueue;
use crate::node::{Admin, Agreement, ClientId, Export, Fault, KeyPage, MarkPage, StoredMark, Swap};
use crate::options::literal;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::redis::admin::{bulk, counters, inspection, marks, queues, write_probe};
use crate::redis::heartbeat::{NodeHandle, register};
use crate::redis::scripts::client_info;

impl Admin for RedisNode {
    fn scan(&self, pattern: &str, from: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        scan(self.handle.clone(), pattern.to_owned(), from).boxed()
    }

    fn has_all(&self, keys: &[Arc<str>]) -> BoxFuture<'static, Result<bool, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        let keys: Vec<_> = keys.iter().map(|key| endpoint.key(key)).collect();
        async move { Ok(bulk::count_existing(&pipeline, &keys).await == Some(keys.len())) }.boxed()
    }

    fn queues(&self, keys: &[Arc<str>]) -> BoxFuture<'static, Result<Vec<StoredQueue>, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        let keys: Vec<_> = keys.iter().map(|key| queues::key(&endpoint.key(key))).collect();
        async move { queues::read(&pipeline, &keys).await }.boxed()
    }

    fn marks(&self, key: Arc<str>, from: u64) -> BoxFuture<'static, Result<MarkPage, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        async move { marks::list(&pipeline, &endpoint.prefix, &endpoint.key(&key), from).await }.boxed()
    }

    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> BoxFuture<'static, Result<bool, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        async move { marks::delete(&pipeline, &endpoint.prefix, &endpoint.key(&key), &name).await }.boxed()
    }

    fn delete_counter(&self, key: Arc<str>, least: u64) -> BoxFuture<'static, Result<bool, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        async move { counters::reset(&pipeline, &endpoint.prefix, &endpoint.key(&key), least).await }.boxed()
    }

    fn check_write(&self) -> BoxFuture<'static, Result<Duration, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        async move {
            let latency = write_probe::check(&pipeline, &endpoint.prefix).await?;
            // Also check the hash slots that store the cluster's number of node sets (partitions). With a single partition,
            // those slots are the nodes themselves, and need no extra check.
            if let Some(cluster) = endpoint.cluster.clone()
                && endpoint.node.partitions() > 1
            {
                cluster.check_metadata_slots().await?;
            }
            Ok(latency)
        }
        .boxed()
    }

    fn store_window(&self, window: Window) -> BoxFuture<'static, Result<(), Fault>> {
        self.heartbeat
            .clone()
            .store_window(self.handle.clone(), window)
            .boxed()
    }

    fn shorten_registrations(&self, longest: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        let node = self.handle.clone();
        async move { register::shorten(&node, longest, None).await }.boxed()
    }

    fn has_held_lock(&self, client: ClientId) -> BoxFuture<'static, Result<bool, Fault>> {
        let node = self.handle.clone();
        async move {
            let description = register::client_description(&node, client).await?;
            Ok(description.as_deref().is_some_and(client_info::has_held_lock))
        }
        .boxed()
    }

    fn was_used_before_guard(&self) -> BoxFuture<'static, Result<bool, Fault>> {
        self.heartbeat
            .clone()
            .was_used_before_guard(self.handle.clone())
            .boxed()
    }

    fn declare_new(&self) -> BoxFuture<'static, Result<(), Fault>> {
        self.heartbeat.clone().declare_new(self.handle.clone()).boxed()
    }

    fn agreement(&self, swap: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        if swap.is_some() && self.handle.endpoint.node.is_on_cluster() {
            let message =
                "a set on a cluster cannot be changed: move its slots with the cluster's own tools".into();
            return ready(Err(Fault::Server { message })).boxed();
        }
        self.handle.change_script().agreement(swap).boxed()
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> BoxFuture<'static, Result<Export, Fault>> {
        self.handle.change_script().export(incarnation, from).boxed()
    }

    fn import(
        &self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> BoxFuture<'static, Result<(), Fault>> {
        self.handle.change_script().import(incarnation, marks).boxed()
    }
}

/// Runs one `SCAN`. On a cluster, the keys contain the slot's hash tag, which is added to the pattern and removed from the results.
async fn scan(node: NodeHandle, mut pattern: String, from: u64) -> Result<KeyPage, Fault> {
    let NodeHandle { endpoint, pipeline } = node;
    let Some(slot) = endpoint.node.slot() else {
        return inspection::scan(&pipeline, &pattern, from).await;
    };
    let prefix_pattern = literal(&endpoint.common_prefix);
    if pattern.starts_with(&prefix_pattern) {
        pattern.insert_str(prefix_pattern.len(), &slot.tag());
    }
    let mut page = inspection::scan(&pipeline, &pattern, from).await?;
    page.keys = page
        .keys
        .iter()
        .filter_map(|key| key.strip_prefix(&*endpoint.prefix))
        .map(|name| format!("{}{name}", endpoint.common_prefix).into())
        .collect();
    Ok(page)
}
