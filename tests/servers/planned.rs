//! Fail-overs that lose nothing, and those that only look so (G10 to G13); and clients that name one group differently (G3).

use std::time::Duration;

use common::cluster::Cluster;
use common::group::Group;
use common::server::{shift, tampered};
use common::{PATIENCE, acquire_on_all, eventually, tell};
use quorlock::cli::FaultExt;
use quorlock::node::Fault;
use quorlock::testbed::{SERVICE_NAME, TestNode, Testbed};
use quorlock::{AcquireError, Credentials, CredentialsProvider, Lease, NodeConfig, Redlock, ReleaseOutcome};

/// No guard ends during a test.
const WINDOW: Duration = Duration::from_secs(240);

async fn connect(url: &str) -> Redlock {
    let builder = Redlock::builder().urls([url]).connect_timeout(PATIENCE);
    builder.ttl(WINDOW).guard_window(WINDOW).connect().await.unwrap()
}

async fn record(server: &TestNode) -> String {
    let record = tell(server, &["GET", "quorlock:#node"]).await;
    record.as_str().unwrap().to_owned()
}

/// Waits until the master has stored its present replication ID.
async fn has_master_record(master: &TestNode, tag: &str) {
    eventually("the master record is stored", async || {
        let stored = tell(master, &["GET", &format!("quorlock:{tag}#master#views")]).await;
        let id = common::info(master, "master_replid").await;
        stored.as_str().is_some_and(|stored| stored.contains(&id))
    })
    .await;
}

/// Returns a client that holds a lease on the group's first server, which its replica has, too.
async fn holder(group: &Group, url: &str, name: &str) -> (Redlock, Lease) {
    group.settled().await;
    let redlock = connect(url).await;
    let lease = redlock.lock(name).acquire().await.unwrap();
    has_master_record(&group.0.nodes()[0], "").await;
    eventually("the replica has the key", async || {
        let key = format!("quorlock:{name}");
        tell(&group.0.nodes()[1], &["EXISTS", &key]).await.as_int() == Some(1)
    })
    .await;
    (redlock, lease)
}

/// Asserts that a new client finds no guard, that the lease goes on, and that the next token is larger.
async fn assert_nothing_stops(url: &str, lease: Lease) {
    let new = connect(url).await;
    common::all_up(&new).await;
    assert_eq!(new.nodes().into_iter().find_map(|node| node.left_out), None);
    let refused = new.lock("job").try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::Held { .. })), "{refused:?}");
    eventually("the lease is renewed", async || lease.extend().await.is_ok()).await;
    let token = lease.fencing_token();
    let attached = new.attach(&lease.try_detach().unwrap().unwrap()).await.unwrap();
    assert_eq!(attached.release().await, ReleaseOutcome::Released);
    let next = new.lock("job").within(PATIENCE).acquire().await.unwrap();
    assert!(next.fencing_token() > token);
}

async fn assert_guarded(url: &str) {
    let left_out = connect(url).await.nodes().remove(0).left_out.unwrap();
    assert!(
        matches!(left_out, Fault::Restarted { .. } | Fault::Replaced { .. }),
        "{left_out}"
    );
    assert!(left_out.gives_locks_in() > Some(WINDOW / 2), "{left_out}");
}

#[tokio::test]
async fn all_shards_fail_over_without_a_guard() {
    let cluster = Cluster::start(3, 3).await;
    let redlock = connect(&cluster.url()).await;
    let lease = acquire_on_all(&redlock, "job").await;
    for (master, (slot, tag)) in common::cluster::SLOTS.into_iter().enumerate() {
        has_master_record(&cluster.0.nodes()[master], tag).await;
        cluster.planned_fail_over(slot).await;
    }
    cluster.agreed().await;
    assert_nothing_stops(&cluster.url(), lease).await;
}

#[tokio::test]
async fn a_group_fails_over_and_back_without_a_guard() {
    let group = Group::start(2).await;
    let (_redlock, lease) = holder(&group, &group.url(), "job").await;
    group.planned_fail_over(0).await;
    eventually("the new master confirms the lease", async || {
        lease.extend().await.is_ok()
    })
    .await;
    has_master_record(&group.0.nodes()[1], "").await;
    group.planned_fail_over(1).await;
    assert_nothing_stops(&group.url(), lease).await;
}

#[tokio::test]
async fn a_release_follows_its_slots_to_the_new_master() {
    let cluster = Cluster::start(1, 1).await;
    let builder = Redlock::builder()
        .urls([cluster.url()])
        .connect_timeout(common::PATIENCE)
        .ttl(WINDOW)
        .guard_window(WINDOW);
    let redlock = builder.node_budget(PATIENCE / 3).connect().await.unwrap();
    let lease = acquire_on_all(&redlock, "job").await;
    for (_, tag) in common::cluster::SLOTS {
        has_master_record(&cluster.0.nodes()[0], tag).await;
    }
    cluster.planned_fail_over(0).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

#[tokio::test]
async fn slow_credentials_do_not_defeat_the_proof() {
    let group = Group::start(2).await;
    let (first, lease) = holder(&group, &group.url(), "job").await;
    let detached = lease.try_detach().unwrap().unwrap();
    first.shutdown_within(Duration::MAX).await;
    group.planned_fail_over(0).await;
    let slow = CredentialsProvider::from_fn(|| async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok::<_, String>(Credentials::user("sentinel0", "x"))
    });
    let node = NodeConfig::from_url(&group.url()).unwrap().with_credentials(slow);
    let builder = Redlock::builder().node(node).connect_timeout(PATIENCE);
    let redlock = builder.guard_window(WINDOW).connect().await.unwrap();
    assert_nothing_stops(&group.url(), redlock.attach(&detached).await.unwrap()).await;
}

#[tokio::test]
async fn a_writable_old_master_is_no_proof() {
    let group = Group::start(2).await;
    let _holder = holder(&group, &group.url(), "job").await;
    tell(&group.0.nodes()[0], &["CONFIG", "SET", "replica-read-only", "no"]).await;
    group.planned_fail_over(0).await;
    assert_guarded(&group.url()).await;
}

#[tokio::test]
async fn a_forced_fail_over_is_no_proof() {
    let group = Group::start(2).await;
    let _holder = holder(&group, &group.url(), "job").await;
    group.fail_over(0).await;
    assert_guarded(&group.url()).await;
    assert!(!record(&group.0.nodes()[1]).await.contains('~'));
}

/// As if the old master had been promoted again, before its idle client has noticed any fail-over.
#[tokio::test]
async fn a_connection_votes_only_while_the_record_names_its_process() {
    for retention in [None, Some(Duration::MAX)] {
        let group = Group::start(1).await;
        let (redlock, master) = (connect(&group.url()).await, &group.0.nodes()[0]);
        let run_id = common::info(master, "run_id").await;
        let marked = record(master)
            .await
            .replace(&run_id, &format!("~5~other{run_id}"));
        tell(master, &["SET", "quorlock:#node", &marked]).await;
        let mut request = redlock.lock("job");
        if let Some(retention) = retention {
            request = request.counter_retention(retention);
        }
        let refused = request.try_acquire().await;
        assert!(
            matches!(refused, Err(AcquireError::NoQuorum { .. })),
            "{refused:?}"
        );
    }
}

/// Returns a group after a planned fail-over to a server whose clock is ahead, and a lease from before.
async fn fail_over_to_clock_ahead(micros: i64) -> (Group, Redlock, Lease) {
    let group = Group::of(Testbed::builder().nodes(2).server(tampered())).await;
    shift(&group.0.nodes()[1], micros);
    let (redlock, lease) = holder(&group, &group.url(), "job").await;
    group.planned_fail_over(0).await;
    (group, redlock, lease)
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_small_lead_of_the_clock_delays_grants() {
    const LEAD: i64 = 30_000;
    let (group, redlock, lease) = fail_over_to_clock_ahead(LEAD).await;
    assert_nothing_stops(&group.url(), lease).await;
    let record = record(&group.0.nodes()[1]).await;
    let stored: i64 = record.split('~').nth(1).unwrap().parse().unwrap();
    assert!(stored >= LEAD, "{record}");
    // A lower bound, which a busy machine cannot break.
    let direct = connect(&group.0.nodes()[1].url()).await;
    for (name, client) in [("other", redlock), ("direct", direct)] {
        common::all_up(&client).await;
        let started = std::time::Instant::now();
        let _lease = client.lock(name).try_acquire().await.unwrap();
        assert!(started.elapsed().as_micros() >= LEAD as u128, "{name}");
    }
}

/// Earlier releases would take the record for another process's, however late they come.
#[tokio::test]
async fn a_lead_that_has_run_out_is_removed() {
    let group = Group::start(1).await;
    let master = &group.0.nodes()[0];
    let plain = record(master).await;
    tell(
        master,
        &["SET", "quorlock:#node", &plain.replace("/0 ", "~5000~7/0 ")],
    )
    .await;
    assert_ne!(record(master).await, plain);
    let _redlock = connect(&group.url()).await;
    eventually("the lead is gone", async || record(master).await == plain).await;
}

/// The missing epoch may have been that of another master of the shard.
#[tokio::test]
async fn an_epoch_that_no_other_shard_has_is_no_proof() {
    let cluster = Cluster::start(3, 3).await;
    let (slot, tag) = common::cluster::SLOTS[0];
    let redlock = connect(&cluster.url()).await;
    has_master_record(&cluster.0.nodes()[0], tag).await;
    redlock.shutdown_within(Duration::MAX).await;
    for slot in [common::cluster::SLOTS[1].0, common::cluster::SLOTS[1].0, slot] {
        cluster.planned_fail_over(slot).await;
    }
    cluster.agreed().await;
    let new = connect(&cluster.url()).await;
    eventually("the slot is in its guard", async || {
        matches!(
            new.nodes()[0].left_out,
            Some(Fault::Restarted { .. } | Fault::Replaced { .. })
        )
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_large_lead_of_the_clock_is_no_proof() {
    let (group, ..) = fail_over_to_clock_ahead(500_000).await;
    assert_guarded(&group.url()).await;
}

#[tokio::test]
async fn leases_survive_however_their_clients_name_the_group() {
    let group = Group::start(2).await;
    let own = |number: usize| {
        let sentinel = group.0.sentinels()[number].addr();
        format!("redis-sentinel://{sentinel}?sentinelServiceName={SERVICE_NAME}")
    };
    let holders = [
        holder(&group, &own(0), "a").await,
        holder(&group, &own(1), "b").await,
    ];
    let _direct = holder(&group, &group.0.nodes()[0].url(), "c").await;
    group.fail_over(0).await;
    assert_guarded(&own(2)).await;
    for (redlock, lease) in &holders {
        common::within(2 * PATIENCE, "the new master confirms the lease", async || {
            let is_on_new_master = redlock.nodes()[0]
                .left_out
                .as_ref()
                .is_some_and(|fault| fault.gives_locks_in().is_some());
            is_on_new_master && lease.extend().await.is_ok()
        })
        .await;
    }
}

#[tokio::test]
async fn first_client_of_the_group_only_waits_beside_a_direct_one() {
    let group = Group::start(2).await;
    let master = &group.0.nodes()[0];
    // As a direct client stores it.
    let without_epoch = record(master).await.replace("/0 ", " ");
    tell(master, &["SET", "quorlock:#node", &without_epoch]).await;
    let direct = connect(&master.url()).await;
    let lease = direct.lock("job").acquire().await.unwrap();
    assert_guarded(&group.url()).await;
    eventually("the lease is renewed", async || lease.extend().await.is_ok()).await;
}
