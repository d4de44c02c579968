//! The trial `regressions`: an old and a new tool meet the same situations. `docs/design/testing.md` has its settings.
//!
//! A situation is `BROKEN` if one of the new tool's jobs had two holders or an unexpected exit code. It is
//! `WORSE` if two jobs have a worse [`Grade`] than the old tool's worst job, and `SLOWER` if two jobs took
//! much longer than the old tool's slowest job.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};

use super::answers::{Answer, HELD, Outcome, UNAVAILABLE};
use super::settings::Settings;
use super::situation::Situation;
use super::stage::play;

const DRAWN_SITUATIONS: usize = 17;
const SITUATIONS_AT_ONCE: usize = 2;
const OVERDUE_AFTER: Duration = Duration::from_secs(12);
/// "Much slower" is twice the time and this much more, which a busy machine does not explain.
const TIME_MARGIN: Duration = Duration::from_secs(2);
/// A single bad job may be bad luck, which the old tool could have had as well.
const JOBS_FOR_A_FINDING: usize = 2;

/// How well a job went, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Right,
    RanBesideAnError,
    HonestError,
    Overdue,
    /// Hosts skip the job without an error.
    HeldByNobody,
    /// Two holders, a crash, or an exit code that fits no situation.
    Broken,
}

fn grade(outcome: &Outcome) -> Grade {
    match outcome.answers[..] {
        [Answer::Ran] | [Answer::Ran, HELD] => Grade::Right,
        [Answer::Ran, UNAVAILABLE] => Grade::RanBesideAnError,
        [UNAVAILABLE] | [UNAVAILABLE, UNAVAILABLE] => Grade::HonestError,
        [Answer::Overdue]
        | [
            Answer::Ran | UNAVAILABLE | HELD | Answer::Overdue,
            Answer::Overdue,
        ] => Grade::Overdue,
        [HELD] | [UNAVAILABLE | HELD, HELD] => Grade::HeldByNobody,
        _ => Grade::Broken,
    }
}

fn longest(outcomes: &[Outcome]) -> Duration {
    outcomes.iter().map(|outcome| outcome.took).max().unwrap()
}

/// Compares the new tool's jobs with the old tool's worst job.
fn regression(old: &[Outcome], new: &[Outcome]) -> Option<&'static str> {
    let worst_grade = old.iter().map(grade).max().unwrap();
    let allowed_time = 2 * longest(old) + TIME_MARGIN;
    let worse = new.iter().filter(|job| grade(job) > worst_grade);
    let slower = new.iter().filter(|job| job.took > allowed_time);
    if new.iter().any(|job| grade(job) == Grade::Broken) {
        Some("BROKEN")
    } else if worse.count() >= JOBS_FOR_A_FINDING {
        Some("WORSE")
    } else if slower.count() >= JOBS_FOR_A_FINDING {
        Some("SLOWER")
    } else {
        None
    }
}

fn summary(outcomes: &[Outcome]) -> String {
    let mut counts = BTreeMap::new();
    for outcome in outcomes {
        *counts.entry(grade(outcome)).or_insert(0) += 1;
    }
    format!("{counts:?} within {:.1?}", longest(outcomes))
}

/// Prints how both tools do. Returns that report if it shows a regression.
async fn compare(old_tool: &str, new_tool: &str, situation: &Situation) -> Option<String> {
    // At the same time, so that a busy machine slows both tools alike.
    let (old, new) = tokio::join!(
        play(old_tool, situation, OVERDUE_AFTER),
        play(new_tool, situation, OVERDUE_AFTER)
    );
    let regression = regression(&old, &new);
    let verdict = regression.unwrap_or("ok");
    let report = format!(
        "{verdict}: {situation}\n    old: {}\n    new: {}",
        summary(&old),
        summary(&new)
    );
    println!("{report}");
    let worst = new.iter().max_by_key(|job| (grade(job), job.took)).unwrap();
    regression.map(|_| format!("{report}\n    its worst job: {worst:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make trial NAME=regressions"]
async fn the_new_tool_is_nowhere_worse_than_the_old() {
    let settings = Settings::from_env();
    let mut random = fastrand::Rng::with_seed(settings.seed);
    let mut situations = vec![
        Situation::two_sites(),
        Situation::stale_key_and_distant_node(),
        Situation::stale_key_and_node_down(),
    ];
    situations.extend((0..DRAWN_SITUATIONS).map(|_| Situation::draw(&mut random)));
    let situations = settings.select(situations);

    let comparisons =
        stream::iter(&situations).map(|situation| compare(&settings.old_tool, &settings.new_tool, situation));
    let reports: Vec<_> = comparisons.buffer_unordered(SITUATIONS_AT_ONCE).collect().await;
    let findings = Vec::from_iter(reports.into_iter().flatten());
    assert!(
        findings.is_empty(),
        "{} of {} situations have regressed:\n{}",
        findings.len(),
        situations.len(),
        findings.join("\n")
    );
}
