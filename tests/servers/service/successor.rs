//! The second client, which renews and releases the leases that outlast a drain and the runtime (L10).

use std::future::pending;
use std::time::Duration;

use common::group::Group;
use common::{PATIENCE, eventually, tell};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Lease, Redlock, RedlockBuilder};
use tokio::runtime::Runtime;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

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
        self.redlock.drain(Duration::ZERO).await.unwrap_err();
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

#[tokio::test]
async fn a_promoted_server_renews_a_held_lease_but_attaches_no_handle() {
    let group = Group::start(2).await;
    let builder = Redlock::builder().urls([group.url()]);
    let (service, lease) = Service::holding(builder.ttl(6 * PATIENCE).guard_window(6 * PATIENCE)).await;
    let handle = service.redlock.lock("other").await.unwrap().detach().unwrap();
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
async fn work_that_ends_before_the_attach_frees_its_lock() {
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
async fn a_task_that_ends_with_the_runtime_frees_no_lock_even_after_the_attach() {
    struct SlowDrop;
    impl Drop for SlowDrop {
        fn drop(&mut self) {
            std::thread::sleep(Duration::from_secs(1));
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
