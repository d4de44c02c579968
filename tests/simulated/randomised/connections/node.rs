//! Implements the library's `Node` trait on the modelled connections.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, ready};
use quorlock::simulation::{
    Action, Admin, Agreement, Export, Fault, IncarnationId, Listener, Listening, Node, NodeState, Request,
    Swap,
};
use tokio::sync::oneshot;

use super::{Answer, Call, Command, Connections, Delivery, Message};
use crate::node_model::{Keyspace, change};

pub(crate) struct SimulatedNode {
    pub(crate) name: Arc<str>,
    pub(crate) server: usize,
    pub(crate) connections: Arc<Connections>,
}

impl fmt::Debug for SimulatedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

pub(crate) fn address(server: usize) -> Arc<str> {
    format!("server{server}").into()
}

impl SimulatedNode {
    pub(crate) fn all(servers: usize, connections: &Arc<Connections>) -> Vec<Arc<dyn Node>> {
        let node = |server| -> Arc<dyn Node> {
            Arc::new(SimulatedNode {
                name: address(server),
                server,
                connections: connections.clone(),
            })
        };
        (0..servers).map(node).collect()
    }

    fn command<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Keyspace) -> Result<T, Fault> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        let (reply, answer) = oneshot::channel();
        if let Some((_, run)) = self.connections.incarnation(self.server) {
            let execute = Box::new(|keyspace: &mut Keyspace| -> Delivery {
                let outcome = work(keyspace);
                Box::new(|| drop(reply.send(outcome)))
            });
            self.connections.send(Message::Command(Command {
                server: self.server,
                run,
                execute,
            }));
        }
        let reason = "simulated".into();
        answer
            .map(|answer| answer.unwrap_or(Err(Fault::ConnectionLost { reason })))
            .boxed()
    }
}

impl Node for SimulatedNode {
    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn call(&self, request: Request, budget: Duration) -> BoxFuture<'static, Answer> {
        let (now, local) = (self.connections.now(), self.connections.local());
        let mut inner = self.connections.inner();
        let link = &inner.links[self.server];
        // Votes count only after a recent heartbeat (M3).
        let needs_beat = matches!(
            request.action,
            Action::Acquire { guard: Some(_), .. } | Action::Extend { guarded: true, .. }
        );
        let is_known =
            !needs_beat || local < link.last_beat.saturating_add(self.connections.heartbeat_period);
        let Some((_, incarnation)) = link.incarnation.clone().filter(|_| link.up && is_known) else {
            let reason = "simulated".into();
            return ready(Err(Fault::Disconnected { reason })).boxed();
        };
        let latest = link.clock.as_ref().map_or(0, |clock| clock.latest(local));
        let call = Call {
            server: self.server,
            connection: link.connection,
            run: link.run,
            id: inner.id(),
            latest: latest.saturating_add(budget.as_micros() as i64),
            incarnation,
            sent: now,
            budget: budget.as_millis() as u64,
            sent_local: local,
            request,
        };
        let owner = call.request.owner;
        match call.request.action {
            Action::Acquire { .. } => {
                if let Some(acquire) = inner.acquire {
                    inner.acquires.insert(owner, acquire);
                }
                inner.last_sent.insert(owner, local);
            }
            Action::Extend { .. } => {
                inner.last_sent.insert(owner, local);
            }
            _ => {}
        }
        let (reply, answer) = oneshot::channel();
        inner.links[self.server].waiting.insert(call.id, reply);
        inner.outbox.push(Message::Call(Box::new(call)));
        drop(inner);
        self.connections.sent.notify_one();
        async move {
            answer.await.unwrap_or_else(|_| {
                Err(Fault::ConnectionLost {
                    reason: "the simulation ended".into(),
                })
            })
        }
        .boxed()
    }

    fn connection(&self) -> Option<u64> {
        Some(self.connections.inner().links[self.server].connection.into())
    }

    fn epoch(&self) -> u64 {
        self.connections.inner().links[self.server].epoch
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let id = {
            let mut inner = self.connections.inner();
            let id = inner.id();
            inner.listeners.insert((self.server, id), (key.clone(), listener));
            id
        };
        self.connections.send(Message::Listen(self.server, id));
        Some(Box::new(StopListening {
            server: self.server,
            id,
            connections: self.connections.clone(),
        }))
    }

    fn clock(&self) -> Option<u64> {
        let local = self.connections.local();
        let inner = self.connections.inner();
        let link = &inner.links[self.server];
        let clock = link.clock.as_ref().filter(|_| link.up)?;
        u64::try_from(clock.estimate(local)).ok()
    }

    fn late_by(&self) -> Option<Duration> {
        let local = self.connections.local();
        let inner = self.connections.inner();
        let uncertainty = inner.links[self.server].clock.as_ref()?.uncertainty(local);
        Some(Duration::from_micros(uncertainty.unsigned_abs()))
    }

    fn clock_advanced(&self) -> Duration {
        Duration::from_micros(self.connections.inner().links[self.server].advanced)
    }

    fn memory(&self) -> Option<IncarnationId> {
        let inner = self.connections.inner();
        inner.links[self.server]
            .incarnation
            .as_ref()
            .map(|(_, incarnation)| incarnation.id())
    }

    fn status(&self) -> NodeState {
        NodeState::Up { warnings: Vec::new() }
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

impl Admin for SimulatedNode {
    fn agreement(&self, swap: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        self.command(|keyspace| change::agreement(keyspace, swap))
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> BoxFuture<'static, Result<Export, Fault>> {
        self.command(move |keyspace| change::export(keyspace, incarnation, from))
    }
}

struct StopListening {
    server: usize,
    id: u64,
    connections: Arc<Connections>,
}

impl Drop for StopListening {
    fn drop(&mut self) {
        let left = self.connections.inner().listeners.remove(&(self.server, self.id));
        // Not while `connections` is locked: this may be the listener's last reference.
        drop(left);
        self.connections
            .send(Message::StopListening(self.server, self.id));
    }
}

/// Wraps the future of an acquire, and attributes the requests that are sent during its polls to that acquire.
pub(crate) struct Tagged<F> {
    pub(crate) connections: Arc<Connections>,
    pub(crate) acquire: u32,
    pub(crate) future: Pin<Box<F>>,
}

impl<F: Future> Future for Tagged<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        this.connections.inner().acquire = Some(this.acquire);
        let polled = this.future.as_mut().poll(context);
        this.connections.inner().acquire = None;
        polled
    }
}
