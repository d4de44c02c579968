//! The records of scheduled jobs, shared by the last release and today's tool.

use super::both_ways;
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
