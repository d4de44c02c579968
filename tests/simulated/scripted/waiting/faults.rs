//! Waiting beside futures that are not polled, without subscriptions, and with a damaged or a full queue (W1, W2, W7).

use std::sync::Arc;

use futures_util::future::join_all;
use quorlock::AcquireError;
use quorlock::simulation::{OwnerToken, Reply};
use tokio::time::{Instant, sleep, timeout};

use super::crowd::{new_client, servers};
use super::turns::work;
use crate::scripted::nodes::{Server, ms};
use crate::scripted::runs::{reseed, seeds, size};

const KEY: &str = "quorlock:job";
const QUEUE: &str = "quorlock:job#queue#views";

fn on_all(servers: &[Arc<Server>], command: &[&str]) {
    for server in servers {
        server.with_keyspace(|keyspace| keyspace.execute(command));
    }
}

fn queue_of(server: &Server) -> Option<String> {
    server.with_keyspace(|keyspace| keyspace.string(QUEUE).map(str::to_owned))
}

/// Returns a queue of old writers that never ask. `inbox` says whether the nodes can tell that they are gone.
fn dead_waiters(count: u64, inbox: char) -> String {
    let entries = (0..count).map(|number| format!(" {number:010x}000000{number:016}w0005{inbox}"));
    format!("1;{}", String::from_iter(entries))
}

#[tokio::test(start_paused = true)]
async fn acquires_that_are_not_polled_block_nobody_and_go_on_later() {
    // After 5 ms, the first attempt is in flight, and has the request timeout of three seconds.
    for (count, polled_for, most) in [(1, 300, 300), (1_000, 300, 300), (1, 5, 3_300)] {
        reseed(1);
        let servers = servers(5);
        let (holder, client) = (new_client(&servers), new_client(&servers));
        let lease = holder.lock("job").acquire().await.unwrap();
        let mut kept = Vec::from_iter((0..count).map(|_| Box::pin(client.lock("job").acquire())));
        assert!(timeout(ms(polled_for), join_all(&mut kept)).await.is_err());
        let _ = lease.release().await;
        let later = timeout(ms(most), client.lock("job").acquire()).await;
        let _ = later.unwrap().unwrap().release().await;
        drop(timeout(ms(300), kept.remove(0)).await.unwrap().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn search_for_the_last_permit_that_is_not_polled_blocks_nobody() {
    let servers = servers(5);
    let (holder, client) = (new_client(&servers), new_client(&servers));
    let lease = holder.semaphore("job", 1).acquire().await.unwrap();
    let mut kept = Box::pin(client.semaphore("job", 1).acquire());
    assert!(timeout(ms(5), &mut kept).await.is_err());
    let _ = lease.release().await;
    let later = timeout(ms(3_300), client.semaphore("job", 1).acquire()).await;
    let _ = later.unwrap().unwrap().release().await;
    drop(timeout(ms(300), kept).await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn timeout_names_the_current_holder() {
    for has_older_task in [false, true] {
        reseed(1);
        let servers = servers(5);
        let clients = [(); 6].map(|()| new_client(&servers));
        let first = clients[0].lock("job").acquire().await.unwrap();
        let mut others = Vec::new();
        for client in &clients[1..4 + usize::from(has_older_task)] {
            others.push(tokio::spawn(client.lock("job").acquire()));
            sleep(ms(20)).await;
        }
        let late = tokio::spawn(clients[4].lock("job").within(ms(5_000)).acquire());
        sleep(ms(100)).await;
        others.push(tokio::spawn(clients[5].lock("job").acquire()));
        sleep(ms(500)).await;
        let _ = first.release().await;
        let second = others.remove(0).await.unwrap().unwrap();
        let Err(AcquireError::Held { holder, votes, .. }) = late.await.unwrap() else {
            panic!("not held")
        };
        assert_eq!(holder.map(|holder| holder.client), second.owner().client());
        for answer in votes.iter().filter_map(|vote| vote.answer.clone()) {
            assert!(matches!(answer, Ok(Reply::Held { holder, .. }) if holder == Some(second.owner())));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_does_not_call_a_free_lock_held() {
    for limit in [1, 30, 100] {
        reseed(1);
        let servers = servers(5);
        on_all(&servers, &["SET", QUEUE, &dead_waiters(100, '?')]);
        let client = new_client(&servers);
        // The release shows the client that others wait, so its later acquires do not bypass the queue.
        let _ = client.lock("job").acquire().await.unwrap().release().await;
        for request in [
            client.lock("job"),
            client.lock("job").shared(),
            client.semaphore("job", 2),
        ] {
            let lease = request.within(ms(limit)).acquire().await.unwrap();
            assert!(lease.waited() >= ms(limit));
            let _ = lease.release().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn busy_processes_without_subscriptions_share_the_lock() {
    let length = size(2_400, 4_000, 8_000);
    for (processes, tasks) in [(2, 1), (2, 3), (12, 1)] {
        reseed(1);
        let servers = Server::several(3, ms(1));
        servers.iter().for_each(|server| server.mute(true));
        let clients = Vec::from_iter((0..processes).map(|_| new_client(&servers)));
        let until = Instant::now() + ms(length as u64);
        let waits =
            join_all((0..processes * tasks).map(|task| work(clients[task % processes].clone(), until))).await;
        let grants = Vec::from_iter(waits.iter().map(Vec::len));
        let (fewest, all) = (grants.iter().min().unwrap(), grants.iter().sum::<usize>());
        println!("{grants:?}");
        assert!(
            all > 300 * length / 8_000 && 2 * fewest * grants.len() > all,
            "{grants:?}"
        );
        assert!(waits.iter().flatten().all(|wait| *wait < ms(2_000)));
    }
}

#[tokio::test(start_paused = true)]
async fn queue_that_cannot_be_read_stays_and_fails_no_request() {
    for command in [
        ["SET", QUEUE, "2;later format"],
        ["SET", QUEUE, "1;short"],
        ["RPUSH", QUEUE, "list"],
    ] {
        reseed(1);
        let servers = servers(3);
        on_all(&servers, &command);
        let (before, until) = (queue_of(&servers[0]), Instant::now() + ms(2_000));
        let waits = join_all((0..2).map(|_| work(new_client(&servers), until))).await;
        assert!(waits.iter().all(|waits| waits.len() > 5), "{waits:?}");
        assert_eq!(queue_of(&servers[0]), before);
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_entries_fail_no_request() {
    for seed in seeds(10, 40, 40) {
        let servers = servers(1);
        let mut value = dead_waiters(3, '?').into_bytes();
        for _ in 0..fastrand::usize(1..60) {
            let index = fastrand::usize(2..value.len());
            value[index] = *fastrand::choice(b" ;%-+?wrpx0f").unwrap();
        }
        on_all(&servers, &["SET", QUEUE, str::from_utf8(&value).unwrap()]);
        let until = Instant::now() + ms(300);
        let works = join_all((0..2).map(|_| work(new_client(&servers), until)));
        assert!(timeout(ms(20_000), works).await.is_ok(), "seed {seed}");
    }
}

/// Stores a queue whose clients have descriptions, so that no sweep drops them before [`kill_waiters`] (W12).
fn add_silent_waiters(servers: &[Arc<Server>], queue: &str) {
    for entry in queue.split(' ').skip(1) {
        let description = format!("quorlock:{}#client", &entry[..10]);
        on_all(servers, &["SET", &description, "1 who list"]);
    }
    on_all(servers, &["SET", QUEUE, queue]);
}

/// Marks all entries as counted, so that those without a subscription are dead.
fn kill_waiters(servers: &[Arc<Server>]) {
    let queue = queue_of(&servers[0]).unwrap().replace('?', "+");
    on_all(servers, &["SET", QUEUE, &queue]);
}

#[tokio::test(start_paused = true)]
async fn waiter_polls_beside_a_full_queue() {
    let (servers, full) = (servers(1), dead_waiters(1_024, '?'));
    let lease = new_client(&servers).lock("job").acquire().await.unwrap();
    add_silent_waiters(&servers, &full);
    let waiting = tokio::spawn(new_client(&servers).lock("job").acquire());
    sleep(ms(2_000)).await;
    assert_eq!(queue_of(&servers[0]), Some(full));
    kill_waiters(&servers);
    let _ = lease.release().await;
    // A waiter without room asks again within 8 s (W4).
    let _lease = timeout(ms(8_000), waiting).await.unwrap().unwrap().unwrap();
    assert_eq!(queue_of(&servers[0]), None);
}

#[tokio::test(start_paused = true)]
async fn dead_waiters_hide_no_release_of_an_outsider() {
    let servers = servers(3);
    on_all(
        &servers,
        &["SET", KEY, &OwnerToken::from(1).value(), "PX", "30000"],
    );
    add_silent_waiters(&servers, &dead_waiters(2, '?'));
    let waiting = tokio::spawn(new_client(&servers).lock("job").acquire());
    sleep(ms(2_000)).await;
    kill_waiters(&servers);
    on_all(&servers, &["DEL", KEY]);
    drop(timeout(ms(700), waiting).await.unwrap().unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn writer_behind_a_dead_one_keeps_the_readers_of_outsiders_out() {
    let servers = servers(3);
    let readers = format!("v2 group {}:r:9999999999999", OwnerToken::from(1).value());
    on_all(&servers, &["SET", KEY, &readers]);
    add_silent_waiters(&servers, &dead_waiters(1, '?'));
    let _waiting = tokio::spawn(new_client(&servers).lock("job").acquire());
    sleep(ms(5_000)).await;
    assert!(
        new_client(&servers)
            .lock("job")
            .shared()
            .try_acquire()
            .await
            .unwrap_err()
            .is_held()
    );
}

#[tokio::test(start_paused = true)]
async fn writer_behind_a_full_queue_keeps_the_readers_of_outsiders_out() {
    let servers = servers(3);
    let readers = format!("v2 group {}:r:9999999999999", OwnerToken::from(1).value());
    on_all(&servers, &["SET", KEY, &readers]);
    add_silent_waiters(&servers, &dead_waiters(1_024, '?'));
    let _waiting = tokio::spawn(new_client(&servers).lock("job").acquire());
    let reader = new_client(&servers);
    for _ in 0..20 {
        sleep(ms(500)).await;
        assert!(
            reader
                .lock("job")
                .shared()
                .try_acquire()
                .await
                .unwrap_err()
                .is_held()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn older_waiter_with_a_lower_limit_keeps_no_permit_idle() {
    let servers = servers(3);
    let permit = |limit| new_client(&servers).semaphore("job", limit).acquire();
    let (_low, high) = (permit(1).await.unwrap(), permit(2).await.unwrap());
    let _older = tokio::spawn(permit(1));
    sleep(ms(200)).await;
    let younger = tokio::spawn(permit(2));
    sleep(ms(500)).await;
    let _ = high.release().await;
    drop(timeout(ms(50), younger).await.unwrap().unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn node_without_the_holders_key_causes_no_flood_of_attempts() {
    let servers = servers(3);
    let _lease = new_client(&servers)
        .lock("job")
        .watchdog(false)
        .acquire()
        .await
        .unwrap();
    for _ in 0..30 {
        tokio::spawn(new_client(&servers).lock("job").shared().acquire());
        sleep(ms(100)).await;
    }
    on_all(&servers[..1], &["DEL", KEY]);
    let before = servers[1].acquires();
    sleep(ms(12_000)).await;
    // Each reader polls once, and wakes the oldest.
    let asked = servers[1].acquires() - before;
    assert!((30..=60).contains(&asked), "{asked}");
}

/// Returns one server that cannot keep a queue.
fn without_queue(is_mute: bool) -> Vec<Arc<Server>> {
    reseed(1);
    let servers = Server::several(1, ms(1));
    servers[0].mute(is_mute);
    on_all(&servers, &["SET", QUEUE, "foreign"]);
    servers
}

#[tokio::test(start_paused = true)]
async fn crowd_without_queue_and_subscriptions_polls_more_slowly() {
    const WAITERS: usize = 100;
    let servers = without_queue(true);
    let waiter = async |client: quorlock::Redlock| {
        let lease = client.lock("job").acquire().await.unwrap();
        sleep(ms(500)).await;
        let _ = lease.release().await;
    };
    let started = Instant::now();
    join_all((0..WAITERS).map(|_| waiter(new_client(&servers)))).await;
    let (attempts, took) = (servers[0].acquires() / WAITERS, started.elapsed());
    println!("{attempts} attempts for a grant, {took:?}");
    assert!(attempts < 50 && took < ms(65_000), "{attempts} {took:?}");
}

#[tokio::test(start_paused = true)]
async fn busy_crowd_without_queue_shares_the_lock() {
    let servers = without_queue(false);
    let until = Instant::now() + ms(4_000);
    let waits = join_all((0..40).map(|_| work(new_client(&servers), until))).await;
    let grants = Vec::from_iter(waits.iter().map(Vec::len));
    let (most, all) = (grants.iter().max().unwrap(), grants.iter().sum::<usize>());
    let attempts = servers[0].acquires() / all;
    println!("{attempts} attempts for a grant: {all} {grants:?}");
    assert!(
        attempts < 10 && all > 200 && 8 * most < all,
        "{attempts} {grants:?}"
    );
}
