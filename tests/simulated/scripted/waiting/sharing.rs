//! Readers, writers and permits get their turns (B7 to B10).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::simulation::Node;
use quorlock::{LockRequest, Redlock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Line, Server, ms, seeded};
use crate::scripted::runs::{one_in, reseed, seeds, size};

const ONE_WAY: Duration = ms(2);

fn servers() -> Vec<Arc<Server>> {
    Server::several(5, ONE_WAY)
}

/// Returns a process whose messages take 1 to 4 ms, so that the nodes see requests in different orders.
fn process(servers: &[Arc<Server>]) -> Redlock {
    let line = |server| -> Arc<dyn Node> { Line::at(server, || ms(fastrand::u64(1..=4))) };
    seeded().custom_nodes(servers.iter().map(line).collect()).unwrap()
}

fn near(servers: &[Arc<Server>]) -> Redlock {
    crate::scripted::nodes::redlock(servers, seeded())
}

/// Starts tasks that hold for up to `hold`, and ask again at once. Returns each task's waits.
fn busy(
    tasks: &mut JoinSet<()>,
    requests: impl Iterator<Item = LockRequest>,
    hold: u64,
) -> Vec<Arc<Mutex<Vec<Duration>>>> {
    let start = |request: LockRequest| {
        let waits = Arc::<Mutex<Vec<Duration>>>::default();
        let own = waits.clone();
        tasks.spawn(async move {
            loop {
                let lease = request.clone().forever().acquire().await.unwrap();
                own.lock().unwrap().push(lease.waited());
                sleep(ms(fastrand::u64(hold / 2..=hold))).await;
                let _ = lease.release().await;
            }
        });
        waits
    };
    requests.map(start).collect()
}

fn fewest_grants(waits: &[Arc<Mutex<Vec<Duration>>>]) -> usize {
    waits
        .iter()
        .map(|waits| waits.lock().unwrap().len())
        .min()
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_writer_among_readers_that_never_pause_waits_for_one_hold() {
    let (count, mut is_chosen) = (size(8, 16, 32), one_in(2, 1));
    for (seed, processes, hold) in [(1, 1, 50), (2, 4, 200), (3, 8, 3_000), (4, count, 20)] {
        if !is_chosen() {
            continue;
        }
        reseed(seed);
        let (servers, mut tasks) = (servers(), JoinSet::new());
        let clients = Vec::from_iter((0..processes).map(|_| process(&servers)));
        let readers = (0..count).map(|task| clients[task % processes].lock("catalog").shared());
        let reads = busy(&mut tasks, readers, hold);
        for writer in [process(&servers), clients[0].clone(), process(&servers)] {
            let before = fewest_grants(&reads);
            sleep(ms(2 * hold + 200)).await;
            assert!(
                fewest_grants(&reads) > before,
                "a reader has starved, seed {seed}"
            );
            let lease = writer.lock("catalog").forever().acquire().await.unwrap();
            assert!(
                lease.waited() < ms(hold + 1_000),
                "{:?}, seed {seed}",
                lease.waited()
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn readers_among_busy_writers_get_their_turns_and_so_do_the_writers() {
    let (seconds, mut is_chosen) = (size(2, 4, 8), one_in(2, 1));
    for (seed, processes) in [(1, 1), (2, 2), (3, 4)] {
        if !is_chosen() {
            continue;
        }
        reseed(seed);
        let (servers, mut tasks) = (servers(), JoinSet::new());
        let clients = Vec::from_iter((0..processes).map(|_| process(&servers)));
        let lock = |task: usize| clients[task % processes].lock("catalog");
        let writes = busy(&mut tasks, (0..8).map(lock), 20);
        sleep(ms(100)).await;
        let reads = busy(&mut tasks, (0..16).map(|task| lock(task).shared()), 20);
        sleep(ms(1_000 * seconds as u64)).await;
        for waits in [&reads, &writes] {
            let longest = waits
                .iter()
                .flat_map(|waits| waits.lock().unwrap().clone())
                .max()
                .unwrap();
            assert!(
                fewest_grants(waits) >= seconds && longest < ms(1_500),
                "{} grants, {longest:?}, seed {seed}",
                fewest_grants(waits)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_readers_enter_together() {
    let servers = servers();
    let (writer, readers) = (
        near(&servers).lock("catalog").acquire().await.unwrap(),
        near(&servers),
    );
    let waiting = Vec::from_iter((0..50).map(|_| tokio::spawn(readers.lock("catalog").shared().acquire())));
    sleep(ms(500)).await;
    let released = Instant::now();
    drop(writer);
    let leases = join_all(waiting).await;
    assert!(leases.iter().all(|lease| lease.as_ref().unwrap().is_ok()));
    assert!(released.elapsed() < 10 * ONE_WAY, "{:?}", released.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_gives_up_or_hangs_lets_readers_in() {
    let servers = servers();
    let (readers, writers) = (near(&servers), near(&servers));
    let _reading = readers.lock("catalog").shared().acquire().await.unwrap();
    for (hangs, most) in [(false, 10 * ONE_WAY), (true, ms(2_020))] {
        let mut writer = Box::pin(writers.lock("catalog").forever().acquire());
        tokio::time::timeout(ms(5_000), &mut writer).await.unwrap_err();
        let reader = tokio::spawn(readers.lock("catalog").shared().acquire());
        tokio::time::timeout(ms(5_000), &mut writer).await.unwrap_err();
        assert!(!reader.is_finished(), "the reservation is renewed");
        let (_kept, ended) = (hangs.then_some(writer), Instant::now());
        drop(reader.await.unwrap().unwrap());
        assert!(ended.elapsed() <= most, "{:?}", ended.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_free_permit_takes_one_round_trip_or_two_after_a_wrong_guess() {
    let (servers, mut leases, mut trips) = (servers(), Vec::new(), Vec::new());
    for _ in 0..16 {
        let (redlock, began) = (near(&servers), Instant::now());
        leases.push(redlock.semaphore("exports", 16).try_acquire().await.unwrap());
        trips.push(began.elapsed().div_duration_f32(2 * ONE_WAY) as u32);
    }
    assert_eq!((trips[0], BTreeSet::from_iter(trips)), (1, [1, 2].into()));
    let (redlock, began) = (near(&servers), Instant::now());
    assert!(
        redlock
            .semaphore("exports", 16)
            .try_acquire()
            .await
            .unwrap_err()
            .is_held()
    );
    assert!(began.elapsed() < 4 * ONE_WAY);
}

#[tokio::test(start_paused = true)]
async fn a_release_wakes_one_waiter_which_asks_for_that_permit() {
    for _ in seeds(1, 2, 4) {
        busy_semaphore_needs_few_attempts().await;
    }
}

async fn busy_semaphore_needs_few_attempts() {
    let (servers, mut tasks) = (servers(), JoinSet::new());
    let clients = Vec::from_iter((0..6).map(|_| near(&servers)));
    let waits = busy(
        &mut tasks,
        (0..24).map(|task| clients[task % 6].semaphore("exports", 4)),
        100,
    );
    let grants = || {
        waits
            .iter()
            .map(|waits| waits.lock().unwrap().len())
            .sum::<usize>()
    };
    sleep(ms(1_000)).await;
    let before = (grants(), servers[0].acquires());
    let seconds = size(2, 5, 10);
    sleep(ms(1_000 * seconds as u64)).await;
    let (grants, asked) = (grants() - before.0, servers[0].acquires() - before.1);
    assert!(
        grants > 40 * seconds && fewest_grants(&waits) > 12 * seconds / 10,
        "{grants} grants, {}",
        fewest_grants(&waits)
    );
    // The winner asks, its client's next task takes a place, and up to two backups ask.
    assert!(asked < grants * 7 / 2, "{asked} attempts for {grants} grants");
    tasks.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn waiters_for_permits_send_next_to_nothing_and_find_one_that_is_not_announced() {
    let servers = servers();
    let (holders, waiters) = (near(&servers), near(&servers));
    let held = join_all((0..2).map(|_| holders.semaphore("exports", 2).acquire())).await;
    let waiting =
        Vec::from_iter((0..20).map(|_| tokio::spawn(waiters.semaphore("exports", 2).forever().acquire())));
    sleep(ms(1_000)).await;
    let before = servers[0].acquires();
    sleep(ms(60_000)).await;
    assert!(servers[0].acquires() - before < 10);
    servers.iter().for_each(|server| server.mute(true));
    drop(held);
    sleep(ms(1_000)).await;
    assert_eq!(waiting.iter().filter(|task| task.is_finished()).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_writer_finds_the_lock_held_while_readers_of_its_own_client_end() {
    let servers = servers();
    let redlock = near(&servers);
    let readers = join_all((0..20).map(|_| redlock.lock("catalog").shared().acquire())).await;
    tokio::spawn(async move {
        for reader in readers {
            sleep(ms(3)).await;
            drop(reader);
        }
    });
    for _ in 0..4 {
        let error = redlock.lock("catalog").try_acquire().await.unwrap_err();
        assert!(error.is_held(), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_follows_the_dropped_readers_of_its_own_client_at_once() {
    let servers = servers();
    let redlock = near(&servers);
    drop(join_all((0..20).map(|_| redlock.lock("catalog").shared().acquire())).await);
    let _lease = redlock.lock("catalog").try_acquire().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_permit_passes_on_at_once_after_an_operator_has_asked_its_holder_to_stop() {
    let servers = servers();
    let held = near(&servers).semaphore("exports", 1).acquire().await.unwrap();
    let waiter = tokio::spawn(near(&servers).semaphore("exports", 1).forever().acquire());
    sleep(ms(2_000)).await;
    let operator = near(&servers);
    operator
        .ask_to_stop("exports", held.owner(), ms(200))
        .await
        .unwrap();
    sleep(ms(200)).await;
    let _ = held.release().await;
    sleep(ms(50)).await;
    assert!(waiter.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_permit_is_asked_for_again_after_a_split_vote_whose_deletions_nobody_announces() {
    let (servers, key) = (servers(), "quorlock:exports");
    let held = near(&servers).semaphore("exports", 1).watchdog(false);
    let held = held.acquire().await.unwrap();
    let owner = held.owner().value();
    for (number, server) in servers.iter().enumerate() {
        server.with_keyspace(|keyspace| {
            let rival = format!("{}{}", number / 2 + 7, &owner[1..]);
            let value = keyspace.string(key).unwrap().replace(&owner, &rival);
            keyspace.execute(&["SET", key, &value, "PX", "30000"])
        });
    }
    let waiter = tokio::spawn(near(&servers).semaphore("exports", 1).forever().acquire());
    sleep(ms(1_000)).await;
    assert!(!waiter.is_finished());
    for server in &servers {
        server.with_keyspace(|keyspace| keyspace.execute(&["DEL", key]));
    }
    sleep(ms(2_000)).await;
    assert!(waiter.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_meets_another_limit_is_told_once() {
    let (servers, (log, _recording)) = (servers(), common::log::Log::start());
    let (one, other) = (near(&servers), near(&servers));
    let _held = one.semaphore("exports", 4).acquire().await.unwrap();
    for (redlock, limit) in [(&one, 4), (&other, 8), (&other, 8)] {
        drop(redlock.semaphore("exports", limit).acquire().await.unwrap());
    }
    assert_eq!(
        log.text()
            .matches("this client's limit of permits is 8, and another one's is 4")
            .count(),
        1
    );
    assert_eq!(log.text().matches("limit of permits").count(), 1);
}
