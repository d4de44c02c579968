//! Calls the functions of `docs/library.md`, of its reference pages, and of the examples and the rustdoc that
//! those refer to. A function that no test calls is dead code, which `make lint` rejects.

include!(concat!(env!("OUT_DIR"), "/library.rs"));

use std::cell::Cell;
use std::os::fd::OwnedFd;

use axum::body::Body;
use axum::extract::State;
use common::polled::polled;
use common::postgres::Database;
use common::sqlx_pool::pool;
use quorlock::mock::Mock;
use quorlock::testbed::Testbed;
use quorlock::{LockStatus, ReleaseOutcome};
use sqlx::PgPool;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::faults::{OUTAGE, assert_recovers, crash_holder_of, outage};
use crate::mishaps::{HAS_FINISHED, MISHAP, Mishap, assert_survives, endless_task, running_tasks, work};
use crate::spawning::assert_spawnable;

/// A second process, which has its own `TERM`, and whose `lead` calls `begin_term`.
mod other_process {
    include!(concat!(env!("OUT_DIR"), "/leader.rs"));
}

const SECOND: Duration = Duration::from_secs(1);
const ACCOUNTS: &str =
    "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT, fencing_token BIGINT NOT NULL DEFAULT 0);
                        INSERT INTO accounts VALUES (7, 0)";

async fn connect() -> (Mock, Redlock) {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    (mock, redlock)
}

#[test]
fn the_functions_compile_in_a_task_whose_work_borrows() {
    // Never called, because the tasks are only compiled.
    fn unused<T>() -> T {
        unreachable!()
    }
    assert_spawnable! { service =>
        classic([service.name.as_str(); 5]),
        refresh(&service.redlock),
        update(&service.redlock),
        back_up(&service.redlock),
        deposit(&service.redlock, &unused::<PgPool>(), 7, 1),
        once(&service.redlock),
        report_daily(service.redlock.clone()),
        serve(&service.redlock),
        render(&service.redlock, || ()),
        kinds(&service.redlock),
        lead(service.redlock.clone()),
        other_process::lead(service.redlock.clone()),
        cooperate(&service.redlock),
        cached(&service.redlock, &Cache::default()),
        edit(&service.redlock, async { service.work().await.map_err(|_| StatusCode::GONE) }),
        worker(service.redlock.clone(), unused(), CancellationToken::new()),
        charge_on_main(&service.redlock, &Handle::current(), work()),
        shut_down(&service.redlock, service.work(), SECOND),
        import_status(&service.redlock),
        begin_import(&service.redlock),
        end_import(&service.redlock, &service.name),
    }
}

#[tokio::test(start_paused = true)]
async fn a_refresh_is_skipped_only_while_the_lock_is_held() {
    let (mock, redlock) = connect().await;
    let rival = mock.hold("refresh");
    assert!(!refresh(&redlock).await.unwrap());
    drop(rival);
    sleep(SECOND).await;
    assert!(refresh(&redlock).await.unwrap());
    mock.stop_all();
    let error = refresh(&redlock).await.unwrap_err();
    assert!(!error.downcast_ref::<quorlock::RunError>().unwrap().is_held());
}

#[tokio::test]
async fn blocking_work_releases_its_lease() {
    let (mock, redlock) = connect().await;
    render(&redlock, || ()).await.unwrap();
    redlock.drain(30 * SECOND).await.unwrap();
    assert!(!mock.is_held("invoice:42"));
}

#[tokio::test]
async fn blocking_work_keeps_its_lock_although_its_caller_is_cancelled() {
    let (mock, redlock) = connect().await;
    let (begin, begun) = oneshot::channel();
    let (finish, finished) = oneshot::channel();
    let work = move || {
        begin.send(()).unwrap();
        finished.blocking_recv().unwrap()
    };
    tokio::select! {
        outcome = render(&redlock, work) => panic!("the caller has ended before its work: {outcome:?}"),
        begun = begun => begun.unwrap(),
    }
    // An attempt of the same client is ordered after the release of a dropped lease.
    let refusal = redlock.lock("invoice:42").try_acquire().await.unwrap_err();
    assert!(refusal.is_held(), "{refusal}");
    finish.send(()).unwrap();
    redlock.drain(common::PATIENCE).await.unwrap();
    assert!(!mock.is_held("invoice:42"));
}

#[tokio::test(start_paused = true)]
async fn leases_that_last_as_long_as_the_program_do_not_delay_its_drain() {
    let (mock, redlock) = connect().await;
    let began = Instant::now();
    let check = async {
        sleep(59 * SECOND).await;
        assert!(mock.is_held("instance") && mock.is_held("shard:3"));
    };
    let (outcome, ()) = tokio::join!(serve(&redlock), check);
    outcome.unwrap();
    assert_eq!(began.elapsed().as_secs(), 60);
    assert!(!mock.is_held("instance") && !mock.is_held("shard:3"));
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_lock_is_granted_and_released() {
    let (_mock, redlock) = connect().await;
    kinds(&redlock).await.unwrap();
    once(&redlock).await.unwrap();
    cooperate(&redlock).await.unwrap();
    redlock.drain(SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_variant_takes_the_errors_of_all_calls() {
    let (mock, redlock) = connect().await;
    update(&redlock).await.unwrap();
    for resource in ["account:7", "profile:7"] {
        sleep(SECOND).await;
        let _rival = mock.hold(resource);
        assert!(matches!(update(&redlock).await, Err(AppError::Lock(error)) if error.is_held()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_foreign_error_type_tells_a_busy_lock_from_failed_work() {
    let (mock, redlock) = connect().await;
    let status = async |outcome| edit(&redlock, std::future::ready(outcome)).await;
    assert_eq!(status(Ok(())).await, Ok(()));
    assert_eq!(status(Err(StatusCode::GONE)).await, Err(StatusCode::GONE));
    let lost = edit(&redlock, async {
        mock.lose("profile:7");
        std::future::pending().await
    });
    assert_eq!(lost.await, Err(StatusCode::INTERNAL_SERVER_ERROR));
    let _rival = mock.hold("profile:7");
    assert_eq!(status(Ok(())).await, Err(StatusCode::CONFLICT));
    mock.stop_all();
    assert_eq!(status(Ok(())).await, Err(StatusCode::SERVICE_UNAVAILABLE));
}

#[tokio::test(start_paused = true)]
async fn a_stopped_worker_finishes_jobs_that_wait_for_a_permit() {
    let (mock, redlock) = connect().await;
    let (stop, began) = (CancellationToken::new(), Instant::now());
    let leader = tokio::spawn(lead(redlock.clone()));
    let (queue, jobs) = tokio::sync::mpsc::channel(2);
    queue.send(5).await.unwrap();
    queue.send(6).await.unwrap();
    let permits = mock.fill("jobs", 4);
    let signal = async {
        sleep(SECOND / 2).await;
        assert!(mock.is_held("scheduler") && mock.is_held("job:5"));
        stop.cancel();
        sleep(SECOND / 2).await;
        drop(permits);
    };
    let (outcome, ()) = tokio::join!(worker(redlock, jobs, stop.clone()), signal);
    outcome.unwrap();
    // A second until the permit, and a second of work. The second job did not start, and no limit was waited out.
    assert_eq!(began.elapsed().as_secs(), 2);
    assert!(!mock.is_held("scheduler") && !mock.is_held("job:5"));
    leader.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_functions_survive_each_mishap() {
    assert_survives("refresh", async |redlock| refresh(redlock).await.is_ok()).await;
    assert_survives("profile:7", async |redlock| update(redlock).await.is_ok()).await;
    assert_survives("billing", async |redlock| once(redlock).await.is_ok()).await;
}

#[tokio::test(start_paused = true)]
async fn a_refresh_recovers_from_each_fault() {
    assert_recovers("refresh", 60 * SECOND, refresh).await;
}

#[tokio::test(start_paused = true)]
async fn is_ok_releases_the_lock_at_once_and_a_named_lease_keeps_it() {
    let (mock, redlock) = connect().await;
    assert!(redlock.lock("job").try_acquire().await.is_ok());
    sleep(SECOND).await;
    assert!(!mock.is_held("job"));
    if let Ok(_lease) = redlock.lock("job").try_acquire().await {
        sleep(SECOND).await;
        assert!(mock.is_held("job"));
    } else {
        panic!("the lock was not granted");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_present_leader_says_that_it_leads() {
    let (mock, redlock) = connect().await;
    let answers = [is_leader, other_process::is_leader];
    let leaders = || Vec::from_iter((0..2).filter(|&replica| answers[replica]()));
    crash_holder_of(&mock, "scheduler").await;
    let first = tokio::spawn(redlock.election("scheduler").lead(async |leadership| {
        begin_term(&leadership);
        schedule(leadership).await
    }));
    sleep(SECOND).await;
    let second = tokio::spawn(other_process::lead(mock.connect().await.unwrap()));
    let replicas = [first.abort_handle(), second.abort_handle()];
    sleep(25 * SECOND).await;
    assert_eq!(leaders(), [0; 0]);
    sleep(10 * SECOND).await;
    assert_eq!(leaders(), [0]);
    mock.restart_all();
    sleep(OUTAGE).await;
    assert_eq!(leaders(), [0]);

    // The loss drops the work, so no line of the work can record the end of its term.
    outage(&mock).await;
    assert_eq!(leaders(), [0; 0]);
    sleep(OUTAGE).await;
    let [leader] = leaders()[..] else {
        panic!("{:?} lead", leaders());
    };
    replicas[leader].abort();
    sleep(SECOND).await;
    assert_eq!(leaders(), [1 - leader]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_and_a_worker_outlast_a_dead_node_and_a_lost_term() {
    let (mock, redlock) = connect().await;
    let stop = CancellationToken::new();
    let leader = tokio::spawn(lead(redlock.clone()));
    let (queue, jobs) = tokio::sync::mpsc::channel(1);
    let working = tokio::spawn(worker(redlock.clone(), jobs, stop.clone()));
    queue.send(5).await.unwrap();
    sleep(SECOND / 2).await;
    assert!(mock.is_held("job:5"));
    mock.nodes()[0].stop();
    mock.lose("scheduler");
    Box::pin(kinds(&redlock)).await.unwrap();
    sleep(15 * SECOND).await;
    assert!(mock.is_held("scheduler") && !mock.is_held("job:5"));
    stop.cancel();
    working.await.unwrap().unwrap();
    leader.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_saves_its_state_before_a_standby_leads() {
    let (mock, redlock) = connect().await;
    let standby = mock.connect().await.unwrap();
    MISHAP.set(Some(Mishap::ClientDrains));
    let leader = tokio::spawn(lead(redlock.clone()));
    sleep(SECOND).await;
    let take_over = async {
        let _leadership = standby.election("scheduler").campaign().await.unwrap();
        assert!(HAS_FINISHED.get());
    };
    let (drained, ()) = tokio::join!(redlock.drain(30 * SECOND), take_over);
    drained.unwrap();
    leader.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_work_fails_or_panics_leads_again() {
    for mishap in [Mishap::WorkFails, Mishap::WorkPanics] {
        let (mock, redlock) = connect().await;
        MISHAP.set(Some(mishap));
        let leader = tokio::spawn(lead(redlock.clone()));
        sleep(3 * SECOND).await;
        let owner = redlock.inspect("scheduler").await.unwrap().owner().unwrap();
        redlock.ask_to_stop("scheduler", owner, SECOND).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(MISHAP.get(), None, "the work has not ended");
        assert!(mock.is_held("scheduler"), "{mishap:?}");
        redlock.drain(SECOND).await.unwrap();
        leader.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_dropped_resigns() {
    let (mock, redlock) = connect().await;
    let leader = tokio::spawn(lead(redlock.clone()));
    sleep(SECOND).await;
    assert!(mock.is_held("scheduler"));
    leader.abort();
    sleep(SECOND).await;
    assert!(!mock.is_held("scheduler"));
}

thread_local! {
    static COMMAND_OUTPUT: Cell<Option<OwnedFd>> = const { Cell::new(None) };
}

fn endless_command() -> tokio::process::Command {
    let mut command = tokio::process::Command::new("sh");
    command
        .args(["-c", "echo; exec sleep 600"])
        .stdout(COMMAND_OUTPUT.take().unwrap());
    command
}

#[tokio::test]
async fn a_lost_lease_ends_the_task_and_the_command_of_its_work() {
    let (mock, redlock) = connect().await;
    let (writer, mut output) = tokio::net::unix::pipe::pipe().unwrap();
    COMMAND_OUTPUT.set(Some(writer.into_blocking_fd().unwrap()));
    let lose = async {
        output.read_u8().await.unwrap();
        common::eventually("the task runs", async || running_tasks() == 1).await;
        mock.lose("backup");
    };
    let (outcome, ()) = tokio::join!(back_up(&redlock), lose);
    assert!(matches!(
        outcome.unwrap_err().downcast(),
        Ok(quorlock::RunError::Lost(_))
    ));
    common::eventually("the task has ended", async || running_tasks() == 0).await;
    // The pipe closes when the command ends.
    assert_eq!(
        timeout(common::PATIENCE, output.read(&mut [0]))
            .await
            .unwrap()
            .unwrap(),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn another_process_sees_and_releases_a_lock() {
    let (mock, redlock) = connect().await;
    let other = mock.connect().await.unwrap();
    let handle = begin_import(&redlock).await.unwrap().unwrap();
    redlock.drain(SECOND).await.unwrap();
    assert_eq!(import_status(&other).await.unwrap(), LockStatus::Held);
    end_import(&other, "no handle").await.unwrap_err();
    assert!(matches!(
        end_import(&other, &handle).await,
        Ok(ReleaseOutcome::Released)
    ));
    sleep(SECOND).await;
    assert_eq!(import_status(&other).await.unwrap(), LockStatus::Free);
    assert_eq!(other.ready_in(), Some(Duration::ZERO));
    mock.stop_all();
    assert_eq!(import_status(&other).await.unwrap(), LockStatus::Unknown);
    assert_eq!(other.ready_in(), None);
}

/// A thread with its own runtime stands for a worker of actix-web.
#[tokio::test(start_paused = true)]
async fn a_charge_outlives_the_runtime_of_its_handler() {
    let (_mock, redlock) = connect().await;
    let (begin, begun) = oneshot::channel();
    let (finish, finished) = oneshot::channel();
    let (pay, paid) = oneshot::channel();
    let work = async move {
        begin.send(()).unwrap();
        finished.await?;
        pay.send(()).unwrap();
        Ok(())
    };
    let (client, main_runtime) = (redlock.clone(), Handle::current());
    let handler = async move {
        tokio::select! {
            outcome = charge_on_main(&client, &main_runtime, work) => panic!("it has ended: {outcome:?}"),
            begun = begun => begun.unwrap(), // the caller hangs up, and the server stops
        }
    };
    // The paused clock stands still while a blocking task runs, so no time limit can end the charge.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let worker = move || builder.enable_all().build().unwrap().block_on(handler);
    tokio::task::spawn_blocking(worker).await.unwrap();

    let payment = async {
        sleep(SECOND).await;
        finish.send(()).expect("the charge was dropped");
    };
    let began = Instant::now();
    let drain = async { redlock.drain(5 * SECOND).await.map(|()| began.elapsed()) };
    let (drained, ()) = tokio::join!(drain, payment);
    assert!(drained.unwrap() >= SECOND);
    paid.await.unwrap();
}

/// Responds with a stream that owns a lease, and ends when that lease is asked to stop.
async fn feed(State(redlock): State<Redlock>) -> Body {
    let lease = redlock.lock("feed").await.unwrap();
    Body::from_stream(futures_util::stream::once(async move {
        lease.cancellation_token().cancelled().await;
        let refusal = redlock.lock("another").await.unwrap_err();
        drop(lease);
        std::io::Result::Ok(refusal.kind())
    }))
}

#[tokio::test]
async fn a_stream_with_a_lease_does_not_block_the_shutdown() {
    let (mock, redlock) = connect().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let router = axum::Router::new().fallback(feed).with_state(redlock.clone());
    let server = axum::serve(listener, router).with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());
    let request = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n";
    caller.write_all(request).await.unwrap();
    caller.read_u8().await.unwrap(); // the response has begun
    assert!(mock.is_held("feed"));

    drop(stop);
    shut_down(&redlock, server, common::PATIENCE).await.unwrap();
    assert!(!mock.is_held("feed"));
    let mut response = String::new();
    caller.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("shut_down"), "{response}");
}

/// From 128 bytes, clippy's `result_large_err` rejects each function that returns the error.
#[test]
fn errors_are_small_enough_for_clippy() {
    for size in [
        size_of::<quorlock::Error>(),
        size_of::<quorlock::RunError>(),
        size_of::<AppError>(),
    ] {
        assert!(size <= 120, "{size} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_loses_its_lock_fails() {
    let (mock, redlock) = connect().await;
    let lose = async {
        sleep(5 * SECOND).await;
        mock.lose("instance");
    };
    let (outcome, ()) = tokio::join!(serve(&redlock), lose);
    assert_eq!(outcome.unwrap_err().to_string(), "the lock was lost or broken");
}

#[tokio::test]
async fn the_classic_calls_extend_and_release_as_the_example_does() {
    let testbed = Testbed::start(5).await.unwrap();
    let urls = testbed.urls();
    classic(std::array::from_fn(|node| urls[node].as_str()))
        .await
        .unwrap();
    let next = Redlock::connect(urls).await.unwrap();
    assert!(next.lock("job").try_acquire().await.is_ok());

    let (_, function) = include_str!("../../examples/classic.rs")
        .split_once("async fn classic")
        .unwrap();
    assert!(include_str!("../../docs/library.md").contains(function));
}

/// Returns a database that has the account 7, and a pool for it.
async fn bank() -> (Database, PgPool) {
    let database = Database::create().await;
    database.connect().await.batch_execute(ACCOUNTS).await.unwrap();
    let pool = pool(&database).await;
    (database, pool)
}

async fn balance(pool: &PgPool) -> i64 {
    let read = sqlx::query_scalar("SELECT balance FROM accounts");
    read.fetch_one(pool).await.unwrap()
}

#[tokio::test]
async fn a_deposit_that_waits_for_its_lock_leaves_the_pool_to_other_requests() {
    let (mock, (_database, pool)) = (Mock::new(), bank().await);
    let builder = mock.builder().within(2 * common::PATIENCE);
    let (redlock, rival) = (builder.connect().await.unwrap(), mock.hold("account:7"));
    let mut waiting = Box::pin(deposit(&redlock, &pool, 7, 1));
    tokio::select! {
        biased; // the pool serves its callers in order, so the deposit could take the connection first
        outcome = &mut waiting => panic!("the deposit has not waited: {outcome:?}"),
        balance = balance(&pool) => assert_eq!(balance, 0),
    }
    drop(rival);
    waiting.await.unwrap();
    assert_eq!(balance(&pool).await, 1);
}

#[tokio::test]
async fn a_deposit_on_postgresql_whose_caller_has_hung_up_leaves_the_queue_of_the_pool() {
    const READ_PID: &str = "SELECT pg_backend_pid()";
    let ((mock, redlock), (database, pool)) = (connect().await, bank().await);
    let mut busy = pool.acquire().await.unwrap();
    let pid: i32 = sqlx::query_scalar(READ_PID).fetch_one(&mut *busy).await.unwrap();
    let hang_up = async {
        common::eventually("the deposit has its lock", async || mock.is_held("account:7")).await;
        sleep(common::MOMENT).await;
    };
    tokio::select! {
        outcome = deposit(&redlock, &pool, 7, 1) => panic!("the deposit has not waited: {outcome:?}"),
        () = hang_up => {}
    }
    drop(busy);

    // The pool serves its callers in order, so a deposit that was still queued has had the connection by now.
    let _next = pool.acquire().await.unwrap();
    let (observer, read) = (
        database.connect().await,
        "SELECT query FROM pg_stat_activity WHERE pid = $1",
    );
    let last_statement: String = observer.query_one(read, &[&pid]).await.unwrap().get(0);
    assert_eq!(last_statement, READ_PID);
}

#[tokio::test]
async fn deposits_on_postgresql_lose_no_update_and_refuse_a_stale_holder() {
    let ((mock, redlock), (database, db)) = (connect().await, bank().await);

    // The stale holder waits for its pool's only connection. Without a watchdog, it notices no loss.
    let stalled = pool(&database).await;
    let connection = stalled.acquire().await.unwrap();
    let stale_client = mock.builder().watchdog(false).connect().await.unwrap();
    // A handler needs a future that can be spawned.
    let stale = tokio::spawn(async move { deposit(&stale_client, &stalled, 7, 100).await });
    common::eventually("the stale holder has the lock", async || {
        mock.is_held("account:7")
    })
    .await;
    mock.lose("account:7");
    for _ in 0..3 {
        deposit(&redlock, &db, 7, 1).await.unwrap();
    }
    drop(connection);

    let error = stale.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("a newer holder"), "{error}");
    assert_eq!(balance(&db).await, 3);
}

#[tokio::test]
async fn a_holder_that_is_paused_inside_its_deposit_does_not_block_the_next_holder() {
    let ((mock, redlock), (database, db)) = (connect().await, bank().await);
    let (observer, stalled) = (database.connect().await, pool(&database).await);
    let pid = sqlx::query_scalar("SELECT pg_backend_pid()");
    let pid: i32 = pid.fetch_one(&stalled).await.unwrap();
    let stalled_connection_is = async |condition: &str| {
        let query = format!("SELECT 1 FROM pg_stat_activity WHERE pid = $1 AND {condition}");
        observer.query_opt(&query, &[&pid]).await.unwrap().is_some()
    };

    // Without a watchdog, the paused holder notices no loss, so only the database can stop its deposit.
    let paused_client = mock.builder().watchdog(false).connect().await.unwrap();
    let mut paused = Box::pin(deposit(&paused_client, &stalled, 7, 100));
    // The holder is last polled while its first update waits for the row. So it gets the row, but cannot commit.
    let blocker = database.connect().await;
    let lock_row = "BEGIN; SELECT id FROM accounts FOR UPDATE";
    blocker.batch_execute(lock_row).await.unwrap();
    let is_blocked = || stalled_connection_is("wait_event_type = 'Lock'");
    tokio::select! {
        outcome = &mut paused => panic!("the deposit has not waited for the row: {outcome:?}"),
        () = common::eventually("the update waits for the row", is_blocked) => {}
    }
    blocker.batch_execute("COMMIT").await.unwrap();
    let is_idle = async || !stalled_connection_is("state = 'active'").await;
    common::eventually("the update has locked the row", is_idle).await;
    mock.lose("account:7");

    timeout(common::PATIENCE, deposit(&redlock, &db, 7, 1))
        .await
        .expect("the paused holder still locks the row")
        .unwrap();

    let error = paused.await.unwrap_err();
    assert!(error.is::<sqlx::Error>(), "{error}");
    let is_closed = async || !stalled_connection_is("true").await;
    common::eventually("the stalled connection is closed", is_closed).await;
    // The pool replaces that connection.
    assert_eq!(balance(&stalled).await, 1);
}

#[tokio::test]
async fn a_deposit_on_postgresql_that_is_dropped_at_any_await_leaves_no_open_transaction() {
    let (database, observer) = bank().await;
    for polls in 1.. {
        // With new nodes and a new connection, each round has the same awaits.
        let (_mock, redlock) = connect().await;
        let (shared, before) = (pool(&database).await, balance(&observer).await);
        let outcome = polled(deposit(&redlock, &shared, 7, 1), polls).await;
        let other_request = sqlx::query("UPDATE accounts SET balance = balance + 100");
        other_request.execute(&shared).await.unwrap();
        let added = balance(&observer).await - before;
        assert!(
            added == 100 || added == 101,
            "dropped after {polls} polls, the requests added {added}"
        );
        shared.close().await;
        if let Some(outcome) = outcome {
            outcome.unwrap();
            assert!(added == 101 && polls > 8, "{added} after {polls} polls");
            break;
        }
    }
}

#[tokio::test]
async fn a_client_of_fred_lends_its_settings() {
    let testbed = Testbed::start(1).await.unwrap();
    let config = quorlock::fred::prelude::Config::from_url(&format!("{}/0", testbed.urls()[0])).unwrap();
    let redlock = connect_beside(&Client::new(config, None, None, None))
        .await
        .unwrap();
    let lease = redlock.lock("job").acquire().await.unwrap();
    assert_eq!(
        redlock.nodes()[0].name.to_string(),
        testbed.nodes()[0].addr().to_string()
    );
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}
