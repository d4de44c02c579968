//! Lists all locks, counts them, and keeps the first ones for display. The same scan finds the scheduled jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorlock::{Inspection, LockStatus, Redlock, Share};
use tokio::time::Instant;

use super::jobs::{self, Job};
use super::lock_text::leak_name;
use crate::connect::nodes;
use crate::output::holder;

/// The maximum number of locks whose details a snapshot keeps for display. Further locks are only counted.
pub(crate) const MAX_SHOWN_LOCKS: usize = 200;
/// The maximum number of jobs that a snapshot keeps. Each job costs Prometheus six time series.
pub(crate) const MAX_SHOWN_JOBS: usize = 1_000;

/// A listing of all locks, whose result can be read before its end.
pub(super) struct Listing<'a> {
    redlock: &'a Redlock,
    list: quorlock::Locks,
    started: Instant,
    found: Locks,
    /// When each of the shown locks was read.
    seen_at: Vec<Instant>,
    /// The jobs that have been read so far. `None` if no jobs are wanted.
    jobs: Option<Vec<Job>>,
}

impl Listing<'_> {
    pub(super) fn start(redlock: &Redlock, includes_jobs: bool) -> Listing<'_> {
        Listing {
            redlock,
            list: redlock.locks("*"),
            started: Instant::now(),
            found: Locks {
                is_cut: true,
                ..Locks::default()
            },
            seen_at: Vec::new(),
            jobs: includes_jobs.then(Vec::new),
        }
    }

    /// Reads the remaining locks, and then the jobs. If a call is dropped, the next one continues.
    pub(super) async fn finish(&mut self) {
        while let Some(lock) = self.list.next().await {
            self.found.add(lock);
            self.seen_at.resize(self.found.shown.len(), Instant::now());
        }
        self.found.is_cut = false;
        if let Some(jobs) = &mut self.jobs {
            jobs::read_found(&mut self.list, jobs).await;
            self.found.jobs = Some(Arc::new(Jobs {
                count: jobs.len(),
                failed: jobs.iter().filter(|job| job.has_failed()).count(),
                overdue: jobs
                    .iter()
                    .filter(|job| job.is_overdue() && !job.has_failed())
                    .count(),
                is_uncertain: jobs.iter().any(|job| job.0.is_uncertain),
                shown: jobs.iter().take(MAX_SHOWN_JOBS).cloned().collect(),
            }));
        }
    }

    /// Returns what has been found so far.
    pub(super) fn locks(&self) -> Locks {
        let mut found = self.found.clone();
        found.took = self.started.elapsed();
        for (lock, seen_at) in found.shown.iter_mut().zip(&self.seen_at) {
            subtract_elapsed(lock, seen_at.elapsed());
        }
        let faults = self.list.faults();
        found.unread = faults
            .map(|(node, fault)| (node.clone(), format!("not read: {fault}")))
            .collect();
        for (node, fault) in nodes::forgetful(self.redlock) {
            found
                .unread
                .entry(node)
                .or_insert_with(|| format!("may have forgotten locks: {fault}"));
        }
        let listed: BTreeSet<&Arc<str>> = self.list.listed().collect();
        let partitions: Vec<Vec<Arc<str>>> = self
            .redlock
            .partitions()
            .into_iter()
            .map(|nodes| nodes.into_iter().map(|node| node.name).collect())
            .collect();
        found.count_nodes(&partitions, &listed);
        found
    }
}

/// Statistics and details from one listing of all locks.
#[derive(Clone, Default)]
pub(crate) struct Locks {
    pub(crate) held: u64,
    /// The total number of readers over all listed locks. The next two fields count semaphore permits and
    /// waiting writers likewise.
    pub(crate) readers: u64,
    pub(crate) permits: u64,
    pub(crate) waiting_writers: u64,
    /// The number of locks that have a key on some node, and whose status is unknown.
    pub(crate) uncertain: u64,
    /// How long the longest-held lock has been held. `None` if no lock is held, or no holder is identified.
    pub(crate) oldest: Option<Duration>,
    /// The number of locks for each kind of leak, such as a key without an expiry. Keyed by [`leak_name`].
    pub(crate) leaks: BTreeMap<&'static str, u64>,
    /// The number of nodes whose locks were listed completely. Counted here, because the node set may have
    /// changed since the nodes' health was read.
    pub(super) read: usize,
    /// Whether the completely listed nodes form a quorum in every partition.
    pub(super) has_read_quorum: bool,
    /// The nodes whose listing is incomplete or may lack lost keys, each with the reason.
    pub(crate) unread: BTreeMap<Arc<str>, String>,
    /// Whether the listing had not ended yet.
    pub(crate) is_cut: bool,
    /// How long the listing had run.
    pub(super) took: Duration,
    /// The first [`MAX_SHOWN_LOCKS`] locks that have a key on at least one node.
    pub(crate) shown: Vec<Inspection>,
    /// Whether more locks have keys than fit into `shown`.
    pub(crate) has_more: bool,
    /// The scheduled jobs. `None` unless they were wanted, and all of them have been read.
    pub(crate) jobs: Option<Arc<Jobs>>,
}

/// The scheduled jobs that one listing has found.
pub(crate) struct Jobs {
    pub(crate) count: usize,
    pub(crate) failed: usize,
    /// How many of the jobs that have not failed are overdue.
    pub(crate) overdue: usize,
    /// Whether too few nodes could be read for one of the jobs.
    pub(crate) is_uncertain: bool,
    /// The first [`MAX_SHOWN_JOBS`] jobs. Failed and overdue ones come first.
    pub(crate) shown: Vec<Job>,
}

impl Locks {
    pub(super) fn nodes(&self) -> usize {
        self.read + self.unread.len()
    }

    /// Classifies each node of `partitions` as read or unread. `listed` has the nodes whose listing finished.
    /// Nodes that left the node set during the listing are not counted.
    pub(super) fn count_nodes(&mut self, partitions: &[Vec<Arc<str>>], listed: &BTreeSet<&Arc<str>>) {
        let members = partitions.concat();
        self.unread.retain(|node, _| members.contains(node));
        for node in members.iter().filter(|node| !listed.contains(node)) {
            self.unread
                .entry(node.clone())
                .or_insert_with(|| "not read: the listing has not finished yet".to_owned());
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
pub(super) fn subtract_elapsed(lock: &mut Inspection, time: Duration) {
    let states = lock.nodes.iter_mut().filter_map(|node| node.key.as_mut().ok());
    for remaining in states.filter_map(|state| state.remaining.as_mut()) {
        *remaining = remaining.saturating_sub(time);
    }
    for sharer in &mut lock.sharers {
        sharer.remaining = sharer.remaining.saturating_sub(time);
    }
}
