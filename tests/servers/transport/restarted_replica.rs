//! A replica restarts as a master, and the node's address leads to it: for a moment, or for good (M9).

use std::time::Duration;

use common::{PATIENCE, eventually, info, master_with_replica, tell, within};
use quorlock::testbed::{Data, Testbed};
use quorlock::{Lease, Redlock, RedlockBuilder};

/// The ways in which a replica can come back. Only a snapshot keeps its former master's replication ID.
#[derive(Clone, Copy)]
enum Restart {
    Empty,
    FromSnapshot,
    FromAppendOnlyFile,
}

/// A master and its replica behind one address, and a client that holds a lock there.
struct Deployment {
    testbed: Testbed,
    restart: Restart,
    redlock: Redlock,
    lease: Lease,
}

fn builder(testbed: &Testbed, window: Duration) -> RedlockBuilder {
    let builder = common::builder().urls([testbed.nodes()[0].url()]);
    let builder = builder.ttl(window).guard_window(window);
    // A call waits that long for the doubt to end, and must fail well before the client leaves.
    builder
        .node_budget(Duration::from_secs(3))
        .connect_timeout(PATIENCE)
}

impl Deployment {
    async fn start(restart: Restart, window: Duration) -> Deployment {
        let mut servers = Testbed::builder().proxies(true);
        if matches!(restart, Restart::FromSnapshot) {
            servers = servers.arg("appendonly", "no");
        }
        let testbed = master_with_replica(servers).await;
        if matches!(restart, Restart::FromSnapshot) {
            // The testbed waives the restart guard only with its own persistence.
            let operator = builder(&testbed, window).observe().connect().await.unwrap();
            operator.declare_new().await.unwrap();
        }
        let redlock = builder(&testbed, window).connect().await.unwrap();
        let lease = redlock.lock("job").within(PATIENCE).await.unwrap();
        eventually("the replica has the key", async || {
            let exists = tell(&testbed.nodes()[1], &["EXISTS", "quorlock:job"]).await;
            exists.as_int() == Some(1)
        })
        .await;
        Deployment {
            testbed,
            restart,
            redlock,
            lease,
        }
    }

    /// Restarts the replica, which forgets its role, and leads new connections to it.
    async fn mislead(&self) {
        let [master, replica] = self.testbed.nodes() else {
            unreachable!()
        };
        if matches!(self.restart, Restart::FromSnapshot) {
            tell(replica, &["SAVE"]).await;
        }
        let is_empty = matches!(self.restart, Restart::Empty);
        let data = if is_empty { Data::Wipe } else { Data::Keep };
        replica.restart(data).await.unwrap();
        assert_eq!(info(replica, "role").await, "master");
        master.proxy().unwrap().lead_to(replica.direct_addr());
    }

    fn is_in_doubt(&self) -> bool {
        let fault = self.redlock.nodes().remove(0).left_out;
        fault.is_some_and(|fault| fault.to_string().contains("leads to another master"))
    }
}

async fn assert_lease_outlasts(restart: Restart) {
    // The test has 10 s to lead the address back.
    let deployment = Deployment::start(restart, 6 * PATIENCE).await;
    let Deployment { redlock, lease, .. } = &deployment;
    let [master, replica] = deployment.testbed.nodes() else {
        unreachable!()
    };
    deployment.mislead().await;
    eventually("the votes pause", async || deployment.is_in_doubt()).await;
    let (extended, acquired) = tokio::join!(lease.extend(), redlock.lock("other").try_acquire());
    let error = extended.unwrap_err();
    assert!(error.to_string().contains("leads to another master"), "{error}");
    assert_eq!(acquired.unwrap_err().kind(), "no_quorum");

    master.proxy().unwrap().lead_to(master.direct_addr());
    eventually("the votes resume", async || !deployment.is_in_doubt()).await;
    // Only the old master can confirm from here on.
    replica.kill().await.unwrap();
    lease.extend().await.unwrap();
    drop(redlock.lock("other").await.unwrap());
}

#[tokio::test]
async fn a_lease_outlasts_a_replica_that_restarts_empty() {
    assert_lease_outlasts(Restart::Empty).await;
}

#[tokio::test]
async fn a_lease_outlasts_a_replica_that_restarts_from_a_snapshot() {
    assert_lease_outlasts(Restart::FromSnapshot).await;
}

#[tokio::test]
async fn a_lease_outlasts_a_replica_that_restarts_from_its_append_only_file() {
    assert_lease_outlasts(Restart::FromAppendOnlyFile).await;
}

/// The holder may keep its lease on the standby, if that has the key. Otherwise it must lose it in time.
async fn assert_promotion_gives_no_second_holder(restart: Restart) {
    const WINDOW: Duration = Duration::from_secs(9);
    let deployment = Deployment::start(restart, WINDOW).await;
    let Deployment { redlock, lease, .. } = &deployment;
    deployment.mislead().await;
    let rival = builder(&deployment.testbed, WINDOW).connect().await.unwrap();
    within(2 * PATIENCE, "the standby grants locks", async || {
        let is_granting = rival.lock("other").try_acquire().await.is_ok();
        let taken = rival.lock("job").try_acquire().await;
        assert!(taken.is_err() || !lease.is_held(), "two holders");
        is_granting
    })
    .await;

    drop(
        redlock
            .lock("moved")
            .within(PATIENCE)
            .await
            .unwrap()
            .try_detach()
            .unwrap(),
    );
    let exists = tell(&deployment.testbed.nodes()[1], &["EXISTS", "quorlock:moved"]).await;
    assert_eq!(
        exists.as_int(),
        Some(1),
        "the client has stayed with the old master"
    );
}

#[tokio::test]
async fn a_standby_that_is_promoted_by_an_empty_restart_gives_no_second_holder() {
    assert_promotion_gives_no_second_holder(Restart::Empty).await;
}

#[tokio::test]
async fn a_standby_that_is_promoted_from_a_snapshot_gives_no_second_holder() {
    assert_promotion_gives_no_second_holder(Restart::FromSnapshot).await;
}

#[tokio::test]
async fn a_standby_that_is_promoted_from_its_append_only_file_gives_no_second_holder() {
    assert_promotion_gives_no_second_holder(Restart::FromAppendOnlyFile).await;
}
