//! A lease has keys on nodes 0, 1 and 2 of five, and then a node fails or an operator breaks the lock (E4). Times are in milliseconds.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::{LeaseHandle, LockRequest, Redlock};

use super::plan::Plan;
use super::world::World;

const KEY: &str = "quorlock:job";
const TTL: u64 = 30_000;
const NODES: [usize; 5] = [0, 1, 2, 3, 4];
const KINDS: [fn(&Redlock) -> LockRequest; 3] = [
    |client| client.lock("job"),
    |client| client.lock("job").shared(),
    |client| client.semaphore("job", 3),
];

struct Held {
    world: World,
    lease: LeaseHandle,
}

impl Held {
    /// Another library's key stays on nodes 3 and 4 until the holder has subscribed.
    fn new(request: fn(&Redlock) -> LockRequest) -> Held {
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(5, TTL), Rc::default());
        world.settle();
        world.subscriber_step = 5;
        for node in &mut world.nodes[3..5] {
            node.server.keyspace.execute(&["SET", KEY, "rival"]);
        }
        let handle = Rc::new(RefCell::new(None));
        let acquired = handle.clone();
        world.start(&NODES, async move |_, builder| {
            let client = builder.connect().await.unwrap();
            let lease = request(&client).await.unwrap();
            acquired.replace(Some(lease.handle()));
            pending().await
        });
        world.pass(1_500);
        for node in &mut world.nodes[3..5] {
            node.server.keyspace.execute(&["DEL", KEY]);
        }
        let mut held = Held {
            world,
            lease: handle.take().unwrap(),
        };
        assert_eq!(held.nodes_with_key(), [0, 1, 2]);
        held
    }

    fn nodes_with_key(&mut self) -> Vec<usize> {
        let has_key = |node: &usize| self.world.nodes[*node].server.keyspace.string(KEY).is_some();
        NODES.into_iter().filter(has_key).collect()
    }

    fn is_held(&self) -> bool {
        self.world.processes[0].inside(|| self.lease.is_held())
    }

    fn kill(&mut self, node: usize) {
        self.world.nodes[node].down_until = u64::MAX;
        self.world.nodes[node].generation += 1;
    }

    /// Returns before the holder's next renewal.
    fn break_on_last_three_nodes(&mut self) {
        let owner = self.lease.owner();
        let operator = self.world.start(&NODES, async move |_, builder| {
            let client = builder.connect().await.unwrap();
            client.break_lock("job", owner).await.unwrap();
        });
        operator.routes.cut(&[0, 1]);
        self.world.pass(400);
        assert_eq!(self.nodes_with_key(), [0, 1]);
    }

    fn assert_lost_without_repair(&mut self) {
        for _ in 0..TTL / 1_000 {
            self.world.pass(1_000);
            assert_eq!(self.nodes_with_key(), [0, 1]);
        }
        assert!(!self.is_held());
    }
}

#[test]
fn every_kind_of_lease_outlives_a_dead_or_hung_node() {
    for request in KINDS {
        for hangs in [false, true] {
            let mut held = Held::new(request);
            if hangs {
                held.world.nodes[2].is_hung = true;
            } else {
                held.kill(2);
            }
            held.world.pass(TTL + 2_000);
            assert!(held.is_held(), "hangs: {hangs}");
        }
    }
}

#[test]
fn break_ends_the_lease_although_a_node_dies() {
    for request in KINDS {
        for has_channels in [true, false] {
            let mut held = Held::new(request);
            for node in &mut held.world.nodes {
                node.server.has_channels = has_channels;
            }
            held.break_on_last_three_nodes();
            held.kill(4);
            held.assert_lost_without_repair();
        }
    }
}

#[test]
fn announced_break_lasts_although_the_announcing_node_dies() {
    let mut held = Held::new(KINDS[0]);
    held.break_on_last_three_nodes();
    held.kill(2);
    held.assert_lost_without_repair();
}
