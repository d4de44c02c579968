//! Leases, tokens and waiters while the node set changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, FutureExt};
use quorlock::simulation::{Action, Node, Request};
use quorlock::{AcquireError, ExtendError, Period, ReleaseOutcome};
use tokio::time::{Instant, sleep};

use super::{NEW, Network, OLD, TTL, addresses, builder, carry_out};
use crate::scripted::nodes::{Answer, FaultyLine, ms};

#[tokio::test(start_paused = true)]
async fn lease_moves_to_new_nodes_and_is_handed_over() {
    let network = Network::new();
    let (holder, other) = (network.follower(), network.follower());
    let lease = holder.lock("r").acquire().await.unwrap();
    let waiter = tokio::spawn(other.lock("r").forever().acquire());
    let view = network.change(&NEW).await.unwrap();
    sleep(TTL).await;
    network.cut_off(&OLD);
    sleep(2 * TTL).await;
    assert!(lease.is_held() && !waiter.is_finished());
    assert_eq!(
        (view.members(), &view),
        (addresses(&NEW), &*holder.watch_nodes().borrow())
    );
    let (token, released) = (lease.fencing_token(), Instant::now());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!(waiter.await.unwrap().unwrap().fencing_token() > token);
    assert!(released.elapsed() < ms(10), "announced, and not found by a poll");
}

#[tokio::test(start_paused = true)]
async fn the_first_call_under_a_joint_view_succeeds() {
    for target in [&NEW[..], &[0, 1, 3]] {
        let network = Network::new();
        let take = async |name| {
            network
                .follower()
                .lock(name)
                .watchdog(false)
                .try_acquire()
                .await
                .unwrap()
        };
        let (extended, marked, detached) = (
            take("extended").await,
            take("marked").await,
            take("detached").await.try_detach().unwrap().unwrap(),
        );
        network.begin(target).await.unwrap();
        extended.extend().await.unwrap();
        marked
            .mark_done(Period::containing(SystemTime::now(), Duration::from_secs(3_600)).unwrap())
            .await
            .unwrap();
        let _held = (
            network.follower().attach(&detached).await.unwrap(),
            take("new").await,
        );
        marked.extend().await.unwrap();
        sleep(ms(10)).await;
        assert!(target.iter().all(|server| network.servers[*server].keys() == 4));
    }
}

#[tokio::test(start_paused = true)]
async fn a_mark_is_repeated_if_a_renewal_adopts_the_new_view_meanwhile() {
    let network = Network::new();
    let lease = network.follower().lock("r").watchdog(false).await.unwrap();
    network.begin(&NEW).await.unwrap();
    let period = Period::containing(SystemTime::now(), Duration::from_secs(3_600)).unwrap();
    let mut marking = Box::pin(lease.mark_done(period));
    assert!(marking.as_mut().now_or_never().is_none());
    lease.extend().await.unwrap();
    marking.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn joint_view_needs_both_lists_to_grant_or_renew() {
    for (cut_off, fencing) in [([0, 1], true), ([0, 1], false), ([3, 4], true), ([3, 4], false)] {
        let network = Network::new();
        network.begin(&NEW).await.unwrap();
        let client = network.follower();
        let lease = client.lock("held").acquire().await.unwrap();
        network.cut_off(&cut_off);
        let refused = client.lock("r").fencing(fencing).try_acquire().await;
        assert!(
            matches!(refused, Err(AcquireError::NoQuorum { .. })),
            "{refused:?}"
        );
        assert!(matches!(lease.extend().await, Err(ExtendError::NoQuorum { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_contender_sets_no_keys_on_new_nodes() {
    let network = Network::new();
    let _lease = network.follower().lock("r").acquire().await.unwrap();
    network.begin(&NEW).await.unwrap();
    let refused = network.follower().lock("r").try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::Held { .. })), "{refused:?}");
    sleep(ms(10)).await;
    assert_eq!(NEW.map(|server| network.servers[server].executed()), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn new_list_waits_for_old_leases() {
    let network = Network::new();
    let old = network.client(&OLD);
    let lease = old.lock("r").acquire().await.unwrap();
    network.begin(&NEW).await.unwrap();
    let early = network.client(&NEW);
    let told = early.lock("r").try_acquire().await.unwrap_err().to_string();
    assert!(told.contains("Wait until that change is finished"), "{told}");
    network.proposer().finish().await.unwrap();
    let _next = network.client(&NEW).lock("r").try_acquire().await.unwrap();
    assert!(!lease.is_held());
    let told = old.lock("other").try_acquire().await.unwrap_err().to_string();
    assert!(
        told.contains("the set is now [server3, server4, server5]"),
        "{told}"
    );
}

/// The counter is ahead of the clocks, and never reaches the new nodes with a lease.
#[tokio::test(start_paused = true)]
async fn tokens_rise_across_a_change() {
    for is_used_meanwhile in [false, true] {
        let network = Network::new();
        let client = network.follower();
        let token = async || {
            client
                .lock("r")
                .acquire()
                .await
                .unwrap()
                .fencing_token()
                .unwrap()
                .get()
        };
        let mut last = token().await + 7_900_000;
        for server in &network.servers[1..3] {
            ('a'..='z').for_each(|name| server.set_counter(&format!("quorlock:{name}"), 1));
            server.set_counter("quorlock:r", last);
        }
        network.begin(&NEW).await.unwrap();
        let mut proposer = network.without(&[1]).proposer();
        let finish = tokio::spawn(async move { proposer.finish().await });
        if is_used_meanwhile {
            sleep(ms(500)).await;
            let lease = client.lock("r").ttl(ms(500)).acquire().await.unwrap();
            last = lease
                .try_detach()
                .unwrap()
                .unwrap()
                .fencing_token()
                .unwrap()
                .get();
        }
        finish.await.unwrap().unwrap();
        assert!(token().await > last);
    }
}

#[tokio::test(start_paused = true)]
async fn pinned_set_excludes_emptied_node_until_change() {
    for is_pinned in [false, true] {
        let network = Network::new();
        carry_out(network.proposer().pin(is_pinned), &[0, 1, 3])
            .await
            .unwrap();
        let lease = network.follower().lock("held").acquire().await.unwrap();
        network.servers[0].begin_anew();
        sleep(2 * TTL).await;
        let lock = || network.without(&[1]).client(&[0, 1, 3]).lock("r");
        assert_eq!(lock().acquire().await.is_err(), is_pinned);
        network.change(&[0, 1, 3]).await.unwrap();
        drop(lock().acquire().await.unwrap());
        assert!(lease.is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn keys_left_by_undone_change_end_no_lease() {
    let network = Network::new();
    let client = network.follower();
    network.begin(&NEW).await.unwrap();
    let first = client.lock("r").acquire().await.unwrap();
    network.proposer().undo().await.unwrap();
    first.extend().await.unwrap();
    assert_eq!(first.release().await, ReleaseOutcome::Released);
    let second = client.lock("r").ttl(TTL / 6).acquire().await.unwrap();
    network.change(&NEW).await.unwrap();
    assert!(second.is_held());
}

/// Two nodes that have the same place in memory, one after the other, as an allocator may arrange.
#[derive(Debug)]
struct ReusedAllocation {
    nodes: [Arc<dyn Node>; 2],
    current: AtomicUsize,
}

impl Node for ReusedAllocation {
    fn name(&self) -> &Arc<str> {
        self.nodes[self.current.load(SeqCst)].name()
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        self.nodes[self.current.load(SeqCst)].call(request, request_timeout)
    }
}

/// The table of keys knows a node by its place in memory. An inherited write would make the client repeat the deletion (A9).
#[tokio::test(start_paused = true)]
async fn new_node_inherits_no_open_write_from_a_removed_node() {
    let network = Network::new();
    let nodes = network.nodes();
    let is_write = |action| matches!(action, Action::Acquire { .. } | Action::Heal { .. });
    let reused = Arc::new(ReusedAllocation {
        nodes: [
            FaultyLine::losing(&network.servers[3], is_write),
            nodes[4].clone(),
        ],
        current: 0.into(),
    });
    let mut known = nodes[..3].to_vec();
    known.push(reused.clone());
    let client = builder()
        .custom_set(nodes[..3].to_vec(), Arc::new(known))
        .unwrap();
    network.begin(&[0, 1, 3]).await.unwrap();
    let (started, request_timeout) = (Instant::now(), TTL / 2);
    let lease = client
        .lock("r")
        .node_budget(request_timeout)
        .watchdog(false)
        .acquire()
        .await
        .unwrap();
    lease.extend().await.unwrap();
    network.proposer().undo().await.unwrap();
    lease.extend().await.unwrap();

    reused.current.store(1, SeqCst);
    network.begin(&[0, 1, 4]).await.unwrap();
    lease.extend().await.unwrap();
    sleep(ms(10)).await;
    assert!(
        started.elapsed() < request_timeout,
        "the lost write is past its deadline"
    );
    let server = &network.servers[4];
    assert_eq!(server.keys(), 1);
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    sleep(ms(10)).await;
    assert_eq!(server.keys(), 0);
    let executed = server.executed();
    sleep(2 * TTL).await;
    assert_eq!(server.executed(), executed, "the deletion was repeated");
}
