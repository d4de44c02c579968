//! The keys that a scope's own tasks may have on one resource (S3).
//!
//! The nodes can refuse a task for such keys while the scope has no lease to share: before the winner's
//! task has read its replies, and between the end of the last lease and its deletion.
//!
//! The scope's tasks also wait here for a grant of the resource, so that grants of other resources do not
//! wake them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lock::deadline::extra_time;
use crate::lock::hold::LocalWaiters;
use crate::node::OwnerToken;
use crate::node::votes::Votes;
use crate::protocol::group::RefusalReason;
use crate::request::Outcome;
use crate::request::claim::ReleaseEffects;
use crate::request::cleanup::DeletionListener;
use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

/// A task reads its refusal long before so many further attempts of its scope have given up their keys.
const REMEMBERED_DELETIONS: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct ScopeKeys {
    state: Mutex<State>,
    /// Increases when the scope gets a lease on the resource.
    grants: ChangeCount,
}

impl ScopeKeys {
    /// Completes once the scope gets a lease on the resource after this call, even before the first poll.
    pub(super) fn next_grant(&self) -> impl Future<Output = u64> {
        self.grants.after(self.grants.count())
    }

    /// Waits for the calls that are repeating their attempt. A task that drops its lease and asks again
    /// within one poll would otherwise beat them each time.
    pub(super) async fn await_repeats(&self, runtime: &Runtime) {
        let last = lock(&self.state).last_repeat.clone();
        if let Some(last) = last {
            last.wait(runtime, None).await;
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// The attempts and leases whose deletion has not been sent yet.
    present: BTreeMap<OwnerToken, Keys>,
    /// The latest of the others, oldest first, and whether each had won.
    deleted: VecDeque<(OwnerToken, bool)>,
    deletions: usize,
    /// The last of the calls that are repeating their attempt.
    last_repeat: Option<Step>,
}

#[derive(Debug)]
struct Keys {
    /// Cancelled when the keys are given up, and while their multi-lock waits for another resource.
    not_awaited: CancellationToken,
    /// The extra time (D2) for the round trips to all partitions of their call.
    extra_time: Duration,
    /// Set by the first task that waits, so that a future that is no longer polled delays its scope once.
    due: Option<Instant>,
    may_be_parked: bool,
    has_won: bool,
    /// Whether the scope has shared the lease. A task then waits only for a release that is under way.
    is_registered: bool,
}

/// Another task's step, for which a task waits until `due` at most.
#[derive(Clone, Debug)]
struct Step {
    ended: CancellationToken,
    due: Instant,
}

impl Step {
    async fn wait(self, runtime: &Runtime, limit: Option<Instant>) {
        let due = limit.map_or(self.due, |limit| limit.min(self.due));
        self.ended.run_until_cancelled(sleep_until(runtime, due)).await;
    }
}

/// Marks a call that repeats its attempt. The scope's later calls wait until this value is dropped.
pub(super) struct Repeat {
    /// When the call stops repeating.
    pub(super) limit: Instant,
    _listed: DropGuard,
    /// The scope holds the list only weakly, and would forget this call between two of its attempts.
    _keys: Arc<ScopeKeys>,
}

/// One call's view of the keys on one of its resources.
pub(crate) struct Contender {
    keys: Arc<ScopeKeys>,
    extra_time: Duration,
    /// Keys that were given up before the call asked cannot have refused it.
    earlier_deletions: usize,
}

impl Contender {
    /// `round_trips` is how long it takes to ask for all of the call's resources.
    pub(super) fn new(keys: Arc<ScopeKeys>, round_trips: Duration) -> Contender {
        let earlier_deletions = lock(&keys.state).deletions;
        Contender {
            keys,
            extra_time: extra_time(round_trips),
            earlier_deletions,
        }
    }

    /// Lists an attempt. Call this before the attempt is sent, and drop the result after its claim.
    pub(super) fn list(&self, owner: OwnerToken, may_be_parked: bool) -> Listed {
        let keys = Keys {
            not_awaited: CancellationToken::new(),
            extra_time: self.extra_time,
            due: None,
            may_be_parked,
            has_won: false,
            is_registered: false,
        };
        lock(&self.keys.state).present.insert(owner, keys);
        Listed {
            keys: self.keys.clone(),
            owner,
        }
    }

    /// Ends all waits for these keys, because their multi-lock is about to wait for another holder.
    pub(super) fn keep_while_waiting(&self, owner: OwnerToken) {
        let token = lock(&self.keys.state)
            .present
            .get(&owner)
            .map(|keys| keys.not_awaited.clone());
        if let Some(token) = token {
            token.cancel();
        }
    }

    /// Call this before the scope gets the lease that has these keys.
    pub(super) fn register(&self, owner: OwnerToken) {
        if let Some(keys) = lock(&self.keys.state).present.get_mut(&owner) {
            keys.is_registered = true;
            if keys.not_awaited.is_cancelled() {
                keys.not_awaited = CancellationToken::new();
            }
        }
    }

    /// Wakes the scope's tasks that wait for this resource. Call this once the scope has the lease.
    pub(super) fn announce_grant(&self) {
        self.keys.grants.add();
    }

    /// Waits until the scope's keys that may have caused this refusal are given up, and returns whether
    /// there were such keys. The caller must stop waiting if the scope gets a lease instead.
    pub(super) async fn await_deletion(
        &self,
        refusal: &Votes,
        runtime: &Runtime,
        limit: Option<Instant>,
    ) -> bool {
        let holder = refusal.holder();
        // A full semaphore names only one of its holders, and any other may be the scope.
        let is_full = matches!(refusal.refusal_reason(), Some(RefusalReason::Permit { .. }));
        let awaited: Vec<_> = {
            let present = &mut lock(&self.keys.state).present;
            if is_full {
                // A parked attempt waits for another holder, unless it is known to have won.
                let may_hold = present
                    .iter_mut()
                    .filter(|(owner, keys)| keys.has_won || !keys.may_be_parked || Some(**owner) == holder);
                may_hold.map(|(_, keys)| keys.next_step()).collect()
            } else {
                Vec::from_iter(
                    holder
                        .and_then(|holder| present.get_mut(&holder))
                        .map(Keys::next_step),
                )
            }
        };
        for step in awaited {
            step.wait(runtime, limit).await;
        }
        self.has_seen_deletion(|owner, has_won| Some(owner) == holder || is_full && has_won)
    }

    /// Returns whether the scope has given up keys since the call asked, for which `matches` holds. It gets
    /// their owner token, and whether their attempt had won.
    pub(super) fn has_seen_deletion(&self, matches: impl Fn(OwnerToken, bool) -> bool) -> bool {
        let state = lock(&self.keys.state);
        let since_attempt = state.deletions - self.earlier_deletions;
        let mut deleted = state.deleted.iter().rev().take(since_attempt);
        deleted.any(|&(owner, has_won)| matches(owner, has_won))
    }

    /// Lists the call as one that repeats its attempt, and waits for those that were listed earlier.
    pub(super) async fn queue_to_repeat(&self, runtime: &Runtime) -> Repeat {
        let (ended, limit) = (CancellationToken::new(), Instant::now() + self.extra_time);
        let repeat = Repeat {
            limit,
            _listed: ended.clone().drop_guard(),
            _keys: self.keys.clone(),
        };
        let earlier = lock(&self.keys.state)
            .last_repeat
            .replace(Step { ended, due: limit });
        if let Some(earlier) = earlier {
            earlier.wait(runtime, Some(limit)).await;
        }
        repeat
    }
}

impl Keys {
    fn next_step(&mut self) -> Step {
        let due = Instant::now() + self.extra_time;
        Step {
            ended: self.not_awaited.clone(),
            due: if self.is_registered {
                due
            } else {
                *self.due.get_or_insert(due)
            },
        }
    }
}

/// Lists the keys of one attempt, until it is dropped or their deletion is sent.
pub(super) struct Listed {
    keys: Arc<ScopeKeys>,
    owner: OwnerToken,
}

impl Listed {
    /// Ends the listing of an attempt that had no quorum, and so has refused no other task.
    pub(super) fn refused(&self) {
        let keys = lock(&self.keys.state).present.remove(&self.owner);
        if let Some(keys) = keys {
            keys.not_awaited.cancel();
        }
    }

    /// Keeps the keys listed until their lease tells `waiters` of the deletion.
    pub(super) fn won(self, waiters: Arc<dyn LocalWaiters>) -> Arc<dyn LocalWaiters> {
        if let Some(keys) = lock(&self.keys.state).present.get_mut(&self.owner) {
            keys.has_won = true;
        }
        Arc::new(ListedLease {
            waiters,
            listed: self,
        })
    }

    fn deleted(&self) {
        let mut state = lock(&self.keys.state);
        let Some(keys) = state.present.remove(&self.owner) else {
            return;
        };
        if state.deleted.len() == REMEMBERED_DELETIONS {
            state.deleted.pop_front();
        }
        state.deleted.push_back((self.owner, keys.has_won));
        state.deletions += 1;
        drop(state);
        keys.not_awaited.cancel();
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.deleted();
    }
}

struct ListedLease {
    waiters: Arc<dyn LocalWaiters>,
    listed: Listed,
}

impl LocalWaiters for ListedLease {
    fn releasing(&self) -> ReleaseEffects {
        self.waiters.releasing()
    }

    fn lost(&self) {
        self.waiters.lost();
    }

    fn cancelled(&self, since: Instant) {
        self.waiters.cancelled(since);
    }
}

impl DeletionListener for ListedLease {
    fn deletion_sent(&self) {
        self.waiters.deletion_sent();
        self.listed.deleted();
    }

    fn answered(&self, outcome: &Outcome) {
        self.waiters.answered(outcome);
    }
}
