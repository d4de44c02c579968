//! Reads what the nodes know of scheduled jobs: their records, their completion marks, and their locks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::inspector::Inspector;
use crate::error::missing_rule;
use crate::node::job_record::{JobRecord, RunEnd, StoredJob};
use crate::node::votes::Votes;
use crate::node::{Fault, KeyState, KeyValue};
use crate::protocol::quorum::quorum;
use crate::schedule::occurrence::{Occurrence, Progress};
use crate::schedule::period::{self, DoneMark, Period};
use crate::schedule::recurrence::Recurrence;
use crate::sys::host::wall_time;
use crate::sys::join::join_all;

/// How many jobs one request reads. A server needs about a millisecond for their marks.
const MAX_JOBS_PER_REQUEST: usize = 128;

/// What the nodes know of one scheduled job.
#[derive(Clone, Debug)]
pub struct ScheduledJob {
    /// The name of the job's lock.
    pub resource: Arc<str>,
    /// The newest record that any node has. The library keeps none.
    pub record: Option<JobRecord>,
    /// Whether a node has a record of an unknown format.
    pub has_unreadable_record: bool,
    /// The job's periods: those of the record, or else of a time zone note, or else of the lock's mark.
    pub recurrence: Option<Recurrence>,
    /// The period that contains this moment.
    pub period: Option<Occurrence>,
    /// The attempts that a mark counts for `period`. Only runs with a limit count their attempts.
    pub attempts: u8,
    /// The latest period, up to `period`, that a mark says is done. Of a calendar's earlier periods, only the
    /// last is read, and only if the recorded run has not succeeded in that period or later.
    pub marked_done: Option<Occurrence>,
    /// Whether the recorded run has not ended, and still has a key of the lock.
    pub is_running: bool,
    /// Whether fewer than a quorum of nodes could be read, so that a run or a mark may be missing.
    pub is_uncertain: bool,
    /// The ACL rule for lack of which a node has refused to read the job's keys.
    pub missing_permission: Option<String>,
}

impl Inspector {
    /// Reads the first few of the jobs whose locks have the keys in `found`, from these `members`, and removes
    /// their keys. `None` if no key is left. A dropped call changes nothing.
    pub(super) async fn take_jobs(
        &self,
        found: &mut BTreeSet<Arc<str>>,
        members: &[usize],
    ) -> Option<Vec<ScheduledJob>> {
        found.first()?;
        let keys = Vec::from_iter(found.iter().take(MAX_JOBS_PER_REQUEST).cloned());
        let reader = JobReader {
            inspector: self,
            members,
        };
        let mut jobs = reader.read_records(&keys).await;
        // A record may have expired or been deleted since the scan.
        jobs.retain(|job| job.record.is_some() || job.has_unreadable_record || job.is_uncertain);
        reader.complete(&mut jobs).await;
        for key in &keys {
            found.remove(key);
        }
        Some(jobs)
    }

    /// Reads one job. Without a record, a time zone note or the lock's mark tells the job's periods.
    pub(crate) async fn job(&self, key: Arc<str>) -> Option<ScheduledJob> {
        let members = Vec::from_iter(0..self.nodes.members().len());
        let reader = JobReader {
            inspector: self,
            members: &members,
        };
        let keys = [key];
        let (mut jobs, noted) = tokio::join!(reader.read_records(&keys), reader.read_recurrence(&keys[0]));
        for job in jobs.iter_mut().filter(|job| job.recurrence.is_none()) {
            job.recurrence.clone_from(&noted);
        }
        reader.complete(&mut jobs).await;
        jobs.pop()
            .filter(|job| job.recurrence.is_some() || job.has_unreadable_record)
    }

    /// Returns for each occurrence whether it is done. An entry is `None` if no node has its completion mark,
    /// but fewer than a quorum of nodes could be read.
    pub(crate) async fn are_done(&self, key: &str, occurrences: &[Occurrence]) -> Vec<Option<bool>> {
        let members = Vec::from_iter(0..self.nodes.members().len());
        let reader = JobReader {
            inspector: self,
            members: &members,
        };
        let keys = occurrences.iter().map(|occurrence| mark_key(key, occurrence));
        let (states, _) = reader.read_states(keys.collect()).await;
        let verdicts = occurrences.iter().zip(&states).map(|(occurrence, states)| {
            let is_done = progress(occurrence, states) == Progress::Done;
            (is_done || reader.is_quorum_readable(states)).then_some(is_done)
        });
        verdicts.collect()
    }

    /// Deletes a job's record on all nodes.
    pub(crate) async fn forget_job(&self, key: Arc<str>) -> Votes {
        self.delete_on_all(|node| node.admin().delete_job(&key)).await
    }
}

/// Reads jobs from some of an inspector's nodes.
struct JobReader<'a> {
    inspector: &'a Inspector,
    members: &'a [usize],
}

/// The places of one job's keys in a read of many keys.
struct Places {
    lock: Option<usize>,
    current: Option<usize>,
    previous: Option<(Occurrence, usize)>,
}

impl JobReader<'_> {
    /// Returns a job for each lock key, with only the facts of its record.
    async fn read_records(&self, keys: &[Arc<str>]) -> Vec<ScheduledJob> {
        let inspector = self.inspector;
        let reads = self.members.iter().map(|&node| {
            let read = move || inspector.with_timeout(inspector.nodes[node].admin().jobs(keys));
            inspector.read_node(node, read)
        });
        let answers = join_all(reads).await;
        let missing_permission = self.missing_permission(&answers);
        let copies = by_key(keys.len(), answers);
        let jobs = keys.iter().zip(copies).map(|(key, copies)| {
            let is_uncertain = copies.len() < self.quorum();
            let has_unreadable_record = copies.iter().any(|copy| matches!(copy, StoredJob::Unreadable));
            let records = copies.into_iter().filter_map(|copy| match copy {
                StoredJob::Record(record) => Some(*record),
                _ => None,
            });
            let record = records.reduce(JobRecord::merge);
            ScheduledJob {
                resource: key.strip_prefix(&*inspector.prefix).unwrap_or(key).into(),
                recurrence: record.as_ref().map(|record| record.recurrence.clone()),
                record,
                has_unreadable_record,
                period: None,
                attempts: 0,
                marked_done: None,
                is_running: false,
                is_uncertain,
                missing_permission: missing_permission.clone(),
            }
        });
        jobs.collect()
    }

    /// Returns the shortest calendar periods for which the lock has a time zone note (L8), or else the fixed
    /// periods of the lock's own mark.
    async fn read_recurrence(&self, key: &str) -> Option<Recurrence> {
        let (calendars, mut keys): (Vec<Recurrence>, Vec<Arc<str>>) = Recurrence::calendars()
            .filter_map(|calendar| {
                let note = calendar.containing(wall_time())?.zone_note()?;
                Some((calendar, Arc::from(format!("{key}{}", note.key.infix))))
            })
            .unzip();
        keys.push(key.into());
        let (states, _) = self.read_states(keys).await;
        let (lock, notes) = states.split_last()?;
        let latest = |states: &[KeyState]| marks(states).max_by_key(|mark| mark.end_ms);
        let mut notes = calendars.iter().zip(notes);
        notes
            .find_map(|(calendar, note)| calendar.in_noted_zone(latest(note)?))
            .or_else(|| Some(Recurrence::Fixed(Duration::from_millis(latest(lock)?.length_ms))))
    }

    /// Adds what the marks and the locks tell.
    async fn complete(&self, jobs: &mut [ScheduledJob]) {
        self.read_marks_and_locks(jobs).await;
        // A run may have ended between the two reads. It has then reported its end before its release.
        let is_abandoned = |job: &&mut ScheduledJob| !job.is_running && has_open_run(job);
        let abandoned = Vec::from_iter(jobs.iter_mut().filter(is_abandoned));
        if abandoned.is_empty() {
            return;
        }
        let keys = Vec::from_iter(abandoned.iter().map(|job| self.key_of(job)));
        let mut again = self.read_records(&keys).await;
        self.read_marks_and_locks(&mut again).await;
        for (job, again) in abandoned.into_iter().zip(again) {
            if again.record.is_some() && !again.is_uncertain {
                *job = again;
            }
        }
    }

    async fn read_marks_and_locks(&self, jobs: &mut [ScheduledJob]) {
        let now = wall_time();
        let mut keys = Vec::new();
        let mut places = Vec::new();
        for job in jobs.iter_mut() {
            job.period = job
                .recurrence
                .as_ref()
                .and_then(|periods| periods.containing(now));
            places.push(add_keys(job, self.key_of(job), &mut keys));
        }
        let (states, missing_permission) = self.read_states(keys).await;
        for (job, places) in jobs.iter_mut().zip(places) {
            if job.missing_permission.is_none() {
                job.missing_permission.clone_from(&missing_permission);
            }
            let (Some(period), Some(current)) = (&job.period, places.current) else {
                continue;
            };
            let lock = places.lock.map_or(&[][..], |place| &states[place][..]);
            job.marked_done = match period.period {
                Some(fixed) => latest_done(fixed, lock, now).map(Occurrence::from),
                None => {
                    let mut periods = [(period.clone(), current)].into_iter().chain(places.previous);
                    let done =
                        periods.find(|(period, place)| progress(period, &states[*place]) == Progress::Done);
                    done.map(|(period, _)| period)
                }
            };
            if let Progress::Attempts(attempts) = progress(period, &states[current]) {
                job.attempts = attempts;
            }
            job.is_running = job.record.as_ref().is_some_and(|record| {
                record.end.is_none()
                    && lock
                        .iter()
                        .any(|state| state.value == KeyValue::Owner(record.owner))
            });
            let mut read = places.lock.into_iter().chain([current]);
            job.is_uncertain |= read.any(|place| !self.is_quorum_readable(&states[place]));
        }
    }

    /// Returns for each key its states on the nodes that have answered, and the ACL rule that another node
    /// has asked for.
    async fn read_states(&self, keys: Vec<Arc<str>>) -> (Vec<Vec<KeyState>>, Option<String>) {
        if keys.is_empty() {
            return (Vec::new(), None);
        }
        let keys: Arc<[Arc<str>]> = keys.into();
        let reads = self
            .members
            .iter()
            .map(|&node| self.inspector.read(node, keys.clone()));
        let answers = join_all(reads).await;
        let missing_permission = self.missing_permission(&answers);
        (by_key(keys.len(), answers), missing_permission)
    }

    fn missing_permission<T>(&self, answers: &[Result<T, Fault>]) -> Option<String> {
        let mut faults = answers.iter().filter_map(|answer| answer.as_ref().err());
        faults.find_map(|fault| missing_rule(fault, &self.inspector.prefix))
    }

    fn is_quorum_readable(&self, states: &[KeyState]) -> bool {
        let readable = states.iter().filter(|state| state.unknown_format.is_empty());
        readable.count() >= self.quorum()
    }

    fn quorum(&self) -> usize {
        quorum(self.inspector.nodes.members().len())
    }

    fn key_of(&self, job: &ScheduledJob) -> Arc<str> {
        [&*self.inspector.prefix, &*job.resource].concat().into()
    }
}

/// Appends the keys that the job's state depends on, and returns their places. Most jobs need only one key.
fn add_keys(job: &ScheduledJob, lock: Arc<str>, keys: &mut Vec<Arc<str>>) -> Places {
    let mut add = |key: Arc<str>| {
        keys.push(key);
        keys.len() - 1
    };
    let has_succeeded_since = |period: &Occurrence| {
        job.record.as_ref().is_some_and(|record| {
            matches!(record.end, Some((_, RunEnd::Succeeded))) && record.period.start() >= period.start()
        })
    };
    // The lock's state includes its one mark for periods of a fixed length.
    let is_fixed = matches!(job.recurrence, Some(Recurrence::Fixed(_)));
    let needs_lock = is_fixed || has_open_run(job);
    let previous = previous_period(job).filter(|previous| !is_fixed && !has_succeeded_since(previous));
    Places {
        lock: needs_lock.then(|| add(lock.clone())),
        current: job.period.as_ref().map(|period| add(mark_key(&lock, period))),
        previous: previous.map(|period| {
            let place = add(mark_key(&lock, &period));
            (period, place)
        }),
    }
}

fn previous_period(job: &ScheduledJob) -> Option<Occurrence> {
    let before = job.period.as_ref()?.start()? - Duration::from_secs(1);
    job.recurrence.as_ref()?.containing(before)
}

fn has_open_run(job: &ScheduledJob) -> bool {
    job.record.as_ref().is_some_and(|record| record.end.is_none())
}

/// Returns the key of a lock whose mark for fixed periods has the same key as the occurrence's mark. So
/// inspecting that lock reads the occurrence's mark (L6).
fn mark_key(lock: &str, occurrence: &Occurrence) -> Arc<str> {
    format!("{lock}{}", occurrence.key.infix).into()
}

fn marks(states: &[KeyState]) -> impl Iterator<Item = DoneMark> {
    states.iter().filter_map(|state| state.mark)
}

/// Returns the latest period, up to `current`, that the lock's mark on any node says is done. As in a run, a
/// mark of another length does not count.
fn latest_done(current: Period, lock: &[KeyState], now: SystemTime) -> Option<Period> {
    let done = marks(lock).filter_map(|mark| {
        let start = period::moment(mark.end_ms.checked_sub(mark.length_ms)?)?;
        let period = Period::containing(start.min(current.start()), current.length())?;
        period.is_done_by(mark, now).then_some(period)
    });
    done.max_by_key(Period::start)
}

/// Returns the furthest progress on any node, because a mark on a single node makes clients skip the work.
fn progress(occurrence: &Occurrence, states: &[KeyState]) -> Progress {
    let all = marks(states).map(|mark| occurrence.progress(Some(mark)));
    all.max().unwrap_or(Progress::Attempts(0))
}

/// Turns each node's values for all keys into each key's values on all nodes that have answered.
fn by_key<T>(keys: usize, answers: Vec<Result<Vec<T>, Fault>>) -> Vec<Vec<T>> {
    let mut by_key = Vec::from_iter((0..keys).map(|_| Vec::new()));
    for answer in answers.into_iter().flatten() {
        for (values, value) in by_key.iter_mut().zip(answer) {
            values.push(value);
        }
    }
    by_key
}
