//! URLs of the wrong kind, replicas, sentinels and clusters.

use common::cluster::{Cluster, id};
use common::group::Group;
use common::{eventually, info};
use quorlock::testbed::{Data, SERVICE_NAME, TestNode, Testbed};

use super::{
    advice, assert_advises, assert_healthy, assert_locks, between, findings, one_server, refusal, send, tool,
};
use crate::support::with_installed_cli;

#[tokio::test]
async fn replica_is_avoided_or_acknowledges() {
    let testbed = common::master_with_replica(Testbed::builder()).await;
    let urls = testbed.urls();
    let (master, replica) = urls.split_at(1);
    assert!(
        advice(replica, "--connect-timeout 2s", "replica")
            .await
            .contains("the URL of its master")
    );
    assert_advises(master, "replicas_connected", "--acknowledged-by").await;
    assert!(
        advice(master, "--acknowledged-by 2", "too_few_replicas")
            .await
            .contains("lower --acknowledged-by")
    );
    assert_healthy(master, "--acknowledged-by 1").await;
    send(&testbed.nodes()[1], "REPLICAOF NO ONE").await;
    eventually("the replica has gone", async || {
        info(&testbed.nodes()[0], "connected_slaves").await == "0"
    })
    .await;
    assert_healthy(master, "").await;
}

#[tokio::test]
async fn plain_master_gets_one_plain_url() {
    let (_testbed, urls) = one_server().await;
    refusal(&[urls[0].replace("redis:", "redis-cluster:")], "", "Use redis://").await;
    let as_sentinel = urls[0].replace("redis:", "redis-sentinel:") + "?sentinelServiceName=x";
    refusal(&[as_sentinel], "", "Use redis://").await;
    let twice = [urls[0].clone(), urls[0].replace("127.0.0.1", "localhost")];
    assert_advises(&twice, "same_server_twice", "only once").await;
    assert_healthy(&urls, "").await;
}

#[tokio::test]
async fn group_is_repaired() {
    let group = Group::start(2).await;
    let sentinels = group.0.sentinels();
    let said = refusal(&[sentinels[0].url()], "", "it is a sentinel").await;
    let url = between(&said, "write ", ";").replace("HOST:PORT", &sentinels[0].addr().to_string());
    refusal(
        std::slice::from_ref(&url),
        "",
        "a name that SENTINEL MASTERS lists",
    )
    .await;
    let urls = [url.replace("NAME", SERVICE_NAME)];
    let on_each = async |line: &str| {
        for sentinel in sentinels {
            send(sentinel, line).await;
        }
    };
    on_each(&format!("SENTINEL SET {SERVICE_NAME} quorum 3")).await;
    assert_advises(&urls, "too_few_sentinels", "the smallest majority").await;
    on_each(&format!("SENTINEL SET {SERVICE_NAME} quorum 1")).await;
    on_each(between(
        &advice(&urls, "", "small_sentinel_quorum").await,
        "run ",
        ";",
    ))
    .await;
    assert_healthy(&urls, "").await;

    let has_replicas = async |count: &str| {
        eventually(count, async || {
            info(&group.0.nodes()[0], "connected_slaves").await == count
        })
        .await;
    };
    let (other, _) = one_server().await;
    group.0.nodes()[1].kill().await.unwrap();
    has_replicas("0").await;
    assert_advises(&urls, "no_standby", "start a replica").await;
    send(
        &other.nodes()[0],
        &format!("REPLICAOF 127.0.0.1 {}", group.0.nodes()[0].addr().port()),
    )
    .await;
    has_replicas("1").await;
    sentinels[2].kill().await.unwrap();
    assert_advises(&urls, "sentinels_missing", "reach every sentinel").await;
    sentinels[2].restart(Data::Keep).await.unwrap();
    assert_healthy(&urls, "").await;
}

#[tokio::test]
async fn cluster_is_repaired() {
    let cluster = Cluster::start(3, 0).await;
    let server = &cluster.0.nodes()[0];
    let said = refusal(&[server.url()], "", "a member of a cluster").await;
    let urls = [between(&said, "write ", " as").replace("HOST:PORT", &server.addr().to_string())];
    send(server, "CONFIG SET cluster-require-full-coverage yes").await;
    send(
        server,
        &advice(&urls, "", "full_coverage")
            .await
            .replace("use", "CONFIG SET"),
    )
    .await;
    send(server, "ACL SETUSER default resetchannels").await;
    assert_eq!(
        advice(&urls, "", "cannot_subscribe").await,
        "give the user &quorlock:*"
    );
    send(server, "ACL SETUSER default &quorlock:*").await;
    assert_healthy(&urls, "").await;
    let said = refusal(&[format!("{}?partitions=2", urls[0])], "", "partitions=").await;
    assert_locks(&[format!("{}?{}", urls[0], between(&said, "write ", " in"))], "").await;

    send(server, "CONFIG SET cluster-require-full-coverage yes").await;
    send(server, "CLUSTER DELSLOTS 0").await;
    eventually("the cluster is down", async || {
        common::tell(server, &["CLUSTER", "INFO"])
            .await
            .as_str()
            .unwrap()
            .contains("cluster_state:fail")
    })
    .await;
    let advised = advice(&urls, "--connect-timeout 2s", "cluster_down").await;
    send(
        server,
        &format!("CONFIG SET {}", between(&advised, "; ", " lets")),
    )
    .await;

    let last = &cluster.0.nodes()[2];
    last.stop().unwrap();
    assert!(
        advice(&urls, "--connect-timeout 5s", "masters_missing")
            .await
            .contains("let clients reach them")
    );
    last.resume().unwrap();
    assert_healthy(&urls, "").await;
}

#[tokio::test]
async fn uncovered_slot_is_fixed_needs_redis_cli() {
    let cluster = Cluster::start(1, 0).await;
    let (server, urls) = (&cluster.0.nodes()[0], [cluster.url()]);
    send(server, "CLUSTER DELSLOTS 2730 8192").await;
    refusal(&urls, "--connect-timeout 2s", "redis-cli --cluster fix").await;
    fix(server).await;
    assert_locks(&urls, "").await;
}

async fn fix(server: &TestNode) {
    let mut fix = tokio::process::Command::new("sh");
    let script = format!("yes yes | redis-cli --cluster fix {}", server.addr());
    fix.args(["-c", &with_installed_cli(&script)]);
    assert!(fix.output().await.unwrap().status.success());
}

#[tokio::test]
async fn interrupted_move_of_a_slot_is_fixed_needs_redis_cli() {
    let cluster = Cluster::start(3, 0).await;
    let (servers, urls) = (cluster.0.nodes(), [cluster.url()]);
    let (from, to) = (id(&servers[0]).await, id(&servers[1]).await);
    send(&servers[1], &format!("CLUSTER SETSLOT 2730 IMPORTING {from}")).await;
    send(&servers[0], &format!("CLUSTER SETSLOT 2730 MIGRATING {to}")).await;
    let (_, said) = tool(&urls, "status").await;
    assert!(said.contains("--cluster fix finish the move"), "{said}");
    fix(&servers[0]).await;
    cluster.agreed().await;
    assert_eq!(cluster.owner(2_730, 2).await, Some(1));
    let (code, said) = tool(&urls, "status").await;
    assert!(code == 0 && !said.contains("is moving"), "{said}");
    assert_locks(&urls, "").await;
}

#[tokio::test]
async fn single_shard_waits_for_its_replica_or_gives_way_to_three() {
    let (one, three) = tokio::join!(Cluster::start(1, 1), Cluster::start(3, 0));
    let advised = advice(&[one.url()], "", "too_few_shards").await;
    assert_locks(&[one.url()], between(&advised, "pass ", ",")).await;
    assert!(common::calls(&one.0.nodes()[0], "wait").await > 0);
    assert_healthy(&[three.url()], "").await;
}

#[tokio::test]
async fn partitioned_cluster_is_repaired() {
    let cluster = Cluster::start(6, 0).await;
    let (servers, urls) = (cluster.0.nodes(), [format!("{}&partitions=2", cluster.url())]);
    assert_eq!(tool(&urls, "init --yes").await.0, 0);
    send(&servers[0], "CONFIG SET maxmemory-policy allkeys-lru").await;
    let (_, said) = tool(&urls, "status").await;
    let (_, said) = tool(&urls, between(&said, "cluster slots (`quorlock ", "`")).await;
    assert!(
        said.contains(&servers[0].addr().to_string()) && said.contains("[eviction]"),
        "{said}"
    );
    send(&servers[0], "CONFIG SET maxmemory-policy noeviction").await;

    // One shard gets two metadata slots.
    cluster.move_slot(2_730, 1, 3, std::time::Duration::ZERO).await;
    servers[3].stop().unwrap();
    let advised = advice(&urls, "--connect-timeout 5s", "home_slots").await;
    assert!(
        advised.contains("bring the shards of these slots back"),
        "{advised}"
    );
    servers[3].resume().unwrap();
    let found = findings(&urls, "").await;
    assert!(found.iter().all(|(code, _)| code != "home_slots"), "{found:?}");
    assert_locks(&urls, "").await;
}

#[tokio::test]
async fn demoted_server_gives_way_to_its_master() {
    let (testbed, said) = common::set_up("a request comes before the next heartbeat", async || {
        let testbed = Testbed::start(2).await.unwrap();
        let (master, demoted) = (&testbed.nodes()[0], &testbed.nodes()[1]);
        master.kill().await.unwrap();
        send(demoted, "CONFIG SET replica-serve-stale-data no").await;
        let redlock = common::unguarded([demoted.url()]).connect().await.unwrap();
        send(demoted, &format!("REPLICAOF 127.0.0.1 {}", master.addr().port())).await;
        let said = redlock.lock("job").try_acquire().await.unwrap_err().to_string();
        said.contains("MASTERDOWN").then_some((testbed, said))
    })
    .await;
    assert!(said.contains("master back, and let all clients use it"), "{said}");
    let urls = testbed.urls();
    testbed.nodes()[0].restart(Data::Keep).await.unwrap();
    eventually("the replica follows", async || {
        info(&testbed.nodes()[1], "master_link_status").await == "up"
    })
    .await;
    refusal(&urls[1..], "--connect-timeout 2s", "it is a replica").await;
    assert_locks(&urls[..1], "--no-restart-guard --acknowledged-by 1").await;
}
