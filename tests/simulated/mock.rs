//! The lock for users' unit tests. The suite `behaviour` runs on it, too.

use std::time::Duration;

use quorlock::mock::Mock;
use quorlock::{LossReason, RunError};
use tokio::time::{Instant, sleep};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(start_paused = true)]
async fn locks_come_at_once_and_leases_go_by_the_paused_clock() {
    let (mock, began) = (Mock::new(), Instant::now());
    let redlock = mock.connect().await.unwrap();
    redlock.ready().await.unwrap();
    let renewed = redlock.lock("renewed").acquire().await.unwrap();
    let plain = redlock.lock("plain").watchdog(false).acquire().await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
    sleep(HOUR / 10).await;
    assert!(renewed.is_held() && mock.is_held("renewed"));
    assert!(!plain.is_held() && !mock.is_held("plain"));
}

#[tokio::test(start_paused = true)]
async fn a_rival_holds_until_it_is_dropped_and_then_wakes_the_waiter() {
    let mock = Mock::new().key_prefix("app:");
    let redlock = mock.connect().await.unwrap();
    let rival = mock.hold("job");
    let waiter = tokio::spawn(redlock.lock("job").forever().acquire());
    sleep(HOUR).await;
    assert!(!waiter.is_finished());
    let refusal = redlock.lock("job").try_acquire().await.unwrap_err().to_string();
    assert!(refusal.contains("unless renewed"), "{refusal}");
    let (second, dropped) = (mock.hold("job"), Instant::now());
    drop(rival);
    assert!(mock.is_held("job"), "only its own lock is released");
    drop(second);
    let _lease = waiter.await.unwrap().unwrap();
    assert_eq!(dropped.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn work_under_each_kind_of_lock_is_cancelled_when_the_test_takes_it_away() {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    for request in [
        redlock.lock("job"),
        redlock.lock("job").shared(),
        redlock.semaphore("job", 3),
    ] {
        for after in [Duration::ZERO, Duration::from_secs(5)] {
            let began = Instant::now();
            let work = async |_| {
                sleep(after).await;
                mock.lose("job");
                sleep(HOUR).await;
            };
            let Err(RunError::Lost(lost)) = request.clone().run(work).await else {
                panic!("not lost");
            };
            assert!(matches!(lost.reason, LossReason::Gone(_)), "{lost}");
            assert!(began.elapsed() < after + Duration::from_millis(1_100));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_stopped_node_changes_nothing_and_two_are_an_outage() {
    let mock = Mock::new();
    let (redlock, [one, other, _]) = (mock.connect().await.unwrap(), mock.nodes());
    one.stop();
    let lease = redlock.lock("job").try_acquire().await.unwrap();
    other.stop();
    assert_eq!(
        redlock.lock("other").acquire().await.unwrap_err().kind(),
        "no_quorum"
    );
    assert!(matches!(lease.lost().await.reason, LossReason::Expired { .. }));
    mock.start_all();
    let next = redlock.lock("job").acquire().await.unwrap();
    assert!(lease.fencing_token() < next.fencing_token());
}
