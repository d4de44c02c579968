//! A client process that runs the tasks that a scene gives it, so that a scene reads in the order of time.

use std::cell::OnceCell;
use std::fmt::Display;
use std::rc::Rc;

use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock::{Backoff, Lease, Redlock};
use tokio::sync::mpsc;

use crate::cold::jobs::{give_up, work_under};
use crate::cold::latency::Latency;
use crate::cold::process::{Host, ms};
use crate::cold::world::World;

/// How long a client may take to connect, in milliseconds. That needs several round trips, each of which may be slow.
pub(super) const CONNECT_TIMEOUT: u64 = 40_000;

/// A task's result, once the task has ended.
pub(super) type Outcome<T> = Rc<OnceCell<T>>;

type Task = Box<dyn FnOnce(Rc<Host>, Redlock) -> LocalBoxFuture<'static, ()>>;

pub(super) struct Client {
    pub(super) number: usize,
    tasks: mpsc::UnboundedSender<Task>,
}

impl Client {
    /// Starts a process that connects, and then runs tasks until it is killed. If it cannot connect, it reports that and exits.
    pub(super) fn start(world: &mut World, latencies: Vec<Latency>) -> Client {
        let (tasks, mut new_tasks) = mpsc::unbounded_channel::<Task>();
        let ttl = ms(world.plan.window);
        let process = world.start(&world.members.clone(), async move |host, builder| {
            let builder = builder.ttl(ttl).backoff(Backoff::default());
            let redlock = match builder.connect_timeout(ms(CONNECT_TIMEOUT)).connect().await {
                Ok(redlock) => redlock,
                Err(error) => return violation(&host, "a client cannot connect", error),
            };
            let mut running = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(task) = new_tasks.recv() => running.push(task(host.clone(), redlock.clone())),
                    Some(()) = running.next() => {}
                    else => return,
                }
            }
        });
        process.routes.latencies = latencies;
        let number = process.host.number;
        Client { number, tasks }
    }

    /// Starts a task, as soon as the client has connected and time passes.
    pub(super) fn spawn<T: 'static>(
        &self,
        task: impl AsyncFnOnce(Rc<Host>, Redlock) -> T + 'static,
    ) -> Outcome<T> {
        let outcome = Outcome::default();
        let result = outcome.clone();
        // This fails if the client could not connect, which it has reported.
        let _ = self.tasks.send(Box::new(|host, redlock| {
            async move { drop(result.set(task(host, redlock).await)) }.boxed_local()
        }));
        outcome
    }
}

/// Reports that a client has got a wrong answer.
pub(super) fn violation(host: &Host, what: &str, detail: impl Display) {
    let text = format!("{what}: client {} at {}: {detail}", host.number, host.now());
    host.ledger.borrow_mut().violations.push(text);
}

/// Holds a lease during `work`, records the hold, and releases the lease. Returns whether it was kept: a loss is a violation.
pub(super) async fn keep(host: &Host, lease: Lease, work: impl Future<Output = ()>) -> bool {
    let (grant, lost) = work_under(host, &lease, None, work).await;
    if let Some(lost) = &lost {
        violation(host, "a holder with a quorum has lost its lease", lost);
    }
    give_up(host, grant);
    let _ = lease.release().await;
    lost.is_none()
}
