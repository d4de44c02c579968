//! `examples/worker.rs` with jobs that hang, on the mock. `build.rs` shortens the limit of a job.

#![expect(dead_code, reason = "workers.rs runs the whole program")]

include!(concat!(env!("OUT_DIR"), "/worker.rs"));

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use quorlock::mock::Mock;

static HUNG_THREADS: AtomicUsize = AtomicUsize::new(0);
static HAS_TEST_ENDED: AtomicBool = AtomicBool::new(false);

/// Lets the hung threads end, also after a failed assertion, because the runtime waits for them.
struct EndOfTest;

impl Drop for EndOfTest {
    fn drop(&mut self) {
        HAS_TEST_ENDED.store(true, SeqCst);
    }
}

fn do_step(step: &str) {
    if step == "hang" {
        HUNG_THREADS.fetch_add(1, SeqCst);
        while !HAS_TEST_ENDED.load(SeqCst) {
            std::thread::sleep(common::MOMENT);
        }
    }
}

#[tokio::test]
async fn hung_jobs_lose_their_permits_and_keep_their_locks() {
    let (mock, directory, _end) = (Mock::new(), tempfile::tempdir().unwrap(), EndOfTest);
    let store = Store::open(directory.path().into()).unwrap();
    let hung_jobs = Vec::from_iter((0..JOBS_IN_ALL_WORKERS).map(|number| format!("hung-{number}")));
    for job in &hung_jobs {
        fs::write(store.path(job), "hang\n").unwrap();
    }
    let worker = Worker {
        redlock: mock.connect().await.unwrap(),
        store: store.clone(),
        stop: CancellationToken::new(),
    };
    for _ in 0..=JOBS_IN_ALL_WORKERS {
        tokio::spawn(worker.clone().claim_jobs());
    }
    common::eventually("all permits have a hung job", async || {
        HUNG_THREADS.load(SeqCst) == JOBS_IN_ALL_WORKERS
    })
    .await;

    fs::write(store.path("healthy"), "step\n").unwrap();
    common::eventually("the healthy job is done", async || !store.is_open("healthy")).await;
    assert!(hung_jobs.iter().all(|job| mock.is_held(&format!("job:{job}"))));
}
