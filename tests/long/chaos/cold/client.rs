//! A process that connects, has to do with one lock, and ends.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorlock::node::NodeState;
use quorlock::{AttachError, Lease, NodeStatus, Redlock, RedlockBuilder};
use rustix::process::{Signal, getpid, kill_process};
use tokio::time::{sleep, timeout};

use crate::chaos::history::{Journal, Won, now, seen};
use crate::chaos::task::Task;
use crate::chaos::worker::{end, faults, name_of};
use common::{MOMENT, postgres};

/// The guard window, and every TTL: a guard that is too short then ends while a lease is valid.
pub(super) const WINDOW: Duration = Duration::from_secs(2);
const LOOK_PERIOD: Duration = Duration::from_millis(500);
pub(super) const GUARD: Duration = WINDOW.saturating_add(LOOK_PERIOD);

pub(super) const ALL_VOTE: &str = "found that all nodes vote";
const HELD: &str = "held a lock, and gave it up";
const DIED: &str = "died with a lock";
const DETACHED: &str = "detached a lease";
const EXTENDED: &str = "extended a detached lease";
const RELEASED: &str = "released a detached lease";
const THAWED_IDLE: &str = "was thawed, and asked for a lock";
const THAWED_HOLDING: &str = "was thawed with a lock";
/// Each trial sees all of these.
pub(super) const DEEDS: [&str; 7] = [
    HELD,
    DIED,
    DETACHED,
    EXTENDED,
    RELEASED,
    THAWED_IDLE,
    THAWED_HOLDING,
];

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Role {
    Holds,
    Dies,
    Detaches,
    /// These two go on with the latest detached lease, whatever its lock.
    ExtendsDetached,
    ReleasesDetached,
    /// Is frozen between connecting and its attempt.
    FreezesIdle,
    FreezesHolding,
}

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Order {
    pub(super) role: Role,
    pub(super) lock: i32,
    pub(super) is_window_stored: bool,
}

/// `urls` are separated by commas.
pub(super) fn builder(urls: &str, is_window_stored: bool) -> RedlockBuilder {
    let builder = Redlock::builder().urls(urls.split(','));
    let builder = builder.ttl(WINDOW).watchdog(false).follow_changes(true);
    match is_window_stored {
        true => builder,
        false => builder.guard_window(WINDOW),
    }
}

pub(crate) async fn live(task: Task, order: Order) -> ExitCode {
    // A frozen process would outlive the test.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).unwrap();
    let journal = Journal::open(postgres::connect(&task.database.parse().unwrap()).await).await;
    let worker = task.number as i64;
    match builder(&task.nodes, order.is_window_stored).connect().await {
        Ok(redlock) => {
            let client = Client {
                worker,
                journal,
                redlock,
            };
            client.act(order).await;
        }
        Err(error) => {
            let reason = format!("connect: {}", name_of(&error));
            journal.failed(worker, &reason, &[]).await;
        }
    }
    ExitCode::SUCCESS
}

struct Client {
    worker: i64,
    journal: Journal,
    redlock: Redlock,
}

impl Client {
    async fn act(&self, order: Order) {
        match order.role {
            Role::ExtendsDetached => self.extend_detached().await,
            Role::ReleasesDetached => self.release_detached().await,
            role => self.acquire(role, order.lock).await,
        }
        let votes = |node: &NodeStatus| matches!(node.state, NodeState::Up { .. }) && node.left_out.is_none();
        if self.redlock.nodes().iter().all(votes) {
            self.did(ALL_VOTE).await;
        }
        // A short job does not wait for deletions on a node that hangs.
        let _ = timeout(MOMENT, self.redlock.shutdown_within(Duration::MAX)).await;
    }

    async fn did(&self, deed: &str) {
        self.journal.count(self.worker, deed).await;
    }

    async fn acquire(&self, role: Role, lock: i32) {
        let began = self.journal.begin().await;
        let is_thawed = role == Role::FreezesIdle && freeze();
        let renewed = role == Role::FreezesHolding && fastrand::bool();
        let request = self.redlock.lock(format!("job{lock}")).watchdog(renewed);
        let outcome = match fastrand::u8(..4) {
            0 => request.within(MOMENT).acquire().await,
            _ => request.try_acquire().await,
        };
        if is_thawed {
            self.did(THAWED_IDLE).await;
        }
        match outcome {
            Ok(lease) => {
                let number = self.journal.won(&Won::of(&lease, self.worker, lock, began)).await;
                self.hold(role, lease, number, renewed).await;
            }
            Err(error) => {
                let reason = format!("acquire: {}", name_of(&error));
                self.journal.failed(self.worker, &reason, &faults(&error)).await;
            }
        }
    }

    async fn hold(&self, role: Role, lease: Lease, number: i64, renewed: bool) {
        match role {
            Role::Detaches => return self.detach(lease, number, DETACHED).await,
            Role::Dies => {
                self.did(DIED).await;
                std::process::exit(0);
            }
            Role::FreezesHolding => {
                if freeze() {
                    self.did(THAWED_HOLDING).await;
                }
                let _ = lease.extend().await;
            }
            _ => sleep(Duration::from_millis(fastrand::u64(..20))).await,
        }
        if let Some((time, until)) = seen(&lease) {
            self.journal.seen(number, time, until).await;
        }
        end(&self.journal, lease, number, renewed).await;
        self.did(HELD).await;
    }

    async fn detach(&self, lease: Lease, number: i64, deed: &str) {
        if let Some(detached) = lease.try_detach().unwrap() {
            self.journal.hand_over(number, &detached).await;
            self.did(deed).await;
        }
    }

    async fn extend_detached(&self) {
        let Some((number, detached)) = self.journal.take_over().await else {
            return;
        };
        match self.redlock.attach(&detached).await {
            Ok(lease) => {
                // The lease counts as held since its grant, so one that is revived after another holder overlaps with that.
                if let Some((time, until)) = seen(&lease) {
                    self.journal.seen(number, time, until).await;
                }
                self.detach(lease, number, EXTENDED).await;
            }
            // An attach deletes nothing, so the lock must stay blocked until the last deadline.
            Err(AttachError::Lost(_)) => self.journal.failed(self.worker, "attach: Lost", &[]).await,
            Err(AttachError::NoQuorum { .. }) => {
                self.journal.failed(self.worker, "attach: NoQuorum", &[]).await;
                self.journal.hand_over(number, &detached).await;
            }
            Err(error) => panic!("{error}"),
        }
    }

    async fn release_detached(&self) {
        let Some((number, detached)) = self.journal.take_over().await else {
            return;
        };
        self.journal.ends(number, now()).await;
        let outcome = name_of(&self.redlock.release_detached(&detached).await.unwrap());
        let ending = format!("released by another client: {outcome}");
        self.journal.ended(number, &ending).await;
        if outcome == "Released" {
            self.did(RELEASED).await;
        }
    }
}

/// Stops this process until the test resumes it. Returns whether that took so long that its last heartbeat is outdated.
fn freeze() -> bool {
    let began = Instant::now();
    kill_process(getpid(), Signal::STOP).unwrap();
    began.elapsed() > LOOK_PERIOD
}
