//! One master as a node: [`RedisNode`] implements the port of `src/node/`.
//!
//! `connector.rs` makes the nodes of a client's view. `reconnect.rs` keeps one of them connected. `replicas.rs` holds its votes back
//! until replicas have them.

pub(crate) mod connector;
pub(crate) mod reconnect;
pub(crate) mod replicas;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::node::{
    Action, Agreement, ClientId, ClientInfo, Export, Fault, KeyPage, KeyState, Listener, Listening, MarkPage,
    Node, NodeState, Reply, Request, StoredMark, Swap,
};
use crate::options::literal;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::redis::admin::{inspection, marks, write_probe};
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::pubsub::announcements::Announcements;
use crate::redis::connection::pubsub::subscriber::Subscribers;
use crate::redis::heartbeat::{Heartbeat, Participant, register};
use replicas::Replicas;

/// A Redis or Valkey master. It is kept connected in the background until it is retired or dropped.
pub(crate) struct RedisNode {
    pub(super) participant: Participant,
    heartbeat: Arc<Heartbeat>,
    announcements: Announcements,
    /// `None` if votes count without replicas.
    replicas: Option<Replicas>,
    retired: CancellationToken,
    _stop: DropGuard,
}

impl RedisNode {
    pub(super) fn start(
        endpoint: Endpoint,
        heartbeat: &Arc<Heartbeat>,
        subscribers: Subscribers,
        runtime: &Handle,
    ) -> RedisNode {
        let (pipeline, endpoint) = (Arc::new(Pipeline::new(endpoint.time.clone())), Arc::new(endpoint));
        let retired = CancellationToken::new();
        let stop = retired.child_token();
        let kept = reconnect::keep_connected(endpoint.clone(), pipeline.clone(), heartbeat.clone());
        let replicas = endpoint.node.acknowledgement.map(|wanted| {
            let (replicas, worker) = Replicas::new(endpoint.clone(), wanted);
            runtime.spawn(stop.clone().run_until_cancelled_owned(worker));
            replicas
        });
        let (announcements, heard) = Announcements::new(endpoint.clone(), pipeline.clone(), subscribers);
        let participant = Participant { endpoint, pipeline };
        let ended = Ended(participant.clone(), retired.clone());
        runtime.spawn(stop.clone().run_until_cancelled_owned(async move {
            let _ended = ended;
            kept.await;
        }));
        runtime.spawn(stop.clone().run_until_cancelled_owned(heard));
        RedisNode {
            participant,
            heartbeat: heartbeat.clone(),
            announcements,
            replicas,
            retired,
            _stop: stop.drop_guard(),
        }
    }

    /// Closes the connections for good, although rounds and leases of earlier views may still refer to the node.
    pub(super) fn retire(&self) {
        self.retired.cancel();
        self.participant.endpoint.forget_server();
    }

    /// Returns a receiver of the node's state and its changes.
    pub(crate) fn watch(&self) -> watch::Receiver<NodeState> {
        self.participant.pipeline.status().subscribe()
    }
}

/// Takes the pipeline down when the task that keeps it connected ends: the node was retired or dropped, or its runtime has ended.
struct Ended(Participant, CancellationToken);

impl Drop for Ended {
    fn drop(&mut self) {
        let Ended(Participant { endpoint, pipeline }, retired) = self;
        pipeline.set_returning(false);
        // Once more: on another thread, the task may have connected while the node was retired.
        endpoint.forget_server();
        pipeline.down(&match retired.is_cancelled() {
            true => Fault::NoMember,
            false => Fault::Disconnected {
                reason: "the runtime that it was connected on has ended".into(),
            },
        });
    }
}

impl Node for RedisNode {
    fn name(&self) -> &Arc<str> {
        &self.participant.endpoint.name
    }

    fn call(&self, mut request: Request, budget: Duration) -> BoxFuture<'static, Result<Reply, Fault>> {
        if matches!(request.action, Action::Acquire { .. }) && self.heartbeat.only_observes() {
            let fault = Fault::Disconnected {
                reason: "connected only to observe: takes no locks".into(),
            };
            return std::future::ready(Err(fault)).boxed();
        }
        if self.participant.endpoint.node.slot().is_some() {
            request.key = self.participant.endpoint.key(&request.key);
        }
        let Some(replicas) = self.replicas.clone() else {
            return self.participant.pipeline.call(request, budget);
        };
        replicas
            .confirm(
                self.participant.pipeline.link(),
                self.participant.pipeline.call(request, budget),
            )
            .boxed()
    }

    fn batch(&self) -> Option<Box<dyn Send + '_>> {
        Some(Box::new(self.participant.pipeline.batch()))
    }

    fn connection(&self) -> Option<u64> {
        Some(self.participant.pipeline.connection())
    }

    fn epoch(&self) -> u64 {
        self.participant.pipeline.epoch()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        // Announcements would need a real socket.
        #[cfg(feature = "simulation")]
        if crate::redis::wire::socket::DIAL.with_borrow(Option::is_some) {
            return None;
        }
        Some(
            self.announcements
                .listen(&self.participant.endpoint.key(key), listener),
        )
    }

    fn clock(&self) -> Option<u64> {
        self.participant.pipeline.clock()
    }

    fn late_by(&self) -> Option<Duration> {
        self.participant.pipeline.time().late_by()
    }

    fn clock_advanced(&self) -> Duration {
        self.participant.pipeline.time().advanced()
    }

    fn left_out(&self, guard: Option<Duration>) -> Option<Fault> {
        self.participant.pipeline.left_out(guard)
    }

    fn overdue(&self) -> Option<BoxFuture<'static, ()>> {
        let pipeline = self.participant.pipeline.clone();
        let mut changes = pipeline.status().subscribe();
        let caught_up = async move { while pipeline.is_overdue() && changes.changed().await.is_ok() {} };
        Some(caught_up.boxed())
    }

    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        let (pipeline, key) = (
            self.participant.pipeline.clone(),
            register::client_key(&self.participant.endpoint.prefix, client),
        );
        let asked = async move { register::client_info(&pipeline, &key).await };
        asked.boxed()
    }

    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        let Participant { endpoint, pipeline } = self.participant.clone();
        let keys = Vec::from_iter(keys.iter().map(|key| endpoint.key(key)));
        async move { inspection::inspect(&pipeline, &endpoint.prefix, &keys).await }.boxed()
    }

    fn marks(&self, key: Arc<str>, from: u64) -> BoxFuture<'static, Result<MarkPage, Fault>> {
        let Participant { endpoint, pipeline } = self.participant.clone();
        async move { marks::list(&pipeline, &endpoint.prefix, &endpoint.key(&key), from).await }.boxed()
    }

    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> BoxFuture<'static, Result<bool, Fault>> {
        let Participant { endpoint, pipeline } = self.participant.clone();
        async move { marks::delete(&pipeline, &endpoint.prefix, &endpoint.key(&key), &name).await }.boxed()
    }

    fn delete_counter(&self, key: Arc<str>, least: u64) -> BoxFuture<'static, Result<bool, Fault>> {
        let pipeline = self.participant.pipeline.clone();
        let key = self.participant.endpoint.key(&key);
        async move { inspection::delete_counter(&pipeline, &key, least).await }.boxed()
    }

    fn scan(&self, pattern: &str, from: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        let (Participant { endpoint, pipeline }, mut pattern) =
            (self.participant.clone(), pattern.to_owned());
        let Some(slot) = endpoint.node.slot() else {
            return async move { inspection::scan(&pipeline, &pattern, from).await }.boxed();
        };
        // A slot has only the keys with its tag. The caller sees them without it.
        let common = literal(&endpoint.common_prefix);
        if pattern.starts_with(&common) {
            pattern.insert_str(common.len(), &slot.tag());
        }
        let untagged = async move {
            let mut page = inspection::scan(&pipeline, &pattern, from).await?;
            let untagged = |key: &Arc<str>| {
                Some(
                    format!(
                        "{}{}",
                        endpoint.common_prefix,
                        key.strip_prefix(&*endpoint.prefix)?
                    )
                    .into(),
                )
            };
            page.keys = page.keys.iter().filter_map(untagged).collect();
            Ok(page)
        };
        untagged.boxed()
    }

    fn check_write(&self) -> BoxFuture<'static, Result<Duration, Fault>> {
        let Participant { endpoint, pipeline } = self.participant.clone();
        let checked = async move {
            let took = write_probe::check(&pipeline, &endpoint.prefix).await?;
            // With one partition, the nodes' own states show as much.
            if let Some(cluster) = endpoint
                .cluster
                .clone()
                .filter(|_| endpoint.node.partitions() > 1)
            {
                cluster.check_home_slots().await?;
            }
            Ok(took)
        };
        checked.boxed()
    }

    fn memory(&self) -> Option<IncarnationId> {
        self.participant.pipeline.incarnation()
    }

    fn agreement(&self, swap: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        if swap.is_some() && self.participant.endpoint.node.is_on_cluster() {
            let message =
                "a set on a cluster cannot be changed: move its slots with the cluster's own tools".into();
            return std::future::ready(Err(Fault::Server { message })).boxed();
        }
        self.participant.change_script().agreement(swap).boxed()
    }

    fn store_window(&self, window: Window) -> BoxFuture<'static, Result<(), Fault>> {
        self.heartbeat
            .clone()
            .store_window(self.participant.clone(), window)
            .boxed()
    }

    fn has_held_lock(&self, client: ClientId) -> BoxFuture<'static, Result<bool, Fault>> {
        let Participant { endpoint, pipeline } = self.participant.clone();
        let key = register::client_key(&endpoint.prefix, client);
        async move { register::has_held_lock(&pipeline, &key).await }.boxed()
    }

    fn was_used_before_guard(&self) -> BoxFuture<'static, Result<bool, Fault>> {
        self.heartbeat
            .clone()
            .was_used_before_guard(self.participant.clone())
            .boxed()
    }

    fn declare_new(&self) -> BoxFuture<'static, Result<(), Fault>> {
        self.heartbeat
            .clone()
            .declare_new(self.participant.clone())
            .boxed()
    }

    fn shorten_registrations(&self, longest: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        let Participant { endpoint, pipeline } = self.participant.clone();
        async move { register::shorten(&pipeline, &endpoint.prefix, longest, None).await }.boxed()
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> BoxFuture<'static, Result<Export, Fault>> {
        self.participant.change_script().export(incarnation, from).boxed()
    }

    fn import(
        &self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> BoxFuture<'static, Result<(), Fault>> {
        self.participant
            .change_script()
            .import(incarnation, marks)
            .boxed()
    }

    fn status(&self) -> NodeState {
        self.participant.pipeline.status().borrow().clone()
    }
}

impl fmt::Debug for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisNode")
            .field("name", &self.participant.endpoint.name)
            .field("state", &self.status())
            .finish()
    }
}
