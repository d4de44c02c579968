//! Ordinary events under long-lived clients with default settings. Prints the longest pause between grants, and what became of leases.

use std::cell::Cell;
use std::time::{Duration, Instant};

use common::cluster::{Cluster, SLOTS};
use common::group::{Group, SENTINELS_TAKE};
use common::within;
use futures_util::future::join_all;
use quorlock::Redlock;
use tokio::time::sleep;

/// Longer than it takes every client to notice an event, and to start a guard.
const AFTERWARDS: Duration = Duration::from_secs(8);
const APART: Duration = Duration::from_secs(2);

/// What became of a renewed lease and of a detached one, and whether a node was in its guard.
#[derive(Debug, PartialEq, Eq)]
struct Effect {
    is_held: bool,
    attaches: bool,
    had_guard: bool,
}

const NO_EFFECT: Effect = Effect {
    is_held: true,
    attaches: true,
    had_guard: false,
};

async fn measure(name: &str, url: &str, event: impl Future) -> Effect {
    let connect = async || Redlock::connect([url]).await.unwrap();
    let (holder, clients) = (connect().await, join_all([connect(), connect()]).await);
    let held = holder.lock("held").acquire().await.unwrap();
    let (last, longest) = (Cell::new(Instant::now()), Cell::new(Duration::ZERO));
    let locking = clients.iter().enumerate().map(async |(number, client)| {
        loop {
            if let Ok(lease) = client.lock(format!("job{number}")).try_acquire().await {
                longest.set(longest.get().max(last.replace(Instant::now()).elapsed()));
                let _ = lease.release().await;
            }
            sleep(Duration::from_millis(5)).await;
        }
    });
    let observing = async {
        sleep(APART).await;
        let detached = holder
            .lock("detached")
            .acquire()
            .await
            .unwrap()
            .try_detach()
            .unwrap()
            .unwrap();
        event.await;
        sleep(AFTERWARDS).await;
        let attaches = connect().await.attach(&detached).await.is_ok();
        let had_guard = holder.nodes().iter().any(|node| node.left_out.is_some());
        within(2 * SENTINELS_TAKE, "locks are back", async || {
            last.get().elapsed() < APART
        })
        .await;
        Effect {
            is_held: held.is_held(),
            attaches,
            had_guard,
        }
    };
    let effect = tokio::select! {
        effect = observing => effect,
        _ = join_all(locking) => unreachable!(),
    };
    println!("{name}: longest pause {:.2?}, {effect:?}", longest.get());
    effect
}

pub(in crate::chaos) async fn without_loss() {
    let cluster = Cluster::start(3, 3).await;
    let rolling = async {
        for (slot, _) in SLOTS {
            tokio::join!(cluster.planned_fail_over(slot), sleep(APART));
        }
    };
    assert_eq!(
        measure("cluster, planned on all shards", &cluster.url(), rolling).await,
        NO_EFFECT
    );
    let group = Group::start(2).await;
    group.settled().await;
    assert_eq!(
        measure("group, planned", &group.url(), group.planned_fail_over(0)).await,
        NO_EFFECT
    );
}

pub(in crate::chaos) async fn without_proof() {
    let forced = async {
        let group = Group::start(2).await;
        group.settled().await;
        measure("group, SENTINEL FAILOVER", &group.url(), group.fail_over(0)).await
    };
    let crashed = async {
        let group = Group::start(2).await;
        group.settled().await;
        group.watch().await;
        let crash = async {
            group.0.nodes()[0].kill().await.unwrap();
            group.replaced(0).await
        };
        measure("group, master killed, found down after 1 s", &group.url(), crash).await
    };
    let shards = async |name: &str, count: usize| {
        let cluster = Cluster::start(3, 3).await;
        cluster.watch().await;
        let crashes = async {
            for (master, (slot, _)) in SLOTS.into_iter().enumerate().take(count) {
                cluster.0.nodes()[master].kill().await.unwrap();
                within(SENTINELS_TAKE, "the master is replaced", async || {
                    cluster.owner(slot, 2).await.is_some_and(|owner| owner != master)
                })
                .await;
                sleep(AFTERWARDS).await;
            }
        };
        measure(name, &cluster.url(), crashes).await
    };
    let effects = tokio::join!(
        forced,
        crashed,
        shards("cluster, one master killed", 1),
        shards("cluster, two masters killed in a row", 2)
    );
    for effect in <[Effect; 4]>::from(effects) {
        assert!(effect.is_held && effect.had_guard, "{effect:?}");
    }
}
