//! A Redis or Valkey master as a node: [`RedisNode`] implements the `Node` trait of `src/node/`.
//!
//! | file | job |
//! |---|---|
//! | `connector.rs` | creates the nodes of a node set, and retires those that leave it |
//! | `driver.rs` | the task that does the I/O for a node's state machine |
//! | `upkeep.rs` | renews an open connection's credentials, and follows DNS changes |
//! | `replicas.rs` | delays a vote until the replicas have acknowledged it |
//! | `admin.rs` | implements the operators' calls |

mod admin;
pub(crate) mod connector;
mod driver;
mod replicas;
mod upkeep;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::node::keys::NodeId;
use crate::node::{
    Admin, Answer, Broadcast, ClientId, ClientInfo, Fault, KeyState, Listener, Listening, Node, NodeState,
    Outstanding, Request, Responder,
};
use crate::options::CLIENT_SUFFIX;
use crate::protocol::node::event::Event;
use crate::protocol::set::incarnation::IncarnationId;
use crate::redis::admin::bulk;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::pipeline::votes::VoteGate;
use crate::redis::connection::pubsub::announcements::Announcements;
use crate::redis::connection::pubsub::subscriber::Subscribers;
use crate::redis::heartbeat::{Heartbeat, NodeHandle, register};
use crate::redis::scripts::client_info;
use crate::redis::wire::resp;
use crate::sys::changes::ChangeCount;
use crate::sys::runtime::Runtime;
use driver::Driver;

const RUNTIME_ENDED: &str =
    "the runtime that it was connected on has ended (a client with own_thread(true) outlives it)";

/// A Redis or Valkey master. Background tasks keep it connected until it leaves the node set or is dropped.
pub(crate) struct RedisNode {
    handle: NodeHandle,
    heartbeat: Arc<Heartbeat>,
    announcements: Announcements,
    retired: CancellationToken,
    _stop_tasks: DropGuard,
}

impl RedisNode {
    fn start(
        endpoint: Endpoint,
        heartbeat: &Arc<Heartbeat>,
        health_changes: Arc<ChangeCount>,
        subscribers: Subscribers,
        runtime: &Runtime,
    ) -> RedisNode {
        let endpoint = Arc::new(endpoint);
        let has_discovery = endpoint.discovery.is_some();
        let retired = CancellationToken::new();
        let stop = retired.child_token();
        let replicas = endpoint.node.acknowledgement.map(|wanted| {
            let (replicas, inbox) = mpsc::unbounded_channel();
            let worker = replicas::confirm_votes(endpoint.clone(), wanted, inbox);
            runtime.spawn_supervised(stop.clone().run_until_cancelled_owned(worker));
            replicas
        });
        let votes = VoteGate {
            endpoint: endpoint.clone(),
            replicas,
        };
        let pipeline = Arc::new(Pipeline::new(
            has_discovery,
            endpoint.time.clone(),
            health_changes,
            votes,
        ));
        let driver = Driver::new(endpoint.clone(), pipeline.clone(), heartbeat.clone());
        let (announcements, subscriptions) =
            Announcements::new(endpoint.clone(), pipeline.clone(), subscribers);
        let handle = NodeHandle { endpoint, pipeline };
        let report_stop = ReportStop {
            node: handle.clone(),
            retired: retired.clone(),
        };
        runtime.spawn_supervised(stop.clone().run_until_cancelled_owned(async move {
            let _report_stop = report_stop;
            driver.run().await;
        }));
        runtime.spawn_supervised(stop.clone().run_until_cancelled_owned(subscriptions));
        RedisNode {
            handle,
            heartbeat: heartbeat.clone(),
            announcements,
            retired,
            _stop_tasks: stop.drop_guard(),
        }
    }

    fn send(&self, responder: Responder) {
        if responder.is_acquire() && self.heartbeat.only_observes() && !responder.request().is_trial {
            let fault = Fault::disconnected("this client was built with observe(), and cannot take locks");
            return responder.answer(Err(fault));
        }
        self.handle.pipeline.submit(responder);
    }

    /// Closes the connections permanently, when the node leaves the node set. Dropping is not enough, because older leases
    /// may still refer to the node.
    fn retire(&self) {
        self.retired.cancel();
        self.handle.endpoint.forget_server();
    }
}

/// Tells the state machine that its driver has ended: the node was retired or dropped, or its runtime was shut down.
struct ReportStop {
    node: NodeHandle,
    retired: CancellationToken,
}

impl Drop for ReportStop {
    fn drop(&mut self) {
        // `retire` has done this already, but the driver may have connected on another thread in the meantime.
        self.node.endpoint.forget_server();
        let fault = if self.retired.is_cancelled() {
            Fault::NoMember
        } else {
            Fault::disconnected(RUNTIME_ENDED)
        };
        self.node.pipeline.report(Event::Stopped(fault));
    }
}

impl Node for RedisNode {
    fn name(&self) -> &Arc<str> {
        &self.handle.endpoint.name
    }

    fn call(&self, request: Request, budget: Duration) -> BoxFuture<'static, Answer> {
        let mut outstanding = Outstanding::of(Broadcast::new(request, None, 1));
        self.send(outstanding.expect(0, NodeId::of(&self.handle.pipeline), Instant::now(), budget));
        outstanding.map(|(_, answer)| answer).boxed()
    }

    fn submit(&self, responder: Responder) -> Option<Responder> {
        self.send(responder);
        None
    }

    fn batch(&self) -> Option<Box<dyn Send + '_>> {
        Some(Box::new(self.handle.pipeline.batch()))
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        Some(
            self.announcements
                .listen(&self.handle.endpoint.key(key), listener),
        )
    }

    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        let NodeHandle { endpoint, pipeline } = self.handle.clone();
        let keys: Vec<_> = keys.iter().map(|key| endpoint.key(key)).collect();
        async move { bulk::inspect(&pipeline, &endpoint.prefix, &keys).await }.boxed()
    }

    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        let node = self.handle.clone();
        async move {
            let description = register::client_description(&node, client).await?;
            Ok(description.as_deref().and_then(client_info::decode))
        }
        .boxed()
    }

    fn keep_client_info(&self, client: ClientId, ttl: Duration) -> BoxFuture<'static, Result<(), Fault>> {
        // Redis 6.2 has no `PEXPIRE ... GT`.
        const PROLONG: &str = "if redis.call('PTTL', KEYS[1]) < tonumber(ARGV[1]) then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return 1";
        let node = self.handle.clone();
        let key = format!("{}{client}{CLIENT_SUFFIX}", node.endpoint.prefix);
        let command = resp::eval(PROLONG, &[key], &[ttl.as_millis().to_string()]);
        async move { node.pipeline.ask_one(command).await.map(drop) }.boxed()
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn status(&self) -> NodeState {
        self.handle.pipeline.status()
    }

    fn left_out(&self, guard: Option<Duration>) -> Option<Fault> {
        self.handle.pipeline.left_out(guard)
    }

    fn is_recovering(&self) -> bool {
        self.handle.pipeline.is_recovering()
    }

    fn connection(&self) -> Option<u64> {
        Some(self.handle.pipeline.generation())
    }

    fn epoch(&self) -> u64 {
        self.handle.pipeline.epoch()
    }

    fn memory(&self) -> Option<IncarnationId> {
        self.handle.pipeline.incarnation()
    }

    fn clock(&self) -> Option<u64> {
        self.handle.pipeline.clock()
    }

    fn late_by(&self) -> Option<Duration> {
        self.handle.pipeline.time().uncertainty()
    }

    fn clock_advanced(&self) -> Duration {
        self.handle.pipeline.time().jumped_forward()
    }
}

impl fmt::Debug for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisNode")
            .field("name", self.name())
            .field("state", &self.status())
            .finish()
    }
}
