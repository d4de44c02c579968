//! Commands under `quorlock run` never overlap, while nodes are killed, emptied and stopped.
//!
//! The other trials check leases. A command outlives its lease's loss, because it takes a while to end on TERM. So this trial checks
//! when the commands ran. Each appends lines to one journal while it runs, and the order of the lines needs no clock.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use common::program::program;
use futures_util::future::join_all;
use quorlock::testbed::{Data, TestNode, Testbed};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{seconds, seed};

const TTL: Duration = Duration::from_secs(3);
const MOST_FAULTS_WITHOUT_LOSS: usize = 100;
const OPTIONS: &str = "--json --ttl 3s --guard-window 3s --kill-after 1300ms --wait 5s";

/// Appends a line every 50 ms, `$2` times. TERM leaves it 20 more lines, so it takes a second to end. Its input stays open and silent.
const COMMAND: &str = r#"left=$2
trap 'left=20' TERM
while ((left-- > 0)); do
    echo "$1 $QUORLOCK_RESOURCE ${QUORLOCK_PERMIT:-$3}" >>"$0"
    read -rt 0.05 _
done
exit 0"#;

/// Each contender's resource and options. Every resource has more contenders than may hold it together.
const CONTENDERS: [(&str, &str); 11] = [
    ("lock0", ""),
    ("lock0", ""),
    ("lock1", ""),
    ("lock1", ""),
    ("shared", ""),
    ("shared", "--shared"),
    ("shared", "--shared"),
    ("pool", "--permits 2"),
    ("pool", "--permits 2"),
    ("pool", "--permits 2"),
    ("pool", "--permits 2"),
];

pub(crate) async fn trial() {
    let (seconds, seed) = (seconds().unwrap_or(20), seed());
    println!("commands: {seconds} s, QUORLOCK_SEED={seed}");
    let testbed = Testbed::start(3).await.unwrap();
    let journal = testbed.folder().join("journal");
    let (over, has_lost) = (CancellationToken::new(), CancellationToken::new());
    let contend = async |number| {
        let mut random = fastrand::Rng::with_seed(seed ^ number as u64);
        let mut outcomes = Vec::new();
        while !over.is_cancelled() {
            let run = outcomes.len() * CONTENDERS.len() + number;
            let outcome = run_command(&testbed, &journal, run, random.u32(10..50)).await;
            if outcome == "lost: gone" {
                has_lost.cancel();
            }
            outcomes.push(outcome);
        }
        outcomes
    };
    let inject = async {
        let (started, mut random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        let mut faults = 0;
        // A trial shows little before nodes have denied a lease whose command was running.
        while (started.elapsed().as_secs() as i64) < seconds || !has_lost.is_cancelled() {
            assert!(
                faults < MOST_FAULTS_WITHOUT_LOSS || has_lost.is_cancelled(),
                "no lease was denied"
            );
            faults += inject_faults(testbed.nodes(), &mut random).await;
        }
        over.cancel();
        faults
    };
    let (outcomes, faults) = tokio::join!(join_all((0..CONTENDERS.len()).map(contend)), inject);

    let mut counts = BTreeMap::new();
    for outcome in outcomes.into_iter().flatten() {
        *counts.entry(outcome).or_insert(0) += 1;
    }
    let runs = read_journal(&journal);
    let (allowed, forbidden): (Vec<_>, Vec<_>) = overlaps(&runs)
        .into_iter()
        .partition(|(first, second)| first.may_run_beside(second));
    println!(
        "{} commands, {faults} faults; {} pairs ran together as readers or with different permits, {} others; runs: {counts:?}",
        runs.len(),
        allowed.len(),
        forbidden.len(),
    );
    assert!(forbidden.is_empty(), "commands overlapped: {forbidden:#?}");
    for resource in ["shared", "pool"] {
        let has_shared = allowed.iter().any(|(first, _)| first.resource == resource);
        assert!(
            has_shared,
            "no commands shared {resource:?}, so this shows nothing"
        );
    }
}

/// Runs a command of so many lines for the contender whose turn `run` is. Returns how the run ended.
async fn run_command(testbed: &Testbed, journal: &Path, run: usize, lines: u32) -> String {
    let (resource, options) = CONTENDERS[run % CONTENDERS.len()];
    let part = if options == "--shared" { "reader" } else { "writer" };
    let mut command = program(common::build_folder().join("quorlock"), &testbed.urls());
    command
        .arg("run")
        .args(OPTIONS.split(' ').chain(options.split_whitespace()))
        .args([resource, "--", "bash", "-c", COMMAND])
        .arg(journal)
        .args([&run.to_string(), &lines.to_string(), part]);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let _open_input = child.stdin.take();
    let output = child.wait_with_output().await.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => "done".to_owned(),
        Some(69 | 75) => "not acquired".to_owned(),
        Some(79) => {
            let mut events = said.lines().filter_map(|line| serde_json::from_str(line).ok());
            let lost: Option<serde_json::Value> =
                events.find(|event: &serde_json::Value| event["event"] == "lost");
            let reason = lost.as_ref().and_then(|lost| lost["reason"].as_str());
            format!("lost: {}", reason.unwrap_or("before the start"))
        }
        code => panic!("{resource} {options}: exit code {code:?}: {said}"),
    }
}

/// Lets one node miss some acquires, and then hits another one. Leases from that time stood on a bare quorum. Returns the number
/// of faults.
async fn inject_faults(nodes: &[TestNode], random: &mut fastrand::Rng) -> usize {
    let first = random.usize(..nodes.len());
    let second = (first + random.usize(1..nodes.len())) % nodes.len();
    let (first, second) = (&nodes[first], &nodes[second]);

    first.stop().unwrap();
    sleep(Duration::from_millis(random.u64(400..2_500))).await;
    first.resume().unwrap();
    match random.u8(..6) {
        0 | 1 => second.restart(Data::Wipe).await.unwrap(),
        2 | 3 => drop(common::tell(second, &["FLUSHALL"]).await),
        4 => {
            second.kill().await.unwrap();
            sleep(Duration::from_millis(random.u64(..2_000))).await;
            second.restart(Data::Keep).await.unwrap();
        }
        _ => {
            first.stop().unwrap();
            second.stop().unwrap();
            sleep(Duration::from_millis(random.u64(500..3_500))).await;
            first.resume().unwrap();
            second.resume().unwrap();
        }
    }
    // Usually until the restart guard is over.
    sleep(TTL.mul_f64(0.8 + random.f64())).await;
    2
}

/// One command's first and last line in the journal.
#[derive(Debug)]
struct Run {
    resource: String,
    /// "writer", "reader", or the number of a permit.
    part: String,
    first_line: usize,
    last_line: usize,
}

impl Run {
    fn may_run_beside(&self, other: &Run) -> bool {
        match (self.part.as_str(), other.part.as_str()) {
            ("reader", "reader") => true,
            ("writer", _) | (_, "writer") => false,
            (permit, other_permit) => permit != other_permit,
        }
    }
}

/// Returns the commands in the order of their start.
fn read_journal(journal: &Path) -> Vec<Run> {
    let text = fs::read_to_string(journal).unwrap();
    let mut runs = BTreeMap::new();
    for (number, line) in text.lines().enumerate() {
        let [run, resource, part] = Vec::from_iter(line.split(' '))[..] else {
            panic!("line {number} of the journal is {line:?}");
        };
        let run = runs.entry(run).or_insert_with(|| Run {
            resource: resource.to_owned(),
            part: part.to_owned(),
            first_line: number,
            last_line: number,
        });
        run.last_line = number;
    }
    let mut runs = Vec::from_iter(runs.into_values());
    runs.sort_by_key(|run| run.first_line);
    runs
}

/// Returns the pairs of commands that ran on one resource at the same time.
fn overlaps(runs: &[Run]) -> Vec<(&Run, &Run)> {
    let mut pairs = Vec::new();
    for (number, first) in runs.iter().enumerate() {
        let during = runs[number + 1..]
            .iter()
            .take_while(|second| second.first_line < first.last_line);
        let same_resource = during.filter(|second| second.resource == first.resource);
        pairs.extend(same_resource.map(|second| (first, second)));
    }
    pairs
}
