//! The data of 0.5.0.

use super::Stored;
use crate::released::ends;
use crate::support::json;

#[tokio::test]
async fn reads_the_records_of_jobs() {
    let stored = Stored::start(&["0.5.0/jobs.keys"]).await;
    let backup = json(&stored.urls(), &["jobs", "backup"]).await;
    assert_eq!(backup["zone"], "Europe/Berlin");
    assert_eq!(backup["last_success"], "2027-01-07T02:06:00.000Z");
    assert_eq!(backup["last_run"]["host"], "web 2");
    assert_eq!(backup["last_run"]["period"], "2027-01-08");
    assert_eq!(backup["last_run"]["exit_code"], 3);
    assert_eq!(backup["last_run"]["max_attempts"], 2);

    let export = json(&stored.urls(), &["jobs", "export"]).await;
    assert_eq!(export["last_run"]["outcome"], "lease_lost");
    let import = json(&stored.urls(), &["jobs", "import"]).await;
    assert_eq!(import["last_run"]["host"], "web-1");
    assert!(import["last_run"]["ended"].is_null(), "{import}");
}

#[tokio::test]
async fn a_new_run_joins_the_record() {
    let stored = Stored::start(&["0.5.0/jobs.keys"]).await;
    ends(&stored.urls(), "run --once-per day --tz UTC backup -- true", 0).await;
    let backup = json(&stored.urls(), &["jobs", "backup"]).await;
    assert_eq!(backup["first_start"], "2027-01-07T02:04:00.000Z");
    assert_eq!(backup["last_run"]["outcome"], "succeeded");
}
