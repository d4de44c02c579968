//! What became of a job of `run --once-per`: its record, `show`, `jobs` and the exporter.

mod exporter;
mod faults;
mod many;
mod marks;
mod overdue;
mod page;
mod states;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::tell;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Calendar, CalendarUnit, Occurrence};
use serde_json::Value;

use crate::support::{AWAIT_ALL_NODES, Running, ends, eventually, finish, json, on_all, text, with};

/// The places of some fields of a record, as `docs/design/encodings.md` has them.
const TIMES: [usize; 5] = [1, 2, 4, 6, 10];
const ORDER: usize = 3;
const HOST: usize = 13;

/// Returns a zone in which it is about noon, so that all commands of a test see the same day.
fn zone() -> String {
    let hour = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3_600 % 24;
    format!("Etc/GMT{:+}", hour.cast_signed() - 12)
}

fn day(days_ago: u32) -> Occurrence {
    let days = Calendar::new(CalendarUnit::Day, &zone()).unwrap();
    let moment = SystemTime::now() - days_ago * Duration::from_hours(24);
    days.containing(moment).unwrap()
}

/// Returns the words that run a daily job on all nodes. `rest` has further options, the name and the command.
fn daily(rest: &str) -> String {
    format!("run {AWAIT_ALL_NODES} --once-per day --tz {} {rest}", zone())
}

/// Starts a daily job that exits with `code` when its input ends, and with 0 after TERM.
async fn start(testbed: &Testbed, options: &str, name: &str, code: u8) -> Running {
    let script = format!("trap 'exit 0' TERM; echo started; read -r _; exit {code}");
    let mut command = with(
        &testbed.urls(),
        &Vec::from_iter(daily(options).split_whitespace()),
    );
    command.args([name, "--", "sh", "-c", &script]);
    let mut running = Running::start(command);
    assert_eq!(running.line().await, "started");
    eventually("the start is recorded", async || {
        job(&testbed.urls(), name).await["state"] == "running"
    })
    .await;
    running
}

async fn first_line(urls: &[String], name: &str) -> String {
    let output = finish(with(urls, &["show", name])).await;
    text(&output.stdout).lines().next().unwrap().to_owned()
}

async fn job(urls: &[String], name: &str) -> Value {
    json(urls, &["show", name]).await["job"].take()
}

/// Returns the objects of `jobs --json`.
async fn listed(urls: &[String], pattern: &str) -> Vec<Value> {
    let output = finish(with(urls, &["jobs", "--json", pattern])).await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let lines = text(&output.stdout);
    Vec::from_iter(lines.lines().map(|line| serde_json::from_str(line).unwrap()))
}

fn key(name: &str) -> String {
    format!("quorlock:{name}#job#views")
}

/// Returns a job's record on one node; empty if there is none.
async fn stored(node: &TestNode, name: &str) -> String {
    let value = tell(node, &["GET", &key(name)]).await;
    value.as_str().unwrap_or_default().to_owned()
}

/// Changes the fields of a job's record on all nodes.
async fn edit(testbed: &Testbed, name: &str, change: impl FnOnce(&mut [String])) {
    let mut record = String::new();
    for node in testbed.nodes() {
        // A run does not wait for the slowest node.
        eventually("the node has the run's end", async || {
            stored(node, name)
                .await
                .split(' ')
                .nth(4)
                .is_some_and(|end| end != "0")
        })
        .await;
        record = stored(node, name).await;
    }
    let mut fields = Vec::from_iter(record.split(' ').map(str::to_owned));
    change(&mut fields);
    on_all(testbed, &["SET", &key(name), &fields.join(" "), "KEEPTTL"]).await;
}

/// Moves a job's record into the past.
async fn age_record(testbed: &Testbed, name: &str, days: u64) {
    edit(testbed, name, |fields| {
        for place in TIMES {
            let time: u64 = fields[place].parse().unwrap();
            fields[place] = time.saturating_sub(days * 86_400_000).to_string();
        }
    })
    .await;
}

/// Lets a daily job succeed some days ago.
async fn succeed_earlier(testbed: &Testbed, name: &str, days: u64) {
    let urls = testbed.urls();
    let run = daily(&format!("-q {name} -- printenv QUORLOCK_PERIOD"));
    let today = ends(&urls, &run, 0).await;
    ends(
        &urls,
        &format!("break --mark {} {name}", today.lines().next().unwrap()),
        0,
    )
    .await;
    age_record(testbed, name, days).await;
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}
