//! Calls arrive faster than they can be served, and their callers cancel them or give up (O7, B7, B12). Times are in milliseconds.

mod admission;
mod families;
mod lock;
mod readers;
mod warning;

use std::cell::RefCell;
use std::future::pending;
use std::ops::Range;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock::{LockRequest, Redlock, RunError};
use tokio::time::{sleep, timeout};

use super::latency::Latency;
use super::plan::Plan;
use super::process::ms;
use super::world::World;

/// The outer timeout of an impatient caller.
const TIMEOUT: u64 = 1_000;
const NEVER: u64 = 100_000;
const ROUND_TRIP: u64 = 10;
const TIME_TO_CONNECT: u64 = 500;

/// One `run`, and what became of it.
#[derive(Clone, Copy, Debug)]
struct Call {
    client: usize,
    request: fn(&Redlock) -> LockRequest,
    arrival: u64,
    timeout: u64,
    within: u64,
    head_start: u64,
    work: u64,
    /// The time that the caller needs after the release, within its timeout.
    after_release: u64,
    /// How often the caller repeats a call that has not finished.
    retries: u64,
    /// A worker makes its call again and again, until this time.
    repeats_until: u64,
    began: Option<u64>,
    finished: Option<u64>,
    /// The error's kind and time.
    failed: Option<(&'static str, u64)>,
}

const PATIENT: Call = Call {
    client: 0,
    request: |client| client.lock("hot"),
    arrival: 0,
    timeout: NEVER,
    within: NEVER,
    head_start: 0,
    work: 30,
    after_release: 0,
    retries: 0,
    repeats_until: 0,
    began: None,
    finished: None,
    failed: None,
};
const IMPATIENT: Call = Call {
    timeout: TIMEOUT,
    ..PATIENT
};

impl Call {
    fn at(self, arrival: u64) -> Vec<Call> {
        vec![Call { arrival, ..self }]
    }

    fn every(self, interval: usize, during: Range<u64>) -> Vec<Call> {
        during
            .step_by(interval)
            .flat_map(|arrival| self.at(arrival))
            .collect()
    }

    /// Spreads this many calls at random over three clients, and over the time until `end`.
    fn at_random(self, count: u64, end: u64) -> Vec<Call> {
        let mut rng = Rng::with_seed(count);
        let call = |_| Call {
            client: rng.usize(..3),
            arrival: rng.u64(..end),
            ..self
        };
        (0..count).map(call).collect()
    }

    fn waited(&self) -> u64 {
        self.began.unwrap_or_else(|| panic!("not served: {self:?}")) - self.arrival
    }

    async fn make(mut self, client: &Redlock, now: impl Fn() -> u64) -> Call {
        sleep(ms(self.arrival)).await;
        loop {
            let request = (self.request)(client)
                .within(ms(self.within))
                .head_start(ms(self.head_start));
            let handler = async {
                let work = async |_| {
                    self.began = Some(now());
                    sleep(ms(self.work)).await;
                    if self.after_release == 0 {
                        self.finished = Some(now());
                    }
                };
                request.run(work).await?;
                if self.after_release > 0 {
                    sleep(ms(self.after_release)).await;
                    self.finished = Some(now());
                }
                Ok(())
            };
            if let Ok(Err(RunError::Acquire(error))) = timeout(ms(self.timeout), handler).await {
                self.failed = Some((error.kind(), now()));
            }
            if self.finished.is_none() && self.retries > 0 {
                self.retries -= 1;
            } else if now() >= self.repeats_until {
                return self;
            }
        }
    }
}

/// Makes the calls, and returns them in the same groups. `script` controls the world from the calls' time zero on.
fn simulate_with<const N: usize>(
    nodes: usize,
    groups: [Vec<Call>; N],
    script: impl FnOnce(&mut World),
) -> [Vec<Call>; N] {
    fastrand::seed(0);
    let mut world = World::new(
        Rng::with_seed(0),
        Plan::without_faults(nodes, 30_000),
        Rc::default(),
    );
    world.settle();
    world.subscriber_step = 2;
    let (calls, origin) = (groups.concat(), world.now + TIME_TO_CONNECT);
    let ended = Rc::new(RefCell::new(Vec::new()));
    for number in 0..=calls.iter().map(|call| call.client).max().unwrap() {
        let (calls, ended, members) = (calls.clone(), ended.clone(), world.members.clone());
        let process = world.spawn();
        process.routes.latencies = vec![Latency::Constant(ROUND_TRIP / 2); nodes];
        let host = process.host.clone();
        process.set_job(async move {
            let client = host.builder(&members).connect().await.unwrap();
            sleep(ms(origin - host.now())).await;
            let own = calls
                .into_iter()
                .enumerate()
                .filter(|(_, call)| call.client == number);
            let running = own.map(async |(index, call)| {
                let call = call.make(&client, || host.now() - origin).await;
                ended.borrow_mut().push((index, call));
            });
            FuturesUnordered::from_iter(running).count().await;
            pending().await
        });
    }
    world.pass(TIME_TO_CONNECT);
    script(&mut world);
    let last_arrival = calls.iter().map(|call| call.arrival).max().unwrap();
    let retries = calls
        .iter()
        .map(|call| call.retries * call.timeout)
        .max()
        .unwrap();
    let limit = last_arrival + retries + 30_000;
    world.pass_until(limit, |_| ended.borrow().len() == calls.len());
    let mut ended = ended.take();
    assert_eq!(ended.len(), calls.len(), "a call hangs");
    ended.sort_by_key(|(index, _)| *index);
    groups.map(|group| ended.drain(..group.len()).map(|(_, call)| call).collect())
}

fn simulate<const N: usize>(groups: [Vec<Call>; N]) -> [Vec<Call>; N] {
    simulate_with(3, groups, |_| ())
}

fn finished(calls: &[Call], during: Range<u64>) -> u64 {
    let ends = calls.iter().filter_map(|call| call.finished);
    ends.filter(|end| during.contains(end)).count() as u64
}

fn longest_wait(calls: &[Call]) -> u64 {
    calls.iter().map(Call::waited).max().unwrap()
}

/// Asserts that none of `others` has arrived after one of `calls`, and has begun before it.
#[track_caller]
fn assert_not_overtaken(calls: &[Call], others: &[Call]) {
    for call in calls {
        let began = call.arrival + call.waited();
        let overtakes =
            |other: &&Call| other.arrival > call.arrival && other.began.is_some_and(|at| at < began);
        let other = others.iter().find(overtakes);
        assert!(other.is_none(), "{other:?} has overtaken {call:?}");
    }
}
