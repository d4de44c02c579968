//! A TTL above the guard window, on the mock: which keys get it, and what follows for their release (E11).

use std::time::Duration;

use common::log::Log;
use quorlock::mock::Mock;
use quorlock::mock::server::Resp;
use quorlock::{ConfigError, ElectionState, ExtendError, LossReason, Redlock, ReleaseOutcome, RunError};
use tokio::time::{Instant, sleep};

use crate::mock::seeded_mock;

const SECOND: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(30);
const LONG: Duration = Duration::from_secs(300);

async fn connect() -> (Mock, Redlock) {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    (mock, redlock)
}

/// Returns the remaining TTL of a lock's key on one node. Zero if the node has no such key.
fn key_ttl_on(mock: &Mock, node: usize, resource: &str) -> Duration {
    let key = format!("quorlock:{resource}");
    let Resp::Integer(millis) = mock.nodes()[node].command(&[b"PTTL", key.as_bytes()]) else {
        panic!("PTTL returns a number");
    };
    Duration::from_millis(millis.try_into().unwrap_or(0))
}

fn key_ttl(mock: &Mock, resource: &str) -> Duration {
    key_ttl_on(mock, 0, resource)
}

/// Stops the nodes, which keep their keys, until all leases have ended.
async fn begin_long_outage(mock: &Mock) {
    mock.stop_all();
    sleep(2 * WINDOW).await;
}

async fn end_outage(mock: &Mock) {
    mock.start_all();
    sleep(10 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_lock_gets_long_keys_from_its_acquire_and_its_renewals() {
    let (mock, redlock) = connect().await;
    let with_default = mock
        .builder()
        .guard_window(WINDOW)
        .ttl(LONG)
        .connect()
        .await
        .unwrap();
    let scope = redlock.scope();
    let leases = [
        redlock.lock("lock").ttl(LONG).await.unwrap(),
        redlock.lock("reader").shared().ttl(LONG).await.unwrap(),
        redlock.semaphore("permit", 2).ttl(LONG).await.unwrap(),
        scope.lock("nested").await.unwrap(),
        scope.lock("nested").ttl(LONG).await.unwrap(),
        with_default.lock("default").await.unwrap(),
    ];
    let _several = redlock.lock_all(["first", "second"]).ttl(LONG).await.unwrap();
    let _leader = redlock.election("leader").ttl(LONG).campaign().await.unwrap();
    assert!(
        leases[..5]
            .iter()
            .all(|lease| lease.ttl() == WINDOW && lease.remaining() < WINDOW)
    );
    for _ in 0..2 {
        for resource in [
            "lock", "reader", "permit", "nested", "default", "first", "second", "leader",
        ] {
            assert!(key_ttl(&mock, resource) > LONG - WINDOW, "{resource}");
        }
        sleep(2 * WINDOW).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_sets_a_long_key() {
    let (mock, redlock) = connect().await;
    let lease = redlock.lock("job").ttl(LONG).await.unwrap();
    mock.nodes()[2].command(&[b"DEL", b"quorlock:job"]);
    lease.extend().await.unwrap();
    sleep(SECOND).await;
    assert!(key_ttl_on(&mock, 2, "job") > LONG - WINDOW);
}

#[tokio::test(start_paused = true)]
async fn waiters_of_one_client_get_their_own_key_ttls() {
    let (mock, redlock) = connect().await;
    let mut lease = redlock.lock("job").await.unwrap();
    let mut waiters = Vec::new();
    for ttl in [LONG, WINDOW, LONG] {
        waiters.push((
            ttl,
            tokio::spawn(redlock.lock("job").ttl(ttl).forever().acquire()),
        ));
        sleep(SECOND).await;
    }
    for (ttl, waiter) in waiters {
        drop(lease);
        lease = waiter.await.unwrap().unwrap();
        assert!((ttl - SECOND..=ttl).contains(&key_ttl(&mock, "job")));
    }
}

#[tokio::test(start_paused = true)]
async fn long_keys_outlast_the_maximum_hold_by_a_window_at_most() {
    let (mock, redlock) = connect().await;
    let (max_hold, began) = (4 * WINDOW, Instant::now());
    let lease = redlock.lock("job").ttl(LONG).max_hold(max_hold).await.unwrap();
    let several = redlock.lock_all(["first", "second"]).ttl(LONG).max_hold(max_hold);
    let _several = several.await.unwrap();
    while began.elapsed() < max_hold {
        for resource in ["job", "first", "second"] {
            let expiry = began.elapsed() + key_ttl(&mock, resource);
            assert!(
                (max_hold - SECOND..=max_hold + WINDOW).contains(&expiry),
                "{resource}: {expiry:?}"
            );
        }
        sleep(7 * SECOND).await;
    }
    assert_eq!(lease.lost().await.reason, LossReason::MaxHold);
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn a_release_within_the_minimum_hold_leaves_no_long_key() {
    let (mock, redlock) = connect().await;
    let lease = redlock.lock("job").ttl(LONG).min_hold(5 * SECOND).await.unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!((4 * SECOND..6 * SECOND).contains(&key_ttl(&mock, "job")));
}

#[tokio::test(start_paused = true)]
async fn a_long_key_outlasts_the_lease_until_the_release_has_deleted_it() {
    let (mock, redlock) = connect().await;
    let lease = redlock.lock("job").ttl(LONG).await.unwrap();
    begin_long_outage(&mock).await;
    end_outage(&mock).await;
    assert!(!lease.is_held());
    assert!(redlock.lock("job").try_acquire().await.unwrap_err().is_held());
    assert_eq!(lease.release().await, ReleaseOutcome::AlreadyGone);
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn a_lost_lease_whose_long_keys_may_remain_is_uncertain_and_delays_a_drain() {
    let (mock, redlock) = connect().await;
    let released = redlock.lock("released").ttl(LONG).await.unwrap();
    let dropped = redlock.lock("dropped").ttl(LONG).await.unwrap();
    begin_long_outage(&mock).await;
    drop(dropped);
    let outcome = released.release().await;
    assert!(matches!(outcome, ReleaseOutcome::Uncertain(_)), "{outcome}");
    assert!(redlock.drain(2 * WINDOW).await.unwrap_err().resources.is_empty());
    mock.start_all();
    redlock.drain(WINDOW).await.unwrap();
    assert!(!mock.is_held("released") && !mock.is_held("dropped"));
}

#[tokio::test(start_paused = true)]
async fn a_lost_lease_whose_keys_have_expired_is_gone_at_once() {
    for ttl in [WINDOW, LONG] {
        let (mock, redlock) = connect().await;
        let lease = redlock.lock("job").ttl(ttl).await.unwrap();
        begin_long_outage(&mock).await;
        sleep(ttl - WINDOW).await;
        let began = Instant::now();
        assert_eq!(lease.release().await, ReleaseOutcome::AlreadyGone);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_multi_lock_reports_long_keys_that_may_remain_before_a_loss() {
    for (ttl, expected) in [(WINDOW, "already_gone"), (LONG, "uncertain")] {
        let (mock, redlock) = connect().await;
        let scope = redlock.scope();
        // This owner stays, so the multi-lock's release of the lost lock asks no node.
        let outer = scope.lock("first").await.unwrap();
        let several = scope.lock_all(["first", "second"]).ttl(ttl).await.unwrap();
        mock.lose("first");
        outer.lost().await;
        mock.stop_all();
        assert_eq!(several.release().await.kind(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn run_ends_its_work_within_the_window_and_frees_the_lock_after_the_outage() {
    let (mock, redlock) = connect().await;
    let began = Instant::now();
    let work = redlock.lock("job").ttl(LONG).run(async |_| {
        mock.stop_all();
        sleep(LONG).await;
    });
    assert!(matches!(work.await, Err(RunError::Lost(_))));
    // The release may take a request timeout.
    assert!(began.elapsed() <= WINDOW + WINDOW / 10);
    sleep(2 * WINDOW).await;
    end_outage(&mock).await;
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn the_note_and_the_term_last_as_long_as_the_keys() {
    let (mock, redlock) = connect().await;
    let (election, began) = (
        redlock.election("leader").ttl(LONG).note("address"),
        Instant::now(),
    );
    let leadership = election.clone().campaign().await.unwrap();
    let scope = redlock.scope();
    let _outer = scope.lock("nested").note("outer").await.unwrap();
    let _inner = scope.lock("nested").ttl(LONG).await.unwrap();
    sleep(SECOND).await;
    begin_long_outage(&mock).await;
    end_outage(&mock).await;
    sleep(LONG - SECOND - began.elapsed()).await;
    let ElectionState::Led(leader) = election.state().await.unwrap() else {
        panic!("a blocked election is not vacant");
    };
    assert_eq!(
        (leader.term, leader.note.as_deref()),
        (leadership.term(), Some("address"))
    );
    assert_eq!(
        redlock.inspect("nested").await.unwrap().note.as_deref(),
        Some("outer")
    );
    sleep(2 * SECOND).await;
    assert_eq!(election.state().await.unwrap(), ElectionState::Vacant);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_writer_reserves_the_lock_only_briefly() {
    let (mock, redlock) = connect().await;
    let _reader = redlock.lock("job").shared().await.unwrap();
    let writer = mock.connect().await.unwrap();
    let _waiting = tokio::spawn(writer.lock("job").ttl(LONG).forever().acquire());
    sleep(5 * SECOND).await;
    assert!(redlock.lock("job").shared().try_acquire().await.is_err());
    assert!(key_ttl(&mock, "job") <= WINDOW);
}

/// The guard of a promoted replica does not outlast a long key whose release that replica has missed (G6).
#[tokio::test(start_paused = true)]
async fn keys_that_a_failed_nested_request_may_have_lengthened_get_no_handle() {
    let (mock, redlock) = connect().await;
    let scope = redlock.scope();
    let outer = scope.lock("job").await.unwrap();
    mock.nodes()[1].stop();
    mock.nodes()[2].stop();
    scope.lock("job").ttl(LONG).try_acquire().await.unwrap_err();
    assert!(key_ttl(&mock, "job") > WINDOW);
    outer.try_detach().unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_is_cut_off_at_once_excludes_for_the_whole_ttl() {
    let (mock, redlock) = connect().await;
    let began = Instant::now();
    let _leases = [
        redlock.lock("lock").ttl(LONG).await.unwrap(),
        redlock.lock("reader").shared().ttl(LONG).await.unwrap(),
        redlock.semaphore("permit", 1).ttl(LONG).await.unwrap(),
    ];
    let _several = redlock.lock_all(["first", "second"]).ttl(LONG).await.unwrap();
    begin_long_outage(&mock).await;
    end_outage(&mock).await;
    let rival = mock.connect().await.unwrap();
    let locks = ["lock", "reader", "first", "second"].map(|resource| rival.lock(resource));
    let requests = [&locks[..], &[rival.semaphore("permit", 1)]].concat();
    sleep(LONG - SECOND - began.elapsed()).await;
    for request in requests.clone() {
        assert!(request.try_acquire().await.unwrap_err().is_held());
    }
    sleep(2 * SECOND).await;
    for request in requests {
        drop(request.try_acquire().await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_multi_lock_keeps_its_parts_with_short_keys() {
    let (mock, redlock) = connect().await;
    let first = redlock.lock("b").await.unwrap();
    let request = redlock.lock_all(["a", "b"]).ttl(LONG).forever();
    let waiter = tokio::spawn(request.acquire());
    // The multi-lock keeps a resource only after two failed rounds (C4).
    sleep(SECOND).await;
    let second = redlock.lock("a").await.unwrap();
    let third = tokio::spawn(redlock.lock("b").forever().acquire());
    sleep(SECOND).await;
    drop(first);
    let third = third.await.unwrap().unwrap();
    drop(second);
    for _ in 0..2 {
        sleep(WINDOW).await;
        assert!((SECOND..=WINDOW).contains(&key_ttl(&mock, "a")));
    }
    drop(third);
    let _leases = waiter.await.unwrap().unwrap();
    assert!(key_ttl(&mock, "a").min(key_ttl(&mock, "b")) > LONG - SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_lease_can_be_extended_by_the_ttl_that_its_keys_get() {
    let (mock, redlock) = connect().await;
    let lease = redlock.lock("job").ttl(LONG).await.unwrap();
    let several = redlock.lock_all(["first", "second"]).ttl(LONG).await.unwrap();
    for ttl in [2 * WINDOW, LONG] {
        sleep(5 * SECOND).await;
        assert!((WINDOW - SECOND..WINDOW).contains(&lease.extend_with_ttl(ttl).await.unwrap()));
        assert!(several.extend_with_ttl(ttl).await.unwrap() < WINDOW);
        assert!(key_ttl(&mock, "job").min(key_ttl(&mock, "second")) > LONG - SECOND);
    }
    assert_eq!(lease.ttl(), WINDOW);
    let error = lease.extend_with_ttl(LONG + SECOND).await.unwrap_err();
    assert!(
        matches!(error, ExtendError::Config(ConfigError::TtlBeyondGuard { .. })),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_extension_that_the_maximum_hold_would_cut_is_refused() {
    let (_mock, redlock) = connect().await;
    let lease = redlock.lock("job").ttl(LONG).max_hold(LONG).await.unwrap();
    sleep(WINDOW).await;
    let error = lease.extend_with_ttl(LONG).await.unwrap_err();
    assert!(error.to_string().contains("max_hold"), "{error}");
    lease.extend_with_ttl(LONG - 2 * WINDOW).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn uncertain_releases_of_long_keys_warn_once_a_minute() {
    let (log, _guard) = Log::start();
    let (mock, redlock) = connect().await;
    let short = redlock.lock("short").await.unwrap();
    let mut leases = Vec::new();
    for resource in ["first", "second", "third"] {
        leases.push(redlock.lock(resource).ttl(LONG).await.unwrap());
    }
    mock.stop_all();
    assert_eq!(short.release().await.kind(), "uncertain");
    assert_eq!(log.lines("WARN", "may stay blocked"), 0);
    for (lease, (pause, warnings)) in leases.into_iter().zip([(0, 1), (30, 1), (31, 2)]) {
        sleep(pause * SECOND).await;
        assert_eq!(lease.release().await.kind(), "uncertain");
        assert_eq!(log.lines("WARN", "may stay blocked for up to 5m"), warnings);
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_runs_out_says_for_how_long_the_locks_stay_blocked() {
    let (mock, redlock) = connect().await;
    let _short = redlock.lock("short").await.unwrap();
    let _long = redlock.lock("long").ttl(LONG).await.unwrap();
    let error = redlock.drain(SECOND).await.unwrap_err().to_string();
    assert!(
        error.contains("blocked for up to 5m.") && error.contains("End their work"),
        "{error}"
    );

    let redlock = mock.connect().await.unwrap();
    let earlier = redlock.lock("earlier").ttl(10 * LONG).await.unwrap();
    drop(earlier);
    sleep(SECOND).await;
    let lease = redlock.lock("job").ttl(LONG).await.unwrap();
    mock.stop_all();
    drop(lease);
    let error = redlock.drain(4 * WINDOW).await.unwrap_err().to_string();
    assert!(error.contains("blocked for up to 3m"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_limits_its_hold_to_the_ttl_gets_no_warning() {
    let (log, _guard) = Log::start();
    let (_mock, redlock) = connect().await;
    for (max_hold, warnings) in [(LONG, 0), (LONG / 2, 0), (LONG + SECOND, 1)] {
        drop(redlock.lock("job").ttl(LONG).max_hold(max_hold).await.unwrap());
        assert_eq!(log.lines("WARN", "guard window"), warnings);
    }
}
