//! The jobs in the exporter's metrics and on its page.

use common::tell;

use super::{HOST, assert_has, daily, edit, first_line, listed, stored, succeed_earlier};
use crate::one_node;
use crate::operating::exporter::{exporter, get};
use crate::support::{ends, eventually};

pub(super) fn sample(metrics: &str, name: &str, resource: &str) -> Option<u64> {
    let series = format!("quorlock_exporter_job_{name}{{resource=\"{resource}\"}} ");
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

#[tokio::test]
async fn jobs_are_served_until_they_are_forgotten() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    succeed_earlier(&testbed, "stopped", 3).await;
    ends(&urls, &daily("failing -- false"), 1).await;
    let (_exporter, url) = exporter(&urls, "127.0.0.1:0").await;
    let (_, metrics) = get(&url, "/metrics").await;
    let success = sample(&metrics, "last_success_timestamp_seconds", "stopped").unwrap();
    let first_start = sample(&metrics, "first_start_timestamp_seconds", "failing").unwrap();
    assert!((first_start - success).abs_diff(3 * 86_400) < 600, "{metrics}");
    assert_eq!(
        sample(&metrics, "last_success_timestamp_seconds", "failing"),
        None
    );
    for (resource, code) in [("stopped", 0), ("failing", 1)] {
        assert_eq!(sample(&metrics, "last_exit_code", resource), Some(code));
        assert_eq!(sample(&metrics, "failed", resource), Some(code));
        assert_eq!(sample(&metrics, "period_seconds", resource), Some(86_400));
    }
    assert_has(
        &metrics,
        &[
            "job_list_is_cut 0\n",
            "job_list_is_uncertain 0\n",
            "locks_held 0\n",
        ],
    );
    assert_has(
        &get(&url, "/").await.1,
        &["2 scheduled jobs", "<b>failing</b>", "with exit code 1"],
    );

    ends(&urls, "jobs --forget stopped", 0).await;
    eventually("the job's series end", async || {
        let (_, metrics) = get(&url, "/metrics").await;
        metrics.contains("\"failing\"") && !metrics.contains("\"stopped\"")
    })
    .await;
}

#[tokio::test]
async fn a_cut_list_keeps_failed_and_overdue_jobs() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    succeed_earlier(&testbed, "healthy", 1).await;
    let copy = "for i = 1, 1000 do redis.call('SET', 'quorlock:job' .. i .. '#job#views', ARGV[1]) end";
    tell(node, &["EVAL", copy, "0", &stored(node, "healthy").await]).await;
    succeed_earlier(&testbed, "z-overdue", 3).await;
    ends(&urls, &daily("z-failed -- false"), 1).await;
    assert_eq!(listed(&urls, "*").await.len(), 1_003);

    let (_exporter, url) = exporter(&urls, "127.0.0.1:0").await;
    eventually("the jobs have been read", async || {
        get(&url, "/metrics").await.1.contains("job_list_is_cut 1\n")
    })
    .await;
    let (_, metrics) = get(&url, "/metrics").await;
    assert_eq!(metrics.matches("job_period_seconds{").count(), 1_000);
    assert_has(&metrics, &["\"z-overdue\"", "\"z-failed\""]);
    assert_has(
        &get(&url, "/").await.1,
        &["1003 scheduled jobs", "The first 1000"],
    );
}

#[tokio::test]
async fn names_of_jobs_and_hosts_stay_text() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    ends(&urls, &daily("job -- false"), 1).await;
    edit(&testbed, "job", |fields| {
        fields[HOST] = "<i>%1B[2J%0Aweb".to_owned()
    })
    .await;
    let name = "<b>\"\\\u{1b}[2J\nx";
    tell(node, &["RENAME", &super::key("job"), &super::key(name)]).await;

    let (shown_name, shown_host) = (r#"<b>"\\u{1b}[2J\nx"#, r"<i>\u{1b}[2J\nweb");
    let table = ends(&urls, "jobs", 0).await;
    assert_eq!(table.lines().count(), 2, "{table}");
    assert_has(&table, &[shown_name, shown_host]);
    assert_has(&first_line(&urls, name).await, &[shown_name, shown_host]);
    assert_eq!(listed(&urls, "*").await[0]["resource"], name);

    let (_exporter, url) = exporter(&urls, "127.0.0.1:0").await;
    let (_, page) = get(&url, "/").await;
    assert_has(
        &page,
        &[
            r"<b>&lt;b&gt;&quot;\\u{1b}[2J\nx</b>",
            r"on &lt;i&gt;\u{1b}[2J\nweb at",
        ],
    );
    let (_, metrics) = get(&url, "/metrics").await;
    assert_eq!(
        sample(&metrics, "last_exit_code", "<b>\\\"\\\\\u{1b}[2J\\nx"),
        Some(1)
    );
}
