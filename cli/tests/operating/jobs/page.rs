//! The exporter's page leads an operator to the jobs that need attention.

use quorlock::testbed::Testbed;

use super::faults::user;
use super::{assert_has, daily, succeed_earlier};
use crate::one_node;
use crate::operating::exporter::{exporter, get};
use crate::support::{ends, eventually};

async fn page_with_findings(testbed: &Testbed) -> String {
    let (_exporter, url) = exporter(&testbed.urls(), "127.0.0.1:0").await;
    eventually("the doctor has looked", async || {
        get(&url, "/").await.1.contains("Findings at")
    })
    .await;
    get(&url, "/").await.1
}

fn headline(page: &str) -> &str {
    page.lines().find(|line| line.starts_with("<h1>")).unwrap()
}

#[tokio::test]
async fn failed_and_overdue_jobs_are_in_the_headline_and_above_the_findings() {
    let testbed = one_node().await;
    succeed_earlier(&testbed, "stopped", 3).await;
    for name in ["backup", "export"] {
        ends(&testbed.urls(), &daily(&format!("{name} -- false")), 1).await;
    }
    ends(&testbed.urls(), &daily("a-healthy-job -- true"), 0).await;

    let page = page_with_findings(&testbed).await;
    assert_has(
        headline(&page),
        &["\"bad\">2 failed jobs", "\"bad\">1 overdue job"],
    );
    let parts = ["<table", "backup", "stopped", "a-healthy-job", "Findings at"];
    assert!(parts.map(|part| page.find(part).unwrap()).is_sorted(), "{page}");
}

#[tokio::test]
async fn healthy_jobs_are_not_in_the_headline() {
    let testbed = one_node().await;
    ends(&testbed.urls(), &daily("backup -- true"), 0).await;
    let page = page_with_findings(&testbed).await;
    assert!(!headline(&page).contains("job"), "{page}");
}

#[tokio::test]
async fn an_exporter_that_may_not_scan_says_so_in_the_headline() {
    let testbed = one_node().await;
    let (_exporter, url) = exporter(&user(&testbed, &[]).await, "127.0.0.1:0").await;
    let (_, page) = get(&url, "/").await;
    assert_has(headline(&page), &["\"good\">", "\"bad\">cannot list all jobs"]);
    assert_has(&page, &["+scan"]);
    // These two gauges make `QuorlockJobsNotSeen` fire.
    assert_has(
        &get(&url, "/metrics").await.1,
        &[
            "\nquorlock_exporter_job_list_is_uncertain 1\n",
            "\nquorlock_exporter_gives_locks 1\n",
        ],
    );
}

#[tokio::test]
async fn a_finding_that_all_nodes_share_is_stated_once() {
    let servers = Testbed::builder()
        .nodes(3)
        .arg("appendonly", "yes")
        .arg("appendfsync", "everysec")
        .arg("maxmemory", "1gb")
        .arg("maxmemory-policy", "allkeys-lru");
    let page = page_with_findings(&servers.start().await.unwrap()).await;
    for finding in ["appendfsync is everysec", "allkeys-lru"] {
        assert_eq!(page.matches(finding).count(), 1, "{finding}: {page}");
    }
    assert_has(&page, &["each node"]);
}
