//! Jobs that start while their servers are still being set up, and jobs whose settings are wrong.

use std::time::Duration;

use common::cluster::Cluster;
use common::{master_with_replica, tell};
use quorlock::testbed::{SERVICE_NAME, Testbed};

use crate::support::{Running, ends, with};

const WAITING: &str = "in case a failover or a setup is under way";

/// Starts a job, and returns it with the line that says that it waits.
async fn start_waiting(urls: &[String], line: &str) -> (Running, String) {
    let mut job = Running::start(with(urls, &Vec::from_iter(line.split(' '))));
    loop {
        let warning = job.said().await;
        if warning.contains(WAITING) {
            return (job, warning);
        }
    }
}

#[tokio::test]
async fn jobs_wait_for_a_cluster_that_is_being_created() {
    let builder = Testbed::builder().nodes(1).arg("cluster-enabled", "yes");
    let testbed = builder.start().await.unwrap();
    let server = &testbed.nodes()[0];
    let urls = [format!("redis-cluster://{}?restart_guard=off", server.addr())];
    let mut jobs = Vec::new();
    for line in [
        "run --wait 1h job -- true",
        "run --wait forever report -- true",
        "lead service -- true",
    ] {
        jobs.push(start_waiting(&urls, line).await.0);
    }
    let slots = Vec::from_iter((0..16_384).map(|slot| slot.to_string()));
    let words = ["CLUSTER", "ADDSLOTS"]
        .into_iter()
        .chain(slots.iter().map(String::as_str));
    tell(server, &Vec::from_iter(words)).await;
    for job in jobs {
        let (code, stderr) = job.end().await;
        assert!(code == Some(0) && !stderr.contains(WAITING), "{stderr}");
    }
}

#[tokio::test]
async fn a_job_names_an_unknown_group_once_while_it_waits() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let urls = [testbed.urls()[0].replace(&format!("={SERVICE_NAME}"), "=late")];
    let (job, warning) = start_waiting(&urls, "run --no-restart-guard --wait 1h job -- true").await;
    assert!(warning.contains("no master called \"late\""), "{warning}");
    let port = testbed.nodes()[0].addr().port().to_string();
    let monitor = ["SENTINEL", "MONITOR", "late", "127.0.0.1", &port, "1"];
    tell(&testbed.sentinels()[0], &monitor).await;
    let (code, stderr) = job.end().await;
    assert!(
        code == Some(0) && !stderr.contains("no master called"),
        "{stderr}"
    );
}

/// `tests/simulated/cold/passing_states.rs` checks when the warning comes.
#[tokio::test]
async fn a_quiet_job_names_an_unknown_group_that_lasts_and_keeps_waiting() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let urls = [testbed.urls()[0].replace(&format!("={SERVICE_NAME}"), "=late")];
    let line = "run -q --no-restart-guard --wait 1h job -- true";
    let mut job = Running::start(with(&urls, &Vec::from_iter(line.split(' '))));
    // The tests' patience alone would end before the warning is due.
    tokio::time::sleep(Duration::from_mins(1)).await;
    let warning = job.said().await;
    assert!(
        warning.contains("after a minute") && warning.contains("no master called \"late\""),
        "{warning}"
    );
    let port = testbed.nodes()[0].addr().port().to_string();
    let monitor = ["SENTINEL", "MONITOR", "late", "127.0.0.1", &port, "1"];
    tell(&testbed.sentinels()[0], &monitor).await;
    assert_eq!(job.end().await, (Some(0), String::new()));
}

/// The tests' patience is far shorter than the hour that these jobs may wait.
#[tokio::test]
async fn wrong_passwords_and_urls_end_a_patient_job_at_once() {
    let (secured, cluster) = (crate::secured(2, "right").await, Cluster::start(1, 0).await);
    let replicated = master_with_replica(Testbed::builder()).await;
    let [master, replica] = <[String; 2]>::try_from(replicated.urls()).unwrap();
    let wrong = Vec::from_iter(secured.urls().iter().map(|url| url.replace("right", "wrong")));
    let as_cluster = master.replace("redis:", "redis-cluster:");
    let as_group = master.replace("redis:", "redis-sentinel:") + "?sentinelServiceName=x";
    let member = cluster.0.nodes()[0].url();
    for (urls, code, words) in [
        (wrong.clone(), 69, "WRONGPASS"),
        (vec![as_cluster], 78, "not part of a cluster"),
        (vec![as_group], 78, "not a sentinel"),
        // The end of the replica's state would not help these jobs.
        ([wrong, vec![replica.clone()]].concat(), 78, "it is a replica"),
        (vec![master, replica, member], 78, "a member of a cluster"),
    ] {
        let output = ends(&urls, "run --wait 1h --connect-timeout 1h job -- true", code).await;
        assert!(output.contains(words) && !output.contains(WAITING), "{output}");
    }
}
