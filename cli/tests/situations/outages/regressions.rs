//! The outages of the trial `regressions`. Each job is judged by the promise, and the tool's job also beside the old tool's.
//!
//! `BROKEN` means that the promise was broken, and `exception` that the guarantees allow the outcome. `WORSE`
//! means that an exception applies although the old tool kept the promise, and `SLOWER` that the job took
//! much longer than the old tool's. These two count only if they happen twice in a row. `SET-UP FAILED` means
//! that the situation could not be played, for example because the job never reached its phase.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use common::set_up;
use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};

use super::promise::{Outcome, Violation, exception};
use super::selection::situations;
use super::situation::{Caller, Phase, Situation};
use super::stage::play;
use super::threads::{on_own_thread, with_longest_stall};
use crate::situations::settings::Settings;

/// Situations mostly wait. More at once would starve the callers on two cores, whose connections would then time out.
const SITUATIONS_AT_ONCE: usize = 10;
/// "Much slower" is twice the time and this much more, which the random pauses between reconnections do not explain.
const TIME_MARGIN: Duration = Duration::from_secs(5);
/// Proxies that stand still for longer add an outage of their own.
const LONGEST_STALL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    Right,
    Excepted(&'static str),
    Broken,
    Worse,
    Slower,
}

struct Comparison {
    /// Only the tool has an old version at hand.
    old: Option<Outcome>,
    new: Outcome,
}

impl Comparison {
    async fn play(settings: &Settings, situation: Situation) -> Comparison {
        let old = async {
            match situation.caller {
                Caller::Tool => Some(play_apart(&settings.old_tool, situation).await),
                Caller::Program => None,
            }
        };
        // At the same time, so that a busy machine slows both tools alike.
        let (old, new) = tokio::join!(old, play_apart(&settings.new_tool, situation));
        Comparison { old, new }
    }

    fn verdict(&self, situation: &Situation) -> Verdict {
        let (allowed, reason) = exception(situation).unwrap_or_default();
        let violations = &self.new.violations;
        if violations.iter().any(|violation| !allowed.contains(violation)) {
            return Verdict::Broken;
        }
        match self.old.as_ref().filter(|old| old.violations.is_empty()) {
            Some(_) if !violations.is_empty() => Verdict::Worse,
            Some(old) if self.new.took > 2 * old.took + TIME_MARGIN => Verdict::Slower,
            None if !violations.is_empty() => Verdict::Excepted(reason),
            _ => Verdict::Right,
        }
    }
}

/// Gives the situation's proxies a thread of their own. Plays again if a busy machine may have caused a violation.
async fn play_apart(tool: &str, situation: Situation) -> Outcome {
    set_up("the proxies run without a stall", async || {
        let tool = tool.to_owned();
        let main = async move || with_longest_stall(Box::pin(play(&tool, situation))).await;
        let (outcome, stall) = on_own_thread(main).await;
        // No outage, however long, excuses a second run in spite of the mark.
        let ran_twice = outcome.violations.contains(&Violation::RanTwice);
        (ran_twice || outcome.violations.is_empty() || stall < LONGEST_STALL).then_some(outcome)
    })
    .await
}

/// Returns a report, as an error if it is a finding.
async fn judge(settings: &Settings, situation: Situation) -> Result<String, String> {
    let mut comparison = Comparison::play(settings, situation).await;
    if matches!(comparison.verdict(&situation), Verdict::Worse | Verdict::Slower) {
        // A single bad job may be bad luck, which the old tool could have had as well.
        comparison = Comparison::play(settings, situation).await;
    }
    let old = comparison.old.as_ref().map(|old| format!(", old: {old}"));
    let summary = format!("{situation}: {}{}", comparison.new, old.unwrap_or_default());
    let said = comparison.new.said.replace('\n', "\n    ");
    match comparison.verdict(&situation) {
        Verdict::Right => Ok(format!("ok: {summary}")),
        Verdict::Excepted(reason) => Ok(format!("exception: {summary}\n    {reason}")),
        Verdict::Broken => Err(format!("BROKEN: {summary}\n    {said}")),
        Verdict::Worse => Err(format!("WORSE: {summary}\n    {said}")),
        Verdict::Slower => Err(format!("SLOWER: {summary}\n    {said}")),
    }
}

/// Prints a situation's report. Returns its first line if it is a finding.
async fn report(settings: &Settings, situation: Situation) -> Option<String> {
    // One failed set-up must not hide the other situations' findings.
    let judged = AssertUnwindSafe(Box::pin(judge(settings, situation)))
        .catch_unwind()
        .await;
    let judged = judged.unwrap_or_else(|_| Err(format!("SET-UP FAILED: {situation}: see the panic above")));
    let (Ok(report) | Err(report)) = &judged;
    println!("{report}");
    judged.err()?.lines().next().map(str::to_owned)
}

#[tokio::test]
#[ignore = "make trial NAME=regressions"]
async fn a_short_outage_only_delays_a_job() {
    let settings = Settings::from_env();
    let mut situations = settings.select(situations(settings.seed));
    // The longest situations start first.
    situations.sort_by_key(|situation| situation.phase != Phase::Holding);

    let reports = stream::iter(&situations).map(|situation| report(&settings, *situation));
    let reports: Vec<_> = reports.buffer_unordered(SITUATIONS_AT_ONCE).collect().await;
    let findings = Vec::from_iter(reports.into_iter().flatten());
    assert!(
        findings.is_empty(),
        "{} of {} situations have findings. To replay one, set QUORLOCK_SITUATION to its words:\n{}",
        findings.len(),
        situations.len(),
        findings.join("\n")
    );
}
