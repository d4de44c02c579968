//! Membership changes (N): what clients see (`clients.rs`), what proposers do (`proposers.rs`), and how an operator recovers a
//! node set whose change is stuck (`ways_out.rs`).

mod clients;
mod proposers;
mod ways_out;

use std::future::pending;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, FutureExt};
use quorlock::change::{AgreedView, ChangeError, Proposer};
use quorlock::simulation::{
    Admin, Agreement, Export, Fault, IncarnationId, Listener, Listening, Node, Request, StoredMark, Swap,
    simulate_host_on_this_thread,
};
use quorlock::{Redlock, RedlockBuilder};
use tokio::time::sleep;

use crate::node_model::{Keyspace, change};
use crate::scripted::nodes::{Answer, Reachable, Server, ms};

/// The TTL and the guard window.
const TTL: Duration = Duration::from_secs(6);
const OLD: [usize; 3] = [0, 1, 2];
const NEW: [usize; 3] = [3, 4, 5];

fn addresses(list: &[usize]) -> Vec<Arc<str>> {
    list.iter()
        .map(|server| format!("server{server}").into())
        .collect()
}

/// Six servers, as one process reaches them.
struct Network {
    servers: Vec<Arc<Server>>,
    faults: Arc<Faults>,
}

#[derive(Debug, Default)]
struct Faults {
    cut_off: Mutex<Vec<usize>>,
    /// How many more requests of a proposer get through. Later requests are lost.
    requests_left: AtomicI64,
    /// How much longer each page of an export takes.
    page_time: Mutex<Duration>,
}

impl Network {
    fn new() -> Network {
        // Ballots and the IDs of views must follow the seed.
        simulate_host_on_this_thread(SystemTime::now);
        let servers = Server::several(6, ms(1));
        Network {
            servers,
            faults: Arc::default(),
        }
        .without(&[])
    }

    /// Returns the same servers for another process, from which some of them are unreachable.
    fn without(&self, cut_off: &[usize]) -> Network {
        let faults = Faults {
            cut_off: cut_off.to_vec().into(),
            requests_left: i64::MAX.into(),
            page_time: Mutex::default(),
        };
        Network {
            servers: self.servers.clone(),
            faults: faults.into(),
        }
    }

    fn cut_off(&self, servers: &[usize]) {
        *self.faults.cut_off.lock().unwrap() = servers.to_vec();
    }

    fn nodes(&self) -> Vec<Arc<dyn Node>> {
        let wire = |(number, server): (usize, &Arc<Server>)| -> Arc<dyn Node> {
            Arc::new(Wire {
                number,
                line: server.clone().reach(),
                server: server.clone(),
                faults: self.faults.clone(),
            })
        };
        self.servers.iter().enumerate().map(wire).collect()
    }

    /// Returns a client that begins with the old list, and follows changes.
    fn follower(&self) -> Redlock {
        let nodes = self.nodes();
        builder()
            .custom_set(nodes[..3].to_vec(), Arc::new(nodes))
            .unwrap()
    }

    /// Returns a client that knows these servers only.
    fn client(&self, list: &[usize]) -> Redlock {
        let nodes = self.nodes();
        builder()
            .custom_nodes(list.iter().map(|server| nodes[*server].clone()).collect())
            .unwrap()
    }

    fn proposer(&self) -> Proposer {
        builder()
            .custom_proposer(addresses(&OLD), Arc::new(self.nodes()))
            .unwrap()
    }

    async fn begin(&self, target: &[usize]) -> Result<Arc<AgreedView>, ChangeError> {
        let mut proposer = self.proposer();
        let plan = proposer.plan(addresses(target)).await?;
        proposer.begin(&plan).await
    }

    async fn change(&self, target: &[usize]) -> Result<Arc<AgreedView>, ChangeError> {
        carry_out(self.proposer(), target).await
    }

    /// Returns the views that are installed.
    fn views(&self) -> Vec<Arc<AgreedView>> {
        self.servers
            .iter()
            .filter_map(|server| server.with_keyspace(|keyspace| change::view(keyspace)))
            .collect()
    }
}

fn builder() -> RedlockBuilder {
    Redlock::builder().guard_window(TTL)
}

async fn carry_out(mut proposer: Proposer, target: &[usize]) -> Result<Arc<AgreedView>, ChangeError> {
    let plan = proposer.plan(addresses(target)).await?;
    proposer.carry_out(&plan).await
}

#[derive(Debug)]
struct Wire {
    number: usize,
    server: Arc<Server>,
    line: Arc<dyn Node>,
    faults: Arc<Faults>,
}

impl Wire {
    fn check(&self) -> Result<(), Fault> {
        match self.faults.cut_off.lock().unwrap().contains(&self.number) {
            true => Err(Fault::Disconnected {
                reason: "cut off".into(),
            }),
            false => Ok(()),
        }
    }

    fn command<T>(
        &self,
        work: impl FnOnce(&mut Keyspace) -> Result<T, Fault> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        let (server, reached) = (self.server.clone(), self.check());
        let is_lost = self.faults.requests_left.fetch_sub(1, SeqCst) <= 0;
        Box::pin(async move {
            if is_lost {
                pending::<()>().await;
            }
            sleep(ms(fastrand::u64(1..5))).await;
            reached.and_then(|()| server.with_keyspace(work))
        })
    }
}

impl Node for Wire {
    fn name(&self) -> &Arc<str> {
        self.line.name()
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        let call = self.check().map(|()| self.line.call(request, request_timeout));
        async { call?.await }.boxed()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        self.line.listen(key, listener)
    }

    fn clock(&self) -> Option<u64> {
        self.line.clock()
    }

    fn memory(&self) -> Option<IncarnationId> {
        self.server
            .with_keyspace(|keyspace| change::incarnation(keyspace))
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

impl Admin for Wire {
    fn agreement(&self, swap: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        self.command(|keyspace| change::agreement(keyspace, swap))
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> BoxFuture<'static, Result<Export, Fault>> {
        let page = self.command(move |keyspace| change::export(keyspace, incarnation, from));
        sleep(*self.faults.page_time.lock().unwrap())
            .then(|()| page)
            .boxed()
    }

    fn import(
        &self,
        incarnation: IncarnationId,
        marks: Vec<StoredMark>,
    ) -> BoxFuture<'static, Result<(), Fault>> {
        self.command(move |keyspace| change::import(keyspace, incarnation, &marks))
    }
}
