//! What heartbeats cost an idle client, and a short-lived one.

use std::cell::Cell;
use std::rc::Rc;

use tokio::time::sleep;

use super::process::ms;
use super::world::World;
use super::{Scenario, Simulation};

fn run(scenario: Scenario) {
    Simulation {
        scenario,
        seeds: (1, 2),
        events: &[],
        rare_events: &[],
    }
    .run_many();
}

#[test]
fn idle_client_sends_about_half_as_many_heartbeats_and_is_always_ready() {
    run(|seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        world.start(&[0, 1, 2], async |host, builder| {
            let redlock = builder.connect().await.unwrap();
            for _ in 0..2_000 {
                assert_eq!(redlock.ready_in(), Some(ms(0)));
                sleep(ms(100)).await;
            }
            let lease = redlock.lock("idle").try_acquire().await.unwrap();
            lease.lost().await;
            host.exit().await
        });
        let [idle, holding] = [(); 2].map(|()| {
            world.pass(5_000);
            world.nodes[0].server.infos = 0;
            world.pass(195_000);
            world.nodes[0].server.infos
        });
        assert!((50..=52).contains(&idle) && holding > 95, "{idle} and {holding}");
    });
}

#[test]
fn node_that_hangs_at_any_moment_hardly_delays_a_short_lived_client() {
    run(|seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        // A node that connects after the others counts only once all of them have replied again (M6).
        for node in &mut world.nodes {
            node.latency = 1;
        }
        for hangs_after in 0..40 {
            let is_done = Rc::new(Cell::new(false));
            let done = is_done.clone();
            world.start(&[0, 1, 2], async move |_, builder| {
                let redlock = builder.connect_grace(ms(5)).connect().await.unwrap();
                let _lease = redlock.lock(hangs_after.to_string()).await.unwrap();
                done.set(true);
            });
            world.pass(hangs_after);
            world.nodes[0].is_hung = true;
            world.pass(500);
            assert!(is_done.get(), "a hang after {hangs_after} ms");
            world.nodes[0].is_hung = false;
            world.pass(100);
        }
    });
}

#[test]
fn node_that_hangs_costs_an_idle_client_no_other_vote() {
    run(|seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let gaps = Rc::new(Cell::new(0));
        let counted = gaps.clone();
        world.start(&[0, 1, 2], async move |_, builder| {
            let redlock = builder.connect().await.unwrap();
            loop {
                counted.set(counted.get() + u32::from(redlock.ready_in() != Some(ms(0))));
                sleep(ms(20)).await;
            }
        });
        for is_hung in [false, true].repeat(4) {
            world.nodes[0].is_hung = is_hung;
            world.pass(15_000);
        }
        assert_eq!(gaps.get(), 0);
    });
}
