//! `run --overdue-after`: how long a job may go without a success.

use common::tell;
use serde_json::json;

use super::exporter::sample;
use super::{age_record, assert_has, daily, day, first_line, job, key, listed, start, succeed_earlier};
use crate::one_node;
use crate::operating::exporter::{exporter, get};
use crate::support::{ends, finish, text, with};

#[tokio::test]
async fn the_option_replaces_the_two_periods() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (name, hours, days_ago) in [("strict", 24, 1), ("weekdays", 74, 3)] {
        let run = daily(&format!("--overdue-after {hours}h {name} -- true"));
        ends(&urls, &run, 0).await;
        ends(&urls, &format!("break --mark {} {name}", day(0)), 0).await;
        age_record(&testbed, name, days_ago).await;
    }
    succeed_earlier(&testbed, "usual", 1).await;

    let (_exporter, url) = exporter(&urls, "127.0.0.1:0").await;
    let (_, metrics) = get(&url, "/metrics").await;
    for (name, hours, is_overdue) in [
        ("strict", 24, true),
        ("weekdays", 74, false),
        ("usual", 48, false),
    ] {
        let listed = listed(&urls, name).await.remove(0);
        assert_eq!(
            json!([listed["is_overdue"], listed["overdue_after_ms"]]),
            json!([is_overdue, hours * 3_600_000])
        );
        let table = ends(&urls, &format!("jobs {name}"), 0).await;
        assert_eq!(table.contains("overdue"), is_overdue, "{table}");
        let line = first_line(&urls, name).await;
        assert_eq!(line.contains("overdue"), is_overdue, "{line}");
        assert_eq!(
            sample(&metrics, "overdue_after_seconds", name),
            Some(hours * 3_600)
        );
    }
    assert_has(
        &ends(&urls, "show weekdays", 0).await,
        &["; overdue after 74h without a success"],
    );
}

#[tokio::test]
async fn the_option_lengthens_the_records_life_until_a_run_lacks_it() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    for (options, life_in_days, overdue_after_ms) in [
        ("--once-per 5m --overdue-after 10d", 14, 10 * 86_400_000),
        ("--once-per 1h --overdue-after 3650d", 3_685, 3_650 * 86_400_000),
        ("--once-per 5m", 4, 600_000_u64),
    ] {
        ends(&urls, &format!("run {options} job -- false"), 1).await;
        let life = tell(node, &["TTL", &key("job")]).await.as_int().unwrap();
        assert!(life.abs_diff(life_in_days * 86_400) < 600, "{options}: {life}");
        assert_eq!(job(&urls, "job").await["overdue_after_ms"], overdue_after_ms);
    }
}

/// Runs a daily job, and frees the day for the next run.
async fn run_once_more(urls: &[String], options: &str, code: i32) {
    let command = if code == 0 { "true" } else { "false" };
    ends(urls, &daily(&format!("{options} job -- {command}")), code).await;
    if code == 0 {
        ends(urls, &format!("break --mark {} job", day(0)), 0).await;
    }
}

async fn tolerance_in_hours(urls: &[String]) -> u64 {
    job(urls, "job").await["overdue_after_ms"].as_u64().unwrap() / 3_600_000
}

#[tokio::test]
async fn the_tolerance_is_that_of_the_last_success_or_else_of_the_last_run() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (step, options, code, hours) in [
        ("a first failure", "--overdue-after 75h", 1, 75),
        ("a failure without any success", "--overdue-after 27h", 1, 27),
        ("Friday's success", "--overdue-after 75h", 0, 75),
        ("Monday's failure", "--overdue-after 27h", 1, 75),
        ("a failure without the option", "", 1, 75),
        ("Monday's success", "--overdue-after 27h", 0, 27),
        ("Friday's failure", "--overdue-after 75h", 1, 27),
        ("a success without the option", "", 0, 48),
        ("a failure with a new option", "--overdue-after 75h", 1, 48),
    ] {
        run_once_more(&urls, options, code).await;
        assert_eq!(tolerance_in_hours(&urls).await, hours, "{step}");
    }
}

#[tokio::test]
async fn mondays_run_is_not_overdue_while_it_runs_but_a_hanging_job_is() {
    for (days_ago, is_overdue) in [(3, false), (4, true)] {
        let testbed = one_node().await;
        let urls = testbed.urls();
        run_once_more(&urls, "--overdue-after 75h", 0).await;
        age_record(&testbed, "job", days_ago).await;
        let _running = start(&testbed, "--overdue-after 27h --name west", "job", 0).await;
        let job = job(&urls, "job").await;
        assert_eq!(job["is_overdue"], is_overdue, "{job}");
        assert_eq!(job["last_run"]["name"], "west");
    }
}

#[tokio::test]
async fn the_record_outlasts_the_tolerance_of_the_last_success() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    run_once_more(&urls, "--overdue-after 40d", 0).await;
    run_once_more(&urls, "--overdue-after 27h", 1).await;
    let life = tell(node, &["TTL", &key("job")]).await.as_int().unwrap();
    assert!(life.abs_diff(75 * 86_400) < 600, "{life}");
}

#[tokio::test]
async fn the_option_never_decides_whether_the_command_runs() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    ends(&urls, &daily("--overdue-after 24h job -- true"), 0).await;
    age_record(&testbed, "job", 3).await;
    ends(&urls, &daily("--overdue-after 24h -E 9 job -- true"), 9).await;
}

#[tokio::test]
async fn typed_values_are_understood_and_no_variable_is_read() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for typed in [
        "27h",
        "27H",
        "1d 3h",
        "1day3hours",
        "27 hours",
        "P1DT3H",
        "'27h'",
        " 27h\r",
    ] {
        let run = [
            "run",
            "--once-per=day",
            "--overdue-after",
            typed,
            "job",
            "--",
            "false",
        ];
        assert_eq!(finish(with(&urls, &run)).await.status.code(), Some(1), "{typed}");
        assert_eq!(
            job(&urls, "job").await["overdue_after_ms"],
            27 * 3_600_000,
            "{typed}"
        );
    }
    // A variable would apply one job's value to all jobs of a host.
    let mut run = with(&urls, &["run", "--once-per=day", "job", "--", "false"]);
    run.env("QUORLOCK_OVERDUE_AFTER", "27h");
    finish(run).await;
    assert_eq!(job(&urls, "job").await["overdue_after_ms"], 48 * 3_600_000);
}

#[tokio::test]
async fn mistaken_values_are_refused() {
    for (options, message) in [
        (
            "--once-per day --overdue-after 3h",
            "which can last 1d. It counts from the last success",
        ),
        ("--once-per month --overdue-after 1month", "which can last 31d"),
        ("--once-per 90m --overdue-after 0s", "which can last 1h30m"),
        ("--once-per day --overdue-after 27", "time unit needed"),
        ("--once-per day --overdue-after 3651d", "at most 3650d"),
        ("--once-for key --overdue-after 27h", "needs --once-per"),
        ("--overdue-after 27h", "needs --once-per"),
    ] {
        let words = format!("run {options} job -- true");
        let output = finish(with(&[], &Vec::from_iter(words.split(' ')))).await;
        assert_eq!(output.status.code(), Some(2), "{options}");
        assert_has(&text(&output.stderr), &[message]);
    }
}
