//! A forked child has copies of its parent's leases, clients and sockets, but none of its other threads (L12).

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};
use std::{mem, process, thread};

use common::log::Log;
use common::{PATIENCE, eventually, unguarded};
use fork::{ProcessFork, ProcessId, Signal};
use futures_util::FutureExt;
use futures_util::future::join_all;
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

#[test]
fn a_daemons_drain_does_not_wait_for_the_inherited_leases_that_it_has_dropped() {
    if has_passed_alone() {
        return;
    }
    let server = as_a_daemon(
        async |redlock| {
            let several = redlock.lock_all(["a", "b"]).await.unwrap();
            (redlock.lock("job").await.unwrap(), several)
        },
        async |redlock, (lease, several)| {
            drop(several);
            let error = redlock.drain(Duration::ZERO).await.unwrap_err();
            assert_eq!(error.resources.join(" "), "job");
            drop(lease);
            redlock.drain(PATIENCE / 2).await.unwrap();
        },
    );
    assert!(server.is_held("job") && server.is_held("a"));
}

#[test]
fn a_new_client_in_a_child_has_timers() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    let wait_in_vain = || {
        let waiter = server.builder().connect_blocking().unwrap();
        let request = waiter.lock("job").within(Duration::from_millis(200));
        assert!(request.acquire().unwrap_err().is_held());
    };
    let holder = server.builder().connect_blocking().unwrap();
    let _lease = holder.lock("job").acquire().unwrap();
    // This starts the parent's timer thread.
    wait_in_vain();
    if fork_and_wait() {
        exit_after(wait_in_vain);
    }
}

#[test]
fn a_new_client_in_a_child_has_a_log_thread() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    // Outside a runtime, a drop leaves its warning to the log thread.
    let drop_late_and_await_warning = || {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
        let _guard = tracing::subscriber::set_default(subscriber.finish());
        let runtime = one_thread();
        let redlock = runtime.block_on(server.builder().connect()).unwrap();
        let request = redlock.lock(process::id().to_string()).watchdog(false);
        let lease = runtime.block_on(request.ttl(Duration::from_secs(2)).acquire());
        thread::sleep(Duration::from_secs(2));
        drop(lease.unwrap());
        let has_warned = async || log.text().contains("held for most of its TTL");
        runtime.block_on(eventually("the warning is logged", has_warned));
    };
    drop_late_and_await_warning();
    if fork_and_wait() {
        exit_after(drop_late_and_await_warning);
    }
}

#[track_caller]
fn assert_blames_fork<T>(outcome: Result<T, impl Display>) {
    let error = outcome.err().expect("the call has succeeded").to_string();
    assert!(error.contains("before a fork"), "{error}");
}

async fn assert_new_calls_fail(redlock: &Redlock, lease: &LeaseHandle) {
    let (job, election) = (|| redlock.lock("job"), redlock.election("cron"));
    let error = quorlock::Error::from(job().forever().await.unwrap_err());
    assert!(!error.is_retryable());
    assert_blames_fork(Err::<(), _>(error));
    assert_blames_fork(job().shared().try_acquire().await);
    assert_blames_fork(redlock.scope().lock("job").await);
    assert_blames_fork(redlock.lock_all(["a", "b"]).await);
    let once = job().run_once_per(PATIENCE, async |_| Ok::<_, RunError>(()));
    assert_blames_fork(once.await);
    assert_blames_fork(job().wait_for_release().await);
    assert_blames_fork(election.lead(async |_| ()).await);
    assert_blames_fork(election.state().await);
    assert_blames_fork(election.observe());
    assert_blames_fork(redlock.inspect("job").await);
    assert_blames_fork(redlock.marks("job").await);
    assert_blames_fork(redlock.break_lock(lease.resource(), lease.owner()).await);
    assert_blames_fork(redlock.ready().await);
    assert_eq!(redlock.ready_in(), None);
    assert_blames_fork(redlock.check_new().await);
    let mut locks = redlock.locks("*");
    assert!(locks.next().await.is_none());
    assert_blames_fork(locks.faults().try_for_each(|(_, fault)| Err(fault)));
    let copies = redlock.copy_marks().await;
    assert_blames_fork(copies[0].fault.as_ref().map_or(Ok(()), Err));
}

#[test]
fn calls_fail_in_a_child_that_lacks_the_clients_threads() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    for (runtime, has_own_thread) in [(one_thread(), true), (Runtime::new().unwrap(), false)] {
        let builder = server.builder().own_thread(has_own_thread);
        let redlock = runtime.block_on(builder.connect()).unwrap();
        let lease = runtime.block_on(redlock.lock("held").acquire()).unwrap();
        let several = runtime.block_on(redlock.lock_all(["x", "y"]).acquire()).unwrap();
        let detached = runtime.block_on(redlock.lock(format!("{has_own_thread}")).acquire());
        let detached = detached.unwrap().try_detach().unwrap().unwrap();
        if fork_and_wait() {
            exit_after(|| {
                runtime.block_on(async {
                    assert_new_calls_fail(&redlock, &lease).await;
                    assert_blames_fork(redlock.attach(&detached).await);
                    assert_blames_fork(lease.extend().await);
                    assert_blames_fork(several.extend().await);
                    let today = Occurrence::named("today", PATIENCE).unwrap();
                    assert_blames_fork(lease.begin(&today).await);
                    redlock.drain(Duration::MAX).await.unwrap();
                    assert!(redlock.shutdown_within(Duration::MAX).await);
                });
            });
        }
        assert!(!server.is_held("job"));
        assert_eq!(runtime.block_on(lease.release()), ReleaseOutcome::Released);
        assert_eq!(runtime.block_on(several.release()), ReleaseOutcome::Released);
    }
}

#[test]
fn calls_of_an_inherited_blocking_client_fail() {
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    let redlock = server.builder().connect_blocking().unwrap();
    let lease = redlock.lock("held").acquire().unwrap();
    if fork_and_wait() {
        exit_after(|| {
            assert_blames_fork(redlock.ready());
            assert_blames_fork(redlock.lock("job").acquire());
            assert_blames_fork(redlock.lock_all(["a", "b"]).run(|_| ()));
            assert_blames_fork(redlock.election("cron").lead(|_| ()));
            assert_blames_fork(lease.extend());
            redlock.drain(Duration::MAX).unwrap().unwrap();
        });
    }
    assert_eq!(lease.release().unwrap(), ReleaseOutcome::Released);
}

#[test]
fn a_daemon_that_lacks_the_clients_threads_may_release_an_inherited_lease() {
    if has_passed_alone() {
        return;
    }
    let (server, runtime) = (Server::start(), Runtime::new().unwrap());
    let redlock = runtime.block_on(server.builder().connect()).unwrap();
    let lease = runtime.block_on(redlock.lock("job").acquire()).unwrap();
    // Only an idle connection writes at once, and this reply comes after all earlier ones.
    runtime.block_on(redlock.inspect("job")).unwrap();
    if fork_and_wait() {
        exit_after(|| drop(runtime.block_on(lease.release())));
    }
    assert!(!server.is_held("job"));
}

#[test]
fn the_token_of_a_child_that_lacks_the_clients_threads_fires_when_its_inherited_lease_expires() {
    const TTL: Duration = Duration::from_secs(4);
    if has_passed_alone() {
        return;
    }
    let server = Server::start();
    for (runtime, has_own_thread) in [(one_thread(), true), (Runtime::new().unwrap(), false)] {
        let builder = server.builder().own_thread(has_own_thread).ttl(TTL);
        let redlock = runtime.block_on(builder.connect()).unwrap();
        // The parent asks the second lease of each kind for a token, too, which no task of the child watches.
        let single = ["a", "b"].map(|name| runtime.block_on(redlock.lock(name).acquire()).unwrap());
        let several = [["c", "d"], ["e", "f"]].map(|names| redlock.lock_all(names).acquire());
        let several = several.map(|acquire| runtime.block_on(acquire).unwrap());
        let earlier = [single[1].cancellation_token(), several[1].cancellation_token()];
        // The replies come after all earlier ones, so the client's threads hold no mutex at the fork.
        runtime.block_on(redlock.inspect("a")).unwrap();
        if fork_and_wait() {
            exit_after(|| {
                let mut watched = Vec::new();
                watched.extend(
                    single
                        .iter()
                        .map(|one| (one.cancellation_token(), one.deadline())),
                );
                watched.extend(
                    several
                        .iter()
                        .map(|all| (all.cancellation_token(), all.deadline())),
                );
                one_thread().block_on(join_all(watched.iter().map(async |(token, deadline)| {
                    let fired = tokio::time::timeout(TTL + PATIENCE / 2, token.cancelled());
                    fired.await.expect("the token has not fired");
                    assert!(
                        *deadline < Instant::now() + TTL / 100,
                        "the token has fired early"
                    );
                })));
            });
        }
        // The parent has gone on renewing its own copies.
        assert!(earlier.iter().all(|token| !token.is_cancelled()));
        drop((single, several));
        runtime.block_on(redlock.drain(PATIENCE)).unwrap();
    }
}

#[test]
fn a_daemon_through_fred_keeps_and_releases_its_lease_but_makes_no_new_calls() {
    const TTL: Duration = Duration::from_secs(3);
    if has_passed_alone() {
        return;
    }
    let (server, runtime) = (Server::start(), one_thread());
    let builder = server.builder().max_stall(Duration::ZERO).through_fred(true);
    let redlock = runtime.block_on(builder.connect()).unwrap();
    let lease = runtime.block_on(redlock.lock("held").ttl(TTL).acquire()).unwrap();
    if fork_and_wait() {
        exit_after(|| {
            runtime.block_on(async {
                assert_new_calls_fail(&redlock, &lease).await;
                tokio::time::sleep(TTL).await;
                lease.extend().await.unwrap();
                assert_eq!(lease.release().await, ReleaseOutcome::Released);
                redlock.drain(PATIENCE).await.unwrap();
            });
        });
    }
    mem::forget((lease, redlock, runtime));
}
