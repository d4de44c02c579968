//! The data of 0.6.0.

use super::Stored;
use crate::released::ends;
use crate::support::json;

const HOUR_MS: u64 = 3_600_000;

#[tokio::test]
async fn reads_the_optional_fields_of_records() {
    let stored = Stored::start(&["0.6.0/jobs.keys"]).await;
    let payroll = json(&stored.urls(), &["jobs", "payroll"]).await;
    assert_eq!(payroll["overdue_after_ms"], 75 * HOUR_MS);
    assert_eq!(payroll["last_success"], "2027-01-09T10:49:39.933Z");
    assert_eq!(payroll["last_run"]["name"], "west 1");
    assert_eq!(payroll["last_run"]["outcome"], "succeeded");

    let export = json(&stored.urls(), &["jobs", "export"]).await;
    assert_eq!(export["overdue_after_ms"], 27 * HOUR_MS);
    assert_eq!(export["last_run"]["name"], "east");
    assert_eq!(export["last_run"]["max_attempts"], 2);
    assert_eq!(export["last_run"]["has_reached_time_limit"], true);
}

#[tokio::test]
async fn a_failed_run_keeps_only_the_tolerance_of_a_stored_success() {
    let stored = Stored::start(&["0.6.0/jobs.keys"]).await;
    for (name, hours) in [("payroll", 75), ("export", 30)] {
        let run = format!("run --once-per day --tz UTC --overdue-after 30h {name} -- false");
        ends(&stored.urls(), &run, 1).await;
        let job = json(&stored.urls(), &["jobs", name]).await;
        assert_eq!(job["overdue_after_ms"], hours * HOUR_MS, "{name}");
        assert_eq!(job["last_run"]["outcome"], "failed", "{name}");
    }
}
