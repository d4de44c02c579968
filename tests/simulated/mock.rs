//! The lock for users' unit tests. The suite `behaviour` runs on it, too.

use std::time::Duration;

use quorlock::mock::Mock;
use quorlock::mock::server::Resp;
use quorlock::simulation::lock_script::record_key;
use quorlock::{
    AttachError, Calendar, CalendarUnit, ConfigError, ConnectError, LeaseHandle, LossReason, Occurrence,
    Period, ReleaseOutcome, RunError,
};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn seeded_mock() -> Mock {
    crate::scripted::runs::ensure_seeded();
    Mock::new()
}

#[tokio::test(start_paused = true)]
async fn mock_grants_at_once_and_follows_paused_clock() {
    let (mock, began) = (seeded_mock(), Instant::now());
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
async fn dropping_rival_wakes_waiter() {
    let mock = seeded_mock().key_prefix("app:");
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
async fn revoking_any_lock_kind_cancels_work() {
    let mock = seeded_mock();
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
async fn one_stopped_node_is_tolerated_but_not_two() {
    let mock = seeded_mock();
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

const GUARD: Duration = Duration::from_secs(35);

#[tokio::test(start_paused = true)]
async fn restart_keeps_leases_and_guards_new_locks() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let lease = redlock.lock("old").await.unwrap();
    for _ in 0..2 {
        mock.restart_all();
        assert_eq!(redlock.ready_in(), Some(GUARD));
        let refusal = redlock.lock("new").try_acquire().await.unwrap_err();
        assert!(refusal.to_string().contains("restart guard"), "{refusal}");
        lease.extend().await.unwrap();
        redlock.ready().await.unwrap();
        drop(redlock.lock("new").try_acquire().await.unwrap());
    }
    assert!(lease.is_held());
}

#[tokio::test(start_paused = true)]
async fn flush_ends_leases_and_starts_guard() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let lease = redlock.lock("job").await.unwrap();
    mock.nodes()[0].flush();
    drop(redlock.lock("other").try_acquire().await.unwrap());

    mock.flush_all();
    let flushed = Instant::now();
    let unguarded = mock.builder().restart_guard(false).connect().await.unwrap();
    drop(unguarded.lock("other").try_acquire().await.unwrap());
    assert!(matches!(lease.lost().await.reason, LossReason::Gone(_)));
    let next = redlock.lock("job").forever().await.unwrap();
    assert!((GUARD..GUARD + Duration::from_secs(1)).contains(&flushed.elapsed()));
    assert!(next.fencing_token() > lease.fencing_token());
}

#[tokio::test(start_paused = true)]
async fn daily_work_runs_once_per_simulated_day() {
    let (log, _guard) = common::log::Log::start();
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    // From noon on, so that no run is near the end of its day.
    let today = Period::containing(mock.now(), 24 * HOUR).unwrap();
    sleep(today.end().duration_since(mock.now()).unwrap() + 12 * HOUR).await;
    let calendar = Calendar::new(CalendarUnit::Day, "UTC").unwrap();
    for day in 0..4 {
        for is_first in [true, false] {
            let work = async |_| Ok::<_, RunError>(());
            let by_length = redlock.lock("length").run_once_per(24 * HOUR, work).await;
            let today = calendar.containing(mock.now()).unwrap();
            let by_calendar = redlock.lock("calendar").run_once(today, work).await;
            let ran = [by_length, by_calendar].map(|outcome| outcome.unwrap().is_some());
            assert_eq!(ran, [is_first; 2], "day {day}");
        }
        sleep(24 * HOUR).await;
    }
    assert!(!log.text().contains("in doubt"));
}

/// Sleeps until the next period of this length begins.
async fn await_next_period(mock: &Mock, length: Duration) {
    let period = Period::containing(mock.now(), length).unwrap();
    sleep(period.end().duration_since(mock.now()).unwrap()).await;
}

async fn succeed(_: LeaseHandle) -> Result<(), RunError> {
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn finished_work_is_skipped_although_its_lock_is_held() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    await_next_period(&mock, 24 * HOUR).await;
    let calendar = Calendar::new(CalendarUnit::Day, "UTC").unwrap();
    let run_each_kind = async |wait| {
        let request = || redlock.lock("job").within(wait);
        let today = calendar.containing(mock.now()).unwrap();
        let key = Occurrence::named("invoice 7", HOUR).unwrap();
        let outcomes = [
            request().run_once_per(HOUR, succeed).await,
            request().run_once(today, succeed).await,
            request().run_once(key, succeed).await,
        ];
        outcomes.map(|outcome| outcome.map_err(|error| error.kind()))
    };
    assert_eq!(run_each_kind(Duration::ZERO).await, [Ok(Some(())); 3]);
    let _rival = mock.hold("job");
    for wait in [Duration::ZERO, MINUTE] {
        assert_eq!(run_each_kind(wait).await, [Ok(None); 3], "{wait:?}");
    }
    // The previous hour's mark still exists, and the key's mark has expired.
    sleep(HOUR).await;
    assert_eq!(
        run_each_kind(Duration::ZERO).await,
        [Err("held"), Ok(None), Err("held")]
    );
}

#[tokio::test(start_paused = true)]
async fn an_implausible_mark_does_not_skip_work_whose_lock_is_held() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let lease = redlock.lock("job").await.unwrap();
    let far_ahead = Period::containing(mock.now() + 5 * HOUR, HOUR).unwrap();
    lease.mark_done(far_ahead).await.unwrap();
    let request = redlock.lock("job").within(Duration::ZERO);
    assert!(request.run_once_per(HOUR, succeed).await.unwrap_err().is_held());
}

#[tokio::test(start_paused = true)]
async fn a_skip_without_the_lock_warns_of_another_zone_and_writes_nothing() {
    let (log, _guard) = common::log::Log::start();
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    await_next_period(&mock, 24 * HOUR).await;
    let run_in = async |zone| {
        let calendar = Calendar::new(CalendarUnit::Day, zone).unwrap();
        let request = redlock.lock("job").within(Duration::ZERO);
        let today = calendar.containing(mock.now()).unwrap();
        request.run_once(today, succeed).await.unwrap()
    };
    assert_eq!(run_in("UTC").await, Some(()));
    let _rival = mock.hold("job");
    assert_eq!(run_in("Asia/Tokyo").await, None);
    assert_eq!(log.lines("WARN", "another time zone"), 1);
    // The note still has the first zone.
    assert_eq!(run_in("UTC").await, None);
    assert_eq!(log.lines("WARN", "in doubt"), 1);
}

#[tokio::test(start_paused = true)]
async fn polling_through_the_end_of_a_period_logs_no_doubt() {
    let (log, _guard) = common::log::Log::start();
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    for is_held in [false, true] {
        await_next_period(&mock, HOUR).await;
        let poll = || {
            redlock
                .lock("job")
                .within(Duration::ZERO)
                .run_once_per(HOUR, succeed)
        };
        assert_eq!(poll().await.unwrap(), Some(()));
        let _rival = is_held.then(|| mock.hold("job"));
        for _ in 0..59 {
            sleep(MINUTE).await;
            assert_eq!(poll().await.unwrap(), None);
        }
        assert_eq!(log.lines("WARN", "in doubt"), 0, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_that_fires_early_is_warned() {
    for (length, is_held) in [(HOUR, false), (MINUTE, false), (HOUR, true)] {
        let (log, _guard) = common::log::Log::start();
        let mock = seeded_mock();
        let redlock = mock.connect().await.unwrap();
        let run = |name| {
            redlock
                .lock(name)
                .within(Duration::ZERO)
                .run_once_per(length, succeed)
        };
        await_next_period(&mock, length).await;
        assert_eq!(run("job").await.unwrap(), Some(()));
        sleep(length - Duration::from_secs(1)).await;
        let _rival = is_held.then(|| mock.hold("job"));
        // A call for another job does not hide the warning.
        assert_eq!(run("other").await.unwrap(), Some(()));
        assert_eq!(run("job").await.unwrap(), None);
        assert_eq!(
            log.lines("WARN", "just before the end"),
            1,
            "{length:?}, {is_held}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn work_gets_nearly_all_of_a_short_max_hold() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    for (millis, is_done) in [(230, true), (250, false)] {
        let request = redlock.lock("job").max_hold(Duration::from_millis(250));
        let outcome = request
            .run(async |_| sleep(Duration::from_millis(millis)).await)
            .await;
        assert_eq!(outcome.is_ok(), is_done, "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn filled_semaphore_grants_once_its_rival_is_dropped() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    for permits in [1, 3, quorlock::MAX_PERMITS] {
        let (rival, request) = (mock.fill("pool", permits), redlock.semaphore("pool", permits));
        assert!(mock.is_held("pool"));
        assert!(request.clone().try_acquire().await.unwrap_err().is_held());
        let waiter = tokio::spawn(request.forever().acquire());
        sleep(HOUR / 60).await;
        assert!(!waiter.is_finished());
        let dropped = Instant::now();
        drop(rival);
        let permit = waiter.await.unwrap().unwrap();
        assert!(
            dropped.elapsed() < Duration::from_secs(1),
            "{permits}: {:?}",
            dropped.elapsed()
        );
        let _ = permit.release().await;
    }
}

#[test]
fn owner_token_shows_its_value_only_in_display() {
    let owner = quorlock::node::OwnerToken::from(7);
    assert_eq!(owner.to_string(), owner.value());
    assert_eq!(format!("{owner:?}"), "OwnerToken(..)");
}

/// A cell bounds a token exactly only for a few seconds, which the paused clock does not use up.
#[tokio::test(start_paused = true)]
async fn the_table_rejects_an_unissued_token_and_stays_unchanged() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let detached = redlock
        .lock("job")
        .acquire()
        .await
        .unwrap()
        .try_detach()
        .unwrap()
        .unwrap();
    let issued = detached.fencing_token().unwrap().get();
    // A repair would raise this node's counter to the token.
    assert_eq!(
        mock.nodes()[0].command(&[b"DEL", b"quorlock:job"]),
        Resp::Integer(1)
    );
    let read = |key: &str| mock.nodes().map(|node| node.command(&[b"GET", key.as_bytes()]));
    let table = record_key().replace("#node", "#counters:1#views");
    let tables = read(&table);
    assert!(!tables.contains(&Resp::Nil));

    let other = mock.connect().await.unwrap();
    for token in [issued + 1, issued + 1_000_000_000_000_000] {
        let mistyped = detached
            .to_string()
            .replace(&issued.to_string(), &token.to_string());
        let error = other.attach(&mistyped.parse().unwrap()).await.unwrap_err();
        assert!(matches!(error, AttachError::NotIssued { .. }), "{error}");
        assert_eq!(read(&table), tables);
        assert_eq!(read("quorlock:job#fence"), [Resp::Nil, Resp::Nil, Resp::Nil]);
        assert_eq!(read("quorlock:job")[0], Resp::Nil);
    }
    assert!(other.attach(&detached).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_observer_takes_no_lock() {
    let mock = seeded_mock();
    let observer = mock.builder().observe().connect().await.unwrap();
    let refusal = observer.lock("job").try_acquire().await.unwrap_err();
    assert!(refusal.to_string().contains("observe()"), "{refusal}");
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn a_connect_timeout_of_zero_is_refused() {
    let builder = seeded_mock().builder().connect_timeout(Duration::ZERO);
    let error = builder.connect().await.unwrap_err();
    assert!(
        matches!(error, ConnectError::Config(ConfigError::ConnectTimeout { .. })),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn locks_are_granted_right_after_an_outage() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    mock.stop_all();
    redlock.lock("job").try_acquire().await.unwrap_err();
    mock.start_all();
    assert!(redlock.lock("job").try_acquire().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_nodes_ends_with_the_outage() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    mock.stop_all();
    let ready = tokio::spawn(async move { redlock.ready().await });
    sleep(Duration::from_millis(10)).await;
    mock.start_all();
    let started = Instant::now();
    ready.await.unwrap().unwrap();
    assert_eq!(started.elapsed(), Duration::ZERO);
}

/// Otherwise a loop of acquires would starve the other tasks of a test.
#[tokio::test(start_paused = true)]
async fn an_acquire_and_a_release_each_let_other_tasks_run() {
    let redlock = seeded_mock().connect().await.unwrap();
    let other = tokio::spawn(async {});
    let lease = redlock.lock("job").try_acquire().await.unwrap();
    assert!(other.is_finished());
    let other = tokio::spawn(async {});
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!(other.is_finished());
}

/// Returns a runtime whose tasks run only within its `block_on`.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

#[test]
fn nodes_answer_while_the_runtime_of_their_client_is_blocked() {
    let (mock, blocked) = (seeded_mock(), runtime());
    let redlock = blocked.block_on(mock.connect()).unwrap();
    runtime().block_on(async {
        let lease = redlock.lock("job").try_acquire().await.unwrap();
        lease.extend().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        drop(redlock.lock("job").try_acquire().await.unwrap());
    });
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn a_lock_of_another_thread_expires_by_the_paused_clock() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    let thread = std::thread::spawn(move || runtime().block_on(redlock.lock("job").try_acquire()));
    let _lease = thread.join().unwrap().unwrap();
    assert!(mock.is_held("job"));
}

#[test]
fn nodes_answer_after_the_runtime_of_their_client_has_ended() {
    let (mock, ended) = (seeded_mock(), runtime());
    let redlock = ended.block_on(mock.connect()).unwrap();
    let lease = ended.block_on(redlock.lock("job").acquire()).unwrap();
    drop(ended);
    assert!(mock.is_held("job"));
    let outcome = runtime().block_on(async { lease.release().await });
    assert_eq!(outcome, ReleaseOutcome::Released);
    assert!(!mock.is_held("job"));
}
