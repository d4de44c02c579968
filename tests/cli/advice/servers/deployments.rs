//! URLs of the wrong kind, replicas, sentinels and clusters.

use common::cluster::Cluster;
use common::group::Group;
use common::{eventually, info};
use quorlock::testbed::{Data, SERVICE_NAME, Testbed};

use super::{advice, assert_advises, assert_healthy, assert_locks, between, one_server, refusal, send};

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
async fn uncovered_slot_is_fixed() {
    let cluster = Cluster::start(1, 0).await;
    let (server, urls) = (&cluster.0.nodes()[0], [cluster.url()]);
    send(server, "CLUSTER DELSLOTS 2730 8192").await;
    refusal(&urls, "--connect-timeout 2s", "redis-cli --cluster fix").await;
    let mut fix = tokio::process::Command::new("sh");
    fix.args([
        "-c",
        &format!("yes yes | redis-cli --cluster fix {}", server.addr()),
    ]);
    assert!(fix.output().await.unwrap().status.success());
    assert_locks(&urls, "").await;
}
