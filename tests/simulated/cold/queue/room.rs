//! One contended lock on five nodes, with its holders and waiters. All times are in milliseconds.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::poll;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock::{AcquireError, Lease, LeaseHandle, LockRequest, Redlock};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::cold::SharedLedger;
use crate::cold::latency::Latency;
use crate::cold::plan::Plan;
use crate::cold::process::{Host, ms};
use crate::cold::world::World;

pub(super) const NAME: &str = "contended";
pub(super) const NODES: usize = 5;
pub(super) const DEFAULT_TTL: u64 = 30_000;
/// Arrivals this far apart have the same order on every clock, whatever the latencies.
pub(super) const CLEARLY_LATER: u64 = 50;
/// Longer than a waiter's slowest poll, so that a missed wake-up shows as a time and not as a hang.
pub(super) const PATIENCE: u64 = 20_000;
const PERMITS: usize = 3;
pub(super) const HOLD: u64 = 5;
/// Enough for a client to connect, ask and subscribe.
const START_UP: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Lock,
    Permits,
    /// A writer holds the lock, and two of three waiters are readers.
    Readers,
}

impl Kind {
    pub(super) fn of(seed: u64) -> Kind {
        [Kind::Lock, Kind::Permits, Kind::Readers][seed as usize % 3]
    }

    fn request(self, redlock: &Redlock, is_reader: bool) -> LockRequest {
        match self {
            Kind::Permits => redlock.semaphore(NAME, PERMITS),
            _ if is_reader => redlock.lock(NAME).shared(),
            _ => redlock.lock(NAME),
        }
    }

    pub(super) fn capacity(self) -> usize {
        if self == Kind::Permits { PERMITS } else { 1 }
    }
}

/// What a waiter does. Its client then stays connected, as a service's would.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Once,
    /// Waits again after each release.
    Repeats,
    /// Reaches its limit after this time.
    TimesOut(u64),
    /// Drops its acquire after this time.
    Cancels(u64),
    /// Waits once, with this head start.
    Urgent(u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) client: usize,
    pub(super) is_reader: bool,
    pub(super) from: u64,
    /// `u64::MAX` while the lease is held.
    pub(super) to: u64,
}

type Grants = Rc<RefCell<Vec<Grant>>>;

/// A client that took the lock before any waiter came.
struct Holder {
    client: usize,
    lease: LeaseHandle,
    release: Rc<Notify>,
}

pub(super) struct Room {
    pub(super) world: World,
    pub(super) kind: Kind,
    pub(super) waiter_ttl: u64,
    /// The latencies of further clients. If empty, each node has a constant one.
    pub(super) latencies: Vec<Latency>,
    /// How long further waiters have to connect.
    pub(super) start_up: u64,
    holders: Vec<Holder>,
    grants: Grants,
}

impl Room {
    /// Returns a room in which the lock, or every permit, is held.
    pub(super) fn new(seed: u64, ledger: SharedLedger, kind: Kind, holder_ttl: u64) -> Room {
        let mut world = World::new(
            Rng::with_seed(seed),
            Plan::without_faults(NODES, DEFAULT_TTL),
            ledger,
        );
        world.settle();
        world.subscriber_step = 1;
        world.note("run", format_args!("{kind:?}"));
        let mut room = Room {
            world,
            kind,
            waiter_ttl: DEFAULT_TTL,
            latencies: vec![Latency::Jitter(1, 3); NODES],
            start_up: START_UP,
            holders: Vec::new(),
            grants: Grants::default(),
        };
        for _ in 0..kind.capacity() {
            room.add_holder(holder_ttl);
        }
        room
    }

    /// Starts a client with the library's default settings. Returns its number.
    pub(super) fn start(&mut self, job: impl AsyncFnOnce(&Host, &Redlock) + 'static) -> usize {
        let members = self.world.members.clone();
        let process = self.world.spawn();
        process.routes.latencies = self.latencies.clone();
        let host = process.host.clone();
        process.set_job(async move {
            let redlock = host.builder(&members).connect().await.unwrap();
            // This polls the job only when it was woken, and not in each step of the process.
            FuturesUnordered::from_iter([job(&host, &redlock)]).next().await;
            pending().await
        });
        process.host.number
    }

    fn add_holder(&mut self, ttl: u64) {
        let (kind, grants) = (self.kind, self.grants.clone());
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let client = self.start(async move |host, redlock| {
            let lease = kind.request(redlock, false).ttl(ms(ttl)).acquire().await.unwrap();
            let release = Rc::new(Notify::new());
            sender.send((lease.handle(), release.clone())).unwrap();
            hold(host, &grants, lease, false, release.notified()).await;
        });
        self.world.pass(START_UP);
        let (lease, release) = receiver.try_recv().expect("a free lock is granted at once");
        self.holders.push(Holder {
            client,
            lease,
            release,
        });
    }

    /// Lets waiters arrive, `apart` from each other and clearly before any later ones. Returns the numbers of their clients.
    pub(super) fn add_waiters(&mut self, waiters: &[Waiter], apart: u64) -> Vec<usize> {
        let mut clients = Vec::new();
        let mut arrival = self.world.now + self.start_up;
        for &waiter in waiters {
            let (kind, ttl, grants) = (self.kind, self.waiter_ttl, self.grants.clone());
            let is_reader = kind == Kind::Readers && !self.world.one_in(3);
            clients.push(self.start(async move |host, redlock| {
                sleep(ms(arrival.checked_sub(host.now()).expect("connected in time"))).await;
                host.note("arrived", format_args!("{waiter:?}, reader: {is_reader}"));
                let request = || kind.request(redlock, is_reader).ttl(ms(ttl));
                while let Some(lease) = wait(request(), waiter).await {
                    hold(host, &grants, lease, is_reader, sleep(ms(HOLD))).await;
                    if !matches!(waiter, Waiter::Repeats) {
                        return;
                    }
                }
                host.note("gave up", "");
            }));
            arrival += apart;
        }
        // The lock stays held meanwhile, so no message is urgent.
        self.world.subscriber_step = CLEARLY_LATER;
        self.world.pass(arrival + START_UP - self.world.now);
        self.world.subscriber_step = 1;
        clients
    }

    /// Starts a client that is a waiter of the kind `Once` from `arrival` on. Its inbox is open by then.
    pub(super) fn add_waiter_at(&mut self, arrival: u64) -> usize {
        let grants = self.grants.clone();
        self.start(async move |host, redlock| {
            assert!(redlock.lock(NAME).within(ms(START_UP)).acquire().await.is_err());
            sleep(ms(arrival.checked_sub(host.now()).expect("ready in time"))).await;
            host.note("arrived", "");
            let lease = redlock.lock(NAME).forever().acquire().await.unwrap();
            hold(host, &grants, lease, false, sleep(ms(HOLD))).await;
        })
    }

    /// Starts a client whose tasks wait together. They are polled and cancelled at random moments, all within three seconds.
    pub(super) fn add_cancelled_tasks(&mut self, mut rng: Rng) {
        let kind = self.kind;
        self.start(async move |host, redlock| {
            host.note("arrived", "tasks that are cancelled");
            let is_reader = kind == Kind::Readers && rng.bool();
            let acquire = || {
                kind.request(redlock, is_reader)
                    .ttl(ms(2_000))
                    .forever()
                    .acquire()
            };
            // The first wait opens the client's inbox.
            assert!(timeout(ms(START_UP), acquire()).await.is_err());
            let mut tasks = Vec::new();
            for _ in 0..rng.usize(2..5) {
                tasks.push(Box::pin(acquire()));
                assert!(poll!(tasks.last_mut().unwrap()).is_pending());
                sleep(ms(rng.u64(1..4))).await;
            }
            while !tasks.is_empty() {
                // After the longest pause, the head is skipped.
                if let Some(pause) = rng.choice([0, 0, 0, 0, 1, 3, 20, 500]).filter(|pause| *pause > 0) {
                    sleep(ms(pause)).await;
                }
                for task in tasks.iter_mut().filter(|_| rng.u8(..4) > 0) {
                    assert!(poll!(task).is_pending());
                }
                let oldest_or_any = if rng.bool() { 0 } else { rng.usize(..tasks.len()) };
                drop(tasks.remove(oldest_or_any));
            }
        });
    }

    /// Makes one of the first holders release. Other permits stay held, so all waiters pass through the free permit.
    pub(super) fn release(&mut self) {
        self.holders.pop().unwrap().release.notify_one();
    }

    /// Kills one of the first holders. Returns when the first of its keys on these nodes expires.
    pub(super) fn crash_holder(&mut self, nodes: &[usize]) -> u64 {
        let Holder { client, lease, .. } = self.holders.pop().unwrap();
        let process = &self.world.processes[self.world.find(client).unwrap()];
        let deadline = process.inside(|| process.host.time_of(lease.deadline()));
        for grant in self
            .grants
            .borrow_mut()
            .iter_mut()
            .filter(|it| it.client == client)
        {
            // The protected work may outlive the process.
            grant.to = deadline;
        }
        self.kill(client);
        // A renewal may still be in flight.
        self.world.pass(10);
        let is_expired = |time: &u64| {
            nodes.iter().any(|node| {
                let node = &mut self.world.nodes[*node];
                let owners = node.server.lock_owners(node.clock.read(*time));
                owners.iter().all(|(_, owner)| *owner != lease.owner())
            })
        };
        (deadline..=deadline + DEFAULT_TTL).find(is_expired).unwrap()
    }

    pub(super) fn kill(&mut self, client: usize) {
        self.world.kill(self.world.find(client).unwrap());
        self.world.note("killed", format_args!("client {client}"));
    }

    /// Stops a process. Its connections and subscriptions stay.
    pub(super) fn stop(&mut self, client: usize) {
        let process = self.world.find(client).unwrap();
        self.world.processes[process].is_frozen = true;
        self.world.note("frozen", format_args!("client {client}"));
    }

    /// Returns the waiters' grants, in the order of time.
    pub(super) fn grants(&self) -> Vec<Grant> {
        let mut grants = self.grants.borrow()[self.kind.capacity()..].to_vec();
        grants.sort_by_key(|grant| grant.from);
        grants
    }

    /// Lets time pass until each of these clients has held the lock.
    pub(super) fn serve(&mut self, clients: &[usize]) {
        let end = self.world.now + PATIENCE;
        let mut waiting = clients.to_vec();
        while !waiting.is_empty() {
            assert!(self.world.now < end, "{:?}: never served: {waiting:?}", self.kind);
            self.world.pass(20);
            let grants = self.grants.borrow();
            waiting.retain(|client| !grants.iter().any(|it| it.client == *client && it.to < u64::MAX));
        }
    }

    pub(super) fn measure(&self, what: &str, value: u64) {
        let what = format!("{what} ({:?})", self.kind);
        self.world.note("measured", format_args!("{value} {what}"));
        self.world.ledger.borrow_mut().figures.push((what, value));
    }
}

impl Drop for Room {
    /// Checks exclusion, so that no run goes without that check, not even one that has failed otherwise.
    fn drop(&mut self) {
        let grants = self.grants.borrow();
        for time in grants.iter().map(|grant| grant.from) {
            let held = Vec::from_iter(grants.iter().filter(|it| (it.from..it.to).contains(&time)));
            if held.len() > self.kind.capacity() && held.iter().any(|it| !it.is_reader) {
                let violation = format!("too many holders at {time}: {held:?}");
                self.world.ledger.borrow_mut().violations.push(violation);
            }
        }
    }
}

pub(super) fn queue_key() -> String {
    format!("quorlock:{NAME}#queue#views")
}

/// Returns `None` if the waiter has given up.
async fn wait(request: LockRequest, waiter: Waiter) -> Option<Lease> {
    let outcome = match waiter {
        Waiter::Once | Waiter::Repeats => request.forever().acquire().await,
        Waiter::Urgent(time) => request.head_start(ms(time)).forever().acquire().await,
        Waiter::Cancels(limit) => timeout(ms(limit), request.forever().acquire()).await.ok()?,
        Waiter::TimesOut(limit) => match request.within(ms(limit)).acquire().await {
            Err(AcquireError::Held { .. }) => return None,
            outcome => outcome,
        },
    };
    Some(outcome.unwrap())
}

async fn hold(host: &Host, grants: &Grants, lease: Lease, is_reader: bool, work: impl Future<Output = ()>) {
    host.note("granted", "");
    let index = grants.borrow().len();
    grants.borrow_mut().push(Grant {
        client: host.number,
        is_reader,
        from: host.now(),
        to: u64::MAX,
    });
    work.await;
    assert!(lease.is_held(), "client {} has lost its lease", host.number);
    grants.borrow_mut()[index].to = host.now();
    host.note("released", "");
    let _ = lease.release().await;
}
