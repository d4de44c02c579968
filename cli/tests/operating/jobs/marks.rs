//! What the completion marks add to a job's record, or tell without one.

use std::num::NonZeroU8;
use std::time::{Duration, SystemTime};

use quorlock::testbed::Testbed;
use quorlock::{Occurrence, Period};
use serde_json::json;

use super::{age_record, assert_has, daily, day, first_line, job, listed};
use crate::one_node;
use crate::support::ends;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// Returns a period of `--once-per 365d`.
fn year(years_ago: u32) -> Occurrence {
    let moment = SystemTime::now() - years_ago * YEAR;
    Period::containing(moment, YEAR).unwrap().into()
}

/// Does a job with the library, which sets the mark and records nothing.
async fn succeed_unrecorded(testbed: &Testbed, name: &str, period: Occurrence) {
    let redlock = common::connect(testbed).await;
    let run = redlock.lock(name).run_once(period, async |_| anyhow::Ok(()));
    run.await.unwrap();
}

#[tokio::test]
async fn a_mark_of_another_length_does_not_count() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    // The longer period ends together with the shorter one, or with the one after it.
    ends(&urls, "run --once-per 364d job -- true", 0).await;
    ends(&urls, "run --once-per 182d job -- false", 1).await;
    let line = first_line(&urls, "job").await;
    assert_has(&line, &["job: not done for ", "with exit code 1; last success 2"]);
    assert_has(&ends(&urls, "jobs", 0).await, &["job  failed  1 "]);

    ends(&urls, "run -E 9 --once-per 182d job -- true", 0).await;
    assert_eq!(job(&urls, "job").await["state"], "done");
}

#[tokio::test]
async fn an_old_mark_of_a_fixed_length_still_tells_of_its_success() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    ends(&urls, "run --once-per 365d job -- false", 1).await;
    age_record(&testbed, "job", 3 * 365).await;
    succeed_unrecorded(&testbed, "job", year(3)).await;
    assert_eq!(
        first_line(&urls, "job").await,
        format!(
            "job: not done for {}: no start is recorded; last success for {}; the job is overdue",
            year(0),
            year(3)
        )
    );
    let listed = listed(&urls, "job").await.remove(0);
    assert_eq!(
        json!([listed["state"], listed["is_overdue"]]),
        json!(["not_started", true])
    );
    assert!(listed["last_success"].is_string(), "{listed}");
    assert_has(&ends(&urls, "jobs", 0).await, &[&format!("for {}", year(3))]);
}

#[tokio::test]
async fn a_later_failure_keeps_a_success_that_only_a_mark_tells_of() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (name, run, days, previous) in [
        ("calendar", daily("calendar -- false"), 1, day(1)),
        (
            "fixed",
            "run --once-per 365d fixed -- false".to_owned(),
            365,
            year(1),
        ),
    ] {
        ends(&urls, &run, 1).await;
        age_record(&testbed, name, days).await;
        succeed_unrecorded(&testbed, name, previous.clone()).await;
        let before = job(&urls, name).await["last_success"].take();
        assert!(before.is_string(), "{name}");

        ends(&urls, &run, 1).await;
        assert_eq!(job(&urls, name).await["last_success"], before, "{name}");
        let expected = format!("with exit code 1; last success for {previous}");
        assert_has(&first_line(&urls, name).await, &[&expected]);
    }
}

#[tokio::test]
async fn attempts_in_a_fixed_period_are_shown_without_a_record() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    succeed_unrecorded(&testbed, "old", year(1)).await;
    let redlock = common::connect(&testbed).await;
    for name in ["old", "new"] {
        let period = year(0).attempts(NonZeroU8::MIN);
        let run = redlock
            .lock(name)
            .run_once(period, async |_| Err::<(), _>(anyhow::anyhow!("failed")));
        run.await.unwrap_err();
    }
    // Without a success, only a scan finds the key that counts the attempts.
    assert_has(&ends(&urls, "show --marks new", 0).await, &["1 attempt"]);
    assert_eq!(
        first_line(&urls, "old").await,
        format!(
            "old: not done for {}: 1 attempt begun; last success for {}",
            year(0),
            year(1)
        )
    );
}
