//! A forked child has copies of its parent's leases, clients and sockets, but none of its other threads (L12).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};
use std::{mem, process, thread};

use common::{PATIENCE, eventually, unguarded};
use fork::{ProcessFork, ProcessId, Signal};
use futures_util::FutureExt;
use quorlock::testbed::Testbed;
use quorlock::{LeaseHandle, Occurrence, Redlock, ReleaseOutcome, RunError};
use tokio::runtime::{Builder, Runtime};

use crate::own_process::has_passed_alone;

fn one_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// A server whose own tasks run apart from the client's, so that no child runs them.
struct Server {
    testbed: Testbed,
    runtime: Runtime,
}

impl Server {
    fn start() -> Server {
        let runtime = Runtime::new().unwrap();
        let testbed = runtime.block_on(Testbed::start(1)).unwrap();
        Server { testbed, runtime }
    }

    fn builder(&self) -> quorlock::RedlockBuilder {
        unguarded(self.testbed.urls())
    }

    fn is_held(&self, resource: &str) -> bool {
        let inspect = async {
            let rival = self.builder().connect().await.unwrap();
            rival.inspect(resource).await.unwrap().holder.is_some()
        };
        // On a new thread, because the caller may be in a runtime.
        thread::scope(|scope| scope.spawn(|| self.runtime.block_on(inspect)).join().unwrap())
    }
}

/// Returns `true` in a new child, which must end in [`exit_after`]. The parent waits until the child has passed.
fn fork_and_wait() -> bool {
    match fork::fork_process().unwrap() {
        ProcessFork::Child => return true,
        ProcessFork::Parent(child) => await_success(child),
    }
    false
}

fn await_success(child: ProcessId) {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        if let Some(status) = fork::waitpid_nohang(child.get()).unwrap() {
            return assert_eq!(status, 0, "the child has failed");
        }
        thread::sleep(Duration::from_millis(5));
    }
    fork::signal_process(child, Signal::KILL).unwrap();
    panic!("the child hangs");
}

/// Ends a child, which must return neither to the test runner nor to the destructor of the server.
fn exit_after(work: impl FnOnce()) -> ! {
    process::exit(catch_unwind(AssertUnwindSafe(work)).is_err().into())
}

/// Forks a child that drops `values`.
fn dropped_in_a_child<T>(values: T) -> T {
    if fork_and_wait() {
        exit_after(|| drop(values));
    }
    values
}

#[test]
fn a_child_that_drops_its_copies_leaves_the_locks_to_its_parent() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    for (runtime, has_own_thread) in [
        (one_thread(), false),
        (one_thread(), true),
        (Runtime::new().unwrap(), false),
    ] {
        runtime.block_on(async {
            let builder = server.builder().own_thread(has_own_thread);
            let redlock = builder.connect().await.unwrap();
            let scope = redlock.scope();
            let lease = redlock.lock("one").note("job 7").await.unwrap();
            let several = redlock.lock_all(["a", "b"]).await.unwrap();
            let leadership = redlock.election("cron").campaign().await.unwrap();
            let outer = scope.lock("nested").await.unwrap();
            let inner = scope.lock("nested").await.unwrap();
            // Each value has a child of its own, because only an idle connection writes at once.
            let lease = dropped_in_a_child(lease);
            let several = dropped_in_a_child(several);
            let leadership = dropped_in_a_child(leadership);
            let ([outer, inner], _scope, redlock) = dropped_in_a_child(([outer, inner], scope, redlock));
            drop(inner);
            for resource in ["one", "a", "b", "cron", "nested"] {
                assert!(server.is_held(resource), "{resource}");
            }
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
            assert_eq!(several.release().await, ReleaseOutcome::Released);
            assert_eq!(leadership.resign().await, ReleaseOutcome::Released);
            assert_eq!(outer.release().await, ReleaseOutcome::Released);
            redlock.shutdown_within(Duration::MAX).await;
        });
    }
}

#[test]
fn a_child_that_ends_the_runtime_leaves_the_locks_to_its_parent() {
    if has_passed_alone() {
        return;
    }
    let (server, runtime) = (Server::start(), one_thread());
    let (redlock, lease) = runtime.block_on(async {
        let redlock = server.builder().connect().await.unwrap();
        let lease = redlock.lock("job").await.unwrap();
        (redlock, lease)
    });
    // The lease is dropped after its runtime, which otherwise makes a second client release it (L10).
    let (runtime, lease, _redlock) = dropped_in_a_child((runtime, lease, redlock));
    assert!(server.is_held("job"));
    // tokio has taken the parent's sockets off the poller that both processes share, so the parent reconnects.
    let is_extended = async || lease.extend().await.is_ok();
    runtime.block_on(eventually("the parent extends its lease", is_extended));
}

#[test]
fn a_child_that_drops_a_running_acquire_deletes_no_key() {
    if has_passed_alone() {
        return;
    }
    let (server, runtime) = (Server::start(), one_thread());
    let redlock = runtime.block_on(server.builder().connect()).unwrap();
    let mut acquire = redlock.lock("job").acquire().boxed();
    runtime.block_on(async {
        assert!((&mut acquire).now_or_never().is_none());
        // Its reply comes after that of the acquire.
        drop(redlock.inspect("job").await.unwrap());
    });
    let acquire = dropped_in_a_child(acquire);
    assert!(server.is_held("job"));
    let lease = runtime.block_on(acquire).unwrap();
    assert_eq!(runtime.block_on(lease.release()), ReleaseOutcome::Released);
}

#[test]
fn a_child_that_drops_a_waiter_leaves_it_in_the_queue() {
    if has_passed_alone() {
        return;
    }
    let (server, runtime) = (Server::start(), one_thread());
    let holder = server.builder().connect_blocking().unwrap();
    let _lease = holder.lock("job").acquire().unwrap();
    let is_queued = async || holder.as_async().inspect("job").await.unwrap().waiters.len() == 1;
    runtime.block_on(async {
        let redlock = server.builder().connect().await.unwrap();
        let mut waiter = redlock.lock("job").forever().acquire().boxed();
        let queued = async {
            eventually("the waiter is queued", is_queued).await;
            // Its reply comes after the waiter's refusal.
            redlock.inspect("job").await.unwrap();
        };
        tokio::select! {
            biased;
            outcome = &mut waiter => panic!("{outcome:?}"),
            () = queued => {}
        }
        let _waiter = dropped_in_a_child(waiter);
        assert!(is_queued().await);
    });
}

#[test]
fn a_child_that_returns_from_the_work_leaves_the_lock_to_its_parent() {
    if has_passed_alone() {
        return;
    }
    let (server, runtime) = (Server::start(), one_thread());
    let redlock = runtime.block_on(server.builder().connect()).unwrap();
    let work = |lease: LeaseHandle| {
        let is_child = fork_and_wait();
        assert!(is_child || server.is_held(lease.resource()));
        std::future::ready(is_child)
    };
    let today = Occurrence::named("today", Duration::from_secs(60)).unwrap();
    let exit_if = |is_child: bool| {
        if is_child {
            exit_after(|| ());
        }
    };
    runtime.block_on(async {
        exit_if(redlock.lock("job").run(work).await.unwrap());
        let (both, election) = (redlock.lock_all(["a", "b"]), redlock.election("cron"));
        exit_if(both.run(|all| work(all.leases()[0].clone())).await.unwrap());
        exit_if(election.lead(|leader| work(leader.handle())).await.unwrap());
        let once = redlock.lock("once");
        let once = once.run_once(today, |lease| work(lease).map(Ok::<_, RunError>));
        exit_if(once.await.unwrap().unwrap());
    });
}

#[test]
fn the_blocking_client_neither_releases_nor_hangs_in_a_child() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    let redlock = server.builder().connect_blocking().unwrap();
    let lease = redlock.lock("one").acquire().unwrap();
    let several = redlock.lock_all(["a", "b"]).acquire().unwrap();
    let leadership = redlock.election("cron").campaign().unwrap();
    let (lease, several, leadership, redlock) = dropped_in_a_child((lease, several, leadership, redlock));
    if fork_and_wait() {
        exit_after(|| assert_eq!(lease.release().unwrap(), ReleaseOutcome::StillHeld));
    }
    assert_eq!(lease.release().unwrap(), ReleaseOutcome::Released);
    assert_eq!(several.release().unwrap(), ReleaseOutcome::Released);
    assert_eq!(leadership.resign().unwrap(), ReleaseOutcome::Released);

    if redlock.lock("job").run(|_| fork_and_wait()).unwrap() {
        exit_after(|| drop(redlock));
    }
}

/// Nothing renews the child's copy, so it ends within a TTL.
#[test]
fn a_child_of_a_blocking_leader_does_not_campaign() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    let redlock = server.builder().connect_blocking().unwrap();
    let election = redlock.election("cron").ttl(Duration::from_secs(5));
    let is_child = election.lead(|leadership| {
        let is_child = fork_and_wait();
        while is_child && leadership.is_leader() {
            thread::sleep(Duration::from_millis(10));
        }
        is_child
    });
    if is_child.unwrap() {
        exit_after(|| ());
    }
}

/// Runs `work` in a child, as in a daemon whose parent never uses the client again.
fn as_a_daemon<T>(before: impl AsyncFnOnce(&Redlock) -> T, work: impl AsyncFnOnce(Redlock, T)) -> Server {
    let (server, runtime) = (Server::start(), one_thread());
    // A daemon's parent exits, so it must not rescue the leases.
    let builder = server.builder().max_stall(Duration::ZERO);
    let redlock = runtime.block_on(builder.connect()).unwrap();
    let inherited = runtime.block_on(before(&redlock));
    if fork_and_wait() {
        exit_after(|| runtime.block_on(work(redlock, inherited)));
    }
    mem::forget((inherited, redlock, runtime));
    server
}

#[test]
fn a_daemon_releases_and_drops_the_leases_that_it_acquires_after_the_fork() {
    if has_passed_alone() {
        return;
    }
    let server = as_a_daemon(
        async |_| (),
        async |redlock, ()| {
            let lease = redlock.lock("released").await.unwrap();
            assert_eq!(lease.release().await, ReleaseOutcome::Released);
            redlock.lock("run").run(async |_| ()).await.unwrap();
            drop(redlock.lock("dropped").await.unwrap());
            redlock.shutdown_within(Duration::MAX).await;
        },
    );
    for resource in ["released", "run", "dropped"] {
        assert!(!server.is_held(resource), "{resource}");
    }
}

#[test]
fn a_daemon_may_release_an_inherited_lease_and_stops_renewing_one_that_it_drops() {
    if has_passed_alone() {
        return;
    }
    as_a_daemon(
        async |redlock| {
            let dropped = redlock.lock("dropped").ttl(Duration::from_secs(2)).await.unwrap();
            (redlock.lock("released").await.unwrap(), dropped)
        },
        async |redlock, (released, dropped)| {
            drop(dropped);
            assert_eq!(released.release().await, ReleaseOutcome::Released);
            drop(redlock.lock("dropped").within(PATIENCE / 2).await.unwrap());
        },
    );
}
