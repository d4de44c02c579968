//! Single attempts of one scope on several threads (S3).

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use common::connect;
use common::log::Log;
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use tokio::runtime::Handle;

use super::multi_locks::on_first_event;

/// Long, for the sake of the request timeout.
const TTL: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn all_tasks_of_a_scope_get_a_free_lock() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    for round in 0..500 {
        let request = redlock.scope().lock(format!("job-{round}")).ttl(TTL);
        let tasks = [(); 4].map(|()| tokio::spawn(request.clone().try_acquire()));
        let outcomes = join_all(tasks).await.into_iter();
        let leases = Vec::from_iter(outcomes.map(|outcome| outcome.unwrap().unwrap()));
        assert!(leases.iter().all(|lease| lease.owner() == leases[0].owner()));
    }
}

/// A logger holds a thread up after the scope's last lease has ended, and before its keys are deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_gets_the_lock_that_another_thread_of_its_scope_is_releasing() {
    // Without a global subscriber, another test's thread could switch an event off for all threads.
    drop(Log::start());
    let testbed = Testbed::start(1).await.unwrap();
    let request = connect(&testbed).await.scope().lock("job").ttl(TTL);
    let last = request.clone().await.unwrap();
    let (token, runtime) = (last.fencing_token(), Handle::current());
    let (report, attempt) = mpsc::channel();
    let _logger = on_first_event(move || {
        report.send(runtime.spawn(request.try_acquire())).unwrap();
        thread::sleep(Duration::from_millis(200));
    });
    drop(last);
    let lease = attempt.try_recv().unwrap().await.unwrap().unwrap();
    assert!(lease.fencing_token() > token);
}
