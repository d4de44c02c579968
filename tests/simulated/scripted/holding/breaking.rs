//! Tests that a holder notices promptly when an operator breaks its lock or asks it to stop (H5).

use futures_util::FutureExt;
use quorlock::mock::Mock;
use quorlock::simulation::{Announcement, ReleaseKind, ReleaseNotice};
use quorlock::{AcquireError, ConfigError, Drift, LossReason, Occurrence, ReleaseOutcome, RunError};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::scripted::nodes::{ms, redlock, seeded};
use crate::scripted::waiting::crowd::{ONE_WAY, new_client, servers};

/// Four one-way trips: the deletion, its announcement, the holder's renewal, and the reply.
const BOTH_WAYS: u64 = 4 * ONE_WAY + 8;

#[tokio::test(start_paused = true)]
async fn holder_and_waiter_notice_a_break_at_once() {
    for nodes in [1, 3, 5] {
        let servers = servers(nodes);
        let (holder, waiter, operator) = (new_client(&servers), new_client(&servers), new_client(&servers));
        let lease = holder.lock("job").ttl(ms(30_000)).acquire().await.unwrap();
        let waiting = tokio::spawn(waiter.lock("job").forever().acquire());
        // The holder subscribes after one second.
        sleep(ms(2_500)).await;
        let broken = Instant::now();
        let votes = operator.break_lock("job", lease.owner()).await.unwrap();
        assert_eq!(votes.yes(), nodes);
        let lost = lease.lost().await;
        assert!(matches!(lost.reason, LossReason::Gone(_)), "{lost}");
        assert!(broken.elapsed() <= ms(BOTH_WAYS), "{:?}", broken.elapsed());
        let next = waiting.await.unwrap().unwrap();
        assert!(broken.elapsed() <= ms(BOTH_WAYS), "{:?}", broken.elapsed());
        assert!(next.fencing_token() > lease.fencing_token());
    }
}

/// A lease that has reached `max_hold` is not renewed any more, but an announced deletion still makes it check with the nodes.
#[tokio::test(start_paused = true)]
async fn lease_at_max_hold_notices_a_break() {
    for (max_hold, at) in [(35_000, 25_000), (20_000, 2_500)] {
        let servers = servers(3);
        let (holder, operator) = (new_client(&servers), new_client(&servers));
        let lock = holder.lock("job").ttl(ms(30_000)).max_hold(ms(max_hold));
        let lease = lock.acquire().await.unwrap();
        sleep(ms(at)).await;
        let broken = Instant::now();
        operator.break_lock("job", lease.owner()).await.unwrap();
        assert!(matches!(lease.lost().await.reason, LossReason::Gone(_)));
        assert!(broken.elapsed() <= ms(BOTH_WAYS), "{:?}", broken.elapsed());
    }
}

/// The keys are deleted just before the holder subscribes, so it misses the announcement. It checks with the nodes once it has subscribed.
#[tokio::test(start_paused = true)]
async fn break_before_subscribing_is_noticed() {
    let servers = servers(3);
    let (holder, operator) = (new_client(&servers), new_client(&servers));
    let begun = Instant::now();
    let lease = holder.lock("job").ttl(ms(30_000)).acquire().await.unwrap();
    sleep_until(begun + ms(1_000 - ONE_WAY - 5)).await;
    operator.break_lock("job", lease.owner()).await.unwrap();
    assert!(matches!(lease.lost().await.reason, LossReason::Gone(_)));
    assert!(
        begun.elapsed() <= ms(1_000 + 2 * BOTH_WAYS),
        "{:?}",
        begun.elapsed()
    );
}

/// A short hold opens no subscription.
#[tokio::test(start_paused = true)]
async fn a_holder_subscribes_after_a_second() {
    let servers = servers(3);
    let holder = new_client(&servers);
    let lease = holder.lock("job").ttl(ms(30_000)).acquire().await.unwrap();
    sleep(ms(900)).await;
    assert!(servers.iter().all(|server| server.listeners() == 0));
    sleep(ms(200)).await;
    assert!(servers.iter().all(|server| server.listeners() == 1));
    let _ = lease.release().await;
    sleep(ms(100)).await;
    assert!(servers.iter().all(|server| server.listeners() == 0));
}

/// If the key was deleted on fewer nodes than a quorum, the lease stays held, and those nodes are repaired.
#[tokio::test(start_paused = true)]
async fn a_lock_that_is_broken_on_too_few_nodes_stays_held() {
    let servers = servers(5);
    let holder = new_client(&servers);
    let lease = holder.lock("job").ttl(ms(30_000)).acquire().await.unwrap();
    sleep(ms(2_500)).await;
    let few = new_client(&servers[..2]);
    assert_eq!(few.break_lock("job", lease.owner()).await.unwrap().yes(), 2);
    sleep(ms(1_000)).await;
    assert!(lease.is_held());
    assert_eq!(
        few.break_lock("job", lease.owner()).await.unwrap().yes(),
        2,
        "repaired at once"
    );
}

/// Any client that may publish can announce that the key was deleted. That causes no more renewals than failures do.
#[tokio::test(start_paused = true)]
async fn forged_deletions_cause_no_loss_or_flood() {
    let servers = servers(3);
    let holder = new_client(&servers);
    let lease = holder.lock("job").ttl(ms(30_000)).acquire().await.unwrap();
    sleep(ms(11_000)).await;
    let before = servers[0].executed();
    let notice = ReleaseNotice {
        kind: ReleaseKind::Free,
        turn: None,
    };
    let forged = Announcement::Release(lease.owner(), notice);
    for _ in 0..1_000 {
        servers[0].say("quorlock:job", forged);
        sleep(ms(10)).await;
    }
    assert!(lease.is_held());
    let renewals = servers[0].executed() - before;
    // One a second, for 10 s.
    assert!((5..=12).contains(&renewals), "{renewals}");
}

/// If the holder acknowledges, the operator waits as long as the lease had left. Otherwise it waits only for the given time.
#[tokio::test(start_paused = true)]
async fn acknowledging_holder_gets_time_to_stop() {
    for (answers, stops_in, is_released, waited) in [
        (true, 8_000, true, 8_000..10_000),
        (true, 100_000, false, 30_000..34_000),
        (false, 100_000, false, 3_000..4_000),
    ] {
        let servers = servers(3);
        let (holder, operator) = (new_client(&servers), new_client(&servers));
        let lease = holder.lock("job").ttl(ms(30_000)).acquire().await.unwrap();
        let (handle, begun) = (lease.handle(), Instant::now());
        tokio::spawn(async move {
            if answers {
                lease.asked_to_stop().await;
            }
            sleep(ms(stops_in)).await;
            lease.release().await
        });
        let asked = operator.ask_to_stop("job", handle.owner(), ms(3_000)).await;
        assert_eq!((asked.unwrap(), handle.is_held()), (is_released, !is_released));
        assert!(
            waited.contains(&begun.elapsed().as_millis()),
            "{:?}",
            begun.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_to_stop_fires_the_token_and_the_operator_waits_for_the_release() {
    let servers = servers(3);
    let (holder, operator) = (new_client(&servers), new_client(&servers));
    let lease = holder.lock("job").acquire().await.unwrap();
    let (handle, stop) = (lease.handle(), lease.cancellation_token());
    let work = tokio::spawn(async move {
        stop.cancelled().await;
        sleep(ms(8_000)).await;
        lease.release().await
    });
    assert_eq!(
        operator.ask_to_stop("job", handle.owner(), ms(3_000)).await,
        Ok(true)
    );
    assert_eq!(work.await.unwrap(), ReleaseOutcome::Released);
}

/// The holder has no token, so it does not hear the requests. Neither they nor the last renewal delay its check.
#[tokio::test(start_paused = true)]
async fn a_deletion_is_noticed_at_once_after_a_request_to_stop() {
    for asks_for in (1_100..4_000).step_by(170).chain([10_010]) {
        let servers = servers(3);
        let (holder, operator) = (new_client(&servers), new_client(&servers));
        let lease = holder.lock("job").acquire().await.unwrap();
        assert_eq!(
            operator.ask_to_stop("job", lease.owner(), ms(asks_for)).await,
            Ok(false)
        );
        let broken = Instant::now();
        operator.break_lock("job", lease.owner()).await.unwrap();
        lease.lost().await;
        assert!(
            broken.elapsed() <= ms(BOTH_WAYS),
            "{asks_for}: {:?}",
            broken.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_its_token_stops_stays_a_candidate() {
    let servers = servers(3);
    let (candidate, operator) = (new_client(&servers), new_client(&servers));
    let (begun, mut terms) = mpsc::unbounded_channel();
    let leading = tokio::spawn(candidate.election("job").lead(move |leadership| {
        begun.send(leadership.owner()).unwrap();
        leadership.cancellation_token().cancelled_owned()
    }));
    for _ in 0..2 {
        let owner = terms.recv().await.expect("another term");
        assert_eq!(operator.ask_to_stop("job", owner, ms(3_000)).await, Ok(true));
    }
    assert!(!leading.is_finished());
}

#[tokio::test(start_paused = true)]
async fn work_that_a_request_to_stop_cuts_short_is_not_marked_as_done() {
    let mock = Mock::new();
    let (holder, operator) = (mock.connect().await.unwrap(), mock.connect().await.unwrap());
    let occurrence = Occurrence::named("import", ms(600_000)).unwrap();
    let (begun, mut owners) = mpsc::unbounded_channel();
    let stopped = tokio::spawn(holder.lock("job").run_once(occurrence.clone(), move |lease| {
        begun.send(lease.owner()).unwrap();
        let cancelled = lease.cancellation_token().cancelled_owned();
        cancelled.map(Ok::<_, RunError>)
    }));
    let owner = owners.recv().await.unwrap();
    assert_eq!(operator.ask_to_stop("job", owner, ms(3_000)).await, Ok(true));
    let outcome = stopped.await.unwrap();
    assert!(matches!(outcome, Err(RunError::Lost(_))), "{outcome:?}");
    let work = async |_| Ok::<_, RunError>("done");
    let again = holder.lock("job").run_once(occurrence, work).await;
    assert_eq!(again.unwrap(), Some("done"));
}

#[tokio::test(start_paused = true)]
async fn the_longest_grace_period_never_begins_while_the_lease_is_healthy() {
    let servers = servers(3);
    let client = redlock(&servers, seeded().drift(Drift::from_ppm(300_000, ms(0))));
    let request = |grace| client.lock("job").ttl(ms(9_000)).grace_period(grace);
    let outcome = request(ms(4_500)).acquire().await;
    let Err(AcquireError::Config(ConfigError::GracePeriod { longest, .. })) = outcome else {
        panic!("{outcome:?}");
    };
    request(longest).run(|_| sleep(ms(30_000))).await.unwrap();
}
