//! Tests of scopes, which make locks re-entrant (S1 to S4).

use std::future::poll_fn;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use quorlock::simulation::Action;
use quorlock::{AcquireError, ConfigError, Redlock, ReleaseOutcome};
use tokio::time::{sleep, timeout};

use crate::scripted::nodes::{Plan, at_once, ms, redlock, scripted_nodes, yes};
use crate::scripted::waiting::crowd::{assert_nothing_left, is_free, new_client, scattered, servers};
use common::polled::polled_often;

#[tokio::test(start_paused = true)]
async fn the_last_lease_releases_once_in_any_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        for dropped in 0..8 {
            let nodes = scripted_nodes(3, |_, action| at_once(Ok(yes(action))));
            let client = redlock(&nodes, Redlock::builder());
            let scope = client.scope();
            let first = scope.lock("x").acquire().await.unwrap();
            let nested = || scope.lock("x").acquire().now_or_never().unwrap().unwrap();
            let mut leases = [first, nested(), nested()].map(Some);
            for (step, number) in order.into_iter().enumerate() {
                let lease = leases[number].take().unwrap();
                assert!(lease.is_held() && nodes[0].calls().len() == 1);
                if dropped >> step & 1 == 0 {
                    let expected = if step < 2 {
                        ReleaseOutcome::StillHeld
                    } else {
                        ReleaseOutcome::Released
                    };
                    assert_eq!(lease.release().await, expected);
                }
            }
            client.shutdown_within(Duration::MAX).await;
            assert!(matches!(&nodes[0].calls()[..], [_, last] if last.is_release()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nested_work_dropped_at_any_poll_leaves_nothing() {
    for polls in 0.. {
        let servers = scattered(1, 1_000..=9_000, None);
        let client = new_client(&servers);
        let scope = client.scope();
        let work = scope
            .lock("x")
            .ttl(ms(5_000))
            .run(|_| scope.lock_all(["w", "x"]).run(|_| sleep(ms(5))));
        let outcome = polled_often(work, polls).await;
        assert_nothing_left(&client, &servers).await;
        if let Some(outcome) = outcome {
            outcome.unwrap().unwrap();
            return assert!(polls > 10, "{polls}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nested_leases_use_longest_ttl_and_any_watchdog() {
    let scope = new_client(&servers(3)).scope();
    let lock = async |ttl, watchdog| {
        scope
            .lock("x")
            .ttl(ms(ttl))
            .watchdog(watchdog)
            .acquire()
            .await
            .unwrap()
    };
    let outer = lock(1_000, false).await;
    drop(lock(5_000, false).await);
    assert!(outer.remaining() > ms(4_900));
    drop(lock(500, true).await);
    timeout(ms(20_000), outer.lost()).await.unwrap_err();
    assert_eq!(outer.ttl(), ms(5_000));
}

#[tokio::test(start_paused = true)]
async fn extension_uses_ttl_it_was_sent_with() {
    let nodes = scripted_nodes(3, |_, action| match action {
        Action::Extend { ttl, .. } if ttl > ms(1_000) => Plan::Never,
        action => Plan::Answer(ms(10), Ok(yes(action))),
    });
    let scope = redlock(&nodes, Redlock::builder().watchdog(false)).scope();
    let outer = scope.lock("x").ttl(ms(1_000)).acquire().await.unwrap();
    let (extended, nested) = tokio::join!(outer.extend(), scope.lock("x").ttl(ms(5_000)).try_acquire());
    assert!(matches!(nested, Err(AcquireError::NoQuorum { .. })) && outer.ttl() == ms(1_000));
    assert!(extended.unwrap() < ms(1_000) && outer.remaining() < ms(1_000));
}

#[tokio::test(start_paused = true)]
async fn waiting_tasks_of_one_scope_get_the_lock_together() {
    let servers = servers(3);
    let other = new_client(&servers).lock("x").acquire().await.unwrap();
    let scope = new_client(&servers).scope();
    let [one, two] = [(); 2].map(|()| tokio::spawn(scope.lock("x").acquire()));
    sleep(ms(500)).await;
    drop(other);
    let (one, two) = timeout(ms(100), async { tokio::join!(one, two) }).await.unwrap();
    assert_eq!(one.unwrap().unwrap().owner(), two.unwrap().unwrap().owner());
}

#[tokio::test(start_paused = true)]
async fn a_grant_does_not_wake_the_scopes_waiters_for_other_names() {
    let polls_beside = async |grants: usize| {
        let servers = servers(3);
        let other = new_client(&servers).lock("x").acquire().await.unwrap();
        let scope = new_client(&servers).scope();
        let (mut call, mut polls) = (scope.lock("x").acquire().boxed(), 0);
        let waiter = tokio::spawn(poll_fn(move |cx| {
            polls += 1;
            call.poll_unpin(cx).map_ok(|_| polls)
        }));
        let end = sleep(ms(2_000));
        sleep(ms(500)).await;
        for name in 0..grants {
            drop(scope.lock(name.to_string()).acquire().await.unwrap());
        }
        assert!(!end.is_elapsed() && !waiter.is_finished());
        end.await;
        drop(other);
        waiter.await.unwrap().unwrap()
    };
    assert_eq!(polls_beside(50).await, polls_beside(0).await);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_multi_lock_joins_a_grant_of_any_of_its_names() {
    for first in ["x", "y"] {
        let servers = servers(3);
        let other = new_client(&servers).lock_all(["x", "y"]).await.unwrap();
        let scope = new_client(&servers).scope();
        let single = tokio::spawn(scope.lock(first).acquire());
        sleep(ms(100)).await;
        let several = [(); 2].map(|()| tokio::spawn(scope.lock_all(["x", "y"]).acquire()));
        sleep(ms(500)).await;
        drop(other);
        // Each task's lease stays in its result, so a task that missed the grant would wait for ever.
        let all = async { tokio::join!(single, join_all(several)) };
        let (single, several) = timeout(ms(200), all).await.unwrap();
        let single = single.unwrap().unwrap();
        for lease in several {
            let token = lease.unwrap().unwrap().fencing_token(first);
            assert_eq!(token, single.fencing_token());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_multi_lock_does_not_own_the_scopes_locks() {
    let servers = servers(3);
    let a = new_client(&servers).lock("a").acquire().await.unwrap();
    let scope = new_client(&servers).scope();
    let b = scope.lock("b").acquire().await.unwrap();
    let both = tokio::spawn(
        scope
            .lock_all(["a", "b"])
            .min_hold(ms(20_000))
            .within(ms(5_000))
            .acquire(),
    );
    sleep(ms(500)).await;
    assert_eq!(b.release().await, ReleaseOutcome::Released);
    drop(a);
    let both = both.await.unwrap().unwrap();
    assert!(both.is_held() && !is_free(&servers, "b").await);
}

#[tokio::test(start_paused = true)]
async fn lost_lease_gets_no_new_token_from_scope() {
    let scope = new_client(&servers(3)).scope();
    let lost = scope.lock("x").watchdog(false).acquire().await.unwrap();
    sleep(lost.ttl()).await;
    assert_eq!(scope.lock("x").acquire().await.unwrap_err().kind(), "scope_lost");
    let token = lost.fencing_token();
    assert_eq!(lost.release().await, ReleaseOutcome::AlreadyGone);
    assert!(scope.lock("x").acquire().await.unwrap().fencing_token() > token);
}

#[tokio::test(start_paused = true)]
async fn cancelled_nested_work_keeps_outer_deadline() {
    let scope = new_client(&servers(3)).scope();
    let outer = scope.lock("x").max_hold(ms(1_000)).acquire().await.unwrap();
    scope.lock("x").run(|_| sleep(ms(5_000))).await.unwrap_err();
    assert!(outer.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_nested_minimum_hold_counts_from_its_request() {
    let servers = servers(3);
    let scope = new_client(&servers).scope();
    let outer = scope.lock("x").watchdog(false).acquire().await.unwrap();
    sleep(ms(25_000)).await;
    drop((
        scope.lock("x").min_hold(ms(20_000)).acquire().await.unwrap(),
        outer,
    ));
    sleep(ms(19_900)).await;
    assert_eq!(servers[0].keys(), 1);
}

#[tokio::test(start_paused = true)]
async fn nested_lease_needs_a_token_and_cannot_detach() {
    let scope = new_client(&servers(3)).scope();
    let plain = scope.lock("x").fencing(false);
    let outer = plain.clone().acquire().await.unwrap();
    let refused = scope.lock("x").acquire().await;
    assert!(matches!(
        refused,
        Err(AcquireError::Config(ConfigError::NestedWithoutToken { .. }))
    ));
    assert!(plain.acquire().await.unwrap().try_detach().unwrap().is_none() && outer.is_held());
}

#[tokio::test(start_paused = true)]
async fn an_installed_scope_counts_for_its_own_client_only() {
    let servers = servers(3);
    let (own, other) = (new_client(&servers), new_client(&servers));
    let scope = own.scope();
    let _lease = scope.lock("x").acquire().await.unwrap();
    assert!(scope.enter(other.lock("x").try_acquire()).await.is_err());
    assert!(
        scope
            .enter(other.scope().enter(own.lock("x").try_acquire()))
            .await
            .is_ok()
    );
    assert!(
        scope
            .enter(own.scope().enter(own.lock("x").try_acquire()))
            .await
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn two_tasks_of_a_scope_do_a_periods_work_once() {
    let scope = new_client(&servers(3)).scope();
    let once = || {
        scope.lock("x").run_once(crate::scripted::nodes::today(), |_| {
            sleep(ms(100)).map(Ok::<_, quorlock::RunError>)
        })
    };
    let (one, other) = tokio::join!(once(), once());
    assert_ne!(one.unwrap(), other.unwrap());
}
