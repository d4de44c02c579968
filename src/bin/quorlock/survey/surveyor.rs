//! Gathers the nodes' states, their locks, and what `doctor` finds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use quorlock::{CheckUp, Inspection, LockStatus, NodeStatus, Redlock, RedlockBuilder, Share};
use tokio::time::{Instant, sleep, timeout_at};

use super::lock_text::leak_name;
use super::node_states::{self, Line};
use crate::args::{Existing, LockTimes};
use crate::connect::{locking, nodes};
use crate::exit::Failure;
use crate::output::format::{counted, short};
use crate::output::holder;

/// How long a survey may list locks.
const LISTING: Duration = Duration::from_secs(5);
/// How many locks are kept to be shown.
pub(crate) const MOST_SHOWN: usize = 200;
const CHECK_PERIOD: Duration = Duration::from_secs(60);

/// The nodes and their locks at one time.
pub(crate) struct Survey {
    /// When the locks were read.
    pub(crate) at: Instant,
    pub(crate) nodes: Arc<Vec<Line>>,
    pub(crate) locks: Arc<Locks>,
    /// `None` until `doctor` has run once.
    pub(crate) findings: Option<Arc<Findings>>,
}

impl Survey {
    /// Returns whether every held lock was seen. A held lock is on a quorum of nodes, which overlaps any quorum that was read.
    pub(crate) fn knows_locks(&self) -> bool {
        self.locks.is_known
    }

    /// Returns how many locks are held, in words.
    pub(crate) fn locks_in_words(&self) -> String {
        let (nodes, read) = (self.locks.nodes(), self.locks.read);
        let mut words = match (self.knows_locks(), self.locks.held) {
            (true, held) => format!("{} held", counted(held, "lock")),
            (false, 0) => "locks unknown".to_owned(),
            (false, held) => format!("at least {} held", counted(held, "lock")),
        };
        if self.locks.uncertain > 0 {
            let _ = write!(words, ", {} perhaps", self.locks.uncertain);
        }
        if read < nodes {
            let _ = write!(words, ", {read} of {nodes} nodes read");
        }
        words
    }

    /// Returns why nodes were not read, in words. Empty if all were.
    pub(crate) fn unread_in_words(&self) -> String {
        let unread = self.locks.unread.iter();
        let words: Vec<String> = unread.map(|(node, why)| format!("{node} {why}")).collect();
        words.join("; ")
    }

    /// Returns the locks shown, with the time that is left to them now.
    pub(crate) fn locks_now(&self) -> Vec<Inspection> {
        let mut locks = self.locks.shown.clone();
        for lock in &mut locks {
            pass(lock, self.at.elapsed());
        }
        locks
    }
}

/// The findings of `doctor`, or why it failed.
pub(crate) struct Findings {
    pub(crate) at: SystemTime,
    pub(crate) found: Result<CheckUp, String>,
}

#[derive(Default)]
pub(crate) struct Locks {
    pub(crate) held: u64,
    /// How many readers, permits and waiting writers all of these have.
    pub(crate) readers: u64,
    pub(crate) permits: u64,
    pub(crate) waiting_writers: u64,
    /// How many have keys, but too few nodes answered to say whether they are held.
    pub(crate) uncertain: u64,
    /// The longest time that a lock is held by now. `None` if no lock is held, or no holder is known.
    pub(crate) oldest: Option<Duration>,
    /// How many locks have a leak of this kind.
    pub(crate) leaks: BTreeMap<&'static str, u64>,
    /// How many nodes' lists count. The set may have changed since the nodes' states were read.
    read: usize,
    /// Whether they are a quorum in each partition.
    is_known: bool,
    /// The nodes whose lists do not count, and why.
    pub(crate) unread: BTreeMap<Arc<str>, String>,
    /// The list was not read to the end in time.
    pub(crate) is_cut: bool,
    /// The first ones that have keys.
    pub(crate) shown: Vec<Inspection>,
    /// There are more with keys than those shown.
    pub(crate) has_more: bool,
}

pub(crate) struct Surveyor {
    redlock: Redlock,
    existing: Existing,
    times: LockTimes,
    fresh: Duration,
    nodes: Cached<Vec<Line>>,
    locks: Cached<Locks>,
    findings: Mutex<Option<Arc<Findings>>>,
}

/// The latest reading, and when it ended.
type Cached<T> = tokio::sync::Mutex<Option<(Instant, Arc<T>)>>;

impl Surveyor {
    /// Connects. A reading is reused for the time `fresh`.
    pub(crate) async fn start(
        existing: &Existing,
        times: &LockTimes,
        fresh: Duration,
    ) -> Result<Arc<Surveyor>, Failure> {
        let builder = builder(existing, times)?.observe();
        let builder = builder
            .connect_grace(nodes::GRACE_OF_REPORTS)
            .connect_without_quorum();
        // Nodes may come later.
        let (redlock, _) = builder.await.map_err(|error| nodes::not_connected(&error))?;
        Ok(Arc::new(Surveyor {
            redlock,
            existing: existing.clone(),
            times: times.clone(),
            fresh,
            nodes: Cached::default(),
            locks: Cached::default(),
            findings: Mutex::default(),
        }))
    }

    pub(crate) fn redlock(&self) -> &Redlock {
        &self.redlock
    }

    /// Reads the nodes and their locks, unless that was done lately.
    pub(crate) async fn survey(self: &Arc<Self>) -> Survey {
        let this = self.clone();
        let locks = completed(async move { this.fresh(&this.locks, this.read_locks()).await });
        let (nodes, (at, locks)) = tokio::join!(self.nodes(), locks);
        Survey {
            at,
            nodes,
            locks,
            findings: self.findings().clone(),
        }
    }

    /// Reads the nodes' states, unless that was done lately.
    pub(crate) async fn nodes(self: &Arc<Self>) -> Arc<Vec<Line>> {
        let this = self.clone();
        completed(async move { this.fresh(&this.nodes, node_states::lines(&this.redlock)).await })
            .await
            .1
    }

    /// Returns the latest reading, or reads again if that is too old. Only one caller reads at a time.
    async fn fresh<T>(&self, latest: &Cached<T>, reading: impl Future<Output = T>) -> (Instant, Arc<T>) {
        let mut latest = latest.lock().await;
        if let Some(reading) = latest.as_ref().filter(|(at, _)| at.elapsed() < self.fresh) {
            return reading.clone();
        }
        let new = Arc::new(reading.await);
        latest.insert((Instant::now(), new)).clone()
    }

    async fn read_locks(&self) -> Locks {
        let mut found = Locks::default();
        let end = Instant::now() + LISTING;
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
            pass(lock, seen_at.elapsed());
        }
        let faults = list.faults();
        found.unread = faults
            .map(|(node, fault)| (node.clone(), format!("not read: {fault}")))
            .collect();
        for (node, fault) in nodes::forgetful(&self.redlock) {
            let why = || format!("may have forgotten locks: {fault}");
            found.unread.entry(node).or_insert_with(why);
        }
        let listed: BTreeSet<&Arc<str>> = list.listed().collect();
        let names = |nodes: Vec<NodeStatus>| nodes.into_iter().map(|node| node.name).collect();
        found.count_nodes(
            &Vec::from_iter(self.redlock.partitions().into_iter().map(names)),
            &listed,
        );
        found
    }

    /// Never ends.
    pub(crate) async fn check_again_and_again(&self) {
        loop {
            let found = match builder(&self.existing, &self.times) {
                Ok(builder) => builder.check_up().await.map_err(|error| error.to_string()),
                Err(failure) => Err(failure.message),
            };
            let at = SystemTime::now();
            *self.findings() = Some(Arc::new(Findings { at, found }));
            sleep(CHECK_PERIOD).await;
        }
    }

    fn findings(&self) -> MutexGuard<'_, Option<Arc<Findings>>> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Does `work` to its end, also if the caller is dropped: the next caller uses the result.
async fn completed<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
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

    /// Divides the nodes of all `partitions` into read and unread ones. Nodes that left the set during the listing are neither.
    fn count_nodes(&mut self, partitions: &[Vec<Arc<str>>], listed: &BTreeSet<&Arc<str>>) {
        let members = partitions.concat();
        self.unread.retain(|node, _| members.contains(node));
        for node in members.iter().filter(|node| !listed.contains(node)) {
            let why = || format!("not read: not to the end within {}", short(LISTING));
            self.unread.entry(node.clone()).or_insert_with(why);
        }
        self.read = members.len() - self.unread.len();
        let read = |members: &[Arc<str>]| {
            members
                .iter()
                .filter(|node| !self.unread.contains_key(*node))
                .count()
        };
        self.is_known = partitions
            .iter()
            .all(|members| read(members) >= nodes::quorum(members.len()));
    }

    fn add(&mut self, lock: Inspection) {
        if lock.status == LockStatus::Held {
            self.held += 1;
            // A start in the future, from a clock that is ahead, counts as age 0.
            let age = holder::oldest(&lock).map(|holder| holder::age(holder).unwrap_or_default());
            self.oldest = self.oldest.max(age);
        }
        for sharer in &lock.sharers {
            *match sharer.share {
                Share::Reader => &mut self.readers,
                Share::Permit { .. } => &mut self.permits,
                _ => &mut self.waiting_writers,
            } += 1;
        }
        if lock.status == LockStatus::Unknown && lock.keys() > 0 {
            self.uncertain += 1;
        }
        // Counters that never expire may be intended.
        for leak in lock.leaks(false) {
            *self.leaks.entry(leak_name(&leak)).or_default() += 1;
        }
        if lock.keys() > 0 && self.shown.len() < MOST_SHOWN {
            self.shown.push(lock);
        } else if lock.keys() > 0 {
            self.has_more = true;
        }
    }
}

/// Subtracts `time`, which has passed since the lock was read, from its keys' remaining time.
fn pass(lock: &mut Inspection, time: Duration) {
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
    fn a_set_that_changes_during_a_listing_is_counted_as_it_is_now() {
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
        assert_eq!(survey.locks_in_words(), "locks unknown, 1 of 3 nodes read");
    }
}
