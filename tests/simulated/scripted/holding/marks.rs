//! Tests of how long a lease waits for the nodes' completion marks.

use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::simulation::{Action, Fault, Reply};
use quorlock::{DoneMark, Occurrence, Redlock, RunError, Standing};
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::{Answer, Plan, at_once, ms, redlock, scripted_nodes, seeded, yes};
use crate::scripted::waiting::crowd;

const DONE: Reply = Reply::Mark {
    mark: Some(DoneMark {
        end_ms: 999,
        length_ms: 3_600_000,
    }),
};
const LAST_ATTEMPT: Reply = Reply::Mark {
    mark: Some(DoneMark {
        end_ms: 1,
        length_ms: 3_600_000,
    }),
};
const REFUSED: Reply = Reply::Held {
    remaining: Some(LASTING),
    holder: None,
};
const LASTING: Duration = ms(3_600_000);

fn monday() -> Occurrence {
    Occurrence::named("monday", ms(3_600_000)).unwrap()
}

fn down() -> Answer {
    Err(Fault::Disconnected {
        reason: "Connection refused".into(),
    })
}

fn is_read(action: Action) -> bool {
    matches!(action, Action::Mark { set: None })
}

fn is_write(action: Action) -> bool {
    matches!(action, Action::Mark { set: Some(_) })
}

/// Returns a client whose nodes give this answer to some requests for a time.
fn answered(is_affected: fn(Action) -> bool, answer: Answer, time: Duration) -> Redlock {
    let end = Instant::now() + time;
    let nodes = scripted_nodes(3, move |_, action| {
        if is_affected(action) && Instant::now() < end {
            return at_once(answer.clone());
        }
        at_once(Ok(yes(action)))
    });
    redlock(&nodes, seeded())
}

/// Returns how the job has ended, and after how many whole seconds.
async fn run_job(redlock: &Redlock, occurrence: Occurrence) -> (&'static str, u64) {
    let started = Instant::now();
    let job = redlock
        .lock("job")
        .run_once(occurrence, async |_| Ok::<_, RunError>(()));
    (outcome_of(job.await), started.elapsed().as_secs())
}

fn outcome_of(result: Result<Option<()>, RunError>) -> &'static str {
    match result {
        Ok(Some(())) => "ran",
        Ok(None) => "skipped",
        Err(error) => error.kind(),
    }
}

#[tokio::test(start_paused = true)]
async fn only_mark_on_slow_node_is_awaited() {
    // After a second, a quorum is enough.
    for (delay, is_found) in [(600, true), (990, true), (1_010, false)] {
        let nodes = scripted_nodes(3, move |node, action| match (node, action) {
            (2, Action::Mark { set: None }) => Plan::Answer(ms(delay), Ok(DONE)),
            _ => at_once(Ok(yes(action))),
        });
        let redlock = redlock(&nodes, seeded());
        let lease = redlock.lock("job").acquire().await.unwrap();
        let standing = lease.begin(&monday()).await.unwrap();
        assert_eq!(standing == Standing::Done, is_found, "{delay} ms: {standing:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_outage_only_delays_the_read_and_the_write() {
    for is_affected in [is_read, is_write] {
        let redlock = answered(is_affected, down(), ms(5_000));
        assert_eq!(run_job(&redlock, monday()).await, ("ran", 5));
    }
}

#[tokio::test(start_paused = true)]
async fn retries_end_after_ten_seconds() {
    let redlock = answered(is_read, down(), LASTING);
    assert_eq!(run_job(&redlock, monday()).await, ("period_unknown", 10));
    let redlock = answered(is_write, down(), LASTING);
    assert_eq!(run_job(&redlock, monday()).await, ("not_marked", 10));
}

#[tokio::test(start_paused = true)]
async fn the_count_of_attempts_is_never_repeated() {
    let once = || monday().attempts(NonZeroU8::MIN);
    let redlock = answered(is_write, down(), ms(100));
    assert_eq!(run_job(&redlock, once()).await, ("period_unknown", 0));
}

#[tokio::test(start_paused = true)]
async fn a_missing_key_or_permission_is_reported_at_once() {
    let redlock = answered(is_read, Err(lacking("+get")), LASTING);
    assert_eq!(run_job(&redlock, monday()).await, ("period_unknown", 0));
    let redlock = answered(is_write, Ok(Reply::Missing), LASTING);
    assert_eq!(run_job(&redlock, monday()).await, ("not_marked", 0));
}

#[tokio::test(start_paused = true)]
async fn a_skipped_job_does_not_wait_to_copy_its_mark() {
    let nodes = scripted_nodes(3, |node, action| match action {
        _ if is_read(action) && node == 0 => at_once(Ok(DONE)),
        _ if is_write(action) => at_once(down()),
        _ => at_once(Ok(yes(action))),
    });
    assert_eq!(
        run_job(&redlock(&nodes, seeded()), monday()).await,
        ("skipped", 0)
    );
}

#[tokio::test(start_paused = true)]
async fn the_single_steps_are_not_repeated() {
    let redlock = answered(|action| is_read(action) || is_write(action), down(), ms(100));
    let lease = redlock.lock("job").await.unwrap();
    let day = quorlock::Period::containing(std::time::SystemTime::now(), ms(86_400_000)).unwrap();
    assert!(lease.begin(&monday()).await.is_err());
    assert!(lease.finish(&monday()).await.is_err());
    assert!(lease.mark_done(day).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_keeps_its_limit_and_lets_the_mark_be_set() {
    let redlock = answered(is_write, down(), ms(5_000));
    let shut_down = async {
        sleep(ms(100)).await;
        let started = Instant::now();
        assert!(redlock.drain(ms(1_000)).await.is_err());
        redlock.shutdown_within(ms(1_000)).await;
        assert!(started.elapsed() <= ms(2_000));
        redlock.drain(ms(30_000)).await.unwrap();
    };
    assert_eq!(tokio::join!(run_job(&redlock, monday()), shut_down).0, ("ran", 5));
}

#[tokio::test(start_paused = true)]
async fn a_drain_ends_the_retries_of_a_job_that_has_not_begun() {
    let redlock = answered(is_read, down(), ms(5_000));
    let drain = async {
        sleep(ms(100)).await;
        redlock.drain(ms(1_000)).await.unwrap();
    };
    assert_eq!(
        tokio::join!(run_job(&redlock, monday()), drain).0,
        ("period_unknown", 0)
    );
}

fn refusals() -> [Fault; 2] {
    [Fault::OutOfMemory, lacking("+set")]
}

fn lacking(rules: &str) -> Fault {
    let needs = quorlock::node::Permission::Rules(rules.into());
    Fault::NoPermission { needs }
}

/// As `run_job`, with a drain that begins after the work.
async fn run_job_and_drain(redlock: &Redlock, limit: Duration) -> (&'static str, u64) {
    let drain = async {
        sleep(ms(100)).await;
        redlock.drain(limit).await.unwrap();
    };
    tokio::join!(run_job(redlock, monday()), drain).0
}

#[tokio::test(start_paused = true)]
async fn a_drain_ends_the_retries_of_a_refused_mark() {
    for refusal in refusals() {
        let redlock = answered(is_write, Err(refusal), LASTING);
        assert_eq!(run_job_and_drain(&redlock, ms(1_000)).await, ("not_marked", 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_mark_is_repeated_without_a_drain() {
    for refusal in refusals() {
        let redlock = answered(is_write, Err(refusal), ms(3_000));
        let shut_down = async {
            sleep(ms(100)).await;
            redlock.shutdown_within(Duration::MAX).await;
        };
        assert_eq!(tokio::join!(run_job(&redlock, monday()), shut_down).0, ("ran", 3));
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_outlasts_an_outage_beside_a_minority_that_refuses_the_mark() {
    for refusal in refusals() {
        let outage_end = Instant::now() + ms(3_000);
        let nodes = scripted_nodes(3, move |node, action| match node {
            0 if is_write(action) => at_once(Err(refusal.clone())),
            _ if is_write(action) && Instant::now() < outage_end => at_once(down()),
            _ => at_once(Ok(yes(action))),
        });
        let redlock = redlock(&nodes, seeded());
        assert_eq!(run_job_and_drain(&redlock, ms(30_000)).await, ("ran", 3));
    }
}

#[tokio::test(start_paused = true)]
async fn run_once_keeps_its_client_open_during_the_work() {
    let redlock = crowd::new_client(&crowd::servers(3));
    let observer = redlock.election("other").observe().unwrap();
    let job = redlock.lock("job").run_once(monday(), async |_| {
        sleep(ms(100)).await;
        Ok::<_, RunError>(observer.has_changed().is_ok())
    });
    drop(redlock);
    assert_eq!(job.await.unwrap(), Some(true));
}

/// Returns a client whose nodes refuse the lock, and give these answers to reads of the mark. Also returns
/// the count of those reads.
fn behind_holder(plans: [Plan; 3]) -> (Redlock, Arc<AtomicUsize>) {
    let reads = Arc::new(AtomicUsize::new(0));
    let counted = reads.clone();
    let nodes = scripted_nodes(3, move |node, action| match action {
        Action::Acquire { .. } => at_once(Ok(REFUSED)),
        Action::Mark { set } => {
            assert_eq!(set, None, "only a holder writes");
            counted.fetch_add(1, Relaxed);
            plans[node].clone()
        }
        _ => at_once(Ok(yes(action))),
    });
    (redlock(&nodes, seeded()), reads)
}

/// Runs a job whose lock is held, on nodes that give these answers to reads of the mark. Returns how the job
/// has ended, after how many milliseconds, and how many reads it has sent.
async fn run_refused_job(request_timeout: Duration, plans: [Plan; 3]) -> (&'static str, u128, usize) {
    let (redlock, reads) = behind_holder(plans);
    let request = redlock.lock("job").within(Duration::ZERO);
    let job = request
        .node_budget(request_timeout)
        .run_once(monday().attempts(NonZeroU8::MIN), async |_| Ok::<_, RunError>(()));
    let started = Instant::now();
    let end = outcome_of(job.await);
    (end, started.elapsed().as_millis(), reads.load(Relaxed))
}

#[tokio::test(start_paused = true)]
async fn a_refused_job_is_skipped_as_soon_as_one_node_has_its_mark() {
    let plans = [
        Plan::Never,
        at_once(Ok(Reply::Foreign)),
        Plan::Answer(ms(300), Ok(DONE)),
    ];
    assert_eq!(run_refused_job(ms(500), plans).await, ("skipped", 300, 3));
}

#[tokio::test(start_paused = true)]
async fn a_refused_job_is_held_unless_a_mark_says_done() {
    for answer in [Ok(Reply::Foreign), Ok(Reply::Missing), Ok(LAST_ATTEMPT), down()] {
        let plans = [(); 3].map(|()| at_once(answer.clone()));
        assert_eq!(
            run_refused_job(ms(500), plans).await,
            ("held", 0, 3),
            "{answer:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_job_waits_one_request_timeout_for_its_mark_and_a_second_at_most() {
    for (request_timeout, waited) in [(200, 200), (3_000, 1_000)] {
        let plans = [Plan::Never, Plan::Never, Plan::Never];
        assert_eq!(
            run_refused_job(ms(request_timeout), plans).await,
            ("held", waited, 3)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_gets_its_lock_reads_its_mark_once() {
    let reads = Arc::new(AtomicUsize::new(0));
    let counted = reads.clone();
    let nodes = scripted_nodes(3, move |_, action| {
        counted.fetch_add(usize::from(is_read(action)), Relaxed);
        at_once(Ok(yes(action)))
    });
    assert_eq!(run_job(&redlock(&nodes, seeded()), monday()).await, ("ran", 0));
    assert_eq!(reads.load(Relaxed), 3);
}

/// Runs `calls` jobs at once, which wait for five seconds behind a holder. The nodes give this answer to
/// reads of the mark. Returns how each job has ended and after how many milliseconds, and how many reads all
/// have sent.
async fn run_waiting_jobs(calls: usize, answer: Answer) -> (Vec<(&'static str, u128)>, usize) {
    let (redlock, reads) = behind_holder([(); 3].map(|()| at_once(answer.clone())));
    let started = Instant::now();
    let job = async |_| {
        let request = redlock.lock("job").within(ms(5_000));
        let job = request.run_once(monday().attempts(NonZeroU8::MIN), async |_| Ok::<_, RunError>(()));
        (outcome_of(job.await), started.elapsed().as_millis())
    };
    (join_all((0..calls).map(job)).await, reads.load(Relaxed))
}

#[tokio::test(start_paused = true)]
async fn waiting_jobs_are_skipped_after_50_ms_if_the_work_is_done() {
    assert_eq!(
        run_waiting_jobs(20, Ok(DONE)).await,
        (vec![("skipped", 50); 20], 20 * 3)
    );
}

#[tokio::test(start_paused = true)]
async fn waiting_jobs_read_the_mark_once_early_and_once_at_their_limit() {
    for answer in [Ok(Reply::Foreign), Ok(Reply::Missing), Ok(LAST_ATTEMPT), down()] {
        assert_eq!(
            run_waiting_jobs(20, answer.clone()).await,
            (vec![("held", 5_000); 20], 2 * 20 * 3),
            "{answer:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_job_without_a_rival_takes_the_lock_and_copies_the_mark() {
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = writes.clone();
    let nodes = scripted_nodes(3, move |node, action| {
        counted.fetch_add(usize::from(is_write(action)), Relaxed);
        match action {
            Action::Acquire { .. } => Plan::Answer(ms(2_000), Ok(yes(action))),
            _ if is_read(action) && node == 0 => at_once(Ok(DONE)),
            _ => at_once(Ok(yes(action))),
        }
    });
    assert_eq!(
        run_job(&redlock(&nodes, seeded()), monday()).await,
        ("skipped", 2)
    );
    assert_eq!(writes.load(Relaxed), 3);
}
