//! Holders that wake nobody: earlier versions, and other libraries (W8).

use quorlock::simulation::{Announcement, OwnerToken, ReleaseKind, ReleaseNotice};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::crowd::{asked, new_client, servers};
use crate::scripted::nodes::{ms, redlock};
use crate::scripted::runs::reseed;

const KEY: &str = "quorlock:job";
const FREE: ReleaseNotice = ReleaseNotice {
    kind: ReleaseKind::Free,
    turn: None,
};

#[tokio::test(start_paused = true)]
async fn only_the_two_oldest_waiters_watch_an_outsider() {
    const WAITERS: usize = 20;
    let earlier = OwnerToken::from(1);
    // The youngest waiter polls. Behind another library, the two oldest poll, too.
    for (value, listeners, most_attempts, within) in
        [(earlier.value(), 2, 6, 30), ("other".to_owned(), 0, 45, 550)]
    {
        reseed(1);
        let (servers, mut waiters) = (servers(1), JoinSet::new());
        servers[0].with_keyspace(|keyspace| keyspace.execute(&["SET", KEY, &value, "PX", "60000"]));
        for number in 0..WAITERS {
            let request = new_client(&servers).lock("job");
            waiters.spawn(async move { (request.acquire().await.unwrap(), number) });
            sleep(ms(100)).await;
        }
        sleep(ms(1_000)).await;
        let before = asked(&servers);
        sleep(ms(3_000)).await;
        assert!(
            asked(&servers) - before <= most_attempts,
            "{}",
            asked(&servers) - before
        );
        assert_eq!(servers[0].listeners(), WAITERS + listeners);
        servers[0].with_keyspace(|keyspace| keyspace.execute(&["DEL", KEY]));
        servers[0].say(KEY, Announcement::Release(earlier, FREE));
        let (_lease, first) = timeout(ms(within), waiters.join_next())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        assert_eq!(first, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_listens_if_any_permit_has_an_outsider() {
    for seed in 0..8 {
        reseed(seed);
        let servers = servers(1);
        let earlier = redlock(
            &servers,
            quorlock::Redlock::builder().simulated_owner_tokens(|| 1 << 100),
        );
        let (client, mut held) = (new_client(&servers), Vec::new());
        for holder in [&earlier, &client, &client] {
            held.push(
                holder
                    .semaphore("job", 3)
                    .watchdog(false)
                    .acquire()
                    .await
                    .unwrap(),
            );
        }
        let waiting = tokio::spawn(new_client(&servers).semaphore("job", 3).acquire());
        sleep(ms(2_000)).await;
        servers[0].with_keyspace(|keyspace| keyspace.execute(&["DEL", KEY]));
        servers[0].say(KEY, Announcement::Release(held[0].owner(), FREE));
        drop(timeout(ms(30), waiting).await.unwrap().unwrap().unwrap());
    }
}

/// As when an earlier version breaks the lock, or the holder's user may not read the queue.
#[tokio::test(start_paused = true)]
async fn release_that_wakes_nobody_is_noticed() {
    for (hold, within) in [(200, 450), (3_000, 30)] {
        reseed(1);
        let servers = servers(1);
        let lease = new_client(&servers)
            .lock("job")
            .watchdog(false)
            .acquire()
            .await
            .unwrap();
        let waiting = tokio::spawn(new_client(&servers).lock("job").acquire());
        sleep(ms(hold)).await;
        servers[0].with_keyspace(|keyspace| keyspace.execute(&["DEL", KEY]));
        servers[0].say(KEY, Announcement::Release(lease.owner(), FREE));
        drop(timeout(ms(within), waiting).await.unwrap().unwrap().unwrap());
    }
}
