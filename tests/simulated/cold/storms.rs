//! A timeout must not make more work for a server that is already behind. The simulator has no TLS, so handshakes are counted in
//! `tests/servers/tls/storms.rs`.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::node::NodeState;
use quorlock::{Lease, Redlock};

use super::plan::Plan;
use super::process::ms;
use super::world::World;

const TTL: u64 = 30_000;

/// One node, and one client that holds a lease and has subscribed.
struct Holder {
    world: World,
    held: std::rc::Weak<(Redlock, Lease)>,
}

impl Holder {
    fn new(seed: u64) -> Holder {
        let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(1, TTL), Rc::default());
        world.settle();
        let shared = Rc::new(RefCell::default());
        let published = shared.clone();
        world.start(&[0], async move |_, builder| {
            let redlock = builder.ttl(ms(TTL)).connect().await.unwrap();
            let lease = redlock.lock("job").await.unwrap();
            let held = Rc::new((redlock, lease));
            published.replace(Rc::downgrade(&held));
            pending().await
        });
        // The seed decides what is in flight when a fault begins.
        world.pass(4_000 + 1_300 * seed);
        assert_eq!(world.nodes[0].server.subscriptions.len(), 1);
        Holder {
            world,
            held: shared.take(),
        }
    }

    fn is_up(&self) -> bool {
        let (redlock, _) = &*self.held.upgrade().unwrap();
        let nodes = self.world.processes[0].inside(|| redlock.nodes());
        matches!(nodes[0].state, NodeState::Up { .. })
    }

    fn is_held(&self) -> bool {
        let (_, lease) = &*self.held.upgrade().unwrap();
        self.world.processes[0].inside(|| lease.is_held())
    }

    fn stall(&mut self, millis: u64) {
        self.world.nodes[0].is_hung = true;
        self.world.pass(millis);
        assert!(!self.is_up());
        self.world.nodes[0].is_hung = false;
    }
}

/// T12
#[test]
fn lease_outlasts_stalls_although_no_connection_can_be_opened() {
    for seed in 0..8 {
        let mut holder = Holder::new(seed);
        holder.world.network.refuses_connections = true;
        for _ in 0..2 {
            holder.stall(9_000);
            holder.world.pass(50);
            assert!(holder.is_up(), "seed {seed}");
            holder.world.pass(TTL);
            assert!(holder.is_held(), "seed {seed}");
        }
    }
}

/// T12, D3
#[test]
fn node_stays_down_while_its_silent_connection_replies_too_slowly() {
    let mut holder = Holder::new(0);
    holder.stall(9_000);
    holder.world.nodes[0].slowness.reply_delay = 6_000;
    for _ in 0..60 {
        holder.world.pass(500);
        assert!(!holder.is_up());
    }
}

/// T5
#[test]
fn subscription_outlasts_a_stall() {
    for seed in 0..8 {
        let mut holder = Holder::new(seed);
        let before = holder.world.nodes[0].server.subscriptions.clone();
        holder.stall(12_000);
        holder.world.pass(10_000);
        assert_eq!(holder.world.nodes[0].server.subscriptions, before, "seed {seed}");
    }
}
