//! `run --once-per day`, `--once-for` and `--attempts`: no run is lost, and none is skipped for a wrong reason.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::server::{shift, tampered};
use common::tell;
use quorlock::testbed::Testbed;
use quorlock::{Period, PeriodError, RunError};
use tokio::time::sleep;

use crate::support::{Running, finish, holder, on_all, text, with};
use crate::{one_node, testbed};

/// Returns the exit code, what the command printed, and what quorlock said.
pub(super) async fn run(urls: &[String], options: &[&str], script: &str) -> (i32, String, String) {
    let command = [&["run"], options, &["job", "--", "sh", "-c", script]].concat();
    let output = finish(with(urls, &command)).await;
    (
        output.status.code().unwrap(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

const SHOW: &str = "echo $QUORLOCK_PERIOD";

#[tokio::test]
async fn each_key_has_one_run_in_any_order() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    for (key, runs) in [
        ("41", true),
        ("43", true),
        ("42", true),
        ("41", false),
        ("43", false),
    ] {
        let (code, printed, said) = run(&urls, &["--once-for", key], SHOW).await;
        assert_eq!((code, printed.trim()), (0, if runs { key } else { "" }), "{said}");
        assert_eq!(
            said.contains(&format!("job is done for {key}: the command was not run")),
            !runs,
            "{said}"
        );
    }
    // The mark's own key expires also on a node that may evict.
    let node = &testbed.nodes()[0];
    tell(
        node,
        &[
            "CONFIG",
            "SET",
            "maxmemory",
            "1gb",
            "maxmemory-policy",
            "volatile-lru",
        ],
    )
    .await;
    let on_all_nodes = [
        "--once-for=a#b",
        "--remember=1h",
        "--connect-grace=1m",
        "--connect-timeout=1m",
    ];
    assert_eq!(run(&urls, &on_all_nodes, SHOW).await.1, "a#b\n");
    let left = tell(node, &["TTL", "quorlock:job#for:a%23b#done#done"]).await;
    assert!((3_000..=3_600).contains(&left.as_int().unwrap()), "{left:?}");
    let listed = finish(with(&urls, &["locks", "--leaked"])).await;
    assert!(
        listed.status.success() && !text(&listed.stdout).contains("#for"),
        "{listed:?}"
    );
}

#[tokio::test]
async fn calendar_and_fixed_periods_are_independent() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let (year, length) = (
        &["--once-per=Yearly", "--tz=Pacific/Fiji"][..],
        &["--once-per=365days"][..],
    );
    for (options, printed) in [(year, 5), (length, 21), (year, 0), (length, 0)] {
        let ran = run(&urls, options, SHOW).await;
        assert_eq!((ran.0, ran.1.len()), (0, printed), "{ran:?}");
    }
}

#[tokio::test]
async fn attempt_limit_is_enforced_and_reported() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    for once in ["--once-for=7", "--once-per=year", "--once-per=365days"] {
        for (code, printed, told) in [
            (3, "x\n", "1 attempt is left"),
            (3, "x\n", "no attempt is left"),
            (75, "", "all its attempts"),
        ] {
            let ran = run(&urls, &[once, "--attempts=2"], "echo x; exit 3").await;
            assert!(
                (ran.0, &*ran.1) == (code, printed) && ran.2.contains(told),
                "{once}: {ran:?}"
            );
        }
        for printed in ["x\n", ""] {
            let ran = run(&urls, &[once, "--attempts=3"], "echo x").await;
            assert_eq!((ran.0, &*ran.1), (0, printed), "{once}: {ran:?}");
        }
    }
    // An attempt counts before its command begins.
    let at_most_once = ["--once-for=8", "--attempts=1"];
    assert_eq!(run(&urls, &at_most_once, "echo x").await.1, "x\n");
    let at_most_once = ["--once-for=9", "--attempts=1"];
    let script = ["job", "--", "sh", "-c", "echo up; read line"];
    let mut first = Running::start(with(&urls, &[&["run"], &at_most_once[..], &script].concat()));
    assert_eq!(first.line().await, "up");
    first.signal(rustix::process::Signal::KILL);
    // The reaper may not know the command yet.
    first.close_input();
    first.end().await;
    // As if the TTL were over.
    on_all(&testbed, &["DEL", "quorlock:job"]).await;
    let (code, _, said) = run(&urls, &at_most_once, "echo x").await;
    assert!(code == 75 && said.contains("all its attempts"), "{said}");
}

/// Gives the lock to a holder that never releases it.
async fn block_lock(testbed: &Testbed) {
    on_all(testbed, &["SET", "quorlock:job", "rival", "EX", "100000000"]).await;
}

#[tokio::test]
async fn a_finished_job_is_skipped_although_its_lock_is_held() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let jobs = ["--once-for=7", "--once-per=year", "--once-per=365days"];
    for once in jobs {
        assert_eq!(run(&urls, &[once], "echo x").await.1, "x\n");
    }
    assert_eq!(run(&urls, &["--once-for=8", "--attempts=1"], "exit 3").await.0, 3);
    block_lock(&testbed).await;
    for once in jobs {
        for (options, code, message) in [
            (&["--no-wait"][..], 0, "the command was not run"),
            (&["--wait=100ms", "--json"], 0, r#""event":"done""#),
            (&["--no-wait", "-E", "5"], 5, "job is done"),
        ] {
            let ran = run(&urls, &[options, &[once]].concat(), "echo x").await;
            assert!(
                (ran.0, &*ran.1) == (code, "") && ran.2.contains(message),
                "{once} {options:?}: {ran:?}"
            );
        }
    }
    for once in ["--once-for=8", "--once-for=9", "--once-per=300days"] {
        let ran = run(&urls, &["--no-wait", "--attempts=1", once], "echo x").await;
        assert!(ran.0 == 75 && ran.2.contains("already held"), "{once}: {ran:?}");
    }
}

#[tokio::test]
async fn run_counts_for_its_starting_period() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let mut holder = holder(&urls, "job").await;
    let command = [
        "run",
        "--json",
        "--once-per=1s",
        "--wait=forever",
        "job",
        "--",
        "sh",
        "-c",
        SHOW,
    ];
    let mut late = Running::start(with(&urls, &command));
    late.event("waiting").await;
    let waits = SystemTime::now();
    sleep(Duration::from_secs(2)).await;
    holder.close_input();
    let period = humantime::parse_rfc3339(&late.line().await).unwrap();
    assert!(UNIX_EPOCH < period && period <= waits, "{period:?} {waits:?}");
}

#[tokio::test]
async fn risky_schedule_options_warn_despite_quiet() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (options, code, told) in [
        (&["--once-per=1month"][..], 0, "use --once-per month"),
        (&["--once-per=1year"], 2, "use --once-per year"),
        (&["--once-per=fortnight"], 2, "day, week, month or year"),
        (&["--once-per=day", "--tz=CEST"], 2, "such as Europe/Berlin"),
        (&["--once-per=24h", "--tz=UTC"], 2, "--tz needs"),
        (&["--once-per=day", "--once-for=1"], 2, "either"),
        (&["--once-for="], 2, "is empty"),
        (&["--once-for=$(SCHEDULED)"], 2, "not expanded"),
        (&["--once-for=$RUN"], 2, "not expanded"),
        (&["--once-for=run-${RUN}"], 2, "not expanded"),
        (&["--once-for={{ ds }}"], 2, "not expanded"),
        (&["--once-for= a"], 2, "white space"),
        (&["--once-for=a\r"], 2, "control character"),
        (&["--once-for=1", "--attempts=0"], 2, "1 to 255"),
        (&["--tz=UTC"], 2, "--tz needs"),
        (&["--once-per=day", "--remember=1h"], 2, "--remember needs"),
        (&["--attempts=1"], 2, "--attempts needs"),
    ] {
        let ran = run(&urls, &[&["-q"], options].concat(), "true").await;
        assert!(ran.0 == code && ran.2.contains(told), "{options:?}: {ran:?}");
    }
}

#[tokio::test]
async fn zone_mismatch_warns_despite_quiet() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for (zone, is_told) in [
        ("UTC", false),
        ("Etc/UTC", false),
        ("Asia/Tokyo", true),
        ("UTC", true),
        ("UTC", false),
    ] {
        let (code, _, said) = run(&urls, &["-q", "--once-per=month", "--tz", zone], "true").await;
        let told = said.contains("another time zone, in which periods begin 9h earlier or later");
        assert_eq!((code, told), (0, is_told), "{zone}: {said}");
    }
}

/// Returns one node whose clock is behind this host's by `lead`.
async fn node_behind(lead: Duration) -> Testbed {
    let testbed = Testbed::builder().nodes(1).server(tampered());
    let testbed = testbed.start().await.unwrap();
    shift(&testbed.nodes()[0], -i64::try_from(lead.as_micros()).unwrap());
    testbed
}

const DAY: Duration = Duration::from_secs(24 * 3_600);

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn clock_a_period_ahead_uses_up_neither_period_nor_attempt() {
    let testbed = node_behind(366 * DAY).await;
    let urls = testbed.urls();
    let jobs = ["--once-per=365days", "--once-per=year"]
        .map(|once| ["-q", "--no-restart-guard", "--attempts=1", once]);
    for job in &jobs {
        let (code, printed, said) = run(&urls, job, "echo x").await;
        assert!(
            (code, &*printed) == (78, "") && said.contains("synchronise the clocks"),
            "{said}"
        );
    }
    assert_eq!(
        run(&urls, &["--no-restart-guard", "--once-for=7"], SHOW).await.1,
        "7\n"
    );

    let redlock = common::connect(&testbed).await;
    let refused = redlock
        .lock("job")
        .run_once_per(365 * DAY, async |_| Ok(()))
        .await;
    assert!(
        matches!(
            refused,
            Err(RunError::PeriodUnknown(PeriodError::ClockAhead { .. }))
        ),
        "{refused:?}"
    );
    let lease = redlock.lock("other").acquire().await.unwrap();
    let day = |ahead: u32| Period::containing(SystemTime::now() + ahead * DAY, DAY).unwrap();
    assert!(matches!(
        lease.is_done(day(0)).await,
        Err(PeriodError::ClockAhead { .. })
    ));
    assert_eq!(
        lease.is_done(day(2)).await,
        Ok(false),
        "a later period is named on purpose"
    );
    drop(lease);
    redlock.shutdown_within(Duration::MAX).await;

    shift(&testbed.nodes()[0], 0);
    for job in &jobs {
        let (code, printed, said) = run(&urls, job, "echo x").await;
        assert!(
            (code, &*printed) == (0, "x\n") && !said.contains("clock"),
            "{said}"
        );
    }

    // Without the lock, too, a host that is this far ahead does not trust the mark.
    block_lock(&testbed).await;
    shift(
        &testbed.nodes()[0],
        -i64::try_from((366 * DAY).as_micros()).unwrap(),
    );
    for job in &jobs {
        let (code, _, stderr) = run(&urls, &[&job[..], &["--no-wait"]].concat(), "echo x").await;
        assert_eq!(code, 75, "{stderr}");
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn run_skipped_due_to_slightly_fast_clock_warns() {
    // A period that began less than 20 days ago, so that a lead of 20 days crosses its start, and is less than half its length.
    let now = SystemTime::now();
    let is_young = |days: &u32| Period::containing(now, *days * DAY).unwrap().start() > now - 19 * DAY;
    let once = format!("--once-per={}days", (41..365).find(is_young).unwrap());
    let testbed = node_behind(20 * DAY).await;
    let (urls, job) = (testbed.urls(), ["-q", "--no-restart-guard", &once]);
    let (code, printed, said) = run(&urls, &job, "echo x").await;
    assert!(
        (code, &*printed) == (0, "x\n") && said.contains("ahead of"),
        "{said}"
    );
    // The period begins by the node's clock, and a host with the right time comes.
    shift(&testbed.nodes()[0], 0);
    let (code, printed, said) = run(&urls, &job, "echo x").await;
    assert!(
        (code, &*printed) == (0, "") && said.contains("too early") && !said.contains("this host's"),
        "{said}"
    );
    // A run that is skipped without the lock gives both warnings, too.
    block_lock(&testbed).await;
    for (lead, warning) in [(Duration::ZERO, "too early"), (20 * DAY, "this host's clock is")] {
        shift(&testbed.nodes()[0], -i64::try_from(lead.as_micros()).unwrap());
        let (code, _, stderr) = run(&urls, &[&job[..], &["--no-wait"]].concat(), "echo x").await;
        assert!(code == 0 && stderr.contains(warning), "{code}: {stderr}");
    }
}
