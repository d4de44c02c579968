//! Holders that wake nobody: other libraries, and users who may not use the queue (W8).

use quorlock::simulation::{Announcement, ReleaseKind, ReleaseNotice};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::crowd::{asked, new_client, servers};
use crate::node_model::Trouble;
use crate::scripted::nodes::ms;
use crate::scripted::runs::reseed;

const KEY: &str = "quorlock:job";
const FREE: ReleaseNotice = ReleaseNotice {
    kind: ReleaseKind::Free,
    turn: None,
};

/// Another library deletes its key in silence, even if the key's value looks like an owner token.
#[tokio::test(start_paused = true)]
async fn only_the_backups_poll_behind_another_library() {
    const UUID_V4: &str = "9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d";
    const UUID_V7: &str = "017f22e2-79b0-7cc3-98c4-dc0c0c07398f";
    for (value, count) in ["other", UUID_V4, UUID_V7]
        .into_iter()
        .flat_map(|value| [(value, 1), (value, 20)])
    {
        reseed(1);
        let (servers, mut waiters) = (servers(1), JoinSet::new());
        servers[0].with_keyspace(|keyspace| keyspace.execute(&["SET", KEY, value, "PX", "60000"]));
        for number in 0..count {
            let request = new_client(&servers).lock("job");
            waiters.spawn(async move { (request.acquire().await.unwrap(), number) });
            sleep(ms(100)).await;
        }
        sleep(ms(1_000)).await;
        let before = asked(&servers);
        sleep(ms(3_000)).await;
        let attempts = asked(&servers) - before;
        assert!(attempts <= 45, "{value}: {attempts} attempts");
        servers[0].with_keyspace(|keyspace| keyspace.execute(&["DEL", KEY]));
        let granted = timeout(ms(550), waiters.join_next()).await;
        let (_lease, first) = granted.expect(value).unwrap().unwrap();
        assert_eq!(first, 0);
        // Only the other waiters' inboxes, and maybe the holder's.
        assert!(servers[0].listeners() <= count, "{value}");
    }
}

/// As when the holder's user may not read the queue.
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

/// The busy tasks are as many as the permits, so they are never refused, and each takes its own permit again.
#[tokio::test(start_paused = true)]
async fn busy_holders_of_all_permits_leave_one_to_a_waiter_without_an_entry() {
    const PERMITS: usize = 4;
    for clients in [1, 2, PERMITS] {
        reseed(1);
        let (servers, mut busy) = (servers(1), JoinSet::new());
        servers[0].with_keyspace(|keyspace| keyspace.trouble = Trouble::ForbiddenKeys("#queue#views"));
        let holders = Vec::from_iter((0..clients).map(|_| new_client(&servers)));
        for holder in holders.iter().cycle().take(PERMITS) {
            let request = holder.semaphore("job", PERMITS);
            busy.spawn(async move {
                loop {
                    let lease = request.clone().acquire().await.unwrap();
                    sleep(ms(50)).await;
                    drop(lease);
                }
            });
            sleep(ms(100)).await;
        }
        sleep(ms(1_000)).await;
        let waiting = new_client(&servers).semaphore("job", PERMITS).acquire();
        let granted = timeout(ms(1_000), waiting).await;
        assert!(matches!(granted, Ok(Ok(_))), "{clients} clients: {granted:?}");
    }
}
