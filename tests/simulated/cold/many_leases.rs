//! A client ends many leases at once (L2). Times are in milliseconds.

use std::cell::Cell;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::future::{join_all, try_join_all};
use quorlock::Lease;
use tokio::time::sleep;

use super::latency::Latency;
use super::plan::Plan;
use super::process::ms;
use super::world::World;

const LEASES: u64 = 2_000;
const ROUND_TRIP: u64 = 2;

#[derive(Debug)]
struct Cost {
    /// Until the last key is gone.
    time: u64,
    /// Of another lease's renewal, which begins just after the end.
    renewal_time: u64,
    script_calls: u64,
    unsubscribe_calls: u64,
}

fn cost(end: impl AsyncFnOnce(Vec<Lease>) + 'static) -> Cost {
    let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 30_000), Rc::default());
    world.settle();
    world.subscriber_step = 1;
    world.nodes[0].slowness.micros_per_request = 50;
    // After the leases have subscribed, and before their regular renewals.
    let ends_at = world.now + 8_000;
    let renewal_time = Rc::new(Cell::new(None));
    let measured = renewal_time.clone();
    let process = world.start(&[0], async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let kept = redlock.lock("kept").await.unwrap();
        let acquires = (0..LEASES).map(|number| redlock.lock(number.to_string()).acquire());
        let leases = try_join_all(acquires).await.unwrap();
        sleep(ms(ends_at - host.now())).await;
        let renew = async {
            sleep(ms(1)).await;
            kept.extend().await.unwrap();
            measured.set(Some(host.now() - ends_at));
        };
        tokio::join!(end(leases), renew);
        sleep(ms(60_000)).await;
    });
    process.routes.latencies = vec![Latency::Constant(ROUND_TRIP / 2)];
    world.pass(ends_at - world.now - 10);
    assert_eq!(keys(&mut world), LEASES + 1);
    let calls_before = world.nodes[0].server.script_calls;
    while keys(&mut world) > 1 {
        world.pass(5);
    }
    let time = world.nodes[0].slowness.replies_at(world.now) - ends_at;
    let script_calls = world.nodes[0].server.script_calls - calls_before;
    world.pass(500);
    let server = &world.nodes[0].server;
    assert_eq!(server.subscriptions.values().flatten().count(), 1);
    Cost {
        time,
        renewal_time: renewal_time.get().unwrap(),
        script_calls,
        unsubscribe_calls: server.unsubscribe_calls,
    }
}

fn keys(world: &mut World) -> u64 {
    let node = &mut world.nodes[0];
    node.server.lock_owners(node.clock.read(world.now)).len() as u64
}

#[test]
fn dropping_is_as_quick_as_releasing_and_lets_renewals_pass() {
    let released = cost(async |leases| {
        join_all(leases.into_iter().map(Lease::release)).await;
    });
    let dropped = cost(async |leases| drop(leases));
    println!("released {released:?}, dropped {dropped:?}");
    assert!(dropped.time <= released.time + ROUND_TRIP);
    assert!(dropped.script_calls <= LEASES / 64);
    assert!(dropped.unsubscribe_calls <= LEASES / 32);
    assert!(dropped.renewal_time <= dropped.time / 2);
}
