//! One holder's runtime stalls at the worst times: right after its acquire, before its call has returned, again and
//! again, and across its limits (A5, E10, L10). Times are in milliseconds.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, ready};

use fastrand::Rng;
use futures_util::poll;
use quorlock::{Leadership, LeaseHandle, LossReason, Occurrence, Redlock, RedlockBuilder, RunError};
use tokio::time::sleep;

use super::gate::{Gate, Uninstall};
use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;
use super::{SharedLedger, Simulation};

const TTL: u64 = 6_000;
/// Longer than any round trip here.
const ROUND_TRIP: u64 = 100;

const RESCUES: Simulation = Simulation {
    scenario: run,
    seeds: (44, 220),
    events: &[
        "outlasted a node with replies unread",
        "late lock",
        "late multi-lock",
        "late lock of a scope",
        "late leadership",
        "late attach",
        "late call cancelled",
        "late call no longer polled",
        "old lease nested",
        "lost at max_stall",
        "lost without a second client",
        "told to stop at max_hold",
        "granted beside a blocking task",
        "answered beside a task that blocks for long",
        "work dropped after a pause",
        "leader dropped after a pause",
        "attached after two stalls",
        "output of a lost term dropped",
        "output of a whole term returned",
    ],
    rare_events: &[],
};

#[test]
fn a_stall_at_any_time_keeps_the_lease_or_stops_the_work() {
    RESCUES.run_many();
}

struct Holder {
    host: Rc<Host>,
    gate: Gate,
    rng: Rng,
    nodes: Vec<usize>,
    /// When the world lets node 0 fail.
    failure: Rc<Cell<Option<u64>>>,
    /// For how long the world is to pause the whole process.
    pause: Rc<Cell<Option<u64>>>,
}

fn run(seed: u64, ledger: SharedLedger) {
    let _uninstall = Uninstall;
    let mut rng = Rng::with_seed(seed);
    let nodes = Vec::from_iter(0..[3, 5][rng.usize(..2)]);
    let mut world = World::new(rng.fork(), Plan::without_faults(nodes.len(), TTL), ledger);
    world.settle();
    // The first nodes are a bare majority, and answer well before the others.
    let is_near = |node: &usize| *node <= nodes.len() / 2;
    let latency = |node| Latency::Constant(rng.u64(if is_near(node) { 1..5 } else { 15..40 }));
    let latencies = nodes.iter().map(latency).collect();
    let (failure, is_done) = (Rc::new(Cell::new(None)), Rc::new(Cell::new(false)));
    let (own_failure, own_is_done, own_rng) = (failure.clone(), is_done.clone(), rng.fork());
    let pause = Rc::new(Cell::new(None));
    let own_pause = pause.clone();
    let process = world.start(&nodes.clone(), async move |host, builder| {
        let mut holder = Holder {
            host,
            gate: Gate::default(),
            rng: own_rng,
            nodes,
            failure: own_failure,
            pause: own_pause,
        };
        if let Err(violation) = holder.play(seed, builder.ttl(ms(TTL))).await {
            holder.host.ledger.borrow_mut().violations.push(violation);
        }
        own_is_done.set(true);
    });
    process.routes.latencies = latencies;
    let holder = process.host.number;
    let end = world.now + 20 * TTL;
    while !is_done.get() {
        assert!(world.now < end, "the holder hangs");
        world.pass(25);
        if let Some(length) = pause.take() {
            let index = world.find(holder).unwrap();
            world.processes[index].is_frozen = true;
            world.pass(length);
            let now = world.now;
            world.processes[index].thaw(now, rng.bool());
        }
        if failure.get().is_some_and(|at| at <= world.now) {
            failure.set(None);
            if rng.bool() {
                world.nodes[0].is_hung = true;
            } else {
                world.nodes[0].down_until = u64::MAX;
                world.nodes[0].generation += 1;
            }
        }
    }
    world.note("run", "");
}

fn ensure(is_true: bool, violation: &str) -> Result<(), String> {
    is_true.then_some(()).ok_or_else(|| violation.to_owned())
}

impl Holder {
    async fn play(&mut self, seed: u64, builder: RedlockBuilder) -> Result<(), String> {
        let event = match seed % 44 {
            0..4 => self.lose_a_node_with_replies_unread(builder).await?,
            4 => self.stop_polling_a_late_call(builder).await?,
            5 => self.nest_in_an_old_lease(builder).await?,
            kind @ 6..16 => self.get_a_lease_late(kind % 5, builder).await?,
            16 => self.cancel_a_late_call(builder).await?,
            17 => self.reach_max_stall(builder).await?,
            18 => self.stall_without_second_client(builder).await?,
            19 => self.reach_max_hold(builder).await?,
            kind @ 20..28 => {
                self.call_beside_a_blocking_task(kind % 4, kind >= 24, builder)
                    .await?
            }
            kind @ 28..32 => self.pause_beyond_the_deadline(kind % 4, builder).await?,
            kind @ 32..40 => self.attach_beside_a_blocking_task(kind % 4 + 1, builder).await?,
            kind => self.end_a_term(kind % 2 == 0, kind >= 42, builder).await?,
        };
        self.host.note(event, "");
        Ok(())
    }

    async fn connect(&self, builder: RedlockBuilder) -> Redlock {
        self.gate.install();
        let client = builder.connect_lazy().unwrap();
        client.ready().await.unwrap();
        // Afterwards all nodes have the same counter, so that an acquire takes one round trip.
        for resource in ["job", "other"] {
            let lease = client.lock(resource).await.unwrap();
            sleep(ms(ROUND_TRIP)).await;
            let _ = lease.release().await;
        }
        sleep(ms(ROUND_TRIP)).await;
        client
    }

    async fn is_free(&self) -> bool {
        Gate::default().install();
        let builder = self.host.builder(&self.nodes).guard_window(ms(TTL)).ttl(ms(TTL));
        let rival = builder.connect().await.unwrap();
        rival.lock("job").try_acquire().await.is_ok()
    }

    fn begin_stall(&self) {
        self.gate.close(self.host.now(), 0);
    }

    async fn stall(&self, length: u64) {
        self.begin_stall();
        sleep(ms(length)).await;
        self.gate.open_if_due(u64::MAX);
    }

    /// The work blocks at once, for up to two TTLs.
    async fn work(&mut self, leases: &[LeaseHandle]) -> Result<(), String> {
        let length = self.rng.u64(TTL / 2..2 * TTL);
        self.stall(length).await;
        sleep(ms(TTL)).await;
        let checked = leases.iter().try_for_each(LeaseHandle::check);
        checked.map_err(|lost| format!("after a stall of {length}: {lost}"))?;
        ensure(!self.is_free().await, "two holders")
    }

    async fn lose_a_node_with_replies_unread(
        &mut self,
        builder: RedlockBuilder,
    ) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let request = client.lock("job");
        let lease = if self.rng.bool() {
            request
        } else {
            request.shared()
        }
        .await
        .unwrap();
        assert!(lease.votes().yes() < self.nodes.len());
        self.failure.set(Some(self.host.now() + self.rng.u64(..TTL / 3)));
        self.work(&[lease.handle()]).await?;
        Ok("outlasted a node with replies unread")
    }

    /// The call's replies arrive, but another task then blocks the runtime for most of the TTL.
    async fn late<T>(&mut self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        assert!(poll!(call.as_mut()).is_pending());
        sleep(ms(ROUND_TRIP)).await;
        let length = self.rng.u64(TTL * 92 / 100..TTL * 96 / 100);
        self.stall(length).await;
        call.await
    }

    async fn get_a_lease_late(&mut self, kind: u64, builder: RedlockBuilder) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        match kind {
            0 => {
                let lease = self.late(client.lock("job").try_acquire()).await.unwrap();
                self.work(&[lease.handle()]).await.map(|()| "late lock")
            }
            1 => {
                let call = client.lock_all(["job", "other"]).try_acquire();
                let leases = self.late(call).await.unwrap();
                self.work(leases.leases()).await.map(|()| "late multi-lock")
            }
            2 => {
                let scope = client.scope();
                let lease = self.late(scope.lock("job").try_acquire()).await.unwrap();
                self.work(&[lease.handle()])
                    .await
                    .map(|()| "late lock of a scope")
            }
            3 => {
                let election = client.election("job");
                let leadership = self.late(election.campaign()).await.unwrap();
                self.work(&[leadership.handle()])
                    .await
                    .map(|()| "late leadership")
            }
            _ => {
                let detached = client.lock("job").await.unwrap().try_detach().unwrap().unwrap();
                let lease = self.late(client.attach(&detached)).await.unwrap();
                self.work(&[lease.handle()]).await.map(|()| "late attach")
            }
        }
    }

    /// No work has begun, so the minimum hold does not apply.
    async fn cancel_a_late_call(&mut self, builder: RedlockBuilder) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let mut call = Box::pin(client.lock("job").min_hold(ms(TTL)).try_acquire());
        assert!(poll!(call.as_mut()).is_pending());
        sleep(ms(ROUND_TRIP)).await;
        self.stall(TTL * 7 / 10).await;
        ensure(
            poll!(call.as_mut()).is_pending(),
            "the call has awaited no renewal",
        )?;
        drop(call);
        ensure(self.is_free().await, "a cancelled call keeps the lock")?;
        Ok("late call cancelled")
    }

    async fn stop_polling_a_late_call(&mut self, builder: RedlockBuilder) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let mut single = Box::pin(client.lock("job").try_acquire());
        let mut multi = Box::pin(client.lock_all(["other"]).try_acquire());
        for stall in [TTL * 7 / 10, 0] {
            assert!(poll!(single.as_mut()).is_pending() && poll!(multi.as_mut()).is_pending());
            sleep(ms(ROUND_TRIP)).await;
            self.stall(stall).await;
        }
        sleep(ms(TTL + ROUND_TRIP)).await;
        for resource in ["job", "other"] {
            let lease = client.lock(resource).try_acquire().await;
            drop(lease.map_err(|error| format!("a call that is not polled keeps its lock: {error}"))?);
        }
        Ok("late call no longer polled")
    }

    async fn nest_in_an_old_lease(&mut self, builder: RedlockBuilder) -> Result<&'static str, String> {
        let scope = self.connect(builder).await.scope();
        let _outer = scope.lock("job").watchdog(false).await.unwrap();
        sleep(ms(TTL * 95 / 100)).await;
        let nested = scope.lock("job").await.unwrap();
        self.work(&[nested.handle()]).await.map(|()| "old lease nested")
    }

    async fn reach_max_stall(&mut self, builder: RedlockBuilder) -> Result<&'static str, String> {
        let limit = self.rng.u64(TTL..2 * TTL);
        let client = self.connect(builder.max_stall(ms(limit))).await;
        let leadership = client.election("job").campaign().await.unwrap();
        let token = leadership.cancellation_token();
        // Together these exceed the limit. The first one lets the second client rescue the lease.
        for _ in 0..2 {
            self.stall(limit * 9 / 10).await;
            sleep(ms(TTL / 10)).await;
        }
        self.begin_stall();
        sleep(ms(limit - 1)).await;
        ensure(
            leadership.is_leader() && !token.is_cancelled(),
            "lost before the limit",
        )?;
        sleep(ms(TTL / 10)).await;
        ensure(token.is_cancelled(), "the token has not fired")?;
        let reason = leadership.check().err().map(|lost| lost.reason);
        ensure(reason == Some(LossReason::Stalled), "not lost for the stall")?;
        ensure(!self.is_free().await, "the keys were deleted")?;
        sleep(ms(TTL)).await;
        ensure(self.is_free().await, "the renewals go on")?;
        Ok("lost at max_stall")
    }

    async fn stall_without_second_client(&mut self, builder: RedlockBuilder) -> Result<&'static str, String> {
        let client = self.connect(builder.max_stall(ms(0))).await;
        let lease = client.lock("job").await.unwrap();
        let token = lease.cancellation_token();
        self.begin_stall();
        sleep(lease.remaining() - ms(2)).await;
        ensure(lease.renewals() == 0, "a second client has renewed the lease")?;
        ensure(!token.is_cancelled(), "the token has fired before the deadline")?;
        sleep(ms(4)).await;
        ensure(token.is_cancelled(), "the token has not fired")?;
        Ok("lost without a second client")
    }

    async fn reach_max_hold(&mut self, builder: RedlockBuilder) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let max_hold = ms(self.rng.u64(TTL / 10..TTL * 9 / 10));
        let lease = client.lock("job").max_hold(max_hold).await.unwrap();
        let token = lease.cancellation_token();
        self.begin_stall();
        sleep(lease.remaining() - ms(2)).await;
        ensure(!token.is_cancelled(), "the token has fired before max_hold")?;
        sleep(ms(4)).await;
        ensure(token.is_cancelled(), "the token has not fired")?;
        Ok("told to stop at max_hold")
    }

    /// Another task works in blocking steps, and lets the others run for a millisecond between two steps.
    async fn call_beside_a_blocking_task(
        &mut self,
        kind: u64,
        are_steps_long: bool,
        builder: RedlockBuilder,
    ) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let percent = self.rng.u64(if are_steps_long { 50..95 } else { 41..49 });
        let step = TTL * percent / 100;
        let detached = client.lock("detached").await.unwrap().try_detach();
        let detached = detached.unwrap().unwrap();
        let mut call = pin!(async {
            match kind {
                0 => client.lock("job").within(ms(TTL / 3)).await.map(drop),
                1 => client.lock_all(["job", "other"]).try_acquire().await.map(drop),
                2 => client.scope().lock("job").try_acquire().await.map(drop),
                // A campaign would go on after long steps, and a detached lease does not outlast the steps of its attach.
                _ if !are_steps_long => client.election("job").campaign().await.map(drop),
                _ => {
                    return client
                        .attach(&detached)
                        .await
                        .map(drop)
                        .map_err(|it| it.to_string());
                }
            }
            .map_err(|error| error.to_string())
        });
        let call = poll_fn(|cx| {
            ready!(self.gate.poll(cx));
            call.as_mut().poll(cx)
        });
        let blocking_task = async {
            for _ in 0..8 {
                sleep(ms(1)).await;
                self.stall(step).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            () = blocking_task => return Err(format!("no answer after eight steps of {step}")),
        };
        if are_steps_long {
            return Ok("answered beside a task that blocks for long");
        }
        answer.map_err(|error| format!("beside steps of {step}: {error}"))?;
        Ok("granted beside a blocking task")
    }

    /// Another task blocks the runtime after the attach's first request, and again after a later one.
    async fn attach_beside_a_blocking_task(
        &mut self,
        later_request: u64,
        builder: RedlockBuilder,
    ) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let detached = client.lock("job").await.unwrap().try_detach().unwrap().unwrap();
        let mut call = pin!(client.attach(&detached));
        let mut request = 0;
        let outcome = loop {
            if let Poll::Ready(outcome) = poll!(call.as_mut()) {
                break outcome;
            }
            ensure(request < 100, "the attach does not answer")?;
            sleep(ms(ROUND_TRIP)).await;
            if request == 0 || request == later_request {
                let percent = self.rng.u64(if request == 0 { 67..80 } else { 93..96 });
                self.stall(TTL * percent / 100).await;
            }
            request += 1;
        };
        let Ok(lease) = outcome else {
            return Ok("attach too late");
        };
        let remaining = lease.remaining();
        ensure(
            remaining > ms(TTL * 3 / 10),
            &format!("only {remaining:?} are left"),
        )?;
        self.work(&[lease.handle()]).await?;
        Ok(if request > later_request {
            "attached after two stalls"
        } else {
            "late attach"
        })
    }

    /// The leader's work learns of a break in its last poll, when nothing can drop it any more.
    async fn end_a_term(
        &mut self,
        is_broken: bool,
        resigns: bool,
        builder: RedlockBuilder,
    ) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let operator = self.host.builder(&self.nodes).guard_window(ms(TTL)).ttl(ms(TTL));
        let operator = operator.connect().await.unwrap();
        let (lost_terms, terms) = (if is_broken { self.rng.u8(1..4) } else { 0 }, Cell::new(0));
        let work = async |leadership: Leadership| {
            terms.set(terms.get() + 1);
            if terms.get() <= lost_terms {
                operator.break_lock("job", leadership.owner()).await.unwrap();
            }
            let is_lost = leadership.extend().await.is_err();
            if resigns {
                let _ = leadership.resign().await;
            }
            is_lost
        };
        let is_lost = client.election("job").lead(work).await.unwrap();
        ensure(!is_lost, "lead has returned the output of a lost term")?;
        ensure(terms.get() == lost_terms + 1, "finished work was repeated")?;
        Ok(if is_broken {
            "output of a lost term dropped"
        } else {
            "output of a whole term returned"
        })
    }

    /// After the pause, the work is ready to go on, and the runtime has not fired its timers yet.
    async fn pause_beyond_the_deadline(
        &mut self,
        kind: u64,
        builder: RedlockBuilder,
    ) -> Result<&'static str, String> {
        let client = self.connect(builder).await;
        let (before, length) = (self.rng.u64(..TTL), self.rng.u64(TTL..2 * TTL));
        let (has_paused, is_polled_late) = (Cell::new(false), Cell::new(false));
        let work = async |lease: LeaseHandle| {
            if has_paused.replace(true) {
                return;
            }
            let mut steps = pin!(async {
                sleep(ms(before)).await;
                self.pause.set(Some(length));
                lease.cancellation_token().cancelled().await;
            });
            poll_fn(|cx| {
                is_polled_late.set(is_polled_late.get() || !lease.is_held());
                steps.as_mut().poll(cx)
            })
            .await;
        };
        let outcome = match kind {
            0 => client.lock("job").run(work).await,
            1 => {
                let request = client.lock_all(["job", "other"]);
                request.run(|leases| work(leases.leases()[1].clone())).await
            }
            2 => {
                let work = async |lease| {
                    work(lease).await;
                    Ok(())
                };
                let once = client
                    .lock("job")
                    .run_once(Occurrence::named("night", ms(100 * TTL)).unwrap(), work);
                once.await.map(drop)
            }
            _ => {
                let mut terms = 0;
                let leading = client.election("job").lead(|leadership| {
                    terms += 1;
                    work(leadership.handle())
                });
                leading.await.unwrap();
                ensure(!is_polled_late.get(), "the leader was polled after its deadline")?;
                ensure(terms == 2, "the leader has left the election")?;
                return Ok("leader dropped after a pause");
            }
        };
        ensure(!is_polled_late.get(), "the work was polled after its deadline")?;
        let is_dropped = matches!(outcome, Err(RunError::Lost(lost)) if !lost.has_work_finished());
        ensure(is_dropped, "the call has not reported dropped work")?;
        Ok("work dropped after a pause")
    }
}
