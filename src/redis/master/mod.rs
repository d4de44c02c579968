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

use futures_util::future::{BoxFuture, Either, FutureExt};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::node::{
    Action, Admin, Answer, Broadcast, ClientId, ClientInfo, Fault, KeyState, Listener, Listening, Node,
    NodeState, Reply, Request, Responder,
};
use crate::options::CLIENT_SUFFIX;
use crate::protocol::node::event::Event;
use crate::protocol::set::incarnation::IncarnationId;
use crate::redis::admin::bulk;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::connection::pubsub::announcements::Announcements;
use crate::redis::connection::pubsub::subscriber::Subscribers;
use crate::redis::heartbeat::{Heartbeat, NodeHandle, register};
use crate::redis::scripts::client_info;
use crate::redis::wire::resp;
use crate::sys::changes::ChangeCount;
use crate::sys::runtime::Runtime;
use driver::Driver;
use replicas::Replicas;

const RUNTIME_ENDED: &str =
    "the runtime that it was connected on has ended (a client with own_thread(true) outlives it)";

/// A Redis or Valkey master. Background tasks keep it connected until it leaves the node set or is dropped.
pub(crate) struct RedisNode {
    handle: NodeHandle,
    heartbeat: Arc<Heartbeat>,
    announcements: Announcements,
    /// `None` if votes count without waiting for replicas.
    replicas: Option<Replicas>,
    runtime: Runtime,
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
        let pipeline = Arc::new(Pipeline::new(
            has_discovery,
            endpoint.time.clone(),
            health_changes,
        ));
        let retired = CancellationToken::new();
        let stop = retired.child_token();
        let replicas = endpoint.node.acknowledgement.map(|wanted| {
            let (replicas, worker) = Replicas::new(endpoint.clone(), wanted);
            runtime.spawn_supervised(stop.clone().run_until_cancelled_owned(worker));
            replicas
        });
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
            replicas,
            runtime: runtime.clone(),
            retired,
            _stop_tasks: stop.drop_guard(),
        }
    }

    fn send(&self, responder: Responder) {
        let is_acquire = matches!(responder.broadcast().request.action, Action::Acquire { .. });
        if is_acquire && self.heartbeat.only_observes() && !responder.broadcast().request.is_trial {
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

/// Holds a grant back until the lease of a holder whose key has expired early has ended (G13).
async fn delay_grant(
    answer: impl Future<Output = Answer>,
    endpoint: Arc<Endpoint>,
    asked_at: Option<i64>,
    runtime: Runtime,
) -> Answer {
    let reply = answer.await?;
    if matches!(reply, Reply::Granted { .. } | Reply::Joined { .. })
        && let Some(delay) = endpoint.grant_delay(asked_at)
    {
        // As a task, because the caller may have no timers (T6).
        let waited = runtime.spawn(async move { sleep(delay).await }).await;
        waited.map_err(|_| Fault::ConnectionLost {
            reason: RUNTIME_ENDED.into(),
        })?;
    }
    Ok(reply)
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

    fn call(&self, mut request: Request, budget: Duration) -> BoxFuture<'static, Answer> {
        let NodeHandle { endpoint, pipeline } = &self.handle;
        request.key = endpoint.key(&request.key);
        let can_be_delayed = endpoint.may_delay_grants() && matches!(request.action, Action::Acquire { .. });
        let asked_at = can_be_delayed.then(|| endpoint.time.earliest());
        let (responder, answer) = Broadcast::new(request, Instant::now(), budget, 1).channel(0);
        let link = self.replicas.as_ref().and_then(|_| pipeline.link());
        self.send(responder);
        let answer = match self.replicas.clone() {
            Some(replicas) => Either::Left(replicas.confirm(link, answer)),
            None => Either::Right(answer),
        };
        match asked_at {
            Some(asked_at) => delay_grant(answer, endpoint.clone(), asked_at, self.runtime.clone()).boxed(),
            None => answer.boxed(),
        }
    }

    fn submit(&self, responder: Responder) -> Option<Responder> {
        // A slot needs its own copy of the request, whose key has the slot's tag. Waiting for replicas needs a future, and so
        // does delaying a grant after a fail-over.
        if self.handle.endpoint.may_delay_grants() || self.replicas.is_some() {
            return Some(responder);
        }
        self.send(responder);
        None
    }

    fn has_abandoned_acquires(&self) -> bool {
        self.handle.pipeline.has_abandoned_acquires()
    }

    fn expect_deletion(&self, deletion: &Request) {
        let key = self.handle.endpoint.key(&deletion.key);
        self.handle.pipeline.expect_deletion(&Request {
            key,
            ..deletion.clone()
        });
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
