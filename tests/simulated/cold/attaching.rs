//! A new client attaches a lease while nodes are still connecting (H6). Times are in milliseconds.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::{AttachError, DetachedLease, LossReason, Redlock};
use tokio::time::{sleep, timeout};

use super::latency::Latency;
use super::plan::Plan;
use super::process::ms;
use super::seeds;
use super::world::World;

const KEY: &str = "quorlock:job";
const NODES: [usize; 5] = [0, 1, 2, 3, 4];
const TTL: u64 = 30_000;
/// The one-way latencies of three near nodes and two distant ones.
const TWO_DISTANT: [u64; 5] = [1, 1, 1, 60, 75];

struct Scene {
    world: World,
    handle: DetachedLease,
}

impl Scene {
    fn new(seed: u64, ttl: u64, without_key: &[usize]) -> Scene {
        Scene::with_nodes::<5>(seed, ttl, without_key)
    }

    /// A process has acquired the lock on all nodes and detached the lease. Some nodes have then lost the key.
    fn with_nodes<const N: usize>(seed: u64, ttl: u64, without_key: &[usize]) -> Scene {
        let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(N, TTL), Rc::default());
        world.settle();
        let handle = run(&mut world, [1; N], 1_000, async move |client| {
            sleep(ms(500)).await;
            client
                .lock("job")
                .ttl(ms(ttl))
                .await
                .unwrap()
                .try_detach()
                .unwrap()
                .unwrap()
        });
        for node in without_key {
            world.nodes[*node].server.keyspace.execute(&["DEL", KEY]);
        }
        Scene { world, handle }
    }

    /// Attaches the lease in a new process. Returns the outcome, and how long the call took.
    fn attach<const N: usize>(&mut self, latencies: [u64; N]) -> (&'static str, u64) {
        let handle = self.handle.clone();
        run(&mut self.world, latencies, 6_000, async move |client| {
            let began = tokio::time::Instant::now();
            let outcome = match client
                .attach(&handle)
                .await
                .map(|lease| lease.try_detach().unwrap())
            {
                Ok(_) => "attached",
                Err(AttachError::Lost(_)) => "lost",
                Err(AttachError::NoQuorum { .. }) => "no quorum",
                Err(other) => panic!("{other}"),
            };
            (outcome, began.elapsed().as_millis() as u64)
        })
    }

    fn kill(&mut self, node: usize) {
        self.world.nodes[node].down_until = u64::MAX;
    }

    fn give_to_rival(&mut self, node: usize) {
        let keyspace = &mut self.world.nodes[node].server.keyspace;
        keyspace.execute(&["SET", KEY, "rival"]);
    }

    fn is_rivals(&mut self, node: usize) -> bool {
        self.world.nodes[node].server.keyspace.string(KEY) == Some("rival")
    }

    fn keys_of_lease(&mut self) -> usize {
        let now = self.world.now;
        let nodes = self.world.nodes[..5].iter_mut();
        let keys = nodes.flat_map(|node| node.server.lock_owners(node.clock.read(now)));
        keys.filter(|(_, owner)| *owner == self.handle.owner()).count()
    }
}

/// Runs `job` as soon as a new client has a quorum, and lets `millis` pass. The client stays alive.
fn run<T: 'static, const N: usize>(
    world: &mut World,
    latencies: [u64; N],
    millis: u64,
    job: impl AsyncFnOnce(Redlock) -> T + 'static,
) -> T {
    let output = Rc::new(RefCell::new(None));
    let result = output.clone();
    let process = world.start(&world.members.clone(), async move |_, builder| {
        let client = builder.connect().await.unwrap();
        let output = job(client.clone()).await;
        result.replace(Some(output));
        pending().await
    });
    process.routes.latencies = latencies.map(Latency::Constant).into();
    world.pass(millis);
    output.take().unwrap()
}

/// The keys decide the outcome, whichever nodes are distant.
fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let (mut nodes, mut latencies) = (NODES, [0..2, 0..3, 0..5, 20..60, 50..75].map(|it| rng.u64(it)));
    rng.shuffle(&mut nodes);
    rng.shuffle(&mut latencies);
    let without_key = &nodes[..rng.usize(1..=3)];
    let mut scene = Scene::new(seed, TTL, without_key);
    let expected = if without_key.len() < 3 { "attached" } else { "lost" };
    if without_key.len() == 1 && rng.bool() {
        scene.kill(nodes[4]);
    }
    match scene.attach(latencies) {
        (outcome, _) if outcome == expected => Ok(()),
        other => Err(format!(
            "seed {seed}: {other:?} with {latencies:?}, {without_key:?}"
        )),
    }
}

#[test]
fn distant_nodes_decide_an_attach_that_the_near_nodes_cannot_decide() {
    let failures = seeds::many(seeds::selected(12, 60), check, drop);
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn attach_waits_for_one_distant_node_after_another() {
    let mut scene = Scene::new(0, TTL, &[0, 1]);
    assert_eq!(scene.attach(TWO_DISTANT).0, "attached");
    assert_eq!(scene.keys_of_lease(), 5);
}

#[test]
fn hung_nodes_cost_the_request_timeout_and_at_most_a_second() {
    for (ttl, limit) in [(TTL, 1_000), (4_000, 400)] {
        let mut scene = Scene::new(0, ttl, &[0, 1]);
        scene.world.nodes[4].is_hung = true;
        let (outcome, took) = scene.attach([1, 1, 1, 20, 1]);
        assert_eq!(outcome, "no quorum");
        assert!((limit..limit + 20).contains(&took), "TTL {ttl}: {took}");
    }
}

#[test]
fn node_that_hangs_during_the_wait_does_not_lengthen_the_attach() {
    let Scene { mut world, handle } = Scene::new(0, TTL, &[0, 1]);
    let process = world.start(&NODES, async move |host, builder| {
        let client = builder.connect().await.unwrap();
        let began = host.now();
        host.note("connected", "");
        client.attach(&handle).await.unwrap_err();
        assert!(host.now() - began < 1_020, "{}", host.now() - began);
        host.note("done", "");
    });
    process.routes.latencies = TWO_DISTANT.map(Latency::Constant).into();
    while !world.ledger.borrow().has("connected") {
        world.pass(10);
    }
    world.pass(50);
    world.nodes[2].is_hung = true;
    world.pass(5_000);
    assert!(world.ledger.borrow().has("done"));
}

#[test]
fn decided_attach_waits_for_no_connecting_node() {
    for (without_key, expected) in [(&[][..], "attached"), (&[0, 1, 2], "lost")] {
        let (outcome, took) = Scene::new(0, TTL, without_key).attach(TWO_DISTANT);
        assert!(outcome == expected && took < 20, "{outcome} after {took}");
    }
}

/// Two of seven nodes have the key, and two lack it. Whatever the hung node would say, neither side has four votes.
#[test]
fn attach_waits_for_no_node_that_cannot_decide_it() {
    let mut scene = Scene::with_nodes::<7>(0, TTL, &[0, 1]);
    scene.kill(4);
    scene.kill(5);
    scene.world.nodes[6].is_hung = true;
    let (outcome, took) = scene.attach([1; 7]);
    assert!(outcome == "no quorum" && took < 20, "{outcome} after {took}");
}

#[test]
fn cancelled_attach_renews_and_deletes_nothing() {
    for after in (0..700).step_by(70) {
        let mut scene = Scene::new(after, TTL, &[]);
        scene.give_to_rival(0);
        scene.give_to_rival(1);
        let handle = scene.handle.clone();
        run(&mut scene.world, TWO_DISTANT, 3_000, async move |client| {
            if let Ok(attached) = timeout(ms(after), client.attach(&handle)).await {
                attached.unwrap().try_detach().unwrap().unwrap();
            }
        });
        assert_eq!(scene.keys_of_lease(), 3, "cancelled after {after}");
        scene.world.pass(TTL);
        assert_eq!(scene.keys_of_lease(), 0, "cancelled after {after}");
        assert!(scene.is_rivals(0) && scene.is_rivals(1));
    }
}

#[test]
fn release_during_the_wait_ends_the_attach_and_keeps_a_rivals_key() {
    for after in (10..400).step_by(60) {
        let mut scene = Scene::new(after, TTL, &[1]);
        scene.give_to_rival(0);
        let handle = scene.handle.clone();
        let error = run(&mut scene.world, TWO_DISTANT, 6_000, async move |client| {
            let release = async {
                sleep(ms(after)).await;
                client.release_detached(&handle).await.unwrap()
            };
            tokio::join!(client.attach(&handle), release).0.unwrap_err()
        });
        assert!(
            matches!(&error, AttachError::Lost(lost) if matches!(lost.reason, LossReason::Released)),
            "released after {after}: {error}"
        );
        assert_eq!(scene.keys_of_lease(), 0, "released after {after}");
        assert!(scene.is_rivals(0));
    }
}
