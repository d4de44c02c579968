//! Connections of `run` that die silently while the nodes accept new ones. `QUORLOCK_TTLS` sets the TTLs, in seconds.

use std::env;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::Redlock;
use quorlock::testbed::{Proxy, Testbed};
use tokio::time::{Instant, sleep};

use crate::behind_proxies;
use crate::support::{PATIENCE, Running, eventually, free, on_all, with};
use common::{keys, unguarded};

/// How long before a renewal the connections die.
const SHORTLY: Duration = Duration::from_millis(20);
/// The delay of each direction, so that a key can be seen while its answer is in flight. A busy machine may look too late: the
/// connections then die just after the acquire.
const ONE_WAY: Duration = Duration::from_millis(20);

/// When the connections die.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    AfterRenewal,
    BeforeRenewal,
    DuringAcquire,
    WhileWaiting,
}

fn all_proxies(testbed: &Testbed, order: fn(&Proxy)) {
    testbed
        .nodes()
        .iter()
        .for_each(|node| order(node.proxy().unwrap()));
}

/// Starts a command that runs until its input ends, and lets its connections die at `moment`.
async fn start_and_strand(testbed: &Testbed, other: &Redlock, ttl: Duration, moment: Moment) -> Running {
    let options = format!("run -v --json --wait forever --ttl {ttl:?} --guard-window 1h r -- cat");
    let start = || Running::start(with(&testbed.urls(), &Vec::from_iter(options.split(' '))));
    let mut running;
    match moment {
        Moment::AfterRenewal | Moment::BeforeRenewal => {
            running = start();
            running.event("renewed").await;
            if moment == Moment::BeforeRenewal {
                sleep(ttl / 3 - SHORTLY).await;
            }
            all_proxies(testbed, Proxy::strand);
        }
        Moment::DuringAcquire => {
            all_proxies(testbed, |proxy| proxy.delay(ONE_WAY));
            running = start();
            eventually("the key is set", async || keys(&testbed.nodes()[0]).await == 1).await;
            all_proxies(testbed, Proxy::strand);
            all_proxies(testbed, |proxy| proxy.delay(Duration::ZERO));
        }
        Moment::WhileWaiting => {
            let held = other.lock("r").acquire().await.unwrap();
            running = start();
            while running.event("waiting").await["reason"] != "held" {}
            all_proxies(testbed, Proxy::strand);
            drop(held);
        }
    }
    running
}

/// The connections die at `moment`, and again just before the release. Another client, whose connections live, waits for the lock.
async fn run_over_dying_connections(ttl: Duration, moment: Moment) {
    let testbed = behind_proxies(3).await;
    let direct = testbed.nodes().iter().map(|node| node.direct_url());
    let other = unguarded(direct).connect().await.unwrap();
    let mut running = start_and_strand(&testbed, &other, ttl, moment).await;
    running.event("renewed").await;
    let successor = async {
        let lease = other.lock("r").within(ttl + PATIENCE).acquire().await.unwrap();
        (lease, Instant::now())
    };
    let holder = async {
        running.event("renewed").await;
        all_proxies(&testbed, Proxy::strand);
        running.close_input();
        let input_closed = Instant::now();
        assert_eq!(running.event("released").await["outcome"], "released");
        (input_closed, Instant::now())
    };
    let ((lease, granted), (input_closed, released)) = tokio::join!(successor, holder);
    assert!(
        granted >= input_closed,
        "the next holder acquired the lock while the command ran"
    );
    let (to_release, to_grant) = (released - input_closed, granted - input_closed);
    println!(
        "TTL {ttl:?}, {moment:?}: released {to_release:.1?} after the input's end, next holder {to_grant:.1?}"
    );
    assert_eq!(running.end().await.0, Some(0));
    drop(lease);
    free(&testbed).await;
}

#[tokio::test]
async fn command_survives_silently_dropped_connections() {
    let moments = [
        Moment::AfterRenewal,
        Moment::BeforeRenewal,
        Moment::DuringAcquire,
        Moment::WhileWaiting,
    ];
    for seconds in env::var("QUORLOCK_TTLS").as_deref().unwrap_or("12").split(' ') {
        let ttl = Duration::from_secs(seconds.parse().unwrap());
        join_all(moments.map(|moment| run_over_dying_connections(ttl, moment))).await;
    }
}

#[tokio::test]
async fn waiter_repeats_no_expiry_from_before_an_outage() {
    let testbed = Testbed::start(1).await.unwrap();
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    on_all(&testbed, &["SET", "quorlock:job", "other", "EX", "3600"]).await;
    let mut waiter = Running::start(with(
        &urls,
        &["--json", "run", "--wait", "5m", "job", "--", "true"],
    ));
    assert!(waiter.event("waiting").await["remaining_ms"].is_u64());
    node.stop().unwrap();
    assert_ne!(waiter.event("waiting").await["reason"], "held");
    node.resume().unwrap();
    let again = waiter.event("waiting").await;
    assert!(
        again["reason"] == "held" && again["remaining_ms"].is_null(),
        "{again}"
    );
}
