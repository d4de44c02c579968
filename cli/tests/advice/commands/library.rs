//! Advice in the library's errors and log lines.

use std::time::{Duration, SystemTime};

use common::log::Log;
use common::{connect, tell, unguarded};
use futures_util::FutureExt;
use quorlock::testbed::Testbed;
use quorlock::{FenceGate, MAX_READERS, Occurrence, Period, ReleaseOutcome};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;

use crate::advice::advises;
use crate::support::{PATIENCE, eventually, finish, program};
use crate::{behind_proxies, one_node};

#[tokio::test]
async fn new_lease_or_client_replaces_an_ended_one() {
    let testbed = one_node().await;
    let redlock = connect(&testbed).await;
    redlock.shutdown_within(Duration::MAX).await;
    advises(redlock.lock("x").await, "connect a new one");
    let redlock = connect(&testbed).await;

    let ended = redlock.lock("x").await.unwrap().handle();
    advises(ended.extend().await, "acquire the lock again");
    let mut gate = FenceGate::default();
    gate.admit(redlock.lock("x").await.unwrap().fencing_token().unwrap())
        .unwrap();
    advises(
        gate.admit(ended.fencing_token().unwrap()),
        "acquire the lock again",
    );
    let lease = redlock.lock("x").await.unwrap();
    lease.extend().await.unwrap();
    gate.admit(lease.fencing_token().unwrap()).unwrap();

    let detached = lease.try_detach().unwrap().unwrap();
    let observer = unguarded(testbed.urls()).observe().connect().await.unwrap();
    advises(observer.attach(&detached).await, "without observe()");
    assert!(redlock.attach(&detached).await.unwrap().is_held());

    let scope = redlock.scope();
    let lost = scope.lock("y").await.unwrap();
    tell(&testbed.nodes()[0], &["DEL", "quorlock:y"]).await;
    assert!(lost.extend().await.is_err());
    advises(scope.lock("y").await, "drop all of this Scope's leases");
    drop(lost);
    assert!(scope.lock("y").await.unwrap().is_held());
}

#[tokio::test]
async fn repeated_calls_succeed() {
    let testbed = behind_proxies(1).await;
    let (redlock, proxy) = (connect(&testbed).await, testbed.nodes()[0].proxy().unwrap());
    let lease = redlock.lock("x").ttl(PATIENCE).await.unwrap();
    proxy.cut();
    advises(lease.extend().await, "retry before then");
    proxy.heal();
    eventually("the lease is extended", async || lease.extend().await.is_ok()).await;

    let (log, _guard) = Log::start();
    let waiting = || redlock.lock("x").within(PATIENCE);
    assert!(waiting().try_acquire().await.unwrap_err().is_held());
    let (next, _) = tokio::join!(waiting().acquire(), lease.release());
    assert!(next.unwrap().is_held());
    assert_eq!(log.lines("WARN", "to wait, call acquire"), 1);

    // Last, because the renewals of so many leases would delay other requests.
    let mut readers = Vec::new();
    let reader = || redlock.lock("read").ttl(PATIENCE).shared();
    for _ in 0..MAX_READERS {
        readers.push(reader().await.unwrap());
    }
    advises(reader().await, "after a reader has released it");
    assert_eq!(readers.pop().unwrap().release().await, ReleaseOutcome::Released);
    assert!(reader().await.unwrap().is_held());
}

#[tokio::test]
async fn longer_max_hold_covers_a_slow_grant() {
    let testbed = behind_proxies(1).await;
    let redlock = unguarded(testbed.urls())
        .node_budget(Duration::from_secs(10))
        .connect()
        .await
        .unwrap();
    common::acquire_on_all(&redlock, "first")
        .await
        .try_detach()
        .unwrap()
        .unwrap();
    testbed.nodes()[0]
        .proxy()
        .unwrap()
        .delay(Duration::from_millis(150));
    let request = |max_hold| redlock.lock("x").ttl(PATIENCE).max_hold(max_hold);
    advises(
        request(Duration::from_millis(200)).try_acquire().await,
        "a longer TTL or max_hold",
    );
    assert!(request(PATIENCE).await.unwrap().is_held());
}

#[tokio::test]
async fn corrected_list_connects() {
    let testbed = one_node().await;
    let url = testbed.nodes()[0].url();
    let twice = [url.replace("127.0.0.1", "localhost"), url];
    let connect = |urls: &[String]| unguarded(urls).guard_window(Duration::from_secs(2)).connect();
    advises(connect(&twice).await, "correct the list of nodes");
    let redlock = connect(&twice[1..]).await.unwrap();
    assert!(redlock.lock("x").await.unwrap().is_held());
}

#[test]
fn whole_runtime_or_own_thread_takes_locks() {
    let whole = || Builder::new_current_thread().enable_all().build().unwrap();
    let (lasting, bare) = (whole(), Builder::new_current_thread().build().unwrap());
    let testbed = lasting.block_on(Testbed::start(1)).unwrap();
    let connect = |own_thread| unguarded(testbed.urls()).own_thread(own_thread).connect();

    advises(
        connect(false).now_or_never().unwrap(),
        "from within a tokio runtime",
    );
    advises(
        bare.block_on(connect(false)),
        ".enable_all(), or set own_thread(true)",
    );
    let orphan = whole().block_on(connect(false)).unwrap();
    advises(
        lasting.block_on(orphan.lock("x").acquire()),
        "or set own_thread(true)",
    );

    let clients = [
        lasting.block_on(connect(false)),
        bare.block_on(connect(true)),
        whole().block_on(connect(true)),
    ];
    for redlock in clients {
        assert_eq!(
            lasting
                .block_on(redlock.unwrap().lock("x").run(async |_| 7))
                .unwrap(),
            7
        );
    }
}

#[test]
fn earlier_start_or_named_run_is_not_near_the_end() {
    let day = Duration::from_secs(24 * 3_600);
    let today = Occurrence::from(Period::containing(SystemTime::now(), day).unwrap());
    let late = today.end().unwrap() - Duration::from_secs(2);
    assert!(
        today
            .near_the_end(late)
            .unwrap()
            .to_string()
            .contains("or name each run")
    );
    assert_eq!(today.near_the_end(late - day / 24), None);
    assert_eq!(Occurrence::named("7", day).unwrap().near_the_end(late), None);
}

#[tokio::test]
async fn raised_limit_lets_the_thread_start() {
    // A limit applies to a whole process, so the test starts itself again.
    let Ok(url) = std::env::var("LIMITED_CLIENT_OF") else {
        let testbed = one_node().await;
        let mut child = program(std::env::current_exe().unwrap(), &[]);
        child
            .args(["--exact", std::thread::current().name().unwrap()])
            .env("LIMITED_CLIENT_OF", &testbed.urls()[0]);
        return common::assert_one_passed(&finish(child).await);
    };
    let connect = || unguarded([&url]).own_thread(true).connect();
    let usual = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(3),
            ..usual
        },
    )
    .unwrap();
    advises(connect().await, "raise the process's limits");
    setrlimit(Resource::Nofile, usual).unwrap();
    let redlock = connect().await.unwrap();
    assert!(redlock.lock("x").await.unwrap().is_held());
}
