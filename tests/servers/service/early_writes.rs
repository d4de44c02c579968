//! Requests that must not wait for a batch (T2). The client's runtime stops right after each, as if the process had exited or blocked.

use std::pin::pin;
use std::time::Duration;

use common::{PATIENCE, eventually, tell, unguarded};
use futures_util::FutureExt;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Lease, Redlock};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(600);
const KEY: &str = "quorlock:job";

struct Program {
    redlock: Redlock,
    /// Runs only while the test drives it.
    runtime: Runtime,
    testbed: Testbed,
    /// Runs the test's own commands.
    outside: Runtime,
}

impl Program {
    fn start() -> Program {
        let outside = Runtime::new().unwrap();
        let testbed = outside.block_on(Testbed::start(1)).unwrap();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let builder = unguarded(testbed.urls()).ttl(TTL).watchdog(false);
        let redlock = runtime.block_on(builder.connect()).unwrap();
        Program {
            redlock,
            runtime,
            testbed,
            outside,
        }
    }

    /// Takes a lock together with another one, as a busy service does.
    fn lock(&self, name: &str) -> Lease {
        self.runtime.block_on(async {
            let (other, lease) = tokio::join!(
                self.redlock.lock("other").acquire(),
                self.redlock.lock(name).acquire()
            );
            other.unwrap().try_detach().unwrap();
            lease.unwrap()
        })
    }

    /// Begins a call on the client's runtime, and stops that runtime before the call can end.
    fn poll_once(&self, call: impl Future) {
        self.runtime
            .block_on(async { assert!(call.now_or_never().is_none()) });
    }

    fn node(&self) -> &TestNode {
        &self.testbed.nodes()[0]
    }

    async fn until_key(&self, exists: bool) {
        eventually("the request has reached the node", async || {
            tell(self.node(), &["EXISTS", KEY]).await.as_int() == Some(exists.into())
        })
        .await;
    }

    fn assert_freed(&self) {
        self.outside.block_on(self.until_key(false));
    }
}

#[test]
fn a_dropped_lease_is_deleted_at_once() {
    let program = Program::start();
    let lease = program.lock("job");
    program.runtime.block_on(async { drop(lease) });
    program.assert_freed();
}

#[test]
fn a_dropped_lease_does_not_wait_behind_a_queued_acquire() {
    let program = Program::start();
    let lease = program.lock("job");
    let mut next = pin!(program.redlock.lock("next").acquire());
    program.runtime.block_on(async {
        assert!(next.as_mut().now_or_never().is_none());
        drop(lease);
    });
    program.assert_freed();
}

#[test]
fn a_cancelled_release_is_sent_at_once() {
    let program = Program::start();
    let lease = program.lock("job");
    program.poll_once(lease.release());
    program.assert_freed();
}

#[test]
fn a_release_is_sent_although_its_runtime_ends_first() {
    let mut program = Program::start();
    let mut release = pin!(program.lock("job").release());
    program.poll_once(release.as_mut());
    program.runtime = Builder::new_current_thread().build().unwrap();
    program.assert_freed();
}

#[test]
fn a_cancelled_acquire_is_undone_at_once() {
    let program = Program::start();
    let _earlier = program.lock("earlier");
    program.runtime.block_on(async {
        let mut acquire = pin!(program.redlock.lock("job").acquire());
        assert!(acquire.as_mut().now_or_never().is_none());
        program.until_key(true).await;
    });
    program.assert_freed();
}

#[test]
fn a_parked_request_is_withdrawn_at_once() {
    let program = Program::start();
    let connecting = unguarded(program.testbed.urls()).ttl(TTL).connect();
    let rival = program.outside.block_on(connecting).unwrap();
    let take_turn = |redlock: &Redlock| {
        let request = redlock.lock("job").watchdog(true).forever();
        request.run(|_| sleep(Duration::from_millis(10)))
    };
    let (turns, mut rivals_turns) = watch::channel(());
    program.outside.spawn(async move {
        while take_turn(&rival).await.is_ok() {
            turns.send_replace(());
        }
    });
    program.runtime.block_on(async {
        let until_parked = async || {
            while tell(program.node(), &["EXISTS", "quorlock:job#parked#views"])
                .await
                .as_int()
                != Some(1)
            {}
        };
        let parked = loop {
            let mut acquire = Box::pin(program.redlock.lock("job").watchdog(true).forever().acquire());
            tokio::select! {
                lease = &mut acquire => {
                    sleep(Duration::from_millis(10)).await;
                    let _ = lease.unwrap().release().await;
                }
                () = until_parked() => break acquire,
            }
        };
        // Any request would wait behind two that are in flight, so let the node answer the earlier ones.
        program.redlock.inspect("other").await.unwrap();
        drop(parked);
    });
    // A grant to the stopped program would block the rival for the whole TTL.
    program.outside.block_on(async {
        for _ in 0..4 {
            timeout(PATIENCE, rivals_turns.changed()).await.unwrap().unwrap();
        }
    });
}

#[test]
fn a_renewal_leaves_before_the_work_blocks() {
    let program = Program::start();
    let lease = program.lock("job");
    program
        .outside
        .block_on(tell(program.node(), &["EXPIRE", KEY, "100"]));
    let mut renewal = pin!(lease.extend());
    program.poll_once(renewal.as_mut());
    program
        .outside
        .block_on(eventually("the key is renewed", async || {
            tell(program.node(), &["TTL", KEY]).await.as_int() > Some(100)
        }));
}

#[test]
fn a_first_acquire_leaves_before_another_task_blocks() {
    let program = Program::start();
    let mut acquire = pin!(program.redlock.lock("job").acquire());
    program.poll_once(acquire.as_mut());
    program.outside.block_on(program.until_key(true));
}

#[test]
fn a_release_leaves_while_the_clients_runtime_is_blocked() {
    for uses_its_handle in [false, true] {
        let program = Program::start();
        let mut release = Box::pin(program.lock("job").release());
        let begin = async { assert!(release.as_mut().now_or_never().is_none()) };
        if uses_its_handle {
            std::thread::scope(|scope| drop(scope.spawn(|| program.runtime.handle().block_on(begin))));
        } else {
            program.outside.block_on(begin);
        }
        program.assert_freed();
    }
}

#[test]
fn a_busy_clients_acquire_leaves_before_another_task_blocks() {
    let program = Program::start();
    let _earlier = program.lock("earlier");
    let mut acquire = pin!(program.redlock.lock("job").acquire());
    program.poll_once(acquire.as_mut());
    program.outside.block_on(program.until_key(true));
}

#[test]
fn a_busy_clients_release_leaves_before_another_task_blocks() {
    let program = Program::start();
    let mut release = pin!(program.lock("job").release());
    program.poll_once(release.as_mut());
    program.assert_freed();
}
