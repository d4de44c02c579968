//! A client takes many locks from two near nodes. The third node is far, and must not fall behind. Times are in milliseconds.

use tokio::time::sleep;

use super::client::violation;
use super::run::Run;
use crate::cold::process::ms;

const FAR: usize = 2;
/// The beginning of the names of the load's locks.
const PREFIX: &str = "order";
/// 450 locks in each round trip of the far node. Fewer would fit into two batches (T2).
const LOCKS_PER_BURST: u64 = 75;
const BURST_PERIOD: u64 = 50;
const BURSTS: u64 = 60;

pub(super) fn load(run: &mut Run) {
    let client = run.connect(1).remove(0);
    let (timeout, releases) = (run.layout.timeout(), run.world.rng.bool());
    run.world.note(
        if releases {
            "load with releases"
        } else {
            "load with drops"
        },
        "",
    );
    run.world.nodes[FAR].server.counted_lock = Some(PREFIX);
    let mut tasks = Vec::new();
    for burst in 0..BURSTS {
        tasks.extend((0..LOCKS_PER_BURST).map(|lock| {
            client.spawn(async move |host, redlock| {
                match redlock
                    .lock(format!("{PREFIX} {burst} {lock}"))
                    .try_acquire()
                    .await
                {
                    Ok(lease) if releases => drop(lease.release().await),
                    Ok(lease) => drop(lease),
                    Err(error) => violation(&host, "a free lock was refused", error),
                }
            })
        }));
        run.world.pass(BURST_PERIOD);
    }
    run.finish("the load", timeout, &tasks);

    // A request waits in a queue for one timeout at most. Then it travels, and so does its deletion.
    let (ended, limit) = (run.world.now, timeout + 2 * run.layout.round_trip);
    run.stop_minority();
    let served = client.spawn(async move |host, redlock| {
        while redlock.lock("after").try_acquire().await.is_err() {
            sleep(ms(50)).await;
        }
        host.now() - ended
    });
    run.world.pass(limit);
    let node = &mut run.world.nodes[FAR];
    let keys = node.server.lock_owners(node.clock.read(run.world.now));
    let left = keys.iter().filter(|(key, _)| key.contains(PREFIX)).count();
    let calls = node.server.counted_calls;
    run.world.pass(2 * timeout);
    match (left, run.world.nodes[FAR].server.counted_calls - calls) {
        (0, 0) => run.world.note("backlog drained", ""),
        (_, late) => run.violation(
            "the far node has a backlog",
            format_args!("{limit} ms after the load, it had {left} keys, and got {late} more calls"),
        ),
    }
    match served.get() {
        Some(wait) if *wait <= 2 * timeout => {
            run.world.note("far node served", format_args!("after {wait} ms"))
        }
        wait => run.violation(
            "the far node does not serve",
            format_args!("the first lock after a near node failed took {wait:?} ms"),
        ),
    }
}
