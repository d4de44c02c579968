//! All nodes lose their stored guard window while a long lease is valid, and no client is running (M8).
//!
//! The seed draws the number of nodes, the window, each node's fault, and the time of the faults.

use fastrand::Rng;
use quorlock::WindowError;
use tokio::time::sleep;

use super::faults::Fault;
use super::jobs::JOB;
use super::plan::Plan;
use super::process::ms;
use super::world::World;
use super::{SharedLedger, run_once, seeds};

/// The images are older than the stored window, so each of these faults erases the window.
const LOSSES: [Fault; 4] = [Fault::Empty, Fault::Image, Fault::Promote, Fault::MoveToNew];

#[test]
fn own_window_protects_a_long_lease_after_the_stored_one_is_lost() {
    for seed in seeds::selected(4, 16) {
        let events = ["window refused", "long lease", "rival refused"];
        let ledger = run_once(seed, &events, |seed, ledger| run(seed, ledger, true));
        assert!(!ledger.has("second holder"), "{}", ledger.text());
    }
}

/// The reason for the rule. It also shows that the runs above really lose the window.
#[test]
fn stored_window_alone_allows_a_second_holder() {
    run_once(0, &["second holder"], |seed, ledger| run(seed, ledger, false));
}

/// No lease is trusted for that TTL, so neither its client nor another one has to wait for it (M2).
#[test]
fn long_default_ttl_prolongs_no_guard() {
    for seed in seeds::selected(4, 16) {
        run_once(
            seed,
            &["granted to the long TTL", "granted to the default TTL"],
            |seed, ledger| {
                let mut rng = Rng::with_seed(seed);
                let (nodes, ttl) = ([1, 3, 5][rng.usize(..3)], ms(rng.u64(120..20_000) * 1_000));
                let mut world = World::new(rng, Plan::without_faults(nodes, 30_000), ledger);
                world.settle();
                let members = world.members.clone();
                for node in 0..nodes {
                    world.inflict(Fault::Empty, node);
                }
                for (event, ttl) in [
                    ("granted to the long TTL", ttl),
                    ("granted to the default TTL", ms(30_000)),
                ] {
                    world.start(&members, async move |host, builder| {
                        let redlock = builder.ttl(ttl).connect().await.unwrap();
                        let _lease = redlock.lock(event).within(ms(45_000)).await.unwrap();
                        host.note(event, "");
                    });
                    world.pass(1_000);
                }
                world.pass(50_000);
            },
        );
    }
}

fn run(seed: u64, ledger: SharedLedger, rival_has_window: bool) {
    let mut rng = Rng::with_seed(seed);
    let (nodes, window) = ([1, 3, 5][rng.usize(..3)], rng.u64(80..=120) * 1_000);
    let mut world = World::new(rng, Plan::without_faults(nodes, window), ledger);
    world.settle();
    world.take_images();
    let members = world.members.clone();

    let list = members.clone();
    world.start(&members, async move |host, builder| {
        let unprepared = host.builder(&list).observe().connect().await.unwrap();
        let operator = builder.observe().connect().await.unwrap();
        // Storing needs all nodes, and `connect` waits only for a quorum.
        sleep(ms(500)).await;
        let refused = unprepared.set_guard_window(ms(window)).await;
        assert!(matches!(refused, Err(WindowError::NotOwnSetting { .. })));
        host.note("window refused", "");
        operator.set_guard_window(ms(window)).await.unwrap();
    });
    world.pass(2_000);
    world.start(&members, async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let lease = redlock.lock(JOB).ttl(ms(window)).watchdog(false).await.unwrap();
        host.note("long lease", "");
        // The process ends, and its work relies on the lease, as after `quorlock acquire`.
        std::mem::forget(lease);
    });
    let delay = world.rng.u64(2_000..10_000);
    world.pass(delay);
    for node in 0..nodes {
        let loss = LOSSES[world.rng.usize(..LOSSES.len())];
        world.inflict(loss, node);
    }
    world.pass(1_000);

    // The rival gives up a little before the lease ends.
    let wait = window - delay - 5_000;
    let list = members.clone();
    world.start(&members, async move |host, builder| {
        let builder = if rival_has_window {
            builder
        } else {
            host.builder(&list)
        };
        let redlock = builder.connect().await.unwrap();
        match redlock.lock(JOB).within(ms(wait)).await {
            Ok(_) => host.note("second holder", ""),
            Err(_) => host.note("rival refused", ""),
        }
    });
    world.pass(window);
}
