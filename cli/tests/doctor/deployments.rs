//! The doctor names the kind of deployment, and the URL to use.

use common::group::Group;
use quorlock::testbed::{SERVICE_NAME, Testbed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{ON_ONE_HOST, examine, finds};
use crate::one_node;
use crate::support::{eventually, finish, json, keep_default_connect_timeout, text, with};

/// The sentinels of a test's group wait for an hour before a fail-over.
const SLOW: &str = "0 slow_fail_over";

#[tokio::test]
async fn sentinel_group_passes_and_parts_suggest_its_url() {
    let group = Group::start(2).await;
    let urls = [group.url()];
    let told = finds("a group", &urls, &[], 0, &[SLOW]).await;
    assert_eq!(told["deployment"]["kind"], "sentinel");

    let sentinel = &group.0.sentinels()[0];
    let told = finds(
        "a sentinel",
        &[sentinel.url()],
        &[],
        1,
        &["0 sentinel", "all too_few_nodes"],
    )
    .await;
    let url = format!(
        "redis-sentinel://{}?sentinelServiceName=quorlock",
        sentinel.addr()
    );
    assert!(
        told["findings"][0]["advice"].as_str().unwrap().contains(&url),
        "{told:#}"
    );
    finds("that URL", &[url], &[], 0, &[SLOW]).await;

    let master = [group.0.nodes()[0].url()];
    eventually("the sentinels listen", async || {
        examine(&master, &[]).await.1.contains("0 watched_by_sentinel")
    })
    .await;
    let of_master = [
        "0 replicas_connected",
        "0 watched_by_sentinel",
        "all too_few_nodes",
    ];
    let told = finds("its master", &master, &[], 0, &of_master).await;
    assert_eq!(told["deployment"]["kind"], "replicated_master");
    finds(
        "acknowledged",
        &master,
        &["--acknowledged-by", "1"],
        0,
        &of_master[1..],
    )
    .await;

    let unmet = ["0 too_few_replicas", SLOW];
    finds("too few replicas", &urls, &["--acknowledged-by", "2"], 1, &unmet).await;

    sentinel.kill().await.unwrap();
    group.0.nodes()[1].kill().await.unwrap();
    eventually("the replica has gone", async || {
        common::info(&group.0.nodes()[0], "connected_slaves").await == "0"
    })
    .await;
    finds(
        "a weak group",
        &urls,
        &[],
        0,
        &["0 sentinels_missing", "0 no_standby"],
    )
    .await;
}

#[tokio::test]
async fn single_and_multiple_masters_are_distinguished() {
    let testbed = Testbed::start(3).await.unwrap();
    let told = finds("three", &testbed.urls(), &[], 0, &[ON_ONE_HOST]).await;
    assert_eq!(told["deployment"]["kind"], "independent_masters");
    let told = json(&testbed.urls()[..1], &["doctor", "--key-prefix", "alone:"]).await;
    assert_eq!(told["deployment"]["kind"], "single_master");
}

/// Some managed services block the command. Waiters subscribe all the same.
#[tokio::test]
async fn missing_client_command_only_affects_names() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    common::tell(node, &["ACL", "SETUSER", "default", "-client"]).await;
    finds(
        "no CLIENT",
        &testbed.urls(),
        &[],
        0,
        &["0 cannot_set_name", "all too_few_nodes"],
    )
    .await;
    let _holder = crate::support::holder(&testbed.urls(), "job").await;
    eventually("the holder listens", async || {
        let channels = common::tell(node, &["PUBSUB", "CHANNELS"]).await;
        !channels.as_array().unwrap().is_empty()
    })
    .await;
}

/// Like twemproxy, the mock closes the connection at a command that it does not know.
#[tokio::test]
async fn limited_proxy_is_not_mistaken_for_tls_port() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = [format!("redis://{}", listener.local_addr().unwrap())];
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut request = [0; 512];
                while stream
                    .read(&mut request)
                    .await
                    .is_ok_and(|length| request[..length].ends_with(b"PING\r\n"))
                {
                    let _ = stream.write_all(b"+PONG\r\n").await;
                }
            });
        }
    });
    let output = finish(with(&urls, &["doctor", "--connect-timeout", "3s"])).await;
    let shown = text(&output.stdout);
    assert!(
        shown.contains("[proxy]") && !shown.contains("rediss://"),
        "{shown}"
    );
    assert_eq!(output.status.code(), Some(1), "{shown}");
}

/// Like Docker's published port without a server behind it, the mock accepts each connection and closes it.
#[tokio::test]
async fn a_forwarded_port_without_a_server_is_named_before_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let mut schemes = vec!["redis", "redis-cluster"];
    schemes.extend(cfg!(feature = "_tls").then_some("rediss"));
    let check = async |scheme| {
        let urls = [format!("{scheme}://{address}")];
        let (_, output) = crate::support::outcome(&urls, &["doctor", "--connect-timeout=3s"]).await;
        let before_tls = output.split("rediss://").next().unwrap();
        assert!(
            before_tls.contains("port is forwarded") && before_tls.contains("`bind`"),
            "{output}"
        );
        assert!(!output.contains("quorlock doctor"), "{output}");
    };
    futures_util::future::join_all(schemes.into_iter().map(check)).await;
}

#[tokio::test]
async fn cluster_passes_with_slots_on_three_shards() {
    let cluster = common::cluster::Cluster::start(3, 0).await;
    let urls = [cluster.url()];
    let told = finds("a cluster", &urls, &[], 0, &[ON_ONE_HOST]).await;
    assert_eq!(told["deployment"]["kind"], "cluster");
    assert_eq!(
        told["nodes"][1]["master"],
        cluster.0.nodes()[1].addr().to_string()
    );
    cluster.move_slot(8_192, 1, 0, std::time::Duration::ZERO).await;
    super::set(&cluster.0.nodes()[2], &[("cluster-require-full-coverage", "yes")]).await;
    let weak = [
        "1 restart_guard",
        "2 full_coverage",
        "all shared_shard",
        ON_ONE_HOST,
    ];
    finds("a weak cluster", &urls, &["--guard-window", "10m"], 0, &weak).await;
}

#[tokio::test]
async fn cluster_user_needs_channel_rights() {
    let cluster = common::cluster::Cluster::start(3, 0).await;
    let [first, second, _] = cluster.0.nodes() else {
        unreachable!()
    };
    let (needed, other): (&[&str], &[&str]) =
        match common::info(first, "redis_version").await.starts_with("6.") {
            true => (&["-publish", "-subscribe"], &[]),
            false => (&["-spublish", "-ssubscribe"], &["-publish", "-subscribe"]),
        };
    for (server, rules) in [(first, needed), (second, other)] {
        common::tell(server, &[&["ACL", "SETUSER", "default"], rules].concat()).await;
    }
    let lacking = ["0 cannot_publish", "0 cannot_subscribe", ON_ONE_HOST];
    finds("a restricted user", &[cluster.url()], &[], 0, &lacking).await;
}

/// Two of five sentinels are left, and were reset. They cannot tell whether the other three have promoted a replica.
#[tokio::test]
async fn sentinels_below_quorum_confirm_no_master() {
    keep_default_connect_timeout();
    let testbed = Testbed::builder().nodes(1).sentinels(5).start().await.unwrap();
    let (near, far) = testbed.sentinels().split_at(2);
    for sentinel in far {
        sentinel.kill().await.unwrap();
    }
    for sentinel in near {
        common::tell(sentinel, &["SENTINEL", "RESET", SERVICE_NAME]).await;
    }
    for sentinel in near {
        eventually("the two know each other", async || {
            let others = common::tell(sentinel, &["SENTINEL", "SENTINELS", SERVICE_NAME]).await;
            others.as_array().unwrap().len() == 1
        })
        .await;
    }
    let urls = [format!(
        "redis-sentinel://{}?sentinelServiceName={SERVICE_NAME}",
        near[0].addr()
    )];
    let run = with(&urls, &["run", "--no-wait", "job", "--", "true"]);
    let (output, (code, _, told)) = tokio::join!(finish(run), examine(&urls, &[]));
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "{said}");
    let words = "quorum setting is 3, but its group is known to have only 2";
    assert!(said.contains(words), "{said}");
    assert!(code == Some(69) && told.to_string().contains(words), "{told:#}");
}

#[tokio::test]
async fn unanimous_sentinel_quorum_tolerates_no_loss() {
    let group = Group::start(2).await;
    for sentinel in group.0.sentinels() {
        common::tell(sentinel, &["SENTINEL", "SET", SERVICE_NAME, "quorum", "3"]).await;
    }
    finds(
        "quorum 3 of 3",
        &[group.url()],
        &[],
        0,
        &["0 too_few_sentinels", SLOW],
    )
    .await;
}

#[tokio::test]
async fn seed_outside_cluster_is_reported_and_unused() {
    let cluster = common::cluster::Cluster::start(1, 1).await;
    let [member, seed] = cluster.0.nodes() else {
        unreachable!()
    };
    common::tell(member, &["CLUSTER", "FORGET", &common::cluster::id(seed).await]).await;
    common::tell(seed, &["CLUSTER", "RESET"]).await;
    let urls = [cluster.url_of(1)];
    let run = ["run", "--no-wait", "job", "--", "true"];
    let output = finish(with(&urls, &run)).await;
    assert_eq!(output.status.code(), Some(78));
    let (_, found, told) = examine(&urls, &[]).await;
    assert!(found.contains("0 seed_without_cluster"), "{told:#}");
    for said in [text(&output.stderr), told.to_string()] {
        assert!(
            said.contains(&format!("the seed {} belongs to no cluster", seed.addr())),
            "{said}"
        );
        assert!(
            !said.contains("assign") && !said.contains("--cluster fix"),
            "{said}"
        );
    }

    let with_a_member = [format!("{}?node={}", urls[0], member.addr())];
    let output = finish(with(&with_a_member, &run)).await;
    assert!(output.status.success(), "{}", text(&output.stderr));
}

#[tokio::test]
async fn unlimited_cluster_links_are_reported_needs_sharded_channels() {
    let cluster = common::cluster::Cluster::start(3, 0).await;
    let urls = [cluster.url()];
    let unlimited = async || {
        let (_, found, _) = examine(&urls, &[]).await;
        Vec::from_iter(
            found
                .into_iter()
                .filter(|found| found.ends_with(" cluster_links_unlimited")),
        )
    };
    assert_eq!(unlimited().await, [""; 0]);
    super::set(&cluster.0.nodes()[1], &[("cluster-link-sendbuf-limit", "0")]).await;
    assert_eq!(unlimited().await, ["1 cluster_links_unlimited"]);
}
