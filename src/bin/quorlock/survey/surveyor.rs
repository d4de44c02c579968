//! Takes snapshots of the nodes' health, their locks and the findings of `doctor`, for `top` and `exporter`.
//!
//! Results are cached for a short time, so that concurrent or frequent requests do not each query all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use quorlock::{CheckUp, Inspection, LockStatus, Redlock, RedlockBuilder, Share};
use tokio::time::{Instant, sleep, timeout_at};

use super::lock_text::leak_name;
use super::node_states::{self, Line};
use crate::args::{Existing, LockTimes};
use crate::connect::{locking, nodes};
use crate::exit::Failure;
use crate::output::format::{counted, short};
use crate::output::holder;

/// How long one snapshot of the nodes may spend listing locks. The list is cut short after this time.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of locks whose details a snapshot keeps for display. Further locks are only counted.
pub(crate) const MAX_SHOWN_LOCKS: usize = 200;
/// The pause between two runs of the `doctor` checks.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(60);

/// A snapshot of the nodes' health and their locks.
pub(crate) struct Survey {
    /// When the locks were read.
    pub(crate) at: Instant,
    pub(crate) nodes: Arc<Vec<Line>>,
    pub(crate) locks: Arc<Locks>,
    /// The latest result of the `doctor` checks. `None` until they have run once.
    pub(crate) findings: Option<Arc<Findings>>,
}

impl Survey {
    /// Returns whether this snapshot includes every held lock. That is the case if a quorum of nodes was read, because a held
    /// lock is on a quorum of nodes, and any two quorums overlap.
    pub(crate) fn has_seen_all_locks(&self) -> bool {
        self.locks.has_read_quorum
    }

    /// Describes how many locks are held, noting any uncertainty from nodes that could not be read.
    pub(crate) fn describe_locks(&self) -> String {
        let nodes = self.locks.nodes();
        let read = self.locks.read;
        let mut text = match (self.has_seen_all_locks(), self.locks.held) {
            (true, held) => format!("{} held", counted(held, "lock")),
            (false, 0) => "locks unknown".to_owned(),
            (false, held) => format!("at least {} held", counted(held, "lock")),
        };
        if self.locks.uncertain > 0 {
            let _ = write!(text, ", {} possibly held", self.locks.uncertain);
        }
        if read < nodes {
            let _ = write!(text, ", {read} of {nodes} nodes read");
        }
        text
    }

    /// Lists the nodes whose locks could not be read, with the reasons. Empty if all nodes were read.
    pub(crate) fn describe_unread_nodes(&self) -> String {
        let unread = self.locks.unread.iter();
        let text: Vec<String> = unread.map(|(node, why)| format!("{node} {why}")).collect();
        text.join("; ")
    }

    /// Returns the locks kept for display, with their remaining times reduced by the age of this snapshot.
    pub(crate) fn locks_now(&self) -> Vec<Inspection> {
        let mut locks = self.locks.shown.clone();
        for lock in &mut locks {
            subtract_elapsed(lock, self.at.elapsed());
        }
        locks
    }
}

/// The findings of one run of the `doctor` checks, or the error that prevented the run.
pub(crate) struct Findings {
    pub(crate) at: SystemTime,
    pub(crate) found: Result<CheckUp, String>,
}

/// Statistics and details from one listing of all locks.
#[derive(Default)]
pub(crate) struct Locks {
    pub(crate) held: u64,
    /// The total number of readers over all listed locks. The next two fields count semaphore permits and
    /// waiting writers likewise.
    pub(crate) readers: u64,
    pub(crate) permits: u64,
    pub(crate) waiting_writers: u64,
    /// The number of locks that have a key on some node, but for which too few nodes replied to determine
    /// whether they are held.
    pub(crate) uncertain: u64,
    /// How long the longest-held lock has been held. `None` if no lock is held, or no holder is identified.
    pub(crate) oldest: Option<Duration>,
    /// The number of locks for each kind of leak, such as a key without an expiry. Keyed by [`leak_name`].
    pub(crate) leaks: BTreeMap<&'static str, u64>,
    /// The number of nodes whose locks were listed completely. Counted here, because the node set may have
    /// changed since the nodes' health was read.
    read: usize,
    /// Whether the completely listed nodes form a quorum in every partition.
    has_read_quorum: bool,
    /// The nodes whose listing is incomplete or may lack lost keys, each with the reason.
    pub(crate) unread: BTreeMap<Arc<str>, String>,
    /// Whether the listing was cut short by [`LISTING_TIMEOUT`].
    pub(crate) is_cut: bool,
    /// The first [`MAX_SHOWN_LOCKS`] locks that have a key on at least one node.
    pub(crate) shown: Vec<Inspection>,
    /// Whether more locks have keys than fit into `shown`.
    pub(crate) has_more: bool,
}

/// A client that takes [`Survey`] snapshots on demand, and caches them.
pub(crate) struct Surveyor {
    redlock: Redlock,
    existing: Existing,
    times: LockTimes,
    /// How long a cached result is reused.
    max_age: Duration,
    nodes: Cached<Vec<Line>>,
    locks: Cached<Locks>,
    findings: Mutex<Option<Arc<Findings>>>,
}

/// A cached result, and the time when reading it finished.
type Cached<T> = tokio::sync::Mutex<Option<(Instant, Arc<T>)>>;

impl Surveyor {
    /// Connects to the nodes as an observer. Results are cached for `max_age`.
    pub(crate) async fn start(
        existing: &Existing,
        times: &LockTimes,
        max_age: Duration,
    ) -> Result<Arc<Surveyor>, Failure> {
        let builder = builder(existing, times)?.observe();
        let builder = builder
            .connect_grace(nodes::REPORT_CONNECT_GRACE)
            .connect_without_quorum();
        // A missing quorum is not an error here, because the nodes may become reachable later.
        let (redlock, _) = builder.await.map_err(|error| nodes::not_connected(&error))?;
        Ok(Arc::new(Surveyor {
            redlock,
            existing: existing.clone(),
            times: times.clone(),
            max_age,
            nodes: Cached::default(),
            locks: Cached::default(),
            findings: Mutex::default(),
        }))
    }

    pub(crate) fn redlock(&self) -> &Redlock {
        &self.redlock
    }

    /// Returns a snapshot of the nodes and their locks, using cached results that are recent enough.
    pub(crate) async fn survey(self: &Arc<Self>) -> Survey {
        let this = self.clone();
        let locks = run_detached(async move { this.cached_or_read(&this.locks, this.read_locks()).await });
        let (nodes, (at, locks)) = tokio::join!(self.nodes(), locks);
        Survey {
            at,
            nodes,
            locks,
            findings: self.findings().clone(),
        }
    }

    /// Returns the nodes' health, using the cached result if it is recent enough.
    pub(crate) async fn nodes(self: &Arc<Self>) -> Arc<Vec<Line>> {
        let this = self.clone();
        run_detached(async move {
            this.cached_or_read(&this.nodes, node_states::lines(&this.redlock))
                .await
        })
        .await
        .1
    }

    /// Returns the cached result, or awaits `reading` if the cache is too old. The cache stays locked
    /// meanwhile, so concurrent callers share one read.
    async fn cached_or_read<T>(
        &self,
        latest: &Cached<T>,
        reading: impl Future<Output = T>,
    ) -> (Instant, Arc<T>) {
        let mut latest = latest.lock().await;
        if let Some(reading) = latest.as_ref().filter(|(at, _)| at.elapsed() < self.max_age) {
            return reading.clone();
        }
        let new = Arc::new(reading.await);
        latest.insert((Instant::now(), new)).clone()
    }

    async fn read_locks(&self) -> Locks {
        let mut found = Locks::default();
        let end = Instant::now() + LISTING_TIMEOUT;
        let mut list = self.redlock.locks("*");
        let mut seen_at = Vec::new();
        loop {
            match timeout_at(end, list.next()).await {
                Ok(Some(lock)) => {
                    found.add(lock);
                    seen_at.resize(found.shown.len(), Instant::now());
                }
                Ok(None) => break,
                Err(_) => {
                    found.is_cut = true;
                    break;
                }
            }
        }
        for (lock, seen_at) in found.shown.iter_mut().zip(&seen_at) {
            subtract_elapsed(lock, seen_at.elapsed());
        }
        let faults = list.faults();
        found.unread = faults
            .map(|(node, fault)| (node.clone(), format!("not read: {fault}")))
            .collect();
        for (node, fault) in nodes::forgetful(&self.redlock) {
            found
                .unread
                .entry(node)
                .or_insert_with(|| format!("may have forgotten locks: {fault}"));
        }
        let listed: BTreeSet<&Arc<str>> = list.listed().collect();
        let partitions: Vec<Vec<Arc<str>>> = self
            .redlock
            .partitions()
            .into_iter()
            .map(|nodes| nodes.into_iter().map(|node| node.name).collect())
            .collect();
        found.count_nodes(&partitions, &listed);
        found
    }

    /// Runs the `doctor` checks every [`DOCTOR_INTERVAL`], and stores the findings for later surveys. Never
    /// returns.
    pub(crate) async fn run_doctor_periodically(&self) {
        loop {
            let found = match builder(&self.existing, &self.times) {
                Ok(builder) => builder.check_up().await.map_err(|error| error.to_string()),
                Err(failure) => Err(failure.message),
            };
            let at = SystemTime::now();
            *self.findings() = Some(Arc::new(Findings { at, found }));
            sleep(DOCTOR_INTERVAL).await;
        }
    }

    fn findings(&self) -> MutexGuard<'_, Option<Arc<Findings>>> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs `work` in its own task, so that it completes and fills the cache even if the caller is cancelled.
async fn run_detached<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    match tokio::spawn(work).await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

fn builder(existing: &Existing, times: &LockTimes) -> Result<RedlockBuilder, Failure> {
    Ok(locking::with_times(nodes::builder_for(existing)?, times))
}

impl Locks {
    fn nodes(&self) -> usize {
        self.read + self.unread.len()
    }

    /// Classifies each node of `partitions` as read or unread. `listed` has the nodes whose listing finished.
    /// Nodes that left the node set during the listing are not counted.
    fn count_nodes(&mut self, partitions: &[Vec<Arc<str>>], listed: &BTreeSet<&Arc<str>>) {
        let members = partitions.concat();
        self.unread.retain(|node, _| members.contains(node));
        for node in members.iter().filter(|node| !listed.contains(node)) {
            self.unread.entry(node.clone()).or_insert_with(|| {
                format!(
                    "not read: the listing did not finish within {}",
                    short(LISTING_TIMEOUT)
                )
            });
        }
        self.read = members.len() - self.unread.len();
        self.has_read_quorum = partitions.iter().all(|members| {
            let read = members
                .iter()
                .filter(|node| !self.unread.contains_key(*node))
                .count();
            read >= nodes::quorum(members.len())
        });
    }

    fn add(&mut self, lock: Inspection) {
        if lock.status == LockStatus::Held {
            self.held += 1;
            // If the holder's clock is ahead, its start time may be in the future. That counts as an age of
            // zero.
            let age = holder::oldest(&lock).map(|holder| holder::age(holder).unwrap_or_default());
            self.oldest = self.oldest.max(age);
        }
        for sharer in &lock.sharers {
            match sharer.share {
                Share::Reader => self.readers += 1,
                Share::Permit { .. } => self.permits += 1,
                _ => self.waiting_writers += 1,
            }
        }
        if lock.status == LockStatus::Unknown && lock.keys() > 0 {
            self.uncertain += 1;
        }
        // Fencing counters without an expiry may be intentional, so they are not counted as leaks.
        for leak in lock.leaks(false) {
            *self.leaks.entry(leak_name(&leak)).or_default() += 1;
        }
        if lock.keys() > 0 && self.shown.len() < MAX_SHOWN_LOCKS {
            self.shown.push(lock);
        } else if lock.keys() > 0 {
            self.has_more = true;
        }
    }
}

/// Reduces the remaining times of the lock's keys by `time`, the time elapsed since the lock was read.
fn subtract_elapsed(lock: &mut Inspection, time: Duration) {
    let states = lock.nodes.iter_mut().filter_map(|node| node.key.as_mut().ok());
    for remaining in states.filter_map(|state| state.remaining.as_mut()) {
        *remaining = remaining.saturating_sub(time);
    }
    for sharer in &mut lock.sharers {
        sharer.remaining = sharer.remaining.saturating_sub(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_nodes_removed_during_listing() {
        let [a, b, c, d, e] = ["a", "b", "c", "d", "e"].map(Arc::<str>::from);
        let mut locks = Locks {
            unread: [a, b].map(|left| (left, String::new())).into(),
            ..Locks::default()
        };
        locks.count_nodes(&[vec![c.clone(), d, e]], &[&c].into());
        let survey = Survey {
            at: Instant::now(),
            nodes: Arc::default(),
            locks: Arc::new(locks),
            findings: None,
        };
        assert_eq!(survey.describe_locks(), "locks unknown, 1 of 3 nodes read");
    }
}
