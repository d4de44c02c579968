//! Waits, with a countdown, until new, restarted or flushed nodes have finished their restart guard and grant locks.

use std::time::Duration;

use quorlock::cli::{FaultExt, RedlockExt};
use quorlock::node::{Fault, NodeState};
use quorlock::{NotReady, Redlock};
use tokio::time::{Instant, sleep};

use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel, Obstacle};
use crate::output::report::Report;

/// How often the countdown is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

/// Returns how much longer the restart guard prevents a quorum. `None` if it does not.
pub(crate) fn remaining(redlock: &Redlock) -> Option<Duration> {
    let remaining = redlock.ready_in()?;
    let has_guarded_node = redlock
        .nodes()
        .iter()
        .any(|node| node.left_out.as_ref().is_some_and(Fault::is_restart_guard));
    (has_guarded_node && !remaining.is_zero()).then_some(remaining)
}

/// Returns the reason to show the user while the restart guard prevents a quorum. `None` if it does not.
pub(crate) fn obstacle(redlock: &Redlock) -> Option<Obstacle> {
    let remaining = remaining(redlock)?;
    Some(Obstacle::Guard(cause(redlock, remaining, None)))
}

/// Waits until the restart guard has ended on enough nodes. Fails at once if that takes longer than `limit`.
pub(crate) async fn wait_out(
    redlock: &Redlock,
    resource: &str,
    limit: Duration,
    report: &Report,
) -> Result<(), Failure> {
    let started = Instant::now();
    redlock.wait_for_needed_nodes().await;
    redlock
        .wait_for_late_nodes(limit.saturating_sub(started.elapsed()))
        .await;
    let limit = limit.saturating_sub(started.elapsed());
    let Some(first) = remaining(redlock) else {
        return Ok(());
    };
    for node in redlock.nodes() {
        if let Some(fault) = node.left_out {
            let text = &format!("{}: {fault}", node.name);
            report.event(&Event::Log {
                weight: EventLevel::Detail,
                text,
            });
        }
    }
    if first > limit {
        return Err(too_long(redlock, resource, first));
    }
    if let Some(why) = &obstacle(redlock) {
        report.event(&Event::Waiting { resource, why });
    }
    let countdown = async {
        loop {
            let left = seconds(remaining(redlock).unwrap_or_default());
            let all = seconds(first);
            let text = format!("{} to go", humantime::format_duration(left));
            report.progress(Some((
                all.saturating_sub(left).as_secs() as usize,
                all.as_secs() as usize,
                &text,
            )));
            sleep(REDRAW_INTERVAL).await;
        }
    };
    let _bar = ClearCountdown(report);
    tokio::select! {
        ready = redlock.ready_within(limit) => match ready {
            Ok(()) => Ok(()),
            Err(NotReady::Guard { remaining, .. }) => Err(too_long(redlock, resource, remaining)),
            Err(error) => Err(Failure::new(exit::NO_QUORUM, error.to_string())),
        },
        never = countdown => never,
    }
}

/// Clears the countdown when the wait ends, even if a signal cancels it.
struct ClearCountdown<'a>(&'a Report);

impl Drop for ClearCountdown<'_> {
    fn drop(&mut self) {
        self.0.progress(None);
    }
}

fn too_long(redlock: &Redlock, resource: &str, remaining: Duration) -> Failure {
    let option = format!("--guard-wait {}m", seconds(remaining).as_secs() / 60 + 1);
    let cause = cause(redlock, remaining, Some(&option));
    let mut message = format!("{resource:?} was not locked: {cause}");
    // If these nodes were connected, a quorum might not need the nodes that are in their restart guard.
    let nodes = redlock.nodes();
    let absent = nodes
        .iter()
        .filter(|node| !matches!(node.state, NodeState::Up { .. }));
    let absent = Vec::from_iter(absent.map(|node| &*node.name));
    if !absent.is_empty() {
        message += &format!(". Not connected: {}", absent.join(", "));
    }
    Failure::new(exit::NO_QUORUM, message)
}

/// Describes how much longer the restart guard lasts, and what the user can do about it.
fn cause(redlock: &Redlock, remaining: Duration, means_to_wait: Option<&str>) -> String {
    let advice = redlock.current_guard_advice().unwrap_or_default();
    advice.message(remaining, means_to_wait)
}

/// Rounds up to whole seconds.
pub(crate) fn seconds(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs() + u64::from(time.subsec_nanos() > 0))
}
