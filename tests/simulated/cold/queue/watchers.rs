//! Watchers wait for a release without taking the lock. They neither poll nor slow its waiters (H8).

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::future::join_all;
use quorlock::WaitOutcome;
use tokio::task::unconstrained;
use tokio::time::sleep;

use super::room::{DEFAULT_TTL, Kind, NAME, NODES, Room, Waiter};
use super::run;
use crate::cold::SharedLedger;
use crate::cold::latency::Latency;
use crate::cold::process::ms;

/// The times at which watchers have returned, and their outcomes.
type Returns = Rc<RefCell<Vec<(u64, WaitOutcome)>>>;

/// Starts a client with this many watchers. Each waits `rounds` times.
fn watch(room: &mut Room, watchers: usize, rounds: usize) -> Returns {
    let returns = Returns::default();
    let all = returns.clone();
    room.start(async move |host, redlock| {
        host.note("arrived", "watchers");
        let watcher = async || {
            for _ in 0..rounds {
                let outcome = redlock.lock(NAME).forever().wait_for_release().await.unwrap();
                all.borrow_mut().push((host.now(), outcome));
            }
        };
        // A simulated process is one task, whose budget would not let all watchers run.
        unconstrained(join_all((0..watchers).map(|_| watcher()))).await;
    });
    returns
}

fn calls(room: &Room) -> u64 {
    room.world
        .nodes
        .iter()
        .map(|node| node.server.counted_calls)
        .sum()
}

#[test]
fn thousand_watchers_share_their_reads_and_do_not_poll() {
    run((1, 3), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
        let returns = watch(&mut room, 1_000, 1);
        // The holder renews early when it has subscribed, and then not within the next seconds.
        room.world.pass(1_500);
        for node in &mut room.world.nodes {
            node.server.counted_lock = Some(NAME);
        }
        room.world.pass(5_000);
        assert_eq!((calls(&room), returns.borrow().len()), (0, 0));

        let released = room.world.now;
        room.release();
        room.world.pass(200);
        // The release, a read, and the check that the nodes have lost no data.
        assert!(calls(&room) <= 3 * NODES as u64, "{} calls", calls(&room));
        assert_eq!(returns.borrow().len(), 1_000);
        for (time, outcome) in returns.borrow().iter() {
            assert!(
                *outcome == WaitOutcome::Free && *time < released + 60,
                "{outcome:?} at {time}"
            );
        }
    });
}

#[test]
fn expiry_wakes_watcher() {
    run((2, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, 3_000);
        let returns = watch(&mut room, 1, 1);
        room.world.pass(4_000);
        let expiry = room.crash_holder(&[0, 1, 2, 3, 4]);
        room.world.pass(expiry + 100 - room.world.now);
        let returns = returns.borrow();
        assert!(
            matches!(returns[..], [(time, WaitOutcome::Free)] if time + 10 >= expiry),
            "{returns:?}, {expiry}"
        );
    });
}

#[test]
fn watchers_do_not_slow_waiters() {
    run((2, 4), |seed, ledger| {
        let [alone, watched] = [0, 3].map(|clients| grants_of_busy_lock(seed, ledger.clone(), clients));
        assert!(
            watched * 100 >= alone * 97,
            "{watched} grants, and {alone} without watchers"
        );
    });
}

/// Returns the grants of a busy lock in three seconds, while the watchers of these clients come back after each holder.
fn grants_of_busy_lock(seed: u64, ledger: SharedLedger, clients: usize) -> usize {
    let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
    room.latencies = match seed {
        0 => vec![Latency::Constant(6); NODES],
        _ => Vec::new(),
    };
    room.add_waiters(&[Waiter::Repeats; 4], 1);
    let returns = Vec::from_iter((0..clients).map(|_| watch(&mut room, 10, usize::MAX)));
    room.world.pass(200);
    room.release();
    room.world.pass(3_000);
    for returns in returns {
        let returns = returns.borrow();
        let new_holders = returns
            .iter()
            .filter(|(_, outcome)| *outcome != WaitOutcome::Free);
        assert!(new_holders.count() > 100, "{} returns", returns.len());
    }
    room.measure(
        &format!("grants with {clients} clients of watchers"),
        room.grants().len() as u64,
    );
    room.grants().len()
}

#[test]
fn slow_node_decides_a_reading() {
    run((1, 3), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
        // The near nodes are split, and the far node needs more than a poll's interval.
        room.latencies[4] = Latency::Jitter(300, 301);
        let result = Rc::new(RefCell::new(None));
        let (sender, begin) = (result.clone(), room.world.now + 6_000);
        room.start(async move |host, redlock| {
            sleep(ms(begin - host.now())).await;
            host.note("arrived", "a watcher");
            *sender.borrow_mut() = Some(redlock.lock(NAME).within(ms(0)).wait_for_release().await);
        });
        room.world.pass(5_990);
        for node in &mut room.world.nodes[..2] {
            node.server
                .keyspace
                .execute(&["DEL", &format!("quorlock:{NAME}")]);
        }
        // A read takes two round trips, and begins again when the far node confirms its subscription.
        room.world.pass(4_000);
        assert!(
            matches!(&*result.borrow(), Some(Err(error)) if error.is_held()),
            "{result:?}"
        );
    });
}
