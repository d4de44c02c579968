//! No single client stops the others: neither by what it cannot reach, nor by what it registers.

use std::time::Duration;

use quorlock::testbed::{Data, Testbed};
use quorlock::{NodeStatus, Redlock};

use crate::two_holders::{all_up, short, wide};
use common::{PATIENCE, eventually, tell};

const MONTHS: Duration = Duration::from_secs(152 * 24 * 3_600);

async fn all_give_locks(redlock: &Redlock) {
    all_up(redlock).await;
    let gives = |node: &NodeStatus| node.left_out.is_none();
    eventually("all nodes give locks", async || redlock.nodes().iter().all(gives)).await;
}

#[tokio::test]
async fn an_idle_client_cannot_connect_to_restarted_nodes() {
    let testbed = Testbed::start(3).await.unwrap();
    for node in testbed.nodes() {
        tell(node, &["ACL", "SETUSER", "x", "on", ">pw", "~*", "&*", "+@all"]).await;
    }
    let as_x = Vec::from_iter(testbed.urls().iter().map(|url| url.replace("//", "//x:pw@")));
    let cut_off = short(&as_x).connect().await.unwrap();
    all_up(&cut_off).await;
    for node in &testbed.nodes()[..2] {
        node.restart(Data::Wipe).await.unwrap();
    }
    let other = short(&testbed.urls()).connect().await.unwrap();
    all_give_locks(&other).await;
    drop(other.lock("job").within(PATIENCE).acquire().await.unwrap());
}

#[tokio::test]
async fn client_with_wrong_list_does_not_register() {
    let testbed = Testbed::start(3).await.unwrap();
    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
    }
    let urls = testbed.urls();
    let right = short(&urls).connect().await.unwrap();
    all_give_locks(&right).await;
    drop(right);
    let lists = async || short(&urls).registrations().await.unwrap().lists;
    eventually("the registration has ended", async || lists().await.is_empty()).await;
    let unrelated = Testbed::start(1).await.unwrap();
    // The first heartbeat must reach all three nodes, but waits only 100 ms for their connections. So the client's clock stands
    // still meanwhile: a blocking task keeps a paused clock from moving by itself.
    let (connecting, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(PATIENCE));
    tokio::time::pause();
    let wrong = wide(&[&urls[..2], &unrelated.urls()].concat())
        .connect()
        .await
        .unwrap();
    tokio::time::resume();
    drop(connecting);
    let error = wrong.lock("job").try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("restart guard"), "{error}");
    assert_eq!(lists().await, []);
    // Nor does a node that is down make a client of the stored list wait.
    testbed.nodes()[2].kill().await.unwrap();
    let right = short(&urls).connect().await.unwrap();
    assert_eq!(
        Vec::from_iter(right.nodes().into_iter().filter_map(|node| node.left_out)),
        []
    );
}

#[tokio::test]
async fn long_registration_ends_unless_lease_remains() {
    let testbed = Testbed::start(3).await.unwrap();
    let builder = || common::builder().urls(testbed.urls()).connect_timeout(PATIENCE);
    let _usual = builder().connect().await.unwrap();
    for detaches in [false, true] {
        let redlock = builder()
            .ttl(MONTHS)
            .guard_window(MONTHS)
            .connect()
            .await
            .unwrap();
        all_give_locks(&redlock).await;
        let lease = redlock.lock("job").acquire().await.unwrap();
        match detaches {
            true => drop(lease.try_detach().unwrap()),
            false => drop(lease.release().await),
        }
        redlock.shutdown_within(Duration::MAX).await;
        let lists = builder().registrations().await.unwrap().lists;
        assert_eq!(lists[0].remaining > MONTHS / 2, detaches, "{lists:?}");
    }
}
