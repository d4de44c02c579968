//! Decides whether a call that finds no room is shed at once (O5, O8). The decision has no I/O, and reads no
//! clock.

use std::time::Duration;

use tokio::time::Instant;

use super::room::Room;
use super::{Demand, LONGEST_BURST, Shed};

/// Up to this many calls in a lane wait for their limits, whatever the forecast says. They take about 100 MB,
/// which does less harm than a wrong forecast.
const SMALL_BACKLOG: usize = 100_000;

#[cfg(feature = "simulation")]
thread_local! {
    static SIMULATED_SMALL_BACKLOG: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// Lets the forecast shed from a backlog of over this many calls, so that a simulation needs fewer calls.
/// `None` restores the default.
#[cfg(feature = "simulation")]
pub fn simulate_small_backlog_on_this_thread(calls: Option<usize>) {
    SIMULATED_SMALL_BACKLOG.set(calls);
}

fn small_backlog() -> usize {
    #[cfg(feature = "simulation")]
    if let Some(calls) = SIMULATED_SMALL_BACKLOG.get() {
        return calls;
    }
    SMALL_BACKLOG
}

/// What a call finds when it is about to join the backlog.
#[derive(Clone, Copy, Default)]
pub(super) struct Situation {
    pub(super) room: Room,
    /// Whether `max_waiting_calls` calls wait.
    pub(super) is_full: bool,
    /// Whether the runtime's queue has more tasks than may wait.
    pub(super) is_flooded: bool,
    /// Whether the call's task is the one that was refused last, for a flood or by the forecast.
    pub(super) asks_again: bool,
    pub(super) backlog_age: Duration,
    /// Whether the call's lane has more calls than a small backlog.
    pub(super) is_lane_long: bool,
    /// When the forecast expects the call's admission. `None` until a rate is known.
    pub(super) turn: Option<Instant>,
    /// When the call is expected to leave without an admission.
    pub(super) gives_up_at: Option<Instant>,
}

/// Returns whether the forecast may shed from a lane with this many `waiting` calls.
pub(super) fn is_long(waiting: usize) -> bool {
    waiting > small_backlog()
}

/// The rule that sheds a call at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Bound,
    Flood,
    Forecast,
}

/// Returns the rule that sheds the call at once, or `None` if the call may wait.
pub(super) fn decide(demand: &Demand, found: &Situation) -> Option<Rule> {
    // An outage is no overload, however many calls wait.
    if !demand.counts_towards_bound() || found.room.is_stalled {
        return None;
    }
    if found.is_full {
        return Some(Rule::Bound);
    }
    // A task that asks again at once would spin if it were refused again.
    if found.asks_again {
        return None;
    }
    if found.is_flooded {
        return Some(Rule::Flood);
    }
    would_wait_in_vain(demand, found).then_some(Rule::Forecast)
}

fn would_wait_in_vain(demand: &Demand, found: &Situation) -> bool {
    let is_lasting_overload = found.is_lane_long
        && found.backlog_age >= LONGEST_BURST
        && demand.shed_by(found.room) == Shed::Overload;
    is_lasting_overload && !demand.has_had_turn && found.turn > found.gives_up_at
}

#[cfg(test)]
mod tests {
    use super::super::Lane;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Decides about a call that the forecast would shed, after this `change`.
    fn decide_after(change: impl FnOnce(&mut Demand, &mut Situation)) -> Option<Rule> {
        let now = Instant::now();
        let mut demand = Demand {
            lane: Lane::NewAcquires,
            requests: 1,
            started: now,
            limit: Some(10 * SECOND),
            keeps_place: false,
            has_had_turn: false,
            request_timeout: SECOND / 10,
        };
        let mut found = Situation {
            backlog_age: 2 * SECOND,
            is_lane_long: true,
            turn: Some(now + 11 * SECOND),
            gives_up_at: demand.until(),
            ..Situation::default()
        };
        found.room.grants_locks = true;
        change(&mut demand, &mut found);
        decide(&demand, &found)
    }

    #[test]
    fn the_forecast_sheds_only_from_over_100_000_calls() {
        let behind = |calls| decide_after(|_, found| found.is_lane_long = is_long(calls));
        assert_eq!([100_000, 100_001].map(behind), [None, Some(Rule::Forecast)]);
    }

    #[test]
    fn the_forecast_sheds_nothing_for_two_seconds_despite_a_short_request_timeout() {
        let after = |millis| decide_after(|_, found| found.backlog_age = Duration::from_millis(millis));
        assert_eq!([1_999, 2_000].map(after), [None, Some(Rule::Forecast)]);
    }

    #[test]
    fn the_forecast_sheds_only_a_new_call_that_busy_nodes_would_serve_too_late() {
        assert_eq!(decide_after(|_, found| found.turn = found.gives_up_at), None);
        assert_eq!(decide_after(|_, found| found.turn = None), None);
        assert_eq!(decide_after(|_, found| found.room.grants_locks = false), None);
        assert_eq!(decide_after(|demand, _| demand.has_had_turn = true), None);
    }

    #[test]
    fn the_bound_and_a_flood_shed_from_a_young_and_short_backlog() {
        for (is_full, rule) in [(true, Rule::Bound), (false, Rule::Flood)] {
            let situation = Situation {
                is_full,
                is_flooded: true,
                ..Situation::default()
            };
            assert_eq!(decide_after(|_, found| *found = situation), Some(rule));
        }
    }

    #[test]
    fn only_the_bound_sheds_a_task_that_asks_again() {
        for (is_full, rule) in [(true, Some(Rule::Bound)), (false, None)] {
            let decision = decide_after(|_, found| {
                (found.is_full, found.is_flooded, found.asks_again) = (is_full, true, true);
            });
            assert_eq!(decision, rule);
        }
    }

    #[test]
    fn no_rule_sheds_waiters_calls_without_a_limit_or_calls_in_an_outage() {
        let exemptions: [fn(&mut Demand, &mut Situation); 3] = [
            |demand, _| demand.lane = Lane::Waiters,
            |demand, _| demand.limit = None,
            |_, found| found.room.is_stalled = true,
        ];
        for exempt in exemptions {
            let decision = decide_after(|demand, found| {
                (found.is_full, found.is_flooded) = (true, true);
                exempt(demand, found);
            });
            assert_eq!(decision, None);
        }
    }
}
