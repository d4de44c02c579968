//! Reads during and after a freeze of their process (H9).

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;

use quorlock::{ElectionState, LockStatus, Redlock, WaitError, WaitOutcome};
use tokio::time::{sleep, timeout};

use super::latency::Latency;
use super::process::{Host, ms};
use super::world::World;

const NODES: [usize; 3] = [0, 1, 2];
/// By then, the clients have connected, and one of them leads.
const CONNECTED: u64 = 6_000;
/// Longer than the leader's TTL, the heartbeat period and all timeouts of a read.
const FREEZE: u64 = 12_000;

/// An error describes the wrong answer.
type Verdict = Result<(), String>;

fn judge(is_right: bool, answer: impl std::fmt::Debug) -> Verdict {
    is_right.then_some(()).ok_or_else(|| format!("{answer:?}"))
}

#[derive(Clone, Copy, Debug)]
struct Freeze {
    /// How many milliseconds of the read have passed. If negative, the read begins after the freeze.
    after: i64,
    closes_connections: bool,
    is_suspension: bool,
}

/// Starts the leader of "led", and a process that reads after `CONNECTED`.
fn start(
    world: &mut World,
    read: impl AsyncFn(&Host, &Redlock) -> Verdict + 'static,
) -> Rc<RefCell<Verdict>> {
    world.start(&NODES, async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        let _leadership = redlock.election("led").ttl(ms(9_000)).campaign().await.unwrap();
        pending().await
    });
    let verdict = Rc::new(RefCell::new(Err("no answer".to_owned())));
    let reported = verdict.clone();
    let reads_at = world.now + CONNECTED;
    world.start(&NODES, async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        sleep(ms(reads_at - host.now())).await;
        let verdict = read(&host, &redlock).await;
        *reported.borrow_mut() = verdict;
        pending().await
    });
    verdict
}

impl Freeze {
    fn run(self, read: impl AsyncFn(&Host, &Redlock) -> Verdict + 'static) -> Verdict {
        let mut world = World::with_three_nodes(self.after.unsigned_abs(), Rc::default());
        world.subscriber_step = 5;
        let verdict = start(&mut world, read);
        world.pass(CONNECTED.saturating_add_signed(self.after));
        world.processes[1].is_frozen = true;
        if self.closes_connections {
            for node in NODES {
                world.nodes[node].generation += 1;
            }
        }
        world.pass(FREEZE);
        world.processes[1].thaw(world.now, self.is_suspension);
        world.pass(3_000);
        verdict.replace(Ok(()))
    }
}

fn survives_freezes(read: impl AsyncFn(&Host, &Redlock) -> Verdict + Copy + 'static) {
    let mut wrong = Vec::new();
    for after in [-1, 1, 2, 3] {
        for closes_connections in [false, true] {
            for is_suspension in [false, true] {
                let freeze = Freeze {
                    after,
                    closes_connections,
                    is_suspension,
                };
                wrong.extend(
                    freeze
                        .run(read)
                        .err()
                        .map(|answer| format!("{freeze:?}: {answer}")),
                );
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn has_valid_leader(host: &Host, state: &ElectionState) -> Verdict {
    let until = state.leader().map(|leader| host.time_of(leader.until));
    judge(until > Some(host.now()), state)
}

#[test]
fn state_shows_a_leader_that_has_not_expired() {
    survives_freezes(async |host, redlock| {
        has_valid_leader(host, &redlock.election("led").state().await.unwrap())
    });
}

#[test]
fn state_shows_a_vacancy() {
    survives_freezes(async |_, redlock| {
        let state = redlock.election("free").state().await.unwrap();
        judge(state == ElectionState::Vacant, state)
    });
}

#[test]
fn observers_see_no_outage() {
    survives_freezes(async |host, redlock| {
        let mut states = redlock.election("led").observe().unwrap();
        states.changed().await.unwrap();
        has_valid_leader(host, &states.borrow_and_update())?;
        // The freeze may end the first wait.
        for _ in 0..2 {
            let change = timeout(ms(1_100), states.changed()).await;
            judge(change.is_err(), &*states.borrow())?;
        }
        has_valid_leader(host, &states.borrow())
    });
}

#[test]
fn watchers_find_a_free_lock() {
    survives_freezes(async |_, redlock| {
        let outcome = redlock.lock("free").within(ms(0)).wait_for_release().await;
        judge(matches!(outcome, Ok(WaitOutcome::Free)), outcome)
    });
}

#[test]
fn watchers_find_the_holder_at_their_limit() {
    survives_freezes(async |_, redlock| {
        let outcome = redlock.lock("led").within(ms(500)).wait_for_release().await;
        judge(matches!(outcome, Err(WaitError::Held { .. })), outcome)
    });
}

#[test]
fn an_inspection_has_all_nodes_and_the_holder() {
    survives_freezes(async |_, redlock| {
        let lock = redlock.inspect("led").await.unwrap();
        let is_described = lock.holder.as_ref().is_some_and(|holder| holder.info.is_some());
        judge(lock.keys() == 3 && is_described, lock)
    });
}

#[test]
fn a_listing_finds_the_lock() {
    survives_freezes(async |_, redlock| {
        let mut locks = redlock.locks("*");
        let status = locks.next().await.map(|lock| lock.status);
        let faults = Vec::from_iter(locks.faults());
        judge(
            status == Some(LockStatus::Held) && faults.is_empty(),
            (status, faults),
        )
    });
}

#[test]
fn marks_are_listed() {
    survives_freezes(async |_, redlock| {
        let nodes = redlock.marks("led").await.unwrap();
        judge(nodes.iter().all(|node| node.marks.is_ok()), nodes)
    });
}

#[test]
fn a_read_waits_for_no_node_that_is_down_or_has_never_answered() {
    for is_hung in [false, true] {
        let mut world = World::with_three_nodes(0, Rc::default());
        world.nodes[2].is_hung = is_hung;
        world.nodes[2].down_until = if is_hung { 0 } else { u64::MAX };
        let durations = Rc::new(RefCell::new(Vec::new()));
        let reported = durations.clone();
        world.start(&NODES, async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            // During the first connection attempt, and after its timeout.
            for _ in 0..2 {
                let began = host.now();
                redlock.inspect("free").await.unwrap();
                reported.borrow_mut().push(host.now() - began);
                sleep(ms(CONNECTED)).await;
            }
        });
        world.pass(2 * CONNECTED);
        let durations = durations.take();
        assert!(matches!(durations[..], [..20, ..20]), "{durations:?}");
    }
}

#[test]
fn a_watcher_mixes_no_answers_from_before_and_after_a_freeze() {
    let mut world = World::with_three_nodes(0, Rc::default());
    let verdict = start(&mut world, async |_, redlock| {
        let outcome = redlock.lock("led").within(ms(0)).wait_for_release().await;
        judge(matches!(outcome, Ok(WaitOutcome::Free)), outcome)
    });
    world.nodes[2].down_until = u64::MAX;
    world.processes[1].routes.latencies = [1, 100, 1].map(Latency::Constant).into();
    // Only the near node has answered. The leader stays frozen, so its lock expires.
    world.pass(CONNECTED + 20);
    world.processes[0].is_frozen = true;
    world.processes[1].is_frozen = true;
    world.pass(FREEZE);
    world.processes[1].thaw(world.now, false);
    world.pass(3_000);
    assert_eq!(*verdict.borrow(), Ok(()));
}
