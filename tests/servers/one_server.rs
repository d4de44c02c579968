//! What `docs/one-server.md` says about a single server that restarts, fails over or fills up.

use std::time::{Duration, SystemTime};

use quorlock::testbed::{Data, TestNode, Testbed};
use quorlock::{AcquireError, ExtendError, Period, Redlock, ReleaseOutcome};

use crate::two_holders::eviction::{evicting, fill};
use crate::two_holders::{WIDE, short, wide};
use common::log::Log;
use common::{PATIENCE, all_up, eventually, flush, master_with_replica, tell, within};

/// A way in which the server forgets a held lock.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Restart,
    Flush,
    FailOver,
    Eviction,
}

const LOSSES: [Loss; 4] = [Loss::Restart, Loss::Flush, Loss::FailOver, Loss::Eviction];

impl Loss {
    /// Starts the servers. Clients know only the address of the first.
    async fn prepare(self) -> Testbed {
        match self {
            Loss::Restart | Loss::Flush => Testbed::start(1).await.unwrap(),
            Loss::Eviction => evicting().await,
            Loss::FailOver => {
                let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
                // Promoted this early, the replica is certain to lack the lock.
                tell(&testbed.nodes()[1], &["REPLICAOF", "NO", "ONE"]).await;
                testbed
            }
        }
    }

    async fn cause(self, testbed: &Testbed) {
        let server = &testbed.nodes()[0];
        match self {
            Loss::Restart => server.restart(Data::Wipe).await.unwrap(),
            Loss::Flush => flush(server).await,
            Loss::FailOver => {
                let address = server.proxy().unwrap();
                address.lead_to(testbed.nodes()[1].direct_addr());
                address.drop_connections();
            }
            Loss::Eviction => {
                fill(server).await;
                // The next holder's key must stay.
                tell(server, &["CONFIG", "SET", "maxmemory", "64mb"]).await;
            }
        }
    }
}

async fn saving_work(server: &TestNode) -> Redlock {
    let builder = wide(&[server.url()]).restart_guard(false).accept_eviction(true);
    builder.connect().await.unwrap()
}

async fn protecting_data(server: &TestNode) -> Redlock {
    wide(&[server.url()]).connect().await.unwrap()
}

async fn assert_held(redlock: &Redlock) {
    let outcome = redlock.lock("job").try_acquire().await;
    assert!(matches!(outcome, Err(AcquireError::Held { .. })), "{outcome:?}");
}

async fn assert_no_quorum(redlock: &Redlock, resource: &str) {
    let outcome = redlock.lock(resource).try_acquire().await;
    assert!(
        matches!(outcome, Err(AcquireError::NoQuorum { .. })),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn unguarded_second_holder_has_larger_token_and_first_is_told() {
    for loss in LOSSES {
        println!("{loss:?}");
        let testbed = loss.prepare().await;
        let server = &testbed.nodes()[0];
        let redlock = saving_work(server).await;
        let first = redlock.lock("job").acquire().await.unwrap();
        assert_held(&saving_work(server).await).await;

        loss.cause(&testbed).await;
        let rival = saving_work(server).await;
        let second = rival.lock("job").try_acquire().await.unwrap();
        assert!(first.fencing_token().unwrap() < second.fencing_token().unwrap());

        // Well before the deadline, which would end the lease anyway.
        within(WIDE / 2, "a renewal finds the loss", async || {
            matches!(first.extend().await.unwrap_err(), ExtendError::Lost(_))
        })
        .await;
        assert_ne!(first.release().await, ReleaseOutcome::Released);
        assert_held(&saving_work(server).await).await;
        assert_eq!(second.release().await, ReleaseOutcome::Released);
    }
}

#[tokio::test]
async fn guard_pauses_locks_after_each_loss() {
    for loss in LOSSES {
        println!("{loss:?}");
        let testbed = loss.prepare().await;
        let server = &testbed.nodes()[0];
        let redlock = protecting_data(server).await;
        let first = redlock.lock("job").acquire().await.unwrap();

        loss.cause(&testbed).await;
        let rival = protecting_data(server).await;
        all_up(&rival).await;
        assert_no_quorum(&rival, "job").await;
        eventually("the client reports the pause", async || {
            rival.ready_in().is_some_and(|pause| pause > WIDE / 2)
        })
        .await;
        assert!(first.extend().await.is_err());
    }
}

#[tokio::test]
async fn durable_restart_keeps_lease_and_pauses_only_guarded_clients() {
    let testbed = Testbed::start(1).await.unwrap();
    let server = &testbed.nodes()[0];
    let redlock = protecting_data(server).await;
    let lease = redlock.lock("job").acquire().await.unwrap();
    server.restart(Data::Keep).await.unwrap();
    eventually("the lease is renewed", async || lease.extend().await.is_ok()).await;
    assert_no_quorum(&redlock, "other").await;

    let unguarded = saving_work(server).await;
    assert_held(&unguarded).await;
    drop(unguarded.lock("other").try_acquire().await.unwrap());
}

#[tokio::test]
async fn pause_ends_by_itself() {
    let testbed = Testbed::start(1).await.unwrap();
    Loss::Restart.cause(&testbed).await;
    let redlock = short(&testbed.urls()).connect().await.unwrap();
    redlock.ready().await.unwrap();
    drop(redlock.lock("job").within(PATIENCE).acquire().await.unwrap());
}

#[tokio::test]
async fn full_cache_grants_unguarded_locks_and_remembers_finished_jobs() {
    let testbed = Loss::Eviction.prepare().await;
    let server = &testbed.nodes()[0];
    let redlock = saving_work(server).await;
    let period = Period::containing(SystemTime::now(), Duration::from_secs(365 * 24 * 3_600)).unwrap();
    let first = redlock.lock("job").acquire().await.unwrap();
    first.mark_done(period).await.unwrap();
    fill(server).await;
    // Turning the guard off is enough to accept eviction.
    let rival = wide(&testbed.urls())
        .restart_guard(false)
        .connect()
        .await
        .unwrap();
    let second = rival.lock("job").try_acquire().await.unwrap();
    assert!(second.is_done(period).await.unwrap());
}

#[tokio::test]
async fn full_server_without_eviction_grants_nothing() {
    let testbed = Testbed::start(1).await.unwrap();
    let server = &testbed.nodes()[0];
    let clients = [protecting_data(server).await, saving_work(server).await];
    tell(server, &["CONFIG", "SET", "maxmemory", "1"]).await;
    for redlock in &clients {
        assert_no_quorum(redlock, "job").await;
    }
}

#[tokio::test]
async fn eviction_warning_is_logged_once_unless_accepted() {
    for (policy, is_guarded, accepts_eviction, warnings) in [
        ("volatile-lru", true, false, 1),
        ("volatile-lru", true, true, 0),
        ("volatile-lru", false, false, 0),
        ("noeviction", true, false, 0),
    ] {
        let testbed = Testbed::builder().nodes(1).arg("maxmemory-policy", policy);
        let testbed = testbed.start().await.unwrap();
        let (log, _guard) = Log::start();
        let builder = wide(&testbed.urls()).restart_guard(is_guarded);
        let redlock = builder.accept_eviction(accepts_eviction).connect().await.unwrap();
        // The client checks the settings of each new server process.
        let connections = log.lines("DEBUG", "node connected");
        testbed.nodes()[0].restart(Data::Keep).await.unwrap();
        eventually("the client has connected again", async || {
            log.lines("DEBUG", "node connected") > connections
        })
        .await;
        assert_eq!(
            log.lines("WARN", "the node may evict keys"),
            warnings,
            "{}",
            log.text()
        );
        redlock.shutdown_within(Duration::MAX).await;
    }
}
