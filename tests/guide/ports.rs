//! The rows of the tables in `docs/reference/moving.md`. A row of step 1 keeps the old lock's behaviour, and
//! a row of step 2 has the price that the page names.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::mock::Mock;
use quorlock::testbed::Testbed;
use quorlock::{CredentialsProvider, Lease, MAX_RESOURCES, NodeConfig, Redlock, RunError};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const SECOND: Duration = Duration::from_secs(1);
const PAGE: &str = include_str!("../../docs/reference/moving.md");

/// Asserts that the section under this heading shows the code, before any further heading.
fn assert_on_page(heading: &str, code: &str) {
    let section = PAGE
        .split("\n#")
        .find(|section| section.trim_start_matches(['#', ' ']).starts_with(heading));
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    assert!(
        without_spaces(section.unwrap()).contains(&format!("`{}`", without_spaces(code))),
        "the page lacks {code}"
    );
}

/// Makes these calls, which the table of step 1 must show word for word.
macro_rules! form {
    ($receiver:expr => $($calls:tt)+) => {{
        assert_on_page("Step 1", stringify!($($calls)+));
        $receiver.$($calls)+
    }};
}

async fn client(mock: &Mock, window: Duration) -> Redlock {
    mock.builder().guard_window(window).connect().await.unwrap()
}

async fn outage_of_32_seconds(mock: &Mock) {
    sleep(SECOND).await;
    mock.stop_all();
    sleep(32 * SECOND).await;
    mock.start_all();
}

#[tokio::test(start_paused = true)]
async fn a_job_with_a_long_ttl_keeps_its_lock_through_an_outage() {
    const T: Duration = Duration::from_secs(180);
    let mock = Mock::new();
    let (redlock, rival) = (client(&mock, T).await, client(&mock, T).await);
    let lease = form!(redlock.lock("job") => ttl(T).watchdog(false))
        .await
        .unwrap();
    outage_of_32_seconds(&mock).await;
    sleep(140 * SECOND).await;
    assert!(lease.is_held() && rival.lock("job").try_acquire().await.unwrap_err().is_held());
}

#[tokio::test(start_paused = true)]
async fn renewal_and_run_drop_that_job() {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    let job = redlock.lock("job").run(|_lease| sleep(50 * SECOND));
    let (outcome, ()) = tokio::join!(job, outage_of_32_seconds(&mock));
    assert!(matches!(outcome, Err(RunError::Lost(_))), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_long_ttl_needs_its_window_even_without_the_restart_guard() {
    const T: Duration = Duration::from_secs(31);
    let redlock = Mock::new()
        .builder()
        .restart_guard(false)
        .connect()
        .await
        .unwrap();
    let error = form!(redlock.lock("job") => ttl(T).watchdog(false))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("guard window"), "{error}");
}

const TTL_OF_MINUTES: Duration = Duration::from_secs(300);

/// Takes a lock as "A TTL of minutes" says, with a client that has no settings.
async fn lock_for_minutes(mock: &Mock) -> Lease {
    const T: Duration = TTL_OF_MINUTES;
    assert_on_page("A TTL of minutes", "ttl(T).max_hold(T)");
    let redlock = mock.connect().await.unwrap();
    redlock.lock("job").ttl(T).max_hold(T).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_ttl_of_minutes_needs_no_window_and_ends_a_holder_that_hangs() {
    let mock = Mock::new();
    let lease = lock_for_minutes(&mock).await;
    sleep(TTL_OF_MINUTES - 5 * SECOND).await;
    assert!(lease.is_held());
    sleep(6 * SECOND).await;
    assert!(!lease.is_held() && !mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn an_outage_ends_a_lease_of_minutes_whose_keys_stay_until_it_is_dropped() {
    let mock = Mock::new();
    let lease = lock_for_minutes(&mock).await;
    outage_of_32_seconds(&mock).await;
    sleep(200 * SECOND).await;
    assert!(!lease.is_held() && mock.is_held("job"));
    drop(lease);
    sleep(SECOND).await;
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_extends_a_lock_of_minutes_needs_the_long_window() {
    const T: Duration = TTL_OF_MINUTES;
    for has_long_window in [false, true] {
        let mock = Mock::new();
        let lease = if has_long_window {
            let redlock = client(&mock, T).await;
            form!(redlock.lock("job") => ttl(T).watchdog(false))
                .await
                .unwrap()
        } else {
            lock_for_minutes(&mock).await
        };
        for _round in 0..11 {
            sleep(T / 10).await;
            let _ = lease.extend().await;
        }
        let rival = mock.connect().await.unwrap().lock("job").try_acquire().await;
        assert_eq!(rival.is_err_and(|error| error.is_held()), has_long_window);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_left_to_expire_for_minutes_needs_the_long_window() {
    const T: Duration = TTL_OF_MINUTES;
    let mock = Mock::new();
    let request = mock.connect().await.unwrap().lock("job").ttl(T).max_hold(T);
    let error = request.min_hold(T).try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("guard window"), "{error}");

    let redlock = client(&mock, T).await;
    let attempt = form!(redlock.lock("job") => ttl(T).watchdog(false).min_hold(T).try_acquire());
    drop(attempt.await.unwrap());
    sleep(T - SECOND).await;
    assert!(mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn a_slow_token_refresh_is_stored_but_overlaps_the_next_holder() {
    const T: Duration = Duration::from_secs(15);
    let (redlock, is_stored) = (Mock::new().connect().await.unwrap(), Cell::new(false));
    let refresh = async || {
        sleep(T + SECOND).await;
        is_stored.set(true);
    };
    let port = async {
        let lease = form!(redlock.lock("token") => ttl(T).watchdog(false))
            .await
            .unwrap();
        refresh().await;
        drop(lease);
    };
    let next_holder = async {
        sleep(T + SECOND / 2).await;
        drop(redlock.lock("token").try_acquire().await.unwrap());
        assert!(!is_stored.get());
    };
    tokio::join!(port, next_holder);
    assert!(is_stored.take());

    let limited = redlock.lock("token").max_hold(T).run(|_lease| refresh()).await;
    assert!(limited.is_err() && !is_stored.get());
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_left_to_expire_runs_each_tick_once() {
    const T: Duration = Duration::from_secs(50);
    // A job that fails at once, one that takes its usual time, and one that hangs.
    for job_time in [Duration::ZERO, 15 * SECOND, 59 * SECOND] {
        let (mock, began, runs) = (Mock::new(), Instant::now(), [const { Cell::new(0) }; 6]);
        let replica = async |number: u32| {
            let redlock = client(&mock, T).await;
            for (tick, runs) in (0..).zip(&runs) {
                sleep_until(began + 60 * SECOND * tick + SECOND / 10 * number).await;
                let attempt = form!(redlock.lock("job") => ttl(T).watchdog(false).min_hold(T).try_acquire());
                match attempt.await {
                    Ok(_lease) => {
                        runs.set(runs.get() + 1);
                        sleep(job_time).await;
                    }
                    Err(error) => assert!(error.is_held(), "{error}"),
                }
            }
        };
        join_all((0..3).map(replica)).await;
        assert_eq!(runs.map(Cell::into_inner), [1; 6], "{job_time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_of_200_keys_is_locked_as_its_error_says() {
    const T: Duration = Duration::from_secs(30);
    let mock = Mock::new();
    // One name would stand on both sides of a chunk's border.
    let numbers = (0..200).chain([MAX_RESOURCES - 1]);
    let names = Vec::from_iter(numbers.map(|number| format!("part:{number:03}")));
    let redlock = mock.connect().await.unwrap();
    let error = redlock.lock_all(&names).await.unwrap_err().to_string();
    assert!(error.contains("sort the names, remove duplicates"), "{error}");
    let error = redlock.lock_all(&names[..0]).await.unwrap_err().to_string();
    assert!(!error.contains("sort"), "{error}");

    let lock_list = async |mut names: Vec<String>| {
        let (redlock, mut leases) = (mock.connect().await.unwrap(), Vec::new());
        form!(names => sort());
        form!(names => dedup());
        for chunk in form!(names => chunks(MAX_RESOURCES)) {
            leases.push(
                form!(redlock.lock_all(chunk) => ttl(T).watchdog(false))
                    .await
                    .unwrap(),
            );
            sleep(SECOND).await;
        }
        assert!(leases.iter().all(|lease| lease.is_held()) && names.iter().all(|name| mock.is_held(name)));
    };
    join_all([names.clone(), names.into_iter().rev().collect()].map(lock_list)).await;
}

#[tokio::test(start_paused = true)]
async fn a_polling_list_holds_nothing_while_it_waits() {
    const T: Duration = Duration::from_secs(30);
    fastrand::seed(1);
    let mock = Mock::new();
    let poll = async |redlock: &Redlock, names: &[&str]| loop {
        match form!(redlock => lock_all(names).ttl(T).watchdog(false).try_acquire()).await {
            Ok(leases) => return leases,
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
        sleep(Duration::from_millis(fastrand::u64(10..=50))).await;
    };
    let (first, second) = (mock.connect().await.unwrap(), mock.connect().await.unwrap());
    let outer = poll(&first, &["b"]).await;
    // A waiting `lock_all` would keep `a`, and each side would wait for the other.
    let nested = async {
        sleep(2 * SECOND).await;
        drop((poll(&first, &["a"]).await, outer));
    };
    let both = Box::pin(async { tokio::join!(poll(&second, &["a", "b"]), nested) });
    let (leases, ()) = timeout(3 * SECOND, both).await.unwrap();
    assert!(leases.is_held());
}

#[tokio::test(start_paused = true)]
async fn run_once_per_repeats_a_failed_tick_on_each_replica() {
    let (mock, runs) = (Mock::new(), Cell::new(0));
    for _replica in 0..3 {
        let job = async |_lease| -> anyhow::Result<()> {
            runs.set(runs.get() + 1);
            anyhow::bail!("declined")
        };
        let redlock = mock.connect().await.unwrap();
        redlock
            .lock("job")
            .run_once_per(3600 * SECOND, job)
            .await
            .unwrap_err();
    }
    assert_eq!(runs.get(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_queued_caller_goes_before_a_loop_that_began_to_poll_earlier() {
    let mock = Mock::new();
    let (poller, waiter) = (mock.connect().await.unwrap(), mock.connect().await.unwrap());
    let holder = mock.hold("job");
    let poll = async {
        loop {
            assert!(poller.lock("job").try_acquire().await.unwrap_err().is_held());
            sleep(SECOND).await;
        }
    };
    let wait = async {
        sleep(SECOND / 2).await;
        let release = async {
            sleep(3 * SECOND).await;
            drop(holder);
        };
        let (outcome, ()) = tokio::join!(waiter.lock("job").run(|_lease| sleep(3 * SECOND)), release);
        outcome
    };
    tokio::select! {
        () = poll => unreachable!(),
        outcome = wait => outcome.unwrap(),
    }
}

#[tokio::test]
async fn a_host_and_a_password_need_no_encoding() -> anyhow::Result<()> {
    const PASSWORD: &str = "a/b@c#d%41";
    let testbed = Testbed::start(1).await?;
    let (server, file) = (&testbed.nodes()[0], tempfile::NamedTempFile::new()?);
    common::tell(server, &["CONFIG", "SET", "requirepass", PASSWORD]).await;
    std::fs::write(&file, PASSWORD)?;
    let (host, port) = (server.addr().ip(), server.addr().port());
    let provider = CredentialsProvider::file(file.path());
    assert_on_page(
        "The constructor",
        r#"NodeConfig::from_url(&format!("redis://{host}:{port}"))?.with_credentials(provider)"#,
    );
    let node = NodeConfig::from_url(&format!("redis://{host}:{port}"))?.with_credentials(provider);
    let redlock = Redlock::builder()
        .node(node)
        .connect_timeout(common::PATIENCE)
        .connect()
        .await?;
    assert!(redlock.lock("job").await?.is_held());
    Ok(())
}
