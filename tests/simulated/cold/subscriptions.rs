//! Checks the simulator's pub/sub, with the subscriptions of a real waiter.

use fastrand::Rng;

use super::SharedLedger;
use super::faults::Fault;
use super::jobs::{self, Ending, Turn};
use super::network::ConnectionId;
use super::plan::Plan;
use super::world::World;

/// The index of the waiter's process.
const WAITER: usize = 1;

/// Returns a world of one node, in which a client holds the lock for `hold` and another waits.
fn with_waiter(hold: u64) -> World {
    let plan = Plan::without_faults(1, 30_000);
    let mut world = World::new(Rng::with_seed(0), plan, SharedLedger::default());
    world.settle();
    world.subscriber_step = 1;
    for wait in [0, 20_000] {
        let ending = Ending::Release;
        let turn = Turn { wait, hold, ending };
        world.start(&[0], move |host, builder| jobs::once(host, builder, turn));
        world.pass(100);
    }
    world
}

/// Publishes in a channel, plainly and from a script. Returns the number of subscribers, on which both must agree.
fn reached(world: &mut World, channel: &str) -> usize {
    let node = &mut world.nodes[0];
    let script = "return redis.call('PUBLISH', ARGV[1], '')";
    let [plain, scripted] = [&["PUBLISH", channel, ""][..], &["EVAL", script, "0", channel]].map(|words| {
        let encoded = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
        let command = format!("*{}\r\n{}", words.len(), String::from_iter(encoded));
        let now = node.clock.read(world.now);
        let reply = node
            .server
            .serve(ConnectionId::default(), now, command.as_bytes());
        let count = std::mem::take(&mut node.server.messages).len();
        assert_eq!(reply, format!(":{count}\r\n").as_bytes());
        count
    });
    assert_eq!(plain, scripted);
    plain
}

#[test]
fn publish_counts_the_open_connections_that_have_subscribed() {
    let mut world = with_waiter(10_000);
    let waiter = world.processes[WAITER].host.number;
    let (_, channels) = world.nodes[0].server.subscriptions.last_key_value().unwrap();
    let channel = &channels.first().unwrap().clone();
    // The holder may subscribe, too. Its key stays.
    world.kill(0);
    assert_eq!(reached(&mut world, channel), 1);
    assert_eq!(reached(&mut world, "another"), 0);

    world.reset_connections(waiter, 0);
    assert_eq!(reached(&mut world, channel), 0);
    world.pass(500);
    assert_eq!(reached(&mut world, channel), 1);

    world.inflict(Fault::Restart, 0);
    assert_eq!(reached(&mut world, channel), 0);
    world.pass(3_000);
    assert_eq!(reached(&mut world, channel), 1);

    world.processes[0].is_frozen = true;
    world.pass(60_000);
    assert_eq!(reached(&mut world, channel), 1);
    world.kill(0);
    assert_eq!(reached(&mut world, channel), 0);
}

#[test]
fn a_message_takes_as_long_as_a_reply() {
    let mut world = with_waiter(400);
    world.pass(400);
    let holds = world.ledger.borrow().holds.clone();
    // Requests arrive at once, which leaves the release's message and the acquire's reply.
    assert_eq!(holds[1].from - holds[0].to, 2 * world.nodes[0].latency);
}
