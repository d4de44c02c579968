//! Copies of `examples/worker.rs` that are stopped by TERM, by `quorlock break`, and by a drain that runs out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use common::{build_folder, eventually, tell};
use quorlock::testbed::Testbed;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

const STOPS: usize = 100;
const TTL: &str = "4s";
/// One step that outlasts the worker's limits for a shutdown, and then the TTL.
const LONG_STEP: &str = "7000\n";

/// A line of the workers' log.
struct Event(String);

impl Event {
    fn is(&self, message: &str) -> bool {
        self.0.contains(&format!(" worker: {message}"))
    }

    fn get(&self, field: &str) -> &str {
        let (_, rest) = self.0.split_once(&format!("{field}=")).expect(&self.0);
        rest.split([' ', '}']).next().unwrap().trim_matches('"')
    }

    fn number(&self, field: &str) -> u64 {
        self.get(field).parse().unwrap()
    }
}

struct Fleet {
    testbed: Testbed,
    folder: TempDir,
    workers: Vec<Child>,
    added: Vec<String>,
}

impl Fleet {
    async fn start(workers: usize) -> Fleet {
        let builder = Testbed::builder().nodes(3).arg("appendfsync", "no");
        let mut fleet = Fleet {
            testbed: builder.start().await.unwrap(),
            folder: tempfile::tempdir().unwrap(),
            workers: Vec::new(),
            added: Vec::new(),
        };
        for _ in 0..workers {
            fleet.start_worker().await;
        }
        fleet.next(0, "scheduled", |_| true).await;
        fleet
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(build_folder().join(program));
        command
            .env_clear()
            .env("QUORLOCK_NODES", self.testbed.urls().join(","))
            .env("QUORLOCK_GUARD_WINDOW", TTL)
            .env("NO_COLOR", "1")
            .kill_on_drop(true);
        command
    }

    /// All copies append their log to one file, which orders it.
    async fn start_worker(&mut self) {
        let log = File::options().create(true).append(true).open(self.path("log"));
        let (mut command, from) = (self.command("examples/worker"), self.log().len());
        let worker = command.arg(self.folder.path()).stdout(log.unwrap());
        self.workers.push(worker.spawn().unwrap());
        self.next(from, "ready", |_| true).await;
    }

    fn log(&self) -> Vec<Event> {
        let log = fs::read_to_string(self.path("log")).unwrap();
        let complete = &log[..log.rfind('\n').unwrap_or(0)];
        complete.lines().map(|line| Event(line.to_owned())).collect()
    }

    /// Waits for an event from the line `from` on.
    async fn next(&self, from: usize, message: &str, fits: impl Fn(&Event) -> bool) -> Event {
        let find = || {
            let mut events = self.log().into_iter().skip(from);
            events.find(|event| event.is(message) && fits(event))
        };
        eventually(message, async || {
            sleep(Duration::from_millis(40)).await;
            find().is_some()
        })
        .await;
        find().unwrap()
    }

    /// Adds a job that sorts before the scheduled ones, and returns the event of its start.
    async fn start_job(&mut self, steps: &str) -> Event {
        let (job, from) = (format!("0-{}", self.added.len()), self.log().len());
        fs::write(self.path("added"), steps).unwrap();
        fs::rename(self.path("added"), self.path("todo").join(&job)).unwrap();
        self.added.push(job.clone());
        self.next(from, "started", |event| event.get("job") == job).await
    }

    async fn terminate(&mut self, pid: u64) -> Child {
        let is_it = |worker: &Child| worker.id().map(u64::from) == Some(pid);
        let index = self.workers.iter().position(is_it).unwrap();
        let kill = Command::new("kill").arg(pid.to_string()).status();
        assert!(kill.await.unwrap().success());
        self.workers.remove(index)
    }

    async fn break_lock(&self, resource: &str) {
        let mut show = self.command("quorlock");
        let shown = show.args(["show", resource, "--json"]).output().await.unwrap();
        let shown = String::from_utf8(shown.stdout).unwrap();
        let (_, rest) = shown.split_once("\"owner\":").expect(&shown);
        let owner = rest.split('"').nth(1).unwrap();
        let mut command = self.command("quorlock");
        let output = command.args(["break", resource, "--owner", owner]).output();
        let output = output.await.unwrap();
        let has_ended = String::from_utf8_lossy(&output.stdout).contains("the lock ended after the request");
        assert!(output.status.success() && has_ended, "{output:?}");
    }

    fn jobs(&self, folder: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.path(folder)).unwrap();
        entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }

    /// Asserts that no job, permit or term had two holders, and that each job is open or was done once.
    fn check_log(&self) {
        let (mut permits, mut done, mut term) = (BTreeMap::new(), BTreeSet::new(), 0);
        let mut jobs = BTreeSet::from_iter(self.added.clone());
        for event in self.log() {
            let line = &event.0;
            if event.is("started") {
                let (job, permit) = (event.get("job").to_owned(), event.number("permit"));
                assert!(!done.contains(&job), "a done job: {line}");
                assert!(
                    permit < 4 && permits.values().all(|held| *held != permit),
                    "{line}"
                );
                assert_eq!(permits.insert(job, permit), None, "an overlap: {line}");
            } else if event.is("ended") {
                permits.remove(event.get("job")).expect(line);
                if event.get("is_done") == "true" {
                    assert!(done.insert(event.get("job").to_owned()), "{line}");
                }
            } else if event.is("leading") {
                assert!(event.number("term") > term, "{line}");
                term = event.number("term");
            } else if event.is("saved") {
                assert_eq!(event.number("term"), term, "saved after a standby led: {line}");
            } else if event.is("scheduled") {
                assert_eq!(event.number("term"), term, "two leaders: {line}");
                assert!(jobs.insert(event.get("job").to_owned()), "{line}");
            }
            assert!(!event.is("resigned"), "a stale leader: {line}");
        }
        assert!(permits.is_empty(), "{permits:?}");
        assert_eq!(done, self.jobs("done"));
        assert_eq!(&jobs - &done, self.jobs("todo"));
    }
}

#[tokio::test]
#[ignore = "make trial NAME=workers"]
async fn a_leader_whose_write_is_refused_leads_again() {
    let fleet = Fleet::start(1).await;
    let later = fleet.next(0, "leading", |_| true).await.number("term") + 1;
    let fence = File::open(fleet.path("term")).unwrap();
    fence.lock().unwrap();
    fs::write(fleet.path("term"), later.to_string()).unwrap();
    drop(fence);
    fleet.next(0, "resigned", |_| true).await;
    fleet
        .next(0, "scheduled", |event| event.number("term") >= later)
        .await;
}

#[tokio::test]
#[ignore = "make trial NAME=workers"]
async fn stopped_workers_never_overlap_and_do_each_job_once() {
    fastrand::seed(1);
    let mut fleet = Fleet::start(3).await;
    let (mut stopped, mut longest_wait) = (Vec::new(), Duration::ZERO);
    let mut stops = BTreeMap::<_, usize>::new();
    for round in 0..STOPS {
        sleep(Duration::from_millis(fastrand::u64(..200))).await;
        let from = fleet.log().len();
        let leader = fleet.next(from, "scheduled", |_| true).await;
        let kind = [
            "TERM of the leader",
            "drain",
            "break of a job",
            "TERM",
            "drain",
            "break of the leader",
        ];
        let kind = kind[round % 6];
        *stops.entry(kind).or_default() += 1;
        match kind {
            "break of the leader" => fleet.break_lock("scheduler").await,
            "break of a job" => {
                // So long that only the break ends it.
                let start = fleet.start_job(&"100\n".repeat(10_000)).await;
                let job = start.get("job");
                // Shortens the job for its next holder. A worker has read the steps when it logs the start.
                fs::write(fleet.path("todo").join(job), "100\n").unwrap();
                fleet.break_lock(&format!("job:{job}")).await;
                let end = fleet.next(from, "ended", |event| event.get("job") == job).await;
                assert_eq!(end.get("is_done"), "false");
            }
            "drain" => {
                let start = fleet.start_job(LONG_STEP).await;
                stopped.push(fleet.terminate(start.number("pid")).await);
                let name = format!("\"job:{}\"", start.get("job"));
                fleet
                    .next(from, "not drained", |event| event.0.contains(&name))
                    .await;
            }
            _ => {
                let any = fleet.workers[fastrand::usize(..3)].id().unwrap().into();
                let pid = if kind == "TERM" { any } else { leader.number("pid") };
                let status = fleet.terminate(pid).await.wait().await.unwrap();
                assert!(status.success(), "{status}");
            }
        }
        // The thread of a drained worker works on beside the successor, as in a rolling deployment.
        if fleet.workers.len() < 3 {
            fleet.start_worker().await;
        }
        let began = Instant::now();
        let next = fleet.next(fleet.log().len(), "scheduled", |_| true).await;
        longest_wait = longest_wait.max(began.elapsed());
        assert!(!kind.ends_with("leader") || next.number("term") > leader.number("term"));
        if kind.ends_with("leader") {
            fleet
                .next(from, "saved", |event| event.get("term") == leader.get("term"))
                .await;
        }
    }

    let open = fleet.jobs("todo");
    eventually("all jobs are done", async || {
        fleet.jobs("done").is_superset(&open)
    })
    .await;
    while let Some(pid) = fleet.workers.first().and_then(Child::id) {
        stopped.push(fleet.terminate(pid.into()).await);
    }
    for mut worker in stopped {
        assert!(worker.wait().await.unwrap().success());
    }
    for node in fleet.testbed.nodes() {
        let keys = tell(node, &["KEYS", "quorlock:job:*[0-9]"]).await;
        assert!(keys.as_array().unwrap().is_empty(), "{keys:?}");
    }
    fleet.check_log();
    let terms = fleet.log().iter().filter(|event| event.is("leading")).count();
    let done = fleet.jobs("done").len();
    println!("{STOPS} stops {stops:?}: no overlap, {done} jobs done once, none lost");
    println!("{terms} terms; a leader wrote within {longest_wait:.1?} after each stop");
    assert!(done > 2 * STOPS);
}
