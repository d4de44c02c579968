//! The records of scheduled jobs, shared by the last release and today's tool.

use quorlock::testbed::Testbed;
use serde_json::{Value, json};

use super::{TODAY, Tool, both_ways, released_tool};
use crate::support::AWAIT_ALL_NODES;

fn yearly(rest: &str) -> String {
    format!("run {AWAIT_ALL_NODES} --once-per year --tz UTC {rest}")
}

#[tokio::test]
#[ignore = "make compat"]
async fn both_tools_take_turns_on_one_job() {
    both_ways(3, async |one, other, _| {
        one.ends(&yearly("backup -- false"), 1).await;
        let failed = other.json("jobs backup").await;
        assert_eq!(failed["state"], "failed");

        other.ends(&yearly("backup -- true"), 0).await;
        let done = one.json("jobs backup").await;
        assert_eq!(done["state"], "done");
        assert_eq!(done["first_start"], failed["first_start"]);
        one.ends(&yearly("-E 9 backup -- true"), 9).await;
    })
    .await;
}

/// Checks that `jobs` and `show` of both tools give this state and exit code. Returns the first tool's object.
async fn agreed_job(tools: [&Tool; 2], state: &str, exit_code: u8) -> Value {
    let job = tools[0].json("jobs backup").await;
    assert_eq!(
        json!([job["state"], job["last_run"]["exit_code"]]),
        json!([state, exit_code])
    );
    for tool in tools {
        for other in [
            tool.json("jobs backup").await,
            tool.json("show backup").await["job"].take(),
        ] {
            for field in [
                "state",
                "first_start",
                "last_success",
                "overdue_after_ms",
                "is_overdue",
                "has_unreadable_record",
            ] {
                assert_eq!(other[field], job[field], "{field} of {}", tool.path);
            }
            for field in [
                "host",
                "started",
                "ended",
                "outcome",
                "exit_code",
                "name",
                "has_reached_time_limit",
            ] {
                assert_eq!(
                    other["last_run"][field], job["last_run"][field],
                    "{field} of {}",
                    tool.path
                );
            }
        }
    }
    job
}

#[tokio::test]
#[ignore = "make compat"]
async fn both_tools_read_the_same_tolerance_after_each_turn() {
    let testbed = Testbed::start(3).await.unwrap();
    let [today, released] = [TODAY, &released_tool()].map(|path| Tool::new(path, &testbed.urls()));
    let tools = [&today, &released];
    let optional = |job: &Value| {
        let run = &job["last_run"];
        let days = job["overdue_after_ms"].as_u64().unwrap() / 86_400_000;
        json!([run["name"], days, run["has_reached_time_limit"]])
    };
    let hung = "--name west --overdue-after 400d --max-hold 4s --kill-after 1s backup -- sleep 600";

    today.ends(&yearly(hung), 79).await;
    let first = agreed_job(tools, "lease_lost", 79).await;
    assert_eq!(optional(&first), json!(["west", 400, true]));

    released
        .ends(&yearly("--overdue-after 500d backup -- true"), 0)
        .await;
    assert_eq!(
        optional(&agreed_job(tools, "done", 0).await),
        json!([null, 500, false])
    );
    today.ends(&yearly("-E 9 backup -- true"), 9).await;
    let free_the_year = format!("break --mark {} backup", first["period"].as_str().unwrap());
    today.ends(&free_the_year, 0).await;

    // Today's tool keeps the tolerance of the other tool's success, beside its own optional fields.
    today.ends(&yearly(hung), 79).await;
    assert_eq!(
        optional(&agreed_job(tools, "lease_lost", 79).await),
        json!(["west", 500, true])
    );

    // A failed run of either tool keeps the tolerance of the last success.
    released
        .ends(&yearly("--overdue-after 600d backup -- false"), 1)
        .await;
    assert_eq!(
        optional(&agreed_job(tools, "failed", 1).await),
        json!([null, 500, false])
    );
    today.ends(&yearly("backup -- false"), 1).await;
    assert_eq!(
        optional(&agreed_job(tools, "failed", 1).await),
        json!([null, 500, false])
    );

    today
        .ends(&yearly("--name west --overdue-after 400d backup -- true"), 0)
        .await;
    released.ends(&yearly("-E 9 backup -- true"), 9).await;
    let last = agreed_job(tools, "done", 0).await;
    assert_eq!(optional(&last), json!(["west", 400, false]));
    assert_eq!(last["first_start"], first["first_start"]);
}

#[tokio::test]
#[ignore = "make compat"]
async fn the_last_releases_failed_job_is_still_listed_after_todays_change() {
    let testbed = Testbed::start(6).await.unwrap();
    let urls = testbed.urls();
    let tools = |urls| [TODAY, &released_tool()].map(|path| Tool::new(path, urls).for_a_change());
    let [today, released] = tools(&urls[..3]);
    released
        .ends(&yearly("--overdue-after 400d backup -- false"), 1)
        .await;
    let before = agreed_job([&today, &released], "failed", 1).await;
    today
        .ends(&format!("members change --yes --to {}", urls[3..].join(",")), 0)
        .await;
    let [today, released] = tools(&urls[3..]);
    assert_eq!(agreed_job([&today, &released], "failed", 1).await, before);
}

#[tokio::test]
#[ignore = "make compat"]
async fn a_job_stays_done_after_the_other_tool_has_changed_the_set() {
    both_ways(5, async |one, other, testbed| {
        let (one, other) = (one.for_a_change(), other.for_a_change());
        one.ends(&yearly("backup -- true"), 0).await;
        let to = testbed.urls()[2..].join(",");
        other.ends(&format!("members change --yes --to {to}"), 0).await;
        let repeated = yearly(&format!("--nodes {to} -E 9 backup -- true"));
        other.ends(&repeated, 9).await;
        let job = one.json(&format!("jobs --nodes {to} backup")).await;
        assert_eq!(job["state"], "done");
    })
    .await;
}
