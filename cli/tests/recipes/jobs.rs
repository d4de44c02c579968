//! The cron lines, and the guide's first command.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use quorlock::testbed::Testbed;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::sleep;

use super::{
    GUIDE, WORK, block, block_in, break_lock, end_work, executable, exits, fail_minority, lines,
    on_every_node, sh, vacant, working,
};
use crate::one_node;
use crate::support::ports::nowhere;
use crate::support::{Running, finish, holder, json, text};

const SCHEDULED: &str = include_str!("../../../docs/reference/tool/scheduled.md");

/// Returns a zone that is far from midnight: a run that is skipped in the last minutes of a day warns.
fn midday_zone() -> &'static str {
    let hour = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3_600 % 24;
    if (6..18).contains(&hour) {
        "UTC"
    } else {
        "Etc/GMT+12"
    }
}

/// A sample of `quorlock run`, with [`WORK`] as its command.
struct Job {
    /// From `run` to the lock's name.
    arguments: String,
    zone: &'static str,
    folder: TempDir,
}

impl Job {
    fn of(sample: &str) -> Job {
        let (_, rest) = sample.split_once("quorlock ").unwrap();
        let (arguments, _) = rest.split_once(" -- ").unwrap();
        let folder = tempfile::tempdir().unwrap();
        executable(&folder, "work", WORK);
        Job {
            arguments: arguments.to_owned(),
            zone: midday_zone(),
            folder,
        }
    }

    fn daily() -> Job {
        Job::of(&block_in(GUIDE, "crontab", "nightly-report"))
    }

    fn sync() -> Job {
        Job::of(&block("crontab", "sync.sh"))
    }

    fn all() -> [Job; 3] {
        [
            Job::daily(),
            Job::sync(),
            Job::of(&block_in(GUIDE, "sh", "backup.sh")),
        ]
    }

    fn name(&self) -> &str {
        self.arguments.rsplit_once(' ').unwrap().1
    }

    fn value_of(&self, option: &str) -> &str {
        let mut from_option = self.arguments.split(' ').skip_while(|word| *word != option);
        from_option.nth(1).expect("the sample lacks an option")
    }

    fn command(&self, testbed: &Testbed) -> Command {
        self.command_with(testbed, &self.arguments)
    }

    fn command_with(&self, testbed: &Testbed, arguments: &str) -> Command {
        let script = format!("exec quorlock {arguments} -- ./work");
        let mut command = sh(&testbed.urls(), &self.folder, &script);
        command.env("TZ", self.zone);
        command
    }

    /// Checks that the next run is neither blocked nor skipped.
    async fn runs_again(&self, testbed: &Testbed) {
        vacant(testbed, self.name()).await;
        end_work(working(self.command(testbed)).await, 0).await;
    }
}

#[tokio::test]
async fn of_three_hosts_one_runs_the_scheduled_job() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    executable(&folder, "report.sh", "echo ran >> runs");
    let config = block_in(GUIDE, "toml", "nodes");
    let (start, _) = config.split_once('[').unwrap();
    fs::write(folder.path().join("config.toml"), format!("{start}{urls:?}\n")).unwrap();
    let line = block_in(GUIDE, "crontab", "nightly-report");
    let (_, command) = line.split_once("* * *").unwrap();
    let command = command
        .replace("/usr/local/bin/quorlock", "quorlock")
        .replace("/opt/report.sh", "./report.sh");
    let zone = midday_zone();
    let host = || {
        let mut host = sh(&[], &folder, &command);
        host.env("QUORLOCK_CONFIG", "config.toml").env("TZ", zone);
        finish(host)
    };
    let hosts = (0..3).map(|_| host());
    for output in futures_util::future::join_all(hosts).await {
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!((output.status.code(), &*said), (Some(0), ""));
    }
    assert_eq!(lines(&folder, "runs"), 1);
}

#[tokio::test]
async fn overlapping_job_skips_silently_but_outage_fails() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    executable(&folder, "sync.sh", "echo ran");
    let line = block("crontab", "sync.sh");
    let (_, command) = line.split_once("/usr/local/bin/").unwrap();
    let command = command.replace("/opt/", "./");
    let _holder = holder(&urls, "sync").await;
    let skipped = finish(sh(&urls, &folder, &command)).await;
    let said = text(&skipped.stdout) + &text(&skipped.stderr);
    assert_eq!((skipped.status.code(), &*said), (Some(0), ""));

    let mut in_outage = sh(&[nowhere()], &folder, &command);
    in_outage.env("QUORLOCK_CONNECT_TIMEOUT", "100ms");
    let failed = finish(in_outage).await;
    assert_eq!(failed.status.code(), Some(69));
    assert!(text(&failed.stderr).contains("no quorum"));
}

/// The period is shortened to a second, so that each run outlasts several periods.
#[tokio::test]
async fn the_line_with_alerts_records_runs_that_outlast_their_period() {
    let testbed = one_node().await;
    let job = Job::of(&block("crontab", "mirror.sh"));
    let time = |option: &str| humantime::parse_duration(job.value_of(option)).unwrap();
    assert!(time("--overdue-after") > time("--once-per") + time("--guard-wait") + time("--max-hold"));
    let period = format!("--once-per {}", job.value_of("--once-per"));
    let arguments = job.arguments.replace(&period, "--once-per 1s");
    for (code, outcome) in [(0, "succeeded"), (4, "failed"), (0, "succeeded")] {
        let running = working(job.command_with(&testbed, &arguments)).await;
        sleep(Duration::from_secs(3)).await;
        let skipped = finish(job.command_with(&testbed, &arguments)).await;
        let mail = text(&skipped.stdout) + &text(&skipped.stderr);
        assert_eq!((skipped.status.code(), &*mail), (Some(0), ""));
        end_work(running, code).await;
        let listed = json(&testbed.urls(), &["jobs"]).await;
        assert_eq!(listed["last_run"]["outcome"], outcome);
        assert_eq!(listed["is_overdue"], false);
    }
}

#[tokio::test]
async fn the_weekday_lines_share_one_record_and_allow_for_the_weekend() {
    let testbed = one_node().await;
    let crontab = block_in(SCHEDULED, "crontab", "payroll");
    // Each line's success is followed by a pause of this many days.
    for (weekdays, pause_in_days) in [(" 1-4 ", 1), (" 5 ", 3)] {
        let job = Job::of(crontab.lines().find(|line| line.contains(weekdays)).unwrap());
        end_work(working(job.command(&testbed)).await, 0).await;
        let listed = json(&testbed.urls(), &["jobs"]).await;
        assert_eq!(listed["overdue_after_ms"], (pause_in_days * 24 + 3) * 3_600_000);
        let period = listed["period"].as_str().unwrap();
        json(&testbed.urls(), &["break", "--mark", period, job.name()]).await;
    }
}

#[test]
fn the_timers_unit_runs_the_cron_line() {
    assert_eq!(
        Job::of(&block("ini", "sync.service")).arguments,
        Job::sync().arguments
    );
}

/// An outage ends `--wait forever`, but no wait with a limit.
#[test]
fn the_daily_wait_has_a_limit_that_covers_several_attempts() {
    let job = Job::daily();
    let time = |option: &str| humantime::parse_duration(job.value_of(option)).unwrap();
    assert!(time("--wait") >= time("--max-hold") * 3);
}

#[tokio::test]
async fn jobs_succeed_if_a_minority_fails_during_the_work() {
    let testbed = Testbed::start(5).await.unwrap();
    let jobs = Job::all();
    let mut runs = Vec::new();
    for job in &jobs {
        runs.push(working(on_every_node(job.command(&testbed))).await);
    }
    fail_minority(&testbed).await;
    for running in runs {
        end_work(running, 0).await;
    }
    let [daily, ..] = &jobs;
    let skipped = finish(daily.command(&testbed)).await;
    assert_eq!((skipped.status.code(), &*text(&skipped.stdout)), (Some(0), ""));
}

#[tokio::test]
async fn jobs_start_without_a_minority() {
    let testbed = Testbed::start(5).await.unwrap();
    fail_minority(&testbed).await;
    for job in Job::all() {
        end_work(working(job.command(&testbed)).await, 0).await;
    }
}

#[tokio::test]
async fn a_failed_job_runs_again() {
    let testbed = one_node().await;
    for job in Job::all() {
        end_work(working(job.command(&testbed)).await, 4).await;
        job.runs_again(&testbed).await;
    }
}

#[tokio::test]
async fn a_hung_job_is_reported_and_runs_again() {
    let testbed = one_node().await;
    for job in [Job::daily(), Job::sync()] {
        let limit = format!("--max-hold {}", job.value_of("--max-hold"));
        let arguments = job.arguments.replace(&limit, "--max-hold 3s");
        let hung = Running::start(job.command_with(&testbed, &arguments));
        assert_ne!(exits(hung, 79).await, "", "cron would send no mail");
        job.runs_again(&testbed).await;
    }
}

#[tokio::test]
async fn a_job_that_lost_its_lease_is_reported_and_runs_again() {
    let testbed = one_node().await;
    for job in Job::all() {
        let running = working(job.command(&testbed)).await;
        break_lock(&testbed.urls(), job.name()).await;
        assert_ne!(exits(running, 79).await, "", "cron would send no mail");
        job.runs_again(&testbed).await;
    }
}

#[tokio::test]
async fn a_cancelled_job_runs_again() {
    let testbed = one_node().await;
    for job in Job::all() {
        let running = working(job.command(&testbed)).await;
        running.signal(Signal::TERM);
        exits(running, 143).await;
        job.runs_again(&testbed).await;
    }
}

#[tokio::test]
async fn a_failed_dump_keeps_the_old_backup_and_is_not_done() {
    let (testbed, job) = (one_node().await, Job::daily());
    let script = block_in(GUIDE, "bash", "pipefail")
        .replace("pg_dump", "./pg_dump")
        .replace("/backups/", "./");
    // The file stays executable, and gets the page's own first line.
    executable(&job.folder, "work", "");
    fs::write(job.folder.path().join("work"), script).unwrap();
    let old = finish(sh(&[], &job.folder, "echo old | gzip > shop.gz")).await;
    assert!(old.status.success(), "{old:?}");
    for (dump, code, backup) in [
        ("echo half; exit 4", 4, "old\n"),
        ("echo whole", 0, "whole\n"),
        ("echo skipped", 0, "whole\n"),
    ] {
        executable(&job.folder, "pg_dump", dump);
        let output = finish(job.command(&testbed)).await;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let restored = finish(sh(&[], &job.folder, "gzip -dc shop.gz")).await;
        assert_eq!(text(&restored.stdout), backup, "{dump}");
    }
}

/// Returns the guide's nested runs of this job, whose script is in `folder`.
fn nested(testbed: &Testbed, folder: &TempDir, zone: &str, script: &str) -> Command {
    let crontab = block_in(GUIDE, "crontab", "prune.sh");
    let line = crontab.lines().find(|line| line.ends_with(script)).unwrap();
    let (_, runs) = line.split_once("* * *").unwrap();
    let runs = format!("exec {}", runs.replace("/opt/", "./"));
    let mut command = sh(&testbed.urls(), folder, &runs);
    command.env("TZ", zone);
    command
}

#[tokio::test]
async fn nested_jobs_exclude_each_other_and_each_runs_once() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let zone = midday_zone();
    // `mkdir` fails while the other job runs.
    let work = "set -e; mkdir busy; echo ran >> $0.runs; sleep 1; rmdir busy";
    let scripts = ["dump.sh", "prune.sh"];
    for script in scripts {
        executable(&folder, script, work);
    }
    let starts = scripts.iter().cycle().take(4);
    let hosts = starts.map(|script| finish(nested(&testbed, &folder, zone, script)));
    for output in futures_util::future::join_all(hosts).await {
        let mail = text(&output.stdout) + &text(&output.stderr);
        assert_eq!((output.status.code(), &*mail), (Some(0), ""));
    }
    for script in scripts {
        assert_eq!(lines(&folder, &format!("{script}.runs")), 1, "{script}");
    }
}

#[tokio::test]
async fn a_nested_job_that_fails_runs_again() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let zone = midday_zone();
    executable(&folder, "prune.sh", WORK);
    for code in [4, 0] {
        end_work(working(nested(&testbed, &folder, zone, "prune.sh")).await, code).await;
    }
}
