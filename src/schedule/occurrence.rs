//! Occurrences of scheduled work, and how their marks are stored (L6).

use std::fmt;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::period::{DoneMark, LEAST, MOST, Period};

/// Periods of one kind rotate through this many keys, so that a job has few marks however long nodes keep them.
pub(super) const SLOTS: u64 = 8;
/// A mark's number is the occurrence's number times this, plus the attempts that have begun, or [`DONE`].
const STEPS: u64 = 1_000;
const DONE: u64 = STEPS - 1;
/// With these escaped, no two pairs of a lock and a key have the same mark.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'#').add(b'%');
/// The longest key, in bytes.
const LONGEST_KEY: usize = 200;
/// A start in this last part of a period may be meant for the next one; at most a twentieth of the period.
const NEAR: Duration = Duration::from_secs(120);

/// One occurrence of scheduled work: a period of the calendar (`Calendar`, with the feature `calendar`), a [`Period`] of fixed
/// length, or whatever the scheduler [names](Self::named). [`run_once`](crate::LockRequest::run_once) does the work once for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurrence {
    label: Arc<str>,
    /// Its first moment, and the first after it.
    span: Option<(SystemTime, SystemTime)>,
    /// A period of fixed length has its own mark for being done (L5). Only its attempts are counted in `key`.
    pub(crate) period: Option<Period>,
    pub(crate) key: Arc<MarkKey>,
    /// The kind of its period, as in `key`. `None` for a named occurrence.
    pub(super) kind: Option<Arc<str>>,
    pub(super) number: u64,
    /// For a period of the calendar: the numbers and first moments of this period and its neighbours, in this host's zone.
    pub(super) nearby: Vec<(u64, SystemTime)>,
    /// How long nodes keep its mark.
    pub(crate) life: Duration,
    pub(crate) attempts: Option<NonZeroU8>,
}

/// Where the mark of an occurrence is kept.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MarkKey {
    /// The text between the lock's key and `#done`. It also ends with `#done`, which no lock's name does.
    pub(crate) infix: String,
}

/// How far the work of an occurrence has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    Attempts(u8),
    Done,
}

/// Whether the holder of a lease is to do the work of an [`Occurrence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Standing {
    /// Yes.
    Open {
        /// How many attempts may begin after this one. `None` without a [limit](Occurrence::attempts).
        attempts_left: Option<u8>,
    },
    /// No: it is done.
    Done,
    /// No: all attempts have begun. None is known to have succeeded.
    NoAttemptLeft,
}

/// Why an occurrence cannot be made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OccurrenceError {
    /// The key is invalid.
    #[error("the key {key:?} {why}")]
    Key {
        /// The given value.
        key: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The time to remember a key is out of bounds.
    #[error("the time to remember a key is out of bounds: use whole seconds, from 1 s to 365 days")]
    Remember(Duration),
    /// The time zone is not known.
    #[error("the time zone {0:?} is not known: use a name such as Europe/Berlin, or UTC")]
    Zone(String),
    /// The calendar does not reach to this moment.
    #[error("the calendar reaches from 1970 to 9998: is this host's clock right?")]
    Moment,
}

/// Why a start may count for another period than it was meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Doubt {
    /// The start was shortly before the end of its period.
    #[error(
        "it started in the last moments of its period. A start that is a little early or late counts for another period, which can \
         cost a period its run: schedule the work further from the boundary, or name the occurrence (--once-for)"
    )]
    NearTheEnd,
    /// By the nodes' clocks, the start was in another period.
    #[error(
        "this host's clock is {} {} the nodes' clocks, which are in another period. That can cost a period its run: set the clocks",
        humantime::format_duration(*by), if *is_ahead { "ahead of" } else { "behind" }
    )]
    Clock {
        /// The difference, in whole seconds.
        by: Duration,
        /// Whether this host's clock shows the later time.
        is_ahead: bool,
    },
    /// The last process that asked for this work counts its periods in another time zone.
    #[error(
        "the host before this one used another time zone, in which periods begin {} earlier or later. That can repeat a run, or \
         cost a period its run: give all hosts the same zone (--tz)",
        humantime::format_duration(*by)
    )]
    Zone {
        /// The time between the beginnings of the same period in the two zones.
        by: Duration,
    },
    /// The work is not started, and a process whose clock was ahead has started that of this period or the next before its time.
    #[error(
        "a host whose clock was ahead of the nodes' clocks has started the work of this period or the next too early. That can cost \
         a period its run: set the clocks"
    )]
    StartedEarly,
}

impl Occurrence {
    /// Returns the occurrence that a scheduler calls `key`, such as its scheduled time or the number of a pipeline. No clock plays
    /// a part. Nodes keep its mark for `remember`; after that, the same key counts as new.
    ///
    /// # Errors
    /// [`OccurrenceError`] if the key is empty, has more than 200 bytes, has control characters or blanks around it, or looks like a
    /// variable that was not expanded; or if `remember` is not in whole seconds from 1 s to 365 days.
    pub fn named(key: &str, remember: Duration) -> Result<Occurrence, OccurrenceError> {
        let why = match key {
            "" => Some("is empty: is its variable set?"),
            _ if key.len() > LONGEST_KEY => Some("is longer than 200 bytes"),
            _ if key.trim() != key || key.contains(char::is_control) => {
                Some("has a control character, or blanks around it")
            }
            _ if key.starts_with('$') || ["$(", "${", "{{"].iter().any(|open| key.contains(open)) => {
                Some("looks like a variable that was not expanded, and would be the same for every run")
            }
            _ => None,
        };
        if let Some(why) = why {
            let key = key.to_owned();
            return Err(OccurrenceError::Key { key, why });
        }
        if !(LEAST..=MOST).contains(&remember) || remember.subsec_nanos() > 0 {
            return Err(OccurrenceError::Remember(remember));
        }
        Ok(Occurrence {
            label: key.into(),
            span: None,
            period: None,
            key: Arc::new(MarkKey {
                infix: format!("#for:{}#done", utf8_percent_encode(key, ESCAPED)),
            }),
            kind: None,
            number: 0,
            nearby: Vec::new(),
            life: remember,
            attempts: None,
        })
    }

    /// Returns period `number` of a `kind`.
    pub(crate) fn numbered(
        kind: &str,
        number: u64,
        label: String,
        span: (SystemTime, SystemTime),
    ) -> Occurrence {
        Occurrence {
            label: label.into(),
            span: Some(span),
            period: None,
            key: Arc::new(MarkKey {
                infix: format!("#{kind}:{}#done", number % SLOTS),
            }),
            kind: Some(kind.into()),
            number,
            nearby: Vec::new(),
            // The mark outlives the next period, even if it is set at the start of its own.
            life: 2 * span.1.duration_since(span.0).unwrap_or_default().max(LEAST),
            attempts: None,
        }
    }

    /// Lets the work begin at most `most` times, across all processes. An attempt is counted on a quorum of nodes before it begins, so
    /// with 1 the work is done at most once. Processes without a limit neither count nor heed attempts.
    #[must_use]
    pub fn attempts(mut self, most: NonZeroU8) -> Occurrence {
        self.attempts = Some(most);
        self
    }

    /// Returns the first moment of its period. `None` for a named occurrence.
    pub fn start(&self) -> Option<SystemTime> {
        self.span.map(|(start, _)| start)
    }

    /// Returns the first moment after its period. `None` for a named occurrence.
    pub fn end(&self) -> Option<SystemTime> {
        self.span.map(|(_, end)| end)
    }

    /// Returns [`Doubt::NearTheEnd`] if `started` is within two minutes of the period's end, and in its last twentieth. Warn of it if
    /// the work is already done: this start may be early for the next period, or a late start for the previous one may have done the
    /// work.
    pub fn near_the_end(&self, started: SystemTime) -> Option<Doubt> {
        let left = self.end()?.duration_since(started).unwrap_or_default();
        (left <= self.margin()).then_some(Doubt::NearTheEnd)
    }

    /// Returns [`Doubt::Clock`] if a start at `started` is in another period by the nodes' clocks, and the difference is more than
    /// clocks usually have. `here` and `there` are the times of this host and of the nodes at one moment.
    pub(crate) fn by_other_clocks(
        &self,
        started: SystemTime,
        here: SystemTime,
        there: SystemTime,
    ) -> Option<Doubt> {
        let (start, end) = self.span?;
        let (by, is_ahead, theirs) = match here.duration_since(there) {
            Ok(by) => (by, true, started.checked_sub(by)?),
            Err(behind) => (behind.duration(), false, started.checked_add(behind.duration())?),
        };
        let by = Duration::from_secs(by.as_secs());
        (by > self.margin() && !(start..end).contains(&theirs)).then_some(Doubt::Clock { by, is_ahead })
    }

    fn margin(&self) -> Duration {
        NEAR.min(self.life / 40)
    }

    /// Returns the mark for this progress. It has the form of a period's mark, so that a change of the set copies it.
    pub(crate) fn mark(&self, progress: Progress) -> DoneMark {
        let step = match progress {
            Progress::Attempts(attempts) => attempts.into(),
            Progress::Done => DONE,
        };
        DoneMark {
            end_ms: self.number * STEPS + step,
            length_ms: self.life.min(MOST).as_secs() * 1_000,
        }
    }

    /// Returns the progress in a node's mark. A mark of another period in the same key counts as no attempt.
    pub(crate) fn progress(&self, mark: Option<DoneMark>) -> Progress {
        match mark.map(split_progress) {
            Some((number, progress)) if number == self.number => progress,
            _ => Progress::Attempts(0),
        }
    }
}

/// Returns the number of the occurrence that a mark is about, and its progress.
pub(super) fn split_progress(mark: DoneMark) -> (u64, Progress) {
    let progress = match mark.end_ms % STEPS {
        DONE => Progress::Done,
        attempts => Progress::Attempts(attempts.try_into().unwrap_or(u8::MAX)),
    };
    (mark.end_ms / STEPS, progress)
}

impl From<Period> for Occurrence {
    fn from(period: Period) -> Occurrence {
        let label = humantime::format_rfc3339_seconds(period.start()).to_string();
        let (kind, span) = (
            format!("{}s", period.length().as_secs()),
            (period.start(), period.end()),
        );
        Occurrence {
            period: Some(period),
            ..Occurrence::numbered(&kind, period.number(), label, span)
        }
    }
}

/// The key; or `2027-03-14`, `2027-W10`, `2027-03` or `2027`; or the first moment of a period of fixed length.
impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    fn at(moment: &str) -> SystemTime {
        humantime::parse_rfc3339(moment).unwrap()
    }

    fn day(moment: &str) -> Occurrence {
        Period::containing(at(moment), DAY).unwrap().into()
    }

    #[test]
    fn marks_tell_of_their_own_occurrence_and_survive_a_change() {
        let now = at("2027-01-01T03:00:00Z");
        let second = Period::containing(now, LEAST).unwrap().into();
        let year = Period::containing(now, MOST).unwrap().into();
        let other = day("2027-01-09T03:00:00Z");
        assert_eq!(other.key, day("2027-01-01T03:00:00Z").key);
        for occurrence in [
            day("2027-01-01T03:00:00Z"),
            second,
            year,
            Occurrence::named("a", DAY).unwrap(),
        ] {
            for progress in [Progress::Attempts(1), Progress::Attempts(255), Progress::Done] {
                let mark = occurrence.mark(progress);
                assert_eq!(occurrence.progress(Some(mark)), progress);
                assert_eq!(other.progress(Some(mark)), Progress::Attempts(0));
                assert!(mark.is_plausible(now), "{mark:?}");
            }
        }
    }

    #[test]
    fn unfit_keys_are_refused_and_others_are_kept_apart() {
        for key in [
            "",
            " a",
            "a\r",
            "$(TIME)",
            "${RUN}",
            "$RUN",
            "{{ ds }}",
            &"a".repeat(201),
        ] {
            assert!(Occurrence::named(key, DAY).is_err(), "{key:?}");
        }
        let infix = |key| Occurrence::named(key, DAY).unwrap().key.infix.clone();
        assert_eq!(infix("2027-01-01T03:00Z"), "#for:2027-01-01T03:00Z#done");
        assert_eq!(
            [infix("a#b"), infix("a%23b")],
            ["#for:a%23b#done", "#for:a%2523b#done"]
        );
    }

    #[test]
    fn only_the_end_of_a_period_and_clocks_in_another_one_are_doubted() {
        let first = day("2027-01-01T12:00:00Z");
        let at = |time| at(&format!("2027-01-{time}Z"));
        for (started, is_near) in [
            ("01T00:00:00", false),
            ("01T23:57:00", false),
            ("01T23:59:00", true),
        ] {
            assert_eq!(first.near_the_end(at(started)).is_some(), is_near, "{started}");
        }
        let doubt = |here, there| first.by_other_clocks(at(here), at(here), at(there));
        assert_eq!(doubt("01T03:00:00", "01T23:00:00"), None);
        assert_eq!(doubt("01T23:59:59", "02T00:00:03"), None);
        let (by, is_ahead) = (DAY, false);
        assert_eq!(
            doubt("01T03:00:00", "02T03:00:00"),
            Some(Doubt::Clock { by, is_ahead })
        );
    }
}
