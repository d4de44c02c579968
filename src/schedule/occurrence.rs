//! Occurrences of scheduled work, and the encoding of their *completion marks* (L6).
//!
//! An occurrence is a calendar period, a period of fixed length, or a key chosen by the scheduler. Its mark on the
//! nodes counts the attempts that have begun, and finally records that the work is done.

use std::fmt;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::period::{DoneMark, MAX_PERIOD, MIN_PERIOD, Period};

/// The completion marks of consecutive periods rotate through this many keys. This bounds the number of keys per job, however
/// long the marks live.
pub(super) const SLOTS: u64 = 8;
/// A completion mark is stored as `occurrence number * STEPS + progress`, where the progress is the number of attempts begun, or
/// [`DONE`].
const STEPS: u64 = 1_000;
const DONE: u64 = STEPS - 1;
/// The characters that are percent-encoded in a scheduler's key, so that different pairs of lock name and key never
/// share a Redis key.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'#').add(b'%');
/// A longer key is stored as its digest, which bounds the size of a mark.
const MAX_KEY_BYTES: usize = 200;
/// Stands between a lock's name and a scheduler's key, in the name of a completion mark.
pub(crate) const KEY_INFIX: &str = "#for:";
/// A job that starts this close to the end of a period may have been meant for the next period. For short periods, the
/// margin is a twentieth of the period instead.
const MAX_BOUNDARY_MARGIN: Duration = Duration::from_secs(120);

/// One occurrence of scheduled work: a period of the calendar (`Calendar`, with the feature `calendar`), a [`Period`] of fixed
/// length, or whatever the scheduler [names](Self::named). [`run_once`](crate::LockRequest::run_once) does the work once for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurrence {
    label: Arc<str>,
    /// The start (inclusive) and end (exclusive) of the period. `None` for a named occurrence.
    span: Option<(SystemTime, SystemTime)>,
    /// Set for a period of fixed length. Its completion is recorded in a separate key, which holds the last finished
    /// period (L5), and `key` only counts the attempts.
    pub(crate) period: Option<Period>,
    pub(crate) key: Arc<MarkKey>,
    /// The kind of period, as spelled in `key`: `day` or `3600s`, for example. `None` for a named occurrence.
    pub(super) kind: Option<Arc<str>>,
    /// The period's number, counted from 1970. Zero for a named occurrence.
    pub(super) number: u64,
    /// For a calendar period: the number and start time of this period and of its neighbours, in this host's time zone.
    pub(super) nearby: Vec<(u64, SystemTime)>,
    /// The TTL of the completion mark.
    pub(crate) life: Duration,
    /// The maximum number of attempts across all processes. `None` if there is no limit.
    pub(crate) attempts: Option<NonZeroU8>,
}

/// Identifies the Redis key of an [`Occurrence`]'s completion mark.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MarkKey {
    /// The part of the Redis key between the lock's key and the final `#done`. It also ends with `#done`, which lock
    /// names must not, so it cannot collide with another lock's keys.
    pub(crate) infix: String,
}

/// How far the work of an [`Occurrence`] has got, as recorded on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    /// The work is not done, and this many attempts have begun.
    Attempts(u8),
    Done,
}

/// Whether the holder of a lease should do the work of an [`Occurrence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Standing {
    /// The work is not done yet, and the holder should do it.
    Open {
        /// How many attempts may begin after this one. `None` without a [limit](Occurrence::attempts).
        attempts_left: Option<u8>,
    },
    /// The work is already done.
    Done,
    /// The work must not be started: all allowed attempts have begun, although none is known to have succeeded.
    NoAttemptLeft,
}

/// Why an [`Occurrence`] or a calendar cannot be created.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OccurrenceError {
    /// The key is invalid.
    #[error("the key {why}")]
    Key {
        /// The given value.
        key: String,
        /// What is wrong with the key.
        why: &'static str,
    },
    /// The time to remember a key is out of bounds.
    #[error("the time to remember a key is out of bounds: use whole seconds, from 1 s to 365 days")]
    Remember(Duration),
    /// The time zone is not known.
    #[error("the time zone is not known: use a name such as Europe/Berlin, or UTC")]
    Zone(String),
    /// The time is outside the supported years, 1970 to 9998.
    #[error("the time is outside the supported years, 1970 to 9998: check this host's clock")]
    Moment,
}

/// Shows only the message, because a rejected value may be a misplaced secret.
impl fmt::Debug for OccurrenceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OccurrenceError").field(&self.to_string()).finish()
    }
}

/// A warning that a run of scheduled work may be counted for a different period than intended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Doubt {
    /// The run started shortly before the end of its period.
    #[error(
        "it started just before the end of its period. A run that starts slightly early or late is counted for the \
         neighbouring period, so one period may be skipped: schedule the work further from the period's boundary, or \
         name each run (--once-for)"
    )]
    NearTheEnd,
    /// This host's clock differs so much from the nodes' clocks that they put the run's start in different periods.
    #[error(
        "this host's clock is {} {} the nodes' clocks, which are already or still in another period of the job's schedule. A \
         period may be skipped as a result: synchronise the clocks",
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
        "the previous host used another time zone, in which periods begin {} earlier or later. A period may be run \
         twice or skipped as a result: give all hosts the same zone (--tz)",
        humantime::format_duration(*by)
    )]
    Zone {
        /// The time between the beginnings of the same period in the two zones.
        by: Duration,
    },
    /// The work is skipped here, and a process whose clock was ahead started the work of this period or the next too
    /// early.
    #[error(
        "a host whose clock was ahead of the nodes' clocks started the work of this period or the next too early. A \
         period may be skipped as a result: synchronise the clocks"
    )]
    StartedEarly,
}

impl Occurrence {
    /// Returns the occurrence that a scheduler calls `key`, such as its scheduled time or the number of a pipeline. No clock
    /// plays a part. Nodes keep its [completion mark](crate::docs::design::glossary) for `remember`; after that, the same key counts as
    /// new.
    ///
    /// The key may be any text, such as the ID of an event, and is not trimmed. A key of more than 200 bytes is stored as its SHA-1
    /// digest. The mark belongs to the lock's name: under another name, the same key counts as new.
    ///
    /// # Errors
    /// [`OccurrenceError`] if the key is empty, or if `remember` is not in whole seconds from 1 s to 365 days.
    pub fn named(key: &str, remember: Duration) -> Result<Occurrence, OccurrenceError> {
        if key.is_empty() {
            return Err(OccurrenceError::Key {
                key: String::new(),
                why: "is empty: is its variable set?",
            });
        }
        if !(MIN_PERIOD..=MAX_PERIOD).contains(&remember) || remember.subsec_nanos() > 0 {
            return Err(OccurrenceError::Remember(remember));
        }
        Ok(Occurrence {
            label: key.into(),
            span: None,
            period: None,
            key: Arc::new(MarkKey {
                infix: format!("{KEY_INFIX}{}#done", stored_key(key)),
            }),
            kind: None,
            number: 0,
            nearby: Vec::new(),
            life: remember,
            attempts: None,
        })
    }

    /// Returns the occurrence for the period with this `number`, counted from 1970. `kind` is the kind of period, such
    /// as `day`.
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
            // Two period lengths keep the mark until the end of the next period, even if it is set at the very start of this one.
            life: 2 * span.1.duration_since(span.0).unwrap_or_default().max(MIN_PERIOD),
            attempts: None,
        }
    }

    /// Lets the work begin at most `most` times, across all processes. An attempt is counted on a quorum of nodes before it begins, so
    /// with 1 the work is done at most once. Processes without a limit neither count nor heed attempts.
    /// A crash, a hang or a shutdown during the work uses an attempt, too.
    #[must_use]
    pub fn attempts(mut self, most: NonZeroU8) -> Occurrence {
        self.attempts = Some(most);
        self
    }

    /// Returns the start of the period. `None` for a [named](Occurrence::named) occurrence.
    pub fn start(&self) -> Option<SystemTime> {
        self.span.map(|(start, _)| start)
    }

    /// Returns the first moment after the period. `None` for a [named](Occurrence::named) occurrence.
    pub fn end(&self) -> Option<SystemTime> {
        self.span.map(|(_, end)| end)
    }

    /// Returns [`Doubt::NearTheEnd`] if a job that runs once per period starts (`started`) within two minutes of the period's end, and
    /// in its last twentieth.
    ///
    /// Show the doubt as a warning if the job is skipped because it has already run in this period. The skip may be a mistake: a daily
    /// job that starts at 23:59:58 was probably meant for the next day.
    pub fn near_the_end(&self, started: SystemTime) -> Option<Doubt> {
        let left = self.end()?.duration_since(started).unwrap_or_default();
        (left <= self.margin()).then_some(Doubt::NearTheEnd)
    }

    /// Returns [`Doubt::Clock`] if the local time `started` falls into another period by the nodes' clocks, and the
    /// clocks differ by more than a small margin. `here` and `there` are simultaneous readings of this host's clock and
    /// the nodes' clocks.
    pub(crate) fn clock_skew_doubt(
        &self,
        started: SystemTime,
        here: SystemTime,
        there: SystemTime,
    ) -> Option<Doubt> {
        let (start, end) = self.span?;
        let (by, is_ahead, started_there) = match here.duration_since(there) {
            Ok(by) => (by, true, started.checked_sub(by)?),
            Err(behind) => (behind.duration(), false, started.checked_add(behind.duration())?),
        };
        let by = Duration::from_secs(by.as_secs());
        (by > self.margin() && !(start..end).contains(&started_there))
            .then_some(Doubt::Clock { by, is_ahead })
    }

    /// Returns how far this host's clock (`here`) is ahead of the nodes' clocks (`there`), if that lead forbids starting the work (L9).
    pub(crate) fn excessive_lead(&self, here: SystemTime, there: SystemTime) -> Option<Duration> {
        let (start, end) = self.span?;
        let lead = here.duration_since(there).ok()?;
        // With a smaller lead, the run is nearer to its own scheduled time than to the previous one. So nodes that are a few
        // minutes behind do not stop a daily job. A caller that names a period in its own future does so on purpose.
        let max_lead = MIN_PERIOD.max(end.duration_since(start).ok()? / 2);
        (there < start && start <= here && lead > max_lead).then_some(Duration::from_secs(lead.as_secs()))
    }

    /// Returns the tolerance at a period's boundary: a twentieth of the period (`life` is two periods), but at most two
    /// minutes.
    pub(super) fn margin(&self) -> Duration {
        MAX_BOUNDARY_MARGIN.min(self.life / 40)
    }

    /// Encodes `progress` as a completion mark. It reuses the format for periods of fixed length, so that every version of
    /// quorlock copies the value when the node set is changed.
    pub(crate) fn mark(&self, progress: Progress) -> DoneMark {
        let step = match progress {
            Progress::Attempts(attempts) => attempts.into(),
            Progress::Done => DONE,
        };
        DoneMark {
            end_ms: self.number * STEPS + step,
            length_ms: self.life.min(MAX_PERIOD).as_secs() * 1_000,
        }
    }

    /// Decodes this occurrence's progress from a completion mark. A missing mark, or one left in the same key by another period,
    /// counts as zero attempts.
    pub(crate) fn progress(&self, mark: Option<DoneMark>) -> Progress {
        match mark.map(split_progress) {
            Some((number, progress)) if number == self.number => progress,
            _ => Progress::Attempts(0),
        }
    }
}

/// Returns a key as it appears in the Redis key of its mark. No escaped key looks like a digest, because `%s` is not an escape.
fn stored_key(key: &str) -> String {
    if key.len() > MAX_KEY_BYTES {
        return format!("%sha1:{}", sha1_smol::Sha1::from(key).digest());
    }
    utf8_percent_encode(key, ESCAPED).to_string()
}

/// Decodes a completion mark into the occurrence's number and its progress.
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
        let kind = format!("{}s", period.length().as_secs());
        let span = (period.start(), period.end());
        Occurrence {
            period: Some(period),
            ..Occurrence::numbered(&kind, period.number(), label, span)
        }
    }
}

/// Writes the occurrence's label, in one of three forms: the text given to [`Occurrence::named`]; a calendar period such as
/// `2027-03-14`, `2027-W10`, `2027-03` or `2027`; or the start of a period of fixed length.
impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn at(moment: &str) -> SystemTime {
        humantime::parse_rfc3339(moment).unwrap()
    }

    fn day(moment: &str) -> Occurrence {
        Period::containing(at(moment), DAY).unwrap().into()
    }

    #[test]
    fn mark_round_trips_and_is_plausible() {
        let now = at("2027-01-01T03:00:00Z");
        let second = Period::containing(now, MIN_PERIOD).unwrap().into();
        let year = Period::containing(now, MAX_PERIOD).unwrap().into();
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
    fn keys_are_validated_and_escaped() {
        assert!(Occurrence::named("", DAY).is_err());
        let infix = |key: &str| Occurrence::named(key, DAY).unwrap().key.infix.clone();
        for key in [" a", "$(TIME)", "${RUN}", "$RUN", "{{ ds }}", &"a".repeat(200)] {
            assert_eq!(infix(key), format!("#for:{key}#done"));
        }
        assert_eq!(infix("a\r"), "#for:a%0D#done");
        let digest = "%sha1:6f82e951f58a5d922ecae46ab7fcbfccecbc6849";
        assert_eq!(infix(&"a".repeat(201)), format!("#for:{digest}#done"));
        assert_ne!(infix(&"a".repeat(201)), infix(digest));
        assert_eq!(infix("2027-01-01T03:00Z"), "#for:2027-01-01T03:00Z#done");
        assert_eq!(
            [infix("a#b"), infix("a%23b")],
            ["#for:a%23b#done", "#for:a%2523b#done"]
        );
    }

    #[test]
    fn warns_only_near_end_or_on_clock_skew() {
        let first = day("2027-01-01T12:00:00Z");
        let at = |time| at(&format!("2027-01-{time}Z"));
        for (started, is_near) in [
            ("01T00:00:00", false),
            ("01T23:57:00", false),
            ("01T23:59:00", true),
        ] {
            assert_eq!(first.near_the_end(at(started)).is_some(), is_near, "{started}");
        }
        let doubt = |here, there| first.clock_skew_doubt(at(here), at(here), at(there));
        assert_eq!(doubt("01T03:00:00", "01T23:00:00"), None);
        assert_eq!(doubt("01T23:59:59", "02T00:00:03"), None);
        let (by, is_ahead) = (DAY, false);
        assert_eq!(
            doubt("01T03:00:00", "02T03:00:00"),
            Some(Doubt::Clock { by, is_ahead })
        );
    }
}
