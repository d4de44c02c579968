//! How long an outage may last before it ends a wait without a limit.

use std::time::Duration;

use common::group::Group;
use common::tell;
use quorlock::cli::BuilderExt;
use quorlock::{AcquireError, ConnectError, NotReady, Redlock};
use tokio::time::{Instant, advance, sleep};

use crate::support::ports::reserve;
use crate::support::{Running, with};

const TTL: Duration = Duration::from_secs(30);
const FAIL_OVER: Duration = Duration::from_secs(600);

/// Lets the clock jump, because a client reconnects twice a second. Between the jumps, clients have time to give up too early.
async fn skip_to_near(end: Instant) {
    sleep(Duration::from_secs(12)).await;
    while !common::is_thorough() && Instant::now() + TTL + Duration::from_secs(5) < end {
        advance(TTL).await;
        sleep(Duration::from_secs(1)).await;
    }
}

/// Checks that connecting and acquiring give up after `limit`, and `ready` after `ready_limit`. `url` has `ADDRESS` in place of
/// a server, which refuses connections.
async fn gives_up_after(url: &str, limit: Duration, ready_limit: Duration) {
    let closed = reserve();
    let url = url.replace("ADDRESS", &closed.addr.to_string());
    let builder = || Redlock::builder().urls([&url]);
    let redlock = builder().connect_lazy().unwrap();
    let started = Instant::now();
    let ended_after = |what: &str, limit: Duration| {
        let waited = started.elapsed();
        assert!(
            (limit..limit + Duration::from_secs(10)).contains(&waited),
            "{what}: {waited:?}"
        );
    };
    tokio::join!(
        skip_to_near(started + limit),
        async {
            let outcome = builder()
                .connect_within(builder().outage_limit(TTL))
                .connect()
                .await;
            assert!(matches!(outcome, Err(ConnectError::NoQuorum { .. })));
            ended_after("connect", limit);
        },
        async {
            let outcome = redlock.lock("job").ttl(TTL).forever().acquire().await;
            assert!(matches!(outcome, Err(AcquireError::NoQuorum { .. })));
            ended_after("acquire", limit);
        },
        async {
            assert!(matches!(redlock.ready().await, Err(NotReady::NoQuorum { .. })));
            ended_after("ready", ready_limit);
        },
        async {
            assert!(redlock.ready_within(Duration::from_secs(3)).await.is_err());
            ended_after("ready_within", Duration::from_secs(3));
        },
    );
}

#[tokio::test(start_paused = true)]
async fn wait_outlasts_fail_over_of_group() {
    gives_up_after(
        "redis-sentinel://ADDRESS?sentinelServiceName=m",
        FAIL_OVER,
        FAIL_OVER,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn wait_outlasts_fail_over_of_cluster() {
    gives_up_after("redis-cluster://ADDRESS", FAIL_OVER, FAIL_OVER).await;
}

#[tokio::test(start_paused = true)]
async fn wait_for_independent_master_ends_after_ttl() {
    gives_up_after("redis://ADDRESS", TTL, Duration::from_secs(10)).await;
}

#[tokio::test]
async fn run_waits_while_sentinels_name_a_demoted_master() {
    let group = Group::start(2).await;
    let [master, replica] = group.0.nodes() else {
        unreachable!()
    };
    tell(
        master,
        &["REPLICAOF", "127.0.0.1", &replica.addr().port().to_string()],
    )
    .await;
    let options = [
        "run",
        "--wait",
        "forever",
        "--connect-timeout",
        "2s",
        "--no-restart-guard",
    ];
    let mut run = Running::start(with(
        &[group.url()],
        &[&options[..], &["job", "--", "true"]].concat(),
    ));
    while !run.said().await.contains("still waiting") {}
    tell(master, &["REPLICAOF", "NO", "ONE"]).await;
    let (code, said) = run.end().await;
    assert_eq!(code, Some(0), "{said}");
}
