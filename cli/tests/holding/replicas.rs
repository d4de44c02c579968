//! Nodes with replicas, nodes that have become replicas, and Sentinel groups.

use common::{info, master_with_replica, tell};
use quorlock::testbed::{TestNode, Testbed};

use crate::support::{Running, eventually, outcome, with};
use crate::testbed;

async fn follow(replica: &TestNode, master: &TestNode) {
    tell(master, &["CONFIG", "SET", "repl-diskless-sync-delay", "0"]).await;
    tell(
        replica,
        &["REPLICAOF", "127.0.0.1", &master.addr().port().to_string()],
    )
    .await;
    eventually("the replica follows", async || {
        info(replica, "master_link_status").await == "up"
    })
    .await;
}

async fn ends(urls: &[String], arguments: &[&str], code: i32) -> String {
    let (ended, said) = outcome(urls, arguments).await;
    assert_eq!(ended, code, "{arguments:?}: {said}");
    said
}

#[tokio::test]
async fn demoted_master_does_not_stop_runs() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let [first, second, third] = testbed.nodes() else {
        unreachable!()
    };
    let run = ["run", "job", "--", "true"];
    ends(&urls, &run, 0).await;
    follow(third, first).await;
    ends(&urls, &run, 0).await;
    // The operator still gets an alarm.
    let said = ends(&urls, &["status"], 78).await;
    assert!(
        said.contains("it is a replica") && !said.contains("new clients get no locks"),
        "{said}"
    );
    follow(second, first).await;
    assert!(ends(&urls, &run, 78).await.contains("it is a replica"));
}

#[tokio::test]
async fn jobs_wait_for_the_master_while_the_address_leads_to_a_replica() {
    let testbed = master_with_replica(Testbed::builder().proxies(true)).await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let urls = [master.url()];
    let address = master.proxy().unwrap();
    let handle = crate::support::json(
        &urls,
        &["acquire", "--json", "--ttl=1h", "--guard-window=1h", "long"],
    )
    .await;
    let extend = format!(
        "extend --connect-timeout 1m {}",
        handle["handle"].as_str().unwrap()
    );
    address.lead_to(replica.direct_addr());
    let mut jobs = Vec::new();
    for line in [
        "run --wait forever job -- true",
        "lead service -- true",
        "acquire --wait 1h deploy",
        &extend,
    ] {
        let mut job = Running::start(with(&urls, &Vec::from_iter(line.split(' '))));
        while !job.said().await.contains("a failover or a setup is under way") {}
        jobs.push(job);
    }
    address.lead_to(master.direct_addr());
    for job in jobs {
        let (code, said) = job.end().await;
        assert_eq!(code, Some(0), "{said}");
    }
}

#[tokio::test]
async fn single_attempts_and_operators_do_not_wait_for_a_master() {
    let testbed = master_with_replica(Testbed::builder()).await;
    let urls = [testbed.nodes()[1].url()];
    for line in [
        "run -n job -- true",
        "run -n --connect-timeout 2m job -- true",
        "status",
        "doctor",
        "window",
    ] {
        let (code, said) = outcome(&urls, &Vec::from_iter(line.split(' '))).await;
        assert_ne!(code, 0, "{line}: {said}");
        assert!(
            said.contains("it is a replica") && !said.contains("waiting"),
            "{line}: {said}"
        );
    }
}

#[tokio::test]
async fn a_grant_counts_only_once_the_replicas_have_it() {
    let testbed = Testbed::start(2).await.unwrap();
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    follow(replica, master).await;
    let urls = [master.url()];
    let run = |replicas, wait| {
        [
            "run",
            "--acknowledged-by",
            replicas,
            "--wait",
            wait,
            "job",
            "--",
            "true",
        ]
    };
    ends(&urls, &run("1", "20s"), 0).await;
    assert!(ends(&urls, &run("2", "0s"), 69).await.contains("replica"));
    ends(&urls, &run("0", "0s"), 2).await;
}

#[tokio::test]
async fn commands_work_on_sentinel_testbed() {
    let tool = env!("CARGO_BIN_EXE_quorlock");
    let script = r#"set -e; echo "$QUORLOCK_NODES"; "$0" status; "$0" run job -- "$0" locks; "$0" members; "$0" window 30s"#;
    let said = ends(&[], &["testbed", "--sentinel", "--", "sh", "-c", script, tool], 0).await;
    assert!(
        said.starts_with("redis-sentinel://") && said.contains("quorlock@127.0.0.1:"),
        "{said}"
    );
    assert!(
        said.contains("1 of 1 nodes up") && said.contains("job: held"),
        "{said}"
    );
}

#[tokio::test]
async fn commands_work_on_cluster_testbed() {
    let tool = env!("CARGO_BIN_EXE_quorlock");
    let script =
        r#"set -e; "$0" status; "$0" run --once-per day job -- "$0" locks; "$0" members; "$0" window 30s"#;
    let said = ends(
        &[],
        &["testbed", "--cluster", "3", "--", "sh", "-c", script, tool],
        0,
    )
    .await;
    assert!(
        said.contains("slot:8192: up") && said.contains("job: held"),
        "{said}"
    );
}

#[tokio::test]
async fn typos_never_reveal_password() {
    let url = "redis-sentinel://127.0.0.1:1?sentinelServiceName=m&sentinelPassword=s3cret";
    let slips = [
        url.replace('?', "&"),
        url.replace('&', " &"),
        url.replace("=s3", "=top s3"),
    ];
    for slip in &slips {
        assert!(
            !ends(&[], &["status", "--node", slip], 2).await.contains("s3cret"),
            "{slip}"
        );
    }
    for forgetful in [&["status", url][..], &["members", url], &[url]] {
        assert!(!ends(&[], forgetful, 2).await.contains("s3cret"), "{forgetful:?}");
    }
}
