//! A call that finds its lock free has no local queue (W1). A second caller, a cancellation or a drain comes
//! in each millisecond of such a call, and so at each of its awaits. Times are in milliseconds.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::{AcquireError, Redlock, ReleaseOutcome};
use tokio::time::sleep;

use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;

const ROUND_TRIP: u64 = 4;
const HOLD: u64 = 3;
/// The acquire, the hold and the release, and a little more.
const WHOLE_CALL: u64 = 2 * ROUND_TRIP + HOLD + 2;
/// Enough for the last requests to arrive, and too short for a key to expire.
const MOMENT: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Acquire,
    Hold,
    Release,
    Done,
}

const STEPS: [Step; 4] = [Step::Acquire, Step::Hold, Step::Release, Step::Done];

#[derive(Clone, Copy, Debug)]
struct Case {
    /// When the first call is interrupted.
    at: u64,
    is_single_attempt: bool,
}

/// The calls that wait come first, because only a single attempt lets a second caller collide with it on the
/// nodes.
fn cases() -> impl Iterator<Item = Case> {
    [false, true].into_iter().flat_map(|is_single_attempt| {
        (0..=WHOLE_CALL).map(move |at| Case {
            at,
            is_single_attempt,
        })
    })
}

impl Case {
    fn name(self) -> String {
        format!("case {} {}!", self.at, self.is_single_attempt)
    }

    async fn first_call(self, redlock: &Redlock, step: &Cell<Step>) -> Result<(), AcquireError> {
        let request = redlock.lock(self.name());
        let lease = if self.is_single_attempt {
            request.try_acquire().await?
        } else {
            request.acquire().await?
        };
        step.set(Step::Hold);
        sleep(ms(HOLD)).await;
        step.set(Step::Release);
        assert_eq!(lease.release().await, ReleaseOutcome::Released, "{self:?}");
        step.set(Step::Done);
        Ok(())
    }
}

/// Runs the job on one node and on three. Afterwards, no node may have a case's lock or queue.
fn run(job: impl AsyncFn(&Host, &[usize]) + Copy + 'static) {
    for nodes in [1, 3] {
        let mut world = World::new(
            Rng::with_seed(0),
            Plan::without_faults(nodes, 30_000),
            Rc::default(),
        );
        world.settle();
        world.subscriber_step = 1;
        let members = world.members.clone();
        let process = world.spawn();
        let host = process.host.clone();
        process.set_job(async move {
            job(&host, &members).await;
            sleep(ms(MOMENT)).await;
        });
        process.routes.latencies = vec![Latency::Constant(ROUND_TRIP / 2); nodes];
        world.pass_until(15_000, |world| world.processes.is_empty());
        assert!(world.processes.is_empty(), "a call hangs");
        for node in &mut world.nodes {
            node.server.keyspace.now = node.clock.read(world.now);
            for pattern in ["*case *!", "*case *!#queue*"] {
                assert_eq!(
                    node.server.keyspace.keys(pattern.as_bytes()).count(),
                    0,
                    "{pattern}"
                );
            }
        }
    }
}

/// With an open inbox, a first call's attempt carries an entry, which its release must remove.
async fn connect(host: &Host, nodes: &[usize], has_inbox: bool) -> Redlock {
    let redlock = host.builder(nodes).connect().await.unwrap();
    if has_inbox {
        let rival = host.builder(nodes).connect().await.unwrap();
        let lease = rival.lock("busy").await.unwrap();
        assert!(redlock.lock("busy").within(ms(MOMENT)).await.is_err());
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        // Until the client expects no contention any more (W10).
        for _ in 0..64 {
            let lease = redlock.lock("free").await.unwrap();
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
        }
    }
    redlock
}

#[test]
fn second_caller_follows_the_first_without_delay() {
    run(async |host, nodes| {
        for has_inbox in [false, true] {
            let (redlock, mut steps) = (connect(host, nodes, has_inbox).await, BTreeSet::new());
            for case in cases() {
                let (began, step) = (host.now(), Cell::new(Step::Acquire));
                let second = async {
                    sleep(ms(case.at)).await;
                    steps.insert(step.get());
                    let lease = redlock.lock(case.name()).await.unwrap();
                    assert!(step.get() >= Step::Release, "{case:?}");
                    let due = began + case.at.max(ROUND_TRIP + HOLD) + ROUND_TRIP;
                    if case.is_single_attempt {
                        assert!(host.now() <= due + 2 * ROUND_TRIP, "{case:?}");
                    } else {
                        assert_eq!((lease.attempts(), host.now()), (1, due), "{case:?}");
                    }
                    assert_eq!(lease.release().await, ReleaseOutcome::Released);
                };
                let (first, ()) = tokio::join!(biased; case.first_call(&redlock, &step), second);
                first.unwrap();
            }
            assert_eq!(steps, STEPS.into());
            sleep(ms(MOMENT)).await;
        }
    });
}

#[test]
fn cancelled_first_call_frees_the_lock_at_once() {
    for is_followed in [false, true] {
        run(async move |host, nodes| {
            for has_inbox in [false, true] {
                let (redlock, mut steps) = (connect(host, nodes, has_inbox).await, BTreeSet::new());
                for case in cases() {
                    let step = Cell::new(Step::Acquire);
                    tokio::select! {
                        biased;
                        outcome = case.first_call(&redlock, &step) => outcome.unwrap(),
                        () = sleep(ms(case.at)) => {}
                    }
                    steps.insert(step.get());
                    if is_followed {
                        let began = host.now();
                        let lease = redlock.lock(case.name()).await.unwrap();
                        assert!(host.now() <= began + 4 * ROUND_TRIP, "{case:?}");
                        assert_eq!(lease.release().await, ReleaseOutcome::Released);
                    }
                }
                assert_eq!(steps, STEPS.into());
                sleep(ms(MOMENT)).await;
            }
        });
    }
}

#[test]
fn drain_cancels_an_acquire_and_waits_for_a_holder() {
    run(async |host, nodes| {
        let mut steps = BTreeSet::new();
        for case in cases() {
            let (redlock, step) = (connect(host, nodes, false).await, Cell::new(Step::Acquire));
            let drain = async {
                sleep(ms(case.at)).await;
                let interrupted = step.get();
                redlock.drain(ms(1_000)).await.unwrap();
                assert_ne!(step.get(), Step::Hold, "{case:?}");
                interrupted
            };
            let (first, interrupted) = tokio::join!(biased; case.first_call(&redlock, &step), drain);
            let expected = (interrupted == Step::Acquire).then_some("shut_down");
            assert_eq!(first.err().map(|error| error.kind()), expected, "{case:?}");
            steps.insert(interrupted);
        }
        assert_eq!(steps, STEPS.into());
    });
}
