//! The second client, which renews and releases the leases of a runtime that is blocked or has ended (L10).

use std::future::pending;
use std::sync::mpsc;
use std::time::Duration;

use common::cluster::Cluster;
use common::group::Group;
use common::{PATIENCE, eventually, tell};
use futures_util::future::{join_all, try_join_all};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Lease, LossReason, NodeConfig, Redlock, RedlockBuilder, ReleaseOutcome, TlsOptions};
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::tls::{Encrypted, server};

/// A client on a runtime that the test can end.
struct Service {
    runtime: Runtime,
    redlock: Redlock,
}

impl Service {
    async fn holding(builder: RedlockBuilder) -> (Service, Lease) {
        let runtime = Runtime::new().unwrap();
        let connect = builder.connect_timeout(PATIENCE).connect();
        let redlock = runtime.spawn(connect).await.unwrap().unwrap();
        let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
        (Service { runtime, redlock }, lease)
    }

    async fn end(self) {
        spawn_blocking(move || drop(self.runtime)).await.unwrap();
    }
}

async fn has_key(node: &TestNode) -> bool {
    tell(node, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1)
}

/// Ends the service, and waits until the lease's deadline has moved.
async fn is_renewed_after(service: Service, lease: &Lease) {
    const AGE: Duration = Duration::from_millis(200);
    sleep(AGE).await;
    service.end().await;
    let deadline = Instant::now() + lease.remaining();
    eventually("the lease is renewed", async || {
        lease.is_held() && Instant::now() + lease.remaining() > deadline + AGE / 2
    })
    .await;
}

#[tokio::test]
async fn a_lease_is_renewed_on_the_nodes_that_it_has_moved_to() {
    const TTL: Duration = Duration::from_secs(4);
    let testbed = Testbed::start(2).await.unwrap();
    let [old, new] = testbed.nodes() else {
        unreachable!()
    };
    let builder = || {
        let builder = Redlock::builder().urls([old.url()]).follow_changes(true);
        builder.ttl(TTL).guard_window(TTL).node_budget(TTL / 2)
    };
    let (service, lease) = Service::holding(builder()).await;
    let mut proposer = builder().proposer().unwrap();
    let plan = proposer.plan([new.addr().to_string()]).await.unwrap();
    proposer.carry_out(&plan).await.unwrap();
    eventually("the client has moved", async || {
        service.redlock.nodes().len() == 1
    })
    .await;
    old.kill().await.unwrap();
    is_renewed_after(service, &lease).await;
    drop(lease);
    eventually("the lock is free", async || !has_key(new).await).await;
}

/// The first client is stalled throughout the change, so only the second client knows the new node.
#[tokio::test]
async fn a_drain_frees_rescued_locks_on_the_nodes_that_they_have_moved_to() {
    const TTL: Duration = Duration::from_secs(9);
    let testbed = Testbed::start(2).await.unwrap();
    let [old, new] = testbed.nodes() else {
        unreachable!()
    };
    let builder = || {
        let builder = Redlock::builder().urls([old.url()]).follow_changes(true);
        builder.ttl(TTL).guard_window(TTL).node_budget(TTL / 2)
    };
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let redlock = runtime.spawn(builder().connect()).await.unwrap().unwrap();
    let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
    let (unblock, blocked) = mpsc::channel::<()>();
    runtime.spawn(async move { blocked.recv() });
    let mut proposer = builder().proposer().unwrap();
    let plan = proposer.plan([new.addr().to_string()]).await.unwrap();
    proposer.carry_out(&plan).await.unwrap();
    let renewals = lease.renewals();
    eventually("the second client has renewed on the new node", async || {
        lease.renewals() > renewals + 1
    })
    .await;

    // No deletion can be executed, so only a drain that waits for the wrong node succeeds.
    new.stop().unwrap();
    drop((lease, unblock));
    redlock.drain(TTL / 9).await.unwrap_err();
    new.resume().unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    assert!(!has_key(new).await);
    runtime.shutdown_background();
}

#[tokio::test]
async fn a_leadership_ends_with_its_runtime_but_keeps_its_lease() {
    let testbed = Testbed::start(1).await.unwrap();
    for has_own_thread in [false, true] {
        let builder = common::unguarded(testbed.urls()).own_thread(has_own_thread);
        let (service, _lease) = Service::holding(builder).await;
        let leadership = service.redlock.election("scheduler").campaign().await.unwrap();
        assert!(leadership.is_leader());
        service.end().await;
        let (log, _guard) = common::log::Log::start();
        for _ in 0..2 {
            assert_eq!(leadership.is_leader(), has_own_thread);
        }
        assert_eq!(
            log.lines("ERROR", "no longer leads"),
            usize::from(!has_own_thread)
        );
        leadership.extend().await.unwrap();
        assert_eq!(leadership.resign().await, ReleaseOutcome::Released);
    }
}

#[tokio::test]
async fn a_promoted_server_renews_a_held_lease_but_attaches_no_handle() {
    let group = Group::start(2).await;
    let builder = Redlock::builder().urls([group.url()]);
    let (service, lease) = Service::holding(builder.ttl(6 * PATIENCE).guard_window(6 * PATIENCE)).await;
    let handle = service
        .redlock
        .lock("other")
        .await
        .unwrap()
        .try_detach()
        .unwrap()
        .unwrap();
    let replica = &group.0.nodes()[1];
    eventually("the replica has the keys", async || {
        common::keys(replica).await == 2
    })
    .await;
    group.watch().await;
    group.0.nodes()[0].kill().await.unwrap();
    group.replaced(0).await;
    eventually("the new master confirms", async || lease.extend().await.is_ok()).await;
    service.redlock.attach(&handle).await.unwrap_err();
    is_renewed_after(service, &lease).await;
    drop(lease);
    eventually("the lock is free", async || !has_key(replica).await).await;
}

#[tokio::test]
async fn work_that_ends_before_the_rescue_frees_its_lock() {
    let testbed = Testbed::start(3).await.unwrap();
    let (service, lease) = Service::holding(common::unguarded(testbed.urls()).ttl(10 * PATIENCE)).await;
    testbed.nodes()[0].stop().unwrap();
    service.end().await;
    drop(lease);
    for node in &testbed.nodes()[1..] {
        eventually("the key is deleted", async || !has_key(node).await).await;
    }
}

/// Such a task's blocking thread may work on.
#[tokio::test]
async fn a_task_that_ends_with_the_runtime_frees_no_lock_even_after_the_rescue() {
    struct SlowDrop;
    impl Drop for SlowDrop {
        fn drop(&mut self) {
            std::thread::sleep(Duration::from_secs(3));
        }
    }
    let testbed = Testbed::start(1).await.unwrap();
    let (service, lease) = Service::holding(common::unguarded(testbed.urls()).ttl(10 * PATIENCE)).await;
    let owned = (SlowDrop, lease);
    service.runtime.spawn(async move {
        pending::<()>().await;
        drop(owned);
    });
    service.end().await;
    assert!(has_key(&testbed.nodes()[0]).await);
}

/// tokio drops its tasks in an order that depends on their IDs, so each round starts one more task beforehand.
#[tokio::test]
async fn a_lease_that_ends_with_the_tasks_keeps_its_key_and_fails_a_drain() {
    let testbed = Testbed::start(1).await.unwrap();
    for round in 0..16 {
        let (service, lease) = Service::holding(common::unguarded(testbed.urls()).ttl(10 * PATIENCE)).await;
        for _ in 0..round {
            service.runtime.spawn(pending::<()>());
        }
        service.runtime.spawn(async move {
            pending::<()>().await;
            drop(lease);
        });
        let redlock = service.redlock.clone();
        service.end().await;
        let error = redlock.drain(PATIENCE).await.unwrap_err();
        assert_eq!(error.resources.join(" "), "job");
        let deleted = tell(&testbed.nodes()[0], &["DEL", "quorlock:job"]).await;
        assert_eq!(deleted.as_int(), Some(1), "round {round}");
    }
}

#[tokio::test]
async fn a_thread_keeps_its_locks_beyond_the_runtime_and_releases_them_at_its_end() {
    const TTL: Duration = Duration::from_secs(4);
    let testbed = Testbed::start(1).await.unwrap();
    let (service, job) =
        Service::holding(common::unguarded(testbed.urls()).ttl(TTL).node_budget(TTL / 2)).await;
    let redlock = service.redlock.clone();
    let leases = redlock.lock_all(["a", "b", "c"]).within(PATIENCE).await.unwrap();
    let (finish, finished) = mpsc::channel::<()>();
    let thread = leases.spawn_blocking(move |leases| finished.recv().map(|()| leases.is_held()));
    drop(leases);
    let ended = service.runtime.handle().clone();
    service.end().await;

    let late = {
        let _entered = ended.enter();
        job.spawn_blocking(|_| panic!("the work has begun on a runtime that has ended"))
    };
    assert_eq!(late.await.unwrap_err().reason, LossReason::RuntimeEnded);
    sleep(2 * TTL).await;
    assert_eq!(job.release().await, ReleaseOutcome::Released);
    finish.send(()).unwrap();
    assert_eq!(thread.await, Ok(Ok(true)));
    let keys = ["EXISTS", "quorlock:a", "quorlock:b", "quorlock:c"];
    assert_eq!(tell(&testbed.nodes()[0], &keys).await.as_int(), Some(0));
    redlock.drain(PATIENCE).await.unwrap();
}

#[tokio::test]
async fn tokens_hear_of_a_request_to_stop_while_the_runtime_is_blocked() {
    const TTL: Duration = Duration::from_secs(4);
    let testbed = Testbed::start(1).await.unwrap();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let (runtime, builder) = (runtime.unwrap(), || common::unguarded(testbed.urls()));
    let connect = builder().ttl(TTL).node_budget(TTL / 2).connect();
    let redlock = runtime.spawn(connect).await.unwrap().unwrap();
    let leases = redlock.lock_all(["a", "job"]).within(PATIENCE).await.unwrap();
    let tokens = [
        leases.cancellation_token(),
        leases.leases()[1].cancellation_token(),
    ];
    let (_unblock, blocked) = mpsc::channel::<()>();
    runtime.spawn(async move { blocked.recv() });
    sleep(TTL).await;
    assert!(!tokens[0].is_cancelled());

    let operator = builder().connect().await.unwrap();
    eventually("the tokens are cancelled", async || {
        let _ = operator
            .ask_to_stop("job", leases.leases()[1].owner(), TTL / 4)
            .await;
        tokens.iter().all(|token| token.is_cancelled())
    })
    .await;
    assert!(leases.is_held());
    runtime.shutdown_background();
}

/// Returns the IDs of the connections that are at least `age` old, except those of Sentinels.
async fn connections(node: &TestNode, age: Duration) -> Vec<u64> {
    let list: String = common::ask(&node.url(), &[b"CLIENT", b"LIST"]).await.unwrap();
    let number = |line: &str, name| -> u64 {
        let mut values = line.split(' ').filter_map(|field| field.strip_prefix(name));
        values.next().unwrap().parse().unwrap()
    };
    let lines = list.lines().filter(|line| !line.contains("name=sentinel"));
    let old = lines.filter(|line| number(line, "age=") >= age.as_secs());
    old.map(|line| number(line, "id=")).collect()
}

/// Each rescue would otherwise leave a thread and its connections behind, for as long as the keys may live.
#[tokio::test]
async fn the_second_client_ends_although_a_dead_node_may_have_a_long_key() {
    const WINDOW: Duration = Duration::from_secs(6);
    let testbed = Testbed::start(3).await.unwrap();
    let (dead, live) = (&testbed.nodes()[0], &testbed.nodes()[1]);
    let builder = common::builder().urls(testbed.urls()).guard_window(WINDOW);
    let builder = builder.ttl(Duration::from_hours(1)).node_budget(WINDOW / 2);
    let (service, lease) = Service::holding(builder).await;
    dead.kill().await.unwrap();
    is_renewed_after(service, &lease).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    eventually("only the test's own connection is left", async || {
        connections(live, Duration::ZERO).await.len() == 1
    })
    .await;
}

/// Subscribing costs more than a renewal, and would use up the time that the other leases of a rescue have left.
#[tokio::test]
async fn the_second_client_subscribes_a_second_after_the_rescue() {
    let testbed = Testbed::start(1).await.unwrap();
    let subscribers = async || {
        let list = [&b"CLIENT"[..], b"LIST", b"TYPE", b"pubsub"];
        let list: String = common::ask(&testbed.urls()[0], &list).await.unwrap();
        list.split_once(' ').map(|(id, _)| id.to_owned())
    };
    let (service, lease) = Service::holding(common::unguarded(testbed.urls())).await;
    let _token = lease.cancellation_token();
    eventually("the first client subscribes", async || {
        subscribers().await.is_some()
    })
    .await;
    let first = subscribers().await;

    let began = Instant::now();
    service.end().await;
    lease.extend().await.unwrap();
    eventually("the second client subscribes", async || {
        ![&None, &first].contains(&&subscribers().await)
    })
    .await;
    assert!(began.elapsed() >= Duration::from_secs(1));
}

/// Blocks a runtime's only worker for three TTLs. `node` is one of the client's masters.
async fn leases_outlast_a_blocked_worker(builder: RedlockBuilder, node: &TestNode) {
    // The second client gets about half of it, to connect and to renew all leases.
    const TTL: Duration = Duration::from_secs(10);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let builder = builder.restart_guard(false).ttl(TTL).node_budget(TTL / 2);
    let connect = builder.connect_timeout(PATIENCE).connect();
    let redlock = runtime.spawn(connect).await.unwrap().unwrap();
    let acquire = |number| redlock.lock(format!("job:{number}")).within(PATIENCE).acquire();
    let leases = try_join_all((0..1_000).map(acquire)).await.unwrap();
    // Handles must not keep the second client's connections open.
    let handles = Vec::from_iter(leases.iter().map(Lease::handle));
    let newest = connections(node, Duration::ZERO).await.into_iter().max();

    let (unblock, blocked) = mpsc::channel::<()>();
    runtime.spawn(async move { blocked.recv() });
    sleep(3 * TTL).await;
    assert_eq!(handles.iter().try_for_each(|lease| lease.check()), Ok(()));
    let mut second = connections(node, TTL).await;
    second.retain(|id| Some(*id) > newest);
    assert!(!second.is_empty());

    drop(unblock);
    for outcome in join_all(leases.into_iter().map(Lease::release)).await {
        assert_eq!(outcome, ReleaseOutcome::Released);
    }
    eventually("the second client has closed its connections", async || {
        let open = connections(node, Duration::ZERO).await;
        !second.iter().any(|id| open.contains(id))
    })
    .await;
    drop(acquire(0).await.unwrap());
    runtime.shutdown_background();
}

#[tokio::test]
async fn many_leases_outlast_a_blocked_worker_on_masters() {
    let testbed = Testbed::start(3).await.unwrap();
    leases_outlast_a_blocked_worker(Redlock::builder().urls(testbed.urls()), &testbed.nodes()[0]).await;
}

#[tokio::test]
async fn many_leases_outlast_a_blocked_worker_through_fred() {
    let testbed = Testbed::start(3).await.unwrap();
    let builder = Redlock::builder().urls(testbed.urls()).through_fred(true);
    leases_outlast_a_blocked_worker(builder, &testbed.nodes()[0]).await;
}

#[tokio::test]
async fn many_leases_outlast_a_blocked_worker_with_tls() {
    let servers = Encrypted::start_on(Testbed::builder().nodes(1), &server("127.0.0.1"), false).await;
    let tls = TlsOptions::new().ca_pem(servers.authority.pem());
    let node = NodeConfig::from_url(&servers.urls()[0]).unwrap();
    let builder = Redlock::builder().node(node.with_tls(&tls).unwrap());
    leases_outlast_a_blocked_worker(builder, &servers.testbed.nodes()[0]).await;
}

#[tokio::test]
async fn many_leases_outlast_a_blocked_worker_with_sentinel() {
    let group = Group::start(2).await;
    leases_outlast_a_blocked_worker(Redlock::builder().urls([group.url()]), &group.0.nodes()[0]).await;
}

#[tokio::test]
async fn many_leases_outlast_a_blocked_worker_on_a_cluster() {
    let cluster = Cluster::start(3, 0).await;
    leases_outlast_a_blocked_worker(Redlock::builder().urls([cluster.url()]), &cluster.0.nodes()[0]).await;
}

/// No task blocks the thread for long, but a renewal waits behind all of them at each of its steps.
#[tokio::test]
async fn a_lease_outlasts_a_long_queue_of_ready_tasks() {
    const TTL: Duration = Duration::from_secs(9);
    let testbed = Testbed::start(3).await.unwrap();
    let builder = common::unguarded(testbed.urls()).ttl(TTL).node_budget(TTL / 3);
    let redlock = builder.connect().await.unwrap();
    let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
    let end = Instant::now() + 3 * TTL;
    let busy = || async move {
        while Instant::now() < end {
            std::thread::sleep(Duration::from_micros(300));
            tokio::task::yield_now().await;
        }
    };
    join_all((0..15_000).map(|_| tokio::spawn(busy()))).await;
    assert_eq!(lease.check(), Ok(()));
}
