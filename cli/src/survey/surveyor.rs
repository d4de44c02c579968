//! Takes snapshots of the nodes' health, their locks and the findings of `doctor`, for `top` and `exporter`.
//!
//! Results are cached for a short time, so that concurrent or frequent requests do not each query all nodes.

use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use quorlock::cli::{self, CheckUp, ScanProgress};
use quorlock::{Inspection, Redlock, RedlockBuilder};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::listing::{Listing, Locks, subtract_elapsed};
use super::node_states::{self, Line};
use crate::args::{Existing, LockTimes};
use crate::connect::{late_nodes, locking, nodes};
use crate::exit::Failure;
use crate::output::format::{counted, short};

/// How long a snapshot waits for a listing of the locks. Prometheus gives up a scrape after ten seconds.
const LISTING_WAIT: Duration = Duration::from_secs(5);
/// The pause between two runs of the `doctor` checks.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(60);

/// A snapshot of the nodes' health and their locks.
pub(crate) struct Survey {
    /// When the locks were read.
    pub(crate) at: Instant,
    pub(crate) nodes: Arc<Vec<Line>>,
    pub(crate) locks: Arc<Locks>,
    /// How many pages a listing has scanned that goes on in the background. `None` if there is no such listing.
    scanned_pages: Option<u64>,
    /// The latest result of the `doctor` checks. `None` until they have run once.
    pub(crate) findings: Option<Arc<Findings>>,
}

impl Survey {
    /// Returns whether this snapshot includes every held lock. That is the case if a quorum of nodes was read, because a held
    /// lock is on a quorum of nodes, and any two quorums overlap.
    pub(crate) fn has_seen_all_locks(&self) -> bool {
        self.locks.has_read_quorum
    }

    /// Returns whether too few nodes could be read, so that jobs or their last runs may be missing.
    pub(crate) fn are_jobs_uncertain(&self) -> bool {
        !self.has_seen_all_locks() || self.locks.jobs.as_ref().is_none_or(|jobs| jobs.is_uncertain)
    }

    /// Returns the time since the listing of these locks began.
    pub(crate) fn age_of_locks(&self) -> Duration {
        self.at.elapsed() + self.locks.took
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
        if let Some(pages) = self.scanned_pages {
            let _ = write!(
                text,
                " ({} ago; scanning, page {})",
                short(self.age_of_locks()),
                pages + 1
            );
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

/// A client that takes [`Survey`] snapshots on demand, and caches them.
pub(crate) struct Surveyor {
    redlock: Redlock,
    existing: Existing,
    times: LockTimes,
    /// How long a cached result is reused.
    max_age: Duration,
    /// Whether a listing also reads the scheduled jobs.
    includes_jobs: bool,
    nodes: Cached<Vec<Line>>,
    locks: watch::Sender<Latest>,
    findings: Mutex<Option<Arc<Findings>>>,
}

/// A cached result, and the time when reading it finished.
type Cached<T> = tokio::sync::Mutex<Option<(Instant, Arc<T>)>>;

/// The locks that snapshots show, and the state of the newest listing.
struct Latest {
    at: Instant,
    locks: Arc<Locks>,
    phase: Phase,
}

enum Phase {
    NotStarted,
    Running,
    /// The listing still runs, but snapshots do not wait for it.
    Overdue(ScanProgress),
    Ended,
}

impl Latest {
    fn new(locks: Locks, phase: Phase) -> Latest {
        Latest {
            at: Instant::now(),
            locks: Arc::new(locks),
            phase,
        }
    }
}

impl Surveyor {
    /// Connects to the nodes as an observer. Results are cached for `max_age`.
    pub(crate) async fn start(
        existing: &Existing,
        times: &LockTimes,
        max_age: Duration,
    ) -> Result<Arc<Surveyor>, Failure> {
        Surveyor::connect(existing, times, max_age, false).await
    }

    /// As [`start`](Self::start), for snapshots that also have the scheduled jobs.
    pub(crate) async fn start_with_jobs(
        existing: &Existing,
        times: &LockTimes,
        max_age: Duration,
    ) -> Result<Arc<Surveyor>, Failure> {
        Surveyor::connect(existing, times, max_age, true).await
    }

    async fn connect(
        existing: &Existing,
        times: &LockTimes,
        max_age: Duration,
        includes_jobs: bool,
    ) -> Result<Arc<Surveyor>, Failure> {
        let builder = builder(existing, times)?.observe();
        // A missing quorum is not an error here, because the nodes may become reachable later.
        let (redlock, _) = nodes::connect_despite_errors(builder, late_nodes::REPORT_GRACE).await?;
        Ok(Arc::new(Surveyor {
            redlock,
            existing: existing.clone(),
            times: times.clone(),
            max_age,
            includes_jobs,
            nodes: Cached::default(),
            locks: watch::Sender::new(Latest::new(Locks::default(), Phase::NotStarted)),
            findings: Mutex::default(),
        }))
    }

    pub(crate) fn redlock(&self) -> &Redlock {
        &self.redlock
    }

    /// Returns a snapshot of the nodes and their locks, using cached results that are recent enough. A listing that outlasts
    /// [`LISTING_WAIT`] goes on in the background, and the snapshot has the previous listing's locks.
    pub(crate) async fn survey(self: &Arc<Self>) -> Survey {
        let (nodes, ()) = tokio::join!(self.nodes(), self.refresh_locks());
        let latest = self.locks.borrow();
        Survey {
            at: latest.at,
            nodes,
            locks: latest.locks.clone(),
            scanned_pages: match &latest.phase {
                Phase::Overdue(progress) => Some(progress.pages()),
                _ => None,
            },
            findings: self.findings().clone(),
        }
    }

    /// Returns a snapshot with a new listing, however long that takes.
    pub(crate) async fn whole_survey(self: &Arc<Self>) -> Survey {
        let mut listing = Listing::start(&self.redlock, self.includes_jobs);
        let (nodes, ()) = tokio::join!(self.nodes(), listing.finish());
        Survey {
            at: Instant::now(),
            nodes,
            locks: Arc::new(listing.locks()),
            scanned_pages: None,
            findings: self.findings().clone(),
        }
    }

    /// Returns the nodes' health, using the cached result if it is recent enough.
    pub(crate) async fn nodes(self: &Arc<Self>) -> Arc<Vec<Line>> {
        let this = self.clone();
        run_detached(async move {
            // The cache stays locked, so that concurrent callers share one read.
            let mut latest = this.nodes.lock().await;
            if let Some((_, lines)) = latest.as_ref().filter(|(at, _)| at.elapsed() < this.max_age) {
                return lines.clone();
            }
            let lines = Arc::new(node_states::lines(&this.redlock).await);
            *latest = Some((Instant::now(), lines.clone()));
            lines
        })
        .await
    }

    /// Starts a listing if one is due, and waits until the listing has ended or is overdue.
    async fn refresh_locks(self: &Arc<Self>) {
        let is_due = self.locks.send_if_modified(|latest| {
            let is_due = match latest.phase {
                Phase::NotStarted => true,
                Phase::Running | Phase::Overdue(_) => false,
                Phase::Ended => latest.at.elapsed() >= self.max_age,
            };
            if is_due {
                latest.phase = Phase::Running;
            }
            is_due
        });
        if is_due {
            tokio::spawn(self.clone().list_locks());
        }
        let mut changes = self.locks.subscribe();
        // This cannot fail, because `self` has the sender.
        let _ = changes
            .wait_for(|latest| !matches!(latest.phase, Phase::Running))
            .await;
    }

    async fn list_locks(self: Arc<Self>) {
        let progress = ScanProgress::default();
        let mut listing = Listing::start(&self.redlock, self.includes_jobs);
        if timeout(LISTING_WAIT, progress.track(listing.finish()))
            .await
            .is_err()
        {
            let so_far = listing.locks();
            let phase = Phase::Overdue(progress.clone());
            self.locks.send_modify(|latest| {
                if latest.locks.has_read_quorum {
                    latest.phase = phase;
                } else {
                    *latest = Latest::new(so_far, phase);
                }
            });
            progress.track(listing.finish()).await;
        }
        self.locks
            .send_replace(Latest::new(listing.locks(), Phase::Ended));
    }

    /// Runs the `doctor` checks every [`DOCTOR_INTERVAL`], and stores the findings for later surveys. Never
    /// returns.
    pub(crate) async fn run_doctor_periodically(&self) {
        loop {
            let found = match builder(&self.existing, &self.times) {
                Ok(builder) => cli::check_up(builder).await.map_err(|error| error.to_string()),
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
            scanned_pages: None,
            findings: None,
        };
        assert_eq!(survey.describe_locks(), "locks unknown, 1 of 3 nodes read");
    }
}
