//! Distinguishes a caller that polls from a timer that fires early.
//!
//! Both find their work done just before the period ends. The timer was meant for the next period, and needs a warning. Its previous call
//! is about a whole period old, whereas a caller that polls has asked a moment ago.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::notes::distance;
use super::occurrence::Occurrence;

/// The longest time between two calls that counts as polling. For a short period, the limit is half the period.
const MAX_INTERVAL: Duration = Duration::from_mins(5);
/// The number of lock names is unbounded. Jobs beyond this number are not remembered, and get the warning.
const MAX_JOBS: usize = 10_000;

/// When a client has last asked about each job whose period is about to end.
#[derive(Default)]
pub(crate) struct Polls {
    last_calls: BTreeMap<Job, SystemTime>,
}

/// One period of one lock. Jobs are ordered by their expiry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    /// A little after the period's end, because a call that began in the period may still wait for the lock.
    expires: SystemTime,
    period_start: SystemTime,
    resource: Arc<str>,
}

impl Polls {
    /// Records a call that began at `started`. Returns whether the call closely follows another call for the same lock and period.
    /// Ignores calls long before the period's end.
    pub(crate) fn record(
        &mut self,
        resource: &Arc<str>,
        occurrence: &Occurrence,
        started: SystemTime,
    ) -> bool {
        self.forget_expired(started);
        let Some((start, end)) = occurrence.start().zip(occurrence.end()) else {
            return false;
        };
        let max_interval = MAX_INTERVAL.min(distance(start, end) / 2);
        // An earlier call neither gets the warning, nor is recent when another call would get it.
        if distance(started, end) > occurrence.margin() + max_interval {
            return false;
        }
        let job = Job {
            expires: end + max_interval,
            period_start: start,
            resource: resource.clone(),
        };
        if self.last_calls.len() >= MAX_JOBS && !self.last_calls.contains_key(&job) {
            return false;
        }
        let previous = self.last_calls.insert(job, started);
        previous.is_some_and(|previous| distance(previous, started) <= max_interval)
    }

    fn forget_expired(&mut self, now: SystemTime) {
        while let Some(first) = self.last_calls.first_entry()
            && first.key().expires < now
        {
            first.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::period::Period;

    /// Records a call of a daily job, at a day and time in January.
    fn call(polls: &mut Polls, resource: &str, time: &str) -> bool {
        let started = humantime::parse_rfc3339(&format!("2027-01-{time}:00Z")).unwrap();
        let day = Period::containing(started, Duration::from_hours(24)).unwrap();
        polls.record(&resource.into(), &day.into(), started)
    }

    #[test]
    fn only_a_recent_call_shows_polling() {
        for (previous, is_polling) in [("01T23:58", true), ("01T23:54", true), ("01T23:53", false)] {
            let mut polls = Polls::default();
            assert!(!call(&mut polls, "job", previous));
            assert_eq!(call(&mut polls, "job", "01T23:59"), is_polling, "{previous}");
        }
    }

    #[test]
    fn the_memory_of_polls_is_bounded_and_expires() {
        let mut polls = Polls::default();
        for number in 0..=MAX_JOBS {
            call(&mut polls, &number.to_string(), "01T23:58");
        }
        assert_eq!(polls.last_calls.len(), MAX_JOBS);
        assert!(call(&mut polls, "0", "01T23:59"));
        call(&mut polls, "0", "02T00:06");
        assert!(polls.last_calls.is_empty());
    }
}
