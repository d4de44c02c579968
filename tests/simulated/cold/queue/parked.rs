//! A busy lock passes on in one round trip, and a fault during a parked request leaves no key behind (P).

use std::cell::Cell;
use std::future::pending;
use std::pin::pin;
use std::rc::Rc;

use futures_util::future::select;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::sleep;

use super::room::{DEFAULT_TTL, HOLD, Kind, NAME, NODES, PATIENCE, Room, Waiter};
use super::run;
use crate::cold::SharedLedger;
use crate::cold::faults::Fault;
use crate::cold::latency::Latency;
use crate::cold::process::ms;
use crate::node_model::Resp;

const ONE_WAY: u64 = 4;
const ROUND_TRIP: u64 = 2 * ONE_WAY;
/// The longest turn. A client's first attempt takes two round trips (A10), and a turn covers two attempts.
const TURN: u64 = 50 + 4 * ROUND_TRIP;
/// How long a request stays parked, with its way there and back.
const PARKED_TIME: u64 = TURN + 200 + ROUND_TRIP;
const PARKED_KEY: &str = "quorlock:contended#parked#views";

fn room(seed: u64, ledger: SharedLedger) -> Room {
    let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
    room.latencies = vec![Latency::Constant(ONE_WAY); NODES];
    room.start_up = 1_000;
    room
}

/// Lets the waiters take the lock in turns. Returns the times between two holders, from the third round of a short queue on.
fn hand_overs(room: &mut Room, count: usize) -> Vec<u64> {
    const WARM_UP: usize = 16;
    let end = room.world.now + PATIENCE;
    room.release();
    while room.grants().len() <= WARM_UP + count {
        assert!(room.world.now < end, "only {} grants", room.grants().len());
        room.world.pass(20);
    }
    let grants = room.grants();
    let pairs = grants[WARM_UP..].windows(2).take(count);
    pairs.map(|pair| pair[1].from - pair[0].to).collect()
}

/// Returns how many hand-overs have taken longer than a round trip.
fn slow(hand_overs: &[u64]) -> usize {
    hand_overs.iter().filter(|time| **time > ROUND_TRIP).count()
}

#[test]
fn a_hand_over_takes_one_round_trip_and_nobody_overtakes() {
    const WAITERS: usize = 6;
    run((3, 9), |seed, ledger| {
        let mut room = room(seed, ledger);
        match seed % 3 {
            // A quorum is as near as before.
            1 => room.latencies[..2].fill(Latency::Constant(10 * ONE_WAY)),
            2 => room.latencies[0] = Latency::Constant(1),
            _ => {}
        }
        room.add_waiters(&[Waiter::Repeats; WAITERS], 20);
        room.world.nodes[4].is_hung = seed % 3 == 2;
        room.world.pass(300);
        let times = hand_overs(&mut room, 100);
        room.measure("of 100 hand-overs take over a round trip", slow(&times) as u64);
        // A gap comes about once in 200 hand-overs, and delays two of them (P11).
        assert!(slow(&times) <= 6, "{times:?}");
        // Each client comes back as a newcomer.
        let clients = Vec::from_iter(room.grants().iter().map(|grant| grant.client));
        assert_eq!(clients[WAITERS..], clients[..clients.len() - WAITERS]);
    });
}

#[test]
fn a_crowd_is_served_as_fast_as_a_few() {
    run((1, 2), |seed, ledger| {
        let crowd = if seed == 0 { 48 } else { 256 };
        let [few, many] = [8, crowd].map(|waiters| {
            let mut room = room(seed, ledger.clone());
            room.add_waiters(&vec![Waiter::Repeats; waiters], 1);
            let mut times = hand_overs(&mut room, crowd + 32);
            // Without the few gaps, whose number is random.
            times.sort_unstable();
            times.truncate(times.len() * 19 / 20);
            let rate = 1_000 * times.len() as u64 / times.iter().map(|time| time + HOLD).sum::<u64>();
            room.measure(&format!("grants a second with {waiters} waiters"), rate);
            rate
        });
        assert!(10 * many >= 9 * few, "{few} with 8 waiters, {many} with {crowd}");
    });
}

#[test]
fn a_busy_lock_is_free_now_and_then() {
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger);
        room.latencies.fill(Latency::Constant(5 * ONE_WAY));
        room.add_waiters(&[Waiter::Repeats; 3], 100);
        room.world.pass(1_000);
        let times = hand_overs(&mut room, 350);
        let is_gap = |time: u64| time >= 5 * ROUND_TRIP + 50;
        let gaps = times.iter().filter(|time| is_gap(**time)).count();
        room.measure("gaps in 16 s", gaps as u64);
        assert!(gaps <= 15, "{times:?}");
        // Gaps are drawn at random, so one seed in a hundred has none in 16 s. No seed has none in a minute.
        if gaps == 0 {
            room.world.pass(44_000);
            let grants = room.grants();
            let mut later = grants[350..].windows(2);
            assert!(later.any(|pair| is_gap(pair[1].from - pair[0].to)), "{times:?}");
        }
    });
}

/// Returns a room in which a waiter has just been parked, that waiter, and the one behind it. The first holder has met nobody, so its
/// release tells nobody to park, and two more holders are needed.
fn with_parked_waiter(seed: u64, ledger: SharedLedger) -> (Room, usize, usize) {
    let mut room = room(seed, ledger);
    let arrival = room.world.now + 1_000;
    let [_, _, parked, last] = [0, 20, 40, 60].map(|later| room.add_waiter_at(arrival + later));
    room.world.pass(1_500);
    room.release();
    let end = room.world.now + 100;
    while parked_requests(&mut room) < NODES {
        assert!(room.world.now < end, "no waiter is parked");
        room.world.pass(1);
    }
    (room, parked, last)
}

fn nodes_with(room: &mut Room, key: &str) -> usize {
    let now = room.world.now;
    let has_key = room.world.nodes.iter_mut().map(|node| {
        node.server.keyspace.now = node.clock.read(now);
        node.server.keyspace.execute(&["GET", key]) != Resp::Nil
    });
    has_key.filter(|has_key| *has_key).count()
}

fn parked_requests(room: &mut Room) -> usize {
    nodes_with(room, PARKED_KEY)
}

fn keys(room: &mut Room) -> usize {
    nodes_with(room, &format!("quorlock:{NAME}"))
}

/// Serves this client, and returns how long the lock was without a holder before.
fn idle_before(room: &mut Room, client: usize) -> u64 {
    room.serve(&[client]);
    let grants = room.grants();
    let [.., earlier, own] = grants[..] else {
        unreachable!()
    };
    assert_eq!(own.client, client);
    own.from - earlier.to
}

#[test]
fn a_killed_waiter_costs_nothing() {
    run((1, 3), |seed, ledger| {
        let (mut room, parked, last) = with_parked_waiter(seed, ledger);
        room.kill(parked);
        // A wake-up and an acquire.
        assert!(idle_before(&mut room, last) <= 2 * ROUND_TRIP);
    });
}

#[test]
fn a_stopped_waiter_costs_a_turn_unless_it_is_parked() {
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger.clone());
        let clients = room.add_waiters(&[Waiter::Once; 3], 20);
        room.world.pass(PARKED_TIME);
        room.stop(clients[1]);
        room.release();
        let idle = idle_before(&mut room, clients[2]);
        assert!((50..TURN + 4 * ROUND_TRIP).contains(&idle), "{idle}");

        // The exception that the guarantees state.
        let (mut room, parked, last) = with_parked_waiter(seed, ledger);
        room.stop(parked);
        room.world.subscriber_step = 50;
        room.world.pass(DEFAULT_TTL - 1_000);
        let idle = idle_before(&mut room, last);
        assert!((DEFAULT_TTL..DEFAULT_TTL + 200).contains(&idle), "{idle}");
    });
}

#[test]
fn a_future_that_is_not_polled_gives_its_grant_back() {
    run((2, 4), |seed, ledger| {
        let mut room = room(seed, ledger.clone());
        let arrival = room.world.now + 1_000;
        room.add_waiter_at(arrival - 20);
        room.add_waiter_at(arrival);
        room.start(async move |host, redlock| {
            assert!(redlock.lock(NAME).within(ms(100)).acquire().await.is_err());
            sleep(ms(arrival + 20 - host.now())).await;
            let mut acquire = pin!(redlock.lock(NAME).forever().acquire());
            // The pause begins before or after the reply "parked", and in both cases before the grant.
            let early = if seed % 2 == 0 { 0 } else { ONE_WAY + 2 };
            let paused = sleep(ms(arrival + 500 + 4 * ROUND_TRIP + HOLD + 2 - early - host.now()));
            select(acquire.as_mut(), pin!(paused)).await;
            sleep(ms(2_000)).await;
            let lease = acquire.await.unwrap();
            lease
                .extend()
                .await
                .expect("the lease rests on keys that were given back");
            host.note("served late", "");
            pending().await
        });
        let last = room.add_waiter_at(arrival + 40);
        room.world.pass(1_500);
        room.release();
        let idle = idle_before(&mut room, last);
        assert!(ledger.borrow().has("parked request executed"));
        assert!((100..2 * TURN + 4 * ROUND_TRIP).contains(&idle), "{idle}");
        room.world.pass(2_500);
        assert!(ledger.borrow().has("served late"));
    });
}

#[test]
fn parked_time_is_no_hold_time() {
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger.clone());
        room.add_waiters(&[Waiter::Repeats; 2], 20);
        room.release();
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || room.world.pass(1_000));
        let page = recorder.handle().render();
        let value = |name: &str| {
            let line = page.lines().find(|line| line.starts_with(name)).unwrap();
            line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
        };
        // A hold counts from its request, so it includes a round trip.
        let median = value(r#"quorlock_hold_seconds{lock_label="",quantile="0.5"}"#);
        assert!(ledger.borrow().has("parked request executed"));
        assert!(1_000.0 * median < (HOLD + ROUND_TRIP + 2) as f64, "{median}");
    });
}

/// A cluster broadcasts each message to all its servers, and other users may publish, too (P8).
#[test]
fn one_grant_that_arrives_from_all_nodes_is_one_vote() {
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger);
        let client = room.add_waiter_at(room.world.now + 1_000);
        room.world.pass(1_000 + 2 * ROUND_TRIP);
        let Resp::Bulk(value) = room.world.nodes[0].server.keyspace.execute(&["GET", PARKED_KEY]) else {
            panic!("not parked")
        };
        let value = String::from_utf8_lossy(&value);
        let (inbox, number) = (&value[2..12], &value[12..18]);
        let nonce = &value.split_once('\0').unwrap().1[..16];
        let grant = format!(
            "h{number}{nonce}{}",
            room.world.nodes[0].clock.read(room.world.now)
        );
        let before = room.world.ledger.borrow().messages;
        for node in 0..NODES {
            room.world
                .publish(node, &format!("quorlock:{inbox}#client#free"), &grant);
        }
        assert_eq!(room.world.ledger.borrow().messages - before, NODES as u64);
        room.world.pass(PARKED_TIME);
        assert!(room.grants().is_empty());
        room.release();
        room.serve(&[client]);
    });
}

#[test]
fn a_long_hold_ends_the_parking() {
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger.clone());
        let client = room.add_waiter_at(room.world.now + 1_000);
        room.world.pass(1_000 + 2 * ROUND_TRIP);
        assert_eq!(parked_requests(&mut room), NODES);
        room.world.pass(PARKED_TIME);
        for _ in 0..100 {
            assert_eq!(parked_requests(&mut room), 0);
            room.world.pass(20);
        }
        room.release();
        room.serve(&[client]);
    });
}

#[test]
fn a_node_that_may_evict_parks_nothing() {
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger.clone());
        for node in &mut room.world.nodes {
            node.server.policy = "volatile-lru";
            node.server.write_info();
        }
        room.add_waiters(&[Waiter::Repeats; 3], 20);
        hand_overs(&mut room, 10);
        assert!(!ledger.borrow().has("request parked"));
    });
}

#[test]
fn a_fault_during_a_parked_request_leaves_no_key() {
    run((14, 140), |seed, ledger| {
        let (mut room, parked, last) = with_parked_waiter(seed, ledger);
        let world = &mut room.world;
        world.take_images();
        let pause = world.rng.u64(..2 * ROUND_TRIP);
        world.pass(pause);
        let mut nodes = world.members.clone();
        world.rng.shuffle(&mut nodes);
        let (minority, any) = (world.rng.usize(1..=2), world.rng.usize(1..=NODES));
        match seed % 7 {
            kind @ ..3 => {
                let fault = [Fault::Restart, Fault::Empty, Fault::Promote][kind as usize];
                nodes[..minority]
                    .iter()
                    .for_each(|node| world.inflict(fault, *node));
            }
            3 => nodes[..any]
                .iter()
                .for_each(|node| world.reset_connections(parked, *node)),
            4 => nodes[..any]
                .iter()
                .for_each(|node| world.reset_request_connections(parked, *node)),
            5 => nodes[..any]
                .iter()
                .for_each(|node| world.reset_subscriptions(parked, *node)),
            _ => world.network.garbles_messages = true,
        }
        room.serve(&[parked, last]);
        room.world.pass(3_000);
        // A promoted replica may have the first holder's key, whose release the lost master has confirmed.
        if seed % 7 == 2 {
            room.world.subscriber_step = 50;
            room.world.pass(DEFAULT_TTL);
        }
        assert_eq!((keys(&mut room), parked_requests(&mut room)), (0, 0));
    });
}

#[test]
fn a_minimum_hold_counts_from_the_parked_grant() {
    const WORK: u64 = 150;
    const MIN_HOLD: u64 = 1_000;
    run((1, 3), |seed, ledger| {
        let mut room = room(seed, ledger);
        let arrival = room.world.now + 1_000;
        room.add_waiter_at(arrival);
        let granted = Rc::new(Cell::new(0));
        for (later, min_hold) in [(20, 0), (40, MIN_HOLD)] {
            let granted = granted.clone();
            room.start(async move |host, redlock| {
                assert!(redlock.lock(NAME).within(ms(100)).acquire().await.is_err());
                sleep(ms(arrival + later - host.now())).await;
                let lease = redlock.lock(NAME).forever().acquire().await.unwrap();
                granted.set(host.now());
                lease.min_hold(ms(min_hold)).unwrap();
                sleep(ms(WORK)).await;
            });
        }
        let last = room.add_waiter_at(arrival + 60);
        room.world.pass(1_500);
        room.release();
        room.world.pass(WORK);
        assert_eq!(parked_requests(&mut room), NODES);
        room.serve(&[last]);
        let held = room.grants().last().unwrap().from - granted.get();
        assert!((MIN_HOLD - ROUND_TRIP..MIN_HOLD + WORK).contains(&held), "{held}");
    });
}
