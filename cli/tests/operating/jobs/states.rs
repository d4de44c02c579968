//! Each way in which a run can end, as `show` and `jobs` tell it.

use common::cluster::{Cluster, name_in};
use common::tell;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::exporter::sample;
use super::{
    ORDER, age_record, assert_has, daily, day, edit, first_line, job, key, listed, start, stored,
    succeed_earlier, zone,
};
use crate::operating::exporter::{exporter, get};
use crate::support::{ends, finish, holder, on_all, text, with};
use crate::{one_node, testbed};

fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[tokio::test]
async fn done_failed_used_up_and_unstarted_jobs_are_told_apart() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (name, days) in [("failed", 1), ("idle", 1), ("stopped", 3)] {
        succeed_earlier(&testbed, name, days).await;
    }
    ends(&urls, &daily("done -- true"), 0).await;
    ends(&urls, &daily("failed -- false"), 1).await;
    ends(&urls, &daily("--attempts 1 used-up -- false"), 1).await;
    ends(&urls, &daily("yesterday -- false"), 1).await;
    age_record(&testbed, "yesterday", 1).await;

    let (today, yesterday, host) = (day(0), day(1), host());
    let failed = format!("not done for {today}: failed on {host} at 1");
    let unstarted = format!("not done for {today}: no start is recorded; last");
    for (name, beginning, rest) in [
        (
            "done",
            format!("done for {today}: succeeded on {host} at 1"),
            String::new(),
        ),
        (
            "failed",
            failed.clone(),
            format!(" with exit code 1; last success {yesterday} 1"),
        ),
        (
            "used-up",
            failed,
            "code 1; no attempt is left; no success is recorded".to_owned(),
        ),
        ("idle", unstarted.clone(), format!("last success {yesterday} 1")),
        (
            "yesterday",
            unstarted,
            format!("for {yesterday}: failed on {host} at {yesterday} 1"),
        ),
    ] {
        let line = first_line(&urls, name).await;
        assert!(line.starts_with(&format!("{name}: {beginning}")), "{line}");
        assert_has(&line, &[&rest]);
    }

    let table = ends(&urls, "jobs", 0).await;
    let rows = table.lines().map(|row| {
        let cells = row.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
        Vec::from_iter(cells.take(4)).join("|")
    });
    assert_eq!(
        Vec::from_iter(rows),
        [
            "JOB|STATE|EXIT|PER",
            "failed|failed|1|day",
            "used-up|no attempt left|1|day",
            "yesterday|failed|1|day",
            "stopped|overdue|-|day",
            "done|done|0|day",
            "idle|not started|-|day",
        ]
    );
    assert_eq!(listed(&urls, "*d").await.len(), 2);
}

#[tokio::test]
async fn running_killed_lost_and_interrupted_runs_are_told_apart() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let running = start(&testbed, "--attempts 1", "killed", 0).await;
    let line = first_line(&urls, "killed").await;
    assert_has(&line, &[&format!(": running on {} since ", host())]);
    assert!(!line.contains("no attempt"), "{line}");
    running.signal(Signal::KILL);
    running.end().await;
    // The key expires, and somebody else takes the lock.
    on_all(&testbed, &["DEL", "quorlock:killed"]).await;
    let _other = holder(&urls, "killed").await;
    let expected = "and never reported its end; no attempt is left; no success is recorded; the lock is held";
    assert_has(&first_line(&urls, "killed").await, &[expected]);

    let running = start(&testbed, "", "lost", 0).await;
    let shown = crate::support::json(&urls, &["show", "lost"]).await;
    ends(
        &urls,
        &format!("break --now --owner {} lost", shown["owner"].as_str().unwrap()),
        0,
    )
    .await;
    assert_eq!(running.end().await.0, Some(79));
    assert_has(&first_line(&urls, "lost").await, &[": lost its lease on "]);

    let mut running = start(&testbed, "", "term", 0).await;
    running.signal(Signal::TERM);
    assert_eq!(running.out().await, None);
    assert_eq!(running.end().await.0, Some(0));
    assert_has(
        &first_line(&urls, "term").await,
        &[": interrupted by a signal on "],
    );

    let mut command = with(&urls, &Vec::from_iter(daily("victim -- sh -c").split(' ')));
    command.arg("kill -9 $$");
    assert_eq!(finish(command).await.status.code(), Some(137));

    let jobs = listed(&urls, "*").await;
    let facts = jobs
        .iter()
        .map(|job| json!([job["state"], job["last_run"]["exit_code"], job["last_success"]]));
    assert_eq!(
        Value::from_iter(facts),
        json!([
            ["no_end_reported", null, null],
            ["lease_lost", 79, null],
            ["interrupted", 0, null],
            ["failed", 137, null]
        ])
    );
    assert_eq!(jobs[1]["last_run"]["has_reached_time_limit"], false);

    let _running = start(&testbed, "", "running", 0).await;
    let (_exporter, url) = exporter(&urls, "127.0.0.1:0").await;
    let (_, metrics) = get(&url, "/metrics").await;
    for (name, failed) in [
        ("killed", 1),
        ("lost", 1),
        ("term", 1),
        ("victim", 1),
        ("running", 0),
    ] {
        assert_eq!(sample(&metrics, "failed", name), Some(failed), "{name}");
    }
}

#[tokio::test]
async fn the_time_limit_is_told_from_a_lost_lease() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    ends(
        &urls,
        &daily("--max-hold 4s --kill-after 1s hung -- sleep 600"),
        79,
    )
    .await;
    assert_has(
        &first_line(&urls, "hung").await,
        &[": reached its time limit (--max-hold) on "],
    );
    assert_has(&ends(&urls, "jobs", 0).await, &["hung  time limit  79"]);
    let job = job(&urls, "hung").await;
    let run = &job["last_run"];
    assert_eq!(
        json!([
            job["state"],
            run["outcome"],
            run["exit_code"],
            run["has_reached_time_limit"]
        ]),
        json!(["lease_lost", "lease_lost", 79, true])
    );
}

#[tokio::test]
async fn the_record_keeps_only_a_name_that_was_given() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    // Each byte of the longest name takes three bytes in the record.
    let longest = "é".repeat(100);
    for (name, shown) in [("west 2%\u{1b}", r"west 2%\u{1b}"), (&longest, &longest)] {
        let run = ["run", "--once-per=day", "--name", name, "job", "--", "false"];
        assert_eq!(finish(with(&urls, &run)).await.status.code(), Some(1));
        assert_eq!(job(&urls, "job").await["last_run"]["name"], name);
        let place = format!("{} ({shown})", host());
        assert_has(
            &first_line(&urls, "job").await,
            &[&format!("failed on {place} at ")],
        );
        assert_has(&ends(&urls, "jobs", 0).await, &[&place]);
    }
    ends(&urls, "run --once-per day job -- false", 1).await;
    assert_eq!(job(&urls, "job").await["last_run"]["name"], Value::Null);
    assert!(!stored(node, "job").await.contains("false"));
}

#[tokio::test]
async fn periods_are_printed_as_people_write_them() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for per in ["45s", "5m", "1h30m", "36h", "1000h", "45d"] {
        ends(&urls, &format!("run --once-per {per} job -- false"), 1).await;
        assert_has(&ends(&urls, "jobs", 0).await, &[&format!("  {per}  ")]);
    }
}

#[tokio::test]
async fn show_uses_the_zone_of_the_job() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    ends(&urls, &daily("named -- true"), 0).await;
    // A rule in POSIX form gives a zone without a name.
    let mut unnamed = with(&urls, &["run", "--once-per=day", "unnamed", "--", "true"]);
    unnamed.env("TZ", zone().replace("Etc/GMT", "ABC"));
    assert!(finish(unnamed).await.status.success());
    let redlock = common::connect(&testbed).await;
    let library = redlock.lock("library").run_once(day(0), async |_| anyhow::Ok(()));
    library.await.unwrap();

    // These two zones never have the same date.
    for reader in ["Pacific/Kiritimati", "Etc/GMT+12"] {
        for (name, rest) in [
            ("named", ": succeeded"),
            ("unnamed", ": succeeded"),
            ("library", "\n"),
        ] {
            let mut show = with(&urls, &["show", name]);
            show.env("TZ", reader);
            let shown = text(&finish(show).await.stdout);
            assert!(
                shown.starts_with(&format!("{name}: done for {}{rest}", day(0))),
                "{shown}"
            );
        }
    }
    assert_eq!(job(&urls, "named").await["zone"], zone());
    assert_eq!(listed(&urls, "*").await.len(), 2);
}

#[tokio::test]
async fn a_mark_wins_over_the_record() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let redlock = common::connect(&testbed).await;
    ends(&urls, &daily("job -- false"), 1).await;
    age_record(&testbed, "job", 5).await;
    assert_eq!(job(&urls, "job").await["is_overdue"], true);
    for (days_ago, state, line) in [
        (
            1,
            "not_started",
            format!(
                "not done for {}: no start is recorded; last success for {}",
                day(0),
                day(1)
            ),
        ),
        (0, "done", format!("done for {}", day(0))),
    ] {
        let library = redlock
            .lock("job")
            .run_once(day(days_ago), async |_| anyhow::Ok(()));
        library.await.unwrap();
        assert_eq!(first_line(&urls, "job").await, format!("job: {line}"));
        let listed = listed(&urls, "job").await.remove(0);
        assert_eq!(
            json!([listed["state"], listed["is_overdue"]]),
            json!([state, false])
        );
    }

    succeed_earlier(&testbed, "unmarked", 0).await;
    assert_has(
        &first_line(&urls, "unmarked").await,
        &["not done for", "succeeded on", "its mark is missing"],
    );
}

#[tokio::test]
async fn an_older_run_never_replaces_a_newer_one() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (name, options) in [("token", ""), ("time", "--no-fencing")] {
        let mut deposed = start(&testbed, options, name, 3).await;
        on_all(&testbed, &["DEL", &format!("quorlock:{name}")]).await;
        ends(&urls, &daily(&format!("{options} {name} -- false")), 1).await;
        deposed.close_input();
        deposed.end().await;
        assert_eq!(job(&urls, name).await["last_run"]["exit_code"], 1, "{name}");
    }

    // The success of an older run still counts.
    edit(&testbed, "token", |fields| {
        fields[ORDER] = (1_u64 << 52).to_string()
    })
    .await;
    let before = job(&urls, "token").await;
    ends(&urls, &daily("token -- true"), 0).await;
    let after = job(&urls, "token").await;
    assert_eq!(after["last_run"], before["last_run"]);
    assert_eq!(after["first_start"], before["first_start"]);
    assert_ne!(
        stored(&testbed.nodes()[0], "token").await.split(' ').nth(2),
        Some("0")
    );
}

#[tokio::test]
async fn only_runs_with_a_period_are_recorded_and_records_expire() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    ends(&urls, "run plain -- true", 0).await;
    ends(&urls, "run --once-for monday keyed -- true", 0).await;
    let _holder = holder(&urls, "held").await;
    ends(&urls, &daily("--no-wait held -- true"), 75).await;
    assert_has(
        &ends(&urls, "jobs", 0).await,
        &["no job matches '*'", "Only `run --once-per` records its runs"],
    );
    assert_eq!(job(&urls, "plain").await, Value::Null);

    for (per, hours) in [("59m", 4 * 24), ("1h", 35 * 24), ("year", 3 * 366 * 24)] {
        ends(&urls, &format!("run --once-per {per} {per} -- true s3cret"), 0).await;
        let life = tell(node, &["TTL", &key(per)]).await.as_int().unwrap();
        assert!(
            (hours * 3_600 - 600..=hours * 3_600).contains(&life),
            "{per}: {life}"
        );
        assert!(!stored(node, per).await.contains("s3cret"));
    }
    let record = stored(node, "year").await;
    ends(&urls, "run --once-per year year -- false", 0).await;
    assert_eq!(stored(node, "year").await, record, "a skipped run is recorded");
}

#[tokio::test]
async fn forget_deletes_the_record_and_leaves_the_marks() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    for name in ["job", "j*", "other"] {
        ends(&urls, &daily(&format!("{name} -- true")), 0).await;
    }
    assert_has(&ends(&urls, "jobs --forget j*", 0).await, &["on 3 of 3 nodes"]);
    assert_eq!(listed(&urls, "j*").await.len(), 1);
    assert_has(&ends(&urls, "jobs --json --forget j*", 1).await, &["no_record"]);
    ends(&urls, &daily("-E 9 j* -- true"), 9).await;
    ends(&urls, "jobs --forget job other", 2).await;

    testbed.nodes()[0].kill().await.unwrap();
    assert_has(
        &ends(&urls, "jobs --forget job", 69).await,
        &["on 2 of 3 nodes", "run this again"],
    );
}

#[tokio::test]
async fn jobs_of_all_partitions_are_listed() {
    let cluster = Cluster::start(3, 0).await;
    let urls = [format!("{}&partitions=2", cluster.url())];
    ends(&urls, "init --yes", 0).await;
    let names = [0, 1].map(|partition| name_in(partition, 2));
    ends(&urls, &daily(&format!("{} -- true", names[0])), 0).await;
    ends(&urls, &daily(&format!("{} -- false", names[1])), 1).await;
    let jobs = listed(&urls, "*").await;
    let facts = jobs.iter().map(|job| json!([job["resource"], job["state"]]));
    assert_eq!(
        Value::from_iter(facts),
        json!([[names[1], "failed"], [names[0], "done"]])
    );
    assert_eq!(job(&urls, &names[1]).await["state"], "failed");
    ends(&urls, &format!("jobs --forget {}", names[1]), 0).await;
    assert_eq!(listed(&urls, "*").await.len(), 1);
}
