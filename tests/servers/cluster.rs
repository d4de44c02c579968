//! A cluster's slots as nodes (G), on real clusters. `behaviour` has a cluster among its worlds.

use std::time::Duration;

use common::cluster::{Cluster, SLOTS};
use common::log::Log;
use common::{PATIENCE, acquire_on_all, eventually, tell, unguarded};
use quorlock::cli::BuilderExt;
use quorlock::node::{Fault, NodeState, Unfit};
use quorlock::testbed::Testbed;
use quorlock::{AcquireError, ConnectError, LockStatus, NodeConfig, RedlockBuilder, ReleaseOutcome};
use tokio::time::timeout;

/// The heartbeat period is then a second.
const WINDOW: Duration = Duration::from_secs(6);

fn guarded(url: &str) -> RedlockBuilder {
    common::builder()
        .urls([url])
        .connect_timeout(PATIENCE)
        .ttl(WINDOW)
        .guard_window(WINDOW)
}

#[test]
fn cluster_url_expands_to_three_slots() {
    let cluster = NodeConfig::from_url("rediss-cluster://u:p@b?node=a:1&node=[::1]").unwrap();
    let names = Vec::from_iter(cluster.nodes().iter().map(|node| node.name().to_string()));
    assert_eq!(names, ["slot:2730", "slot:8192", "slot:13653"]);
    for (slot, tag) in SLOTS {
        assert_eq!(
            i64::from(quorlock::fred::util::redis_keyslot(tag.as_bytes())),
            slot
        );
    }
}

#[tokio::test]
async fn any_single_seed_reaches_all_slots() {
    let cluster = Cluster::start(3, 1).await;
    let redlock = unguarded([cluster.url_of(3)]).connect().await.unwrap();
    let lease = acquire_on_all(&redlock, "{job}").await;
    for (master, (_, tag)) in cluster.0.nodes().iter().zip(SLOTS) {
        let key = format!("quorlock:{tag}{{job}}");
        eventually(&key, async || {
            tell(master, &["EXISTS", &key]).await.as_int() == Some(1)
        })
        .await;
    }
    let listed = redlock.locks("*").next().await.unwrap();
    assert_eq!((&*listed.resource, listed.status), ("{job}", LockStatus::Held));
    let registered = unguarded([cluster.url()]).registrations().await.unwrap();
    assert_eq!((registered.faults, registered.unlisted), (vec![], vec![]));
    let [list] = &registered.lists[..] else {
        panic!("{:?}", registered.lists)
    };
    assert_eq!((list.nodes.len(), list.clients.len()), (3, 1));
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

/// Years of resharding leave many small ranges, and the poll's answer lists each.
#[tokio::test]
async fn a_cluster_of_many_ranges_is_read() {
    let cluster = Cluster::start(1, 0).await;
    let gaps = Vec::from_iter((1..8_000).step_by(2).map(|slot: u16| slot.to_string()));
    let words = ["CLUSTER", "DELSLOTS"]
        .into_iter()
        .chain(gaps.iter().map(String::as_str));
    tell(&cluster.0.nodes()[0], &Vec::from_iter(words)).await;
    let redlock = unguarded([cluster.url()]).connect().await.unwrap();
    assert_eq!(
        acquire_on_all(&redlock, "job").await.release().await,
        ReleaseOutcome::Released
    );
}

#[tokio::test]
async fn the_loss_of_a_shard_stops_nothing() {
    let cluster = Cluster::start(3, 0).await;
    let redlock = unguarded([cluster.url()]).connect().await.unwrap();
    let lease = acquire_on_all(&redlock, "held").await;
    cluster.0.nodes()[1].kill().await.unwrap();
    lease.extend().await.unwrap();
    let new = unguarded([cluster.url()]).connect().await.unwrap();
    assert_eq!(new.lock("job").try_acquire().await.unwrap().votes().yes(), 2);
    assert!(matches!(
        new.lock("held").try_acquire().await,
        Err(AcquireError::Held { .. })
    ));
}

#[tokio::test]
async fn lease_and_tokens_survive_slot_migration() {
    let cluster = Cluster::start(3, 0).await;
    let (redlock, other) = (
        unguarded([cluster.url()]).connect().await.unwrap(),
        unguarded([cluster.url()]).connect().await.unwrap(),
    );
    let lease = acquire_on_all(&redlock, "job").await;
    let token = lease.fencing_token();
    let waiter = tokio::spawn(other.lock("job").forever().acquire());
    for (from, (slot, _)) in SLOTS.into_iter().enumerate() {
        cluster
            .move_slot(slot, from, (from + 1) % 3, Duration::from_millis(20))
            .await;
        let confirms_all =
            async || lease.extend().await.is_ok() && redlock.inspect("job").await.unwrap().keys() == 3;
        eventually("the slot is followed", confirms_all).await;
    }
    assert!(lease.is_held() && !waiter.is_finished());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    let next = timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
    assert!(next.fencing_token() > token);
}

#[tokio::test]
async fn client_follows_shrink_to_one_shard() {
    let cluster = Cluster::start(2, 0).await;
    let [stays, leaves] = cluster.0.nodes() else {
        unreachable!()
    };
    let redlock = unguarded([cluster.url()]).connect().await.unwrap();
    let lease = acquire_on_all(&redlock, "job").await;
    let others = Vec::from_iter(
        (8_193..16_384)
            .filter(|slot| *slot != SLOTS[2].0)
            .map(|slot| slot.to_string()),
    );
    let words = ["CLUSTER", "DELSLOTS"]
        .into_iter()
        .chain(others.iter().map(String::as_str));
    for server in [leaves, stays] {
        tell(server, &Vec::from_iter(words.clone())).await;
    }
    for (slot, _) in &SLOTS[1..] {
        cluster.move_slot(*slot, 1, 0, Duration::ZERO).await;
    }
    eventually("all slots are followed", async || {
        lease.extend().await.is_ok() && redlock.inspect("job").await.unwrap().keys() == 3
    })
    .await;
}

#[tokio::test]
async fn a_slot_that_has_moved_waits_out_the_guard() {
    let cluster = Cluster::start(3, 0).await;
    cluster.move_slot(SLOTS[0].0, 0, 1, Duration::ZERO).await;
    let redlock = guarded(&cluster.url())
        .guard_window(10 * PATIENCE)
        .connect()
        .await
        .unwrap();
    eventually("the slot is left out", async || {
        matches!(redlock.nodes()[0].left_out, Some(Fault::Restarted { .. }))
    })
    .await;
    assert_eq!(
        redlock
            .lock("job")
            .within(PATIENCE)
            .acquire()
            .await
            .unwrap()
            .votes()
            .yes(),
        2
    );
}

/// The master has a quorum of the slots, and accepts writes for as long as its cluster's timeout lasts.
#[tokio::test]
async fn partitioned_master_is_not_trusted() {
    let cluster = Cluster::start(3, 0).await;
    cluster.move_slot(SLOTS[1].0, 1, 0, Duration::ZERO).await;
    let redlock = guarded(&cluster.url_of(0)).connect().await.unwrap();
    let lease = redlock
        .lock("job")
        .node_budget(WINDOW / 2)
        .within(2 * PATIENCE)
        .acquire()
        .await
        .unwrap();
    cluster.0.nodes()[1..]
        .iter()
        .for_each(|other| other.stop().unwrap());
    timeout(PATIENCE, lease.lost()).await.unwrap();
    eventually("its slots are down", async || {
        matches!(&redlock.nodes()[0].state, NodeState::Down(fault) if fault.to_string().contains("1 of its cluster's 3 masters"))
    })
    .await;
    assert!(matches!(
        redlock.lock("other").try_acquire().await,
        Err(AcquireError::NoQuorum { .. })
    ));
    tell(&cluster.0.nodes()[0], &["SET", &format!("{}x", SLOTS[1].1), "1"]).await;
}

fn is_unfit(error: &ConnectError, unfit: Unfit) -> bool {
    let fault = Some(Err(Fault::Unfit(unfit)));
    matches!(error, ConnectError::Misconfigured(votes) if votes.iter().any(|vote| vote.answer == fault))
}

#[tokio::test]
async fn config_errors_are_reported_at_once() {
    let refusal = async |builder: RedlockBuilder| {
        let connecting = builder.connect_timeout(10 * PATIENCE).connect();
        timeout(PATIENCE, connecting).await.unwrap().unwrap_err()
    };
    let (cluster, plain) = (Cluster::start(1, 0).await, Testbed::start(1).await.unwrap());
    let (url, seed) = (cluster.url(), &cluster.0.nodes()[0]);
    let error = refusal(common::builder().urls([plain.urls()[0].replace("redis:", "redis-cluster:")])).await;
    assert!(is_unfit(&error, Unfit::NoCluster), "{error}");
    let error = refusal(common::builder().urls([seed.url()])).await;
    assert!(error.to_string().contains("redis-cluster://"), "{error}");
    let error = refusal(common::builder().urls([&url, &plain.urls()[0]])).await;
    assert!(error.to_string().contains("a cluster is a whole set"), "{error}");
    let error = refusal(common::builder().urls([&url]).key_prefix("{app}:")).await;
    assert!(error.to_string().contains("cannot contain '{'"), "{error}");
}

#[tokio::test]
async fn uncovered_slots_are_an_error_only_if_the_quorum_needs_them() {
    let cluster = Cluster::start(1, 0).await;
    let (url, seed) = (cluster.url(), &cluster.0.nodes()[0]);
    tell(seed, &["CLUSTER", "DELSLOTS", "2730"]).await;
    let redlock = unguarded([&url]).connect().await.unwrap();
    assert!(redlock.lock("job").acquire().await.unwrap().is_held());
    tell(seed, &["CLUSTER", "DELSLOTS", "8192"]).await;
    let impatient = common::builder().passing_states_within(Some(Duration::ZERO));
    let error = impatient.urls([&url]).connect().await.unwrap_err();
    assert!(is_unfit(&error, Unfit::UncoveredSlot), "{error}");

    let (log, _guard) = Log::start();
    let connecting = tokio::spawn(unguarded([&url]).connect());
    eventually("the client waits", async || {
        log.lines("WARN", "a setup is under way") > 0
    })
    .await;
    tell(seed, &["CLUSTER", "ADDSLOTS", "2730", "8192"]).await;
    connecting.await.unwrap().unwrap();
}

/// A cluster refuses a whole script call that declares a forbidden key.
#[tokio::test]
async fn user_without_access_to_the_table_gets_tokens() {
    let cluster = Cluster::start(3, 0).await;
    let keys = [
        "job*",
        "#node",
        "#views",
        "#set#views",
        "#partitions#views",
        "*#client",
    ];
    let keys = keys.map(|key| format!("~quorlock:{{*}}{key}"));
    let mut rule = vec![
        "ACL",
        "SETUSER",
        "locker",
        "on",
        ">secret",
        "+@all",
        "allchannels",
    ];
    rule.extend(keys.iter().map(String::as_str));
    for server in cluster.0.nodes() {
        tell(server, &rule).await;
    }
    let url = cluster.url().replace("://", "://locker:secret@");
    let redlock = unguarded([url]).connect().await.unwrap();
    let mut last = None;
    for _ in 0..3 {
        let lease = redlock.lock("job").within(PATIENCE).acquire().await.unwrap();
        assert!(lease.fencing_token() > last);
        last = lease.fencing_token();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
}
