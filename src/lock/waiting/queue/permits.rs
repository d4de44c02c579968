//! Passes a semaphore's permits on among this client's tasks, so that its line does not last while permits
//! are free (B13, B14).
//!
//! The head gets one permit in a round trip. If it had to fetch each released permit again, a line would never
//! empty while calls came faster than that. So a released permit goes to the task behind the head, a *follower*,
//! and each of the head's grants adds to the permits that the client has in use.

use tokio::time::Instant;

use super::head::HeadState;
use super::waiters::Role;
use super::{AttemptPlan, InboxState, LINGER, LocalQueue};
use crate::node::Entry;

impl LocalQueue {
    pub(super) fn has_several_permits(&self) -> bool {
        self.limit() > 1
    }

    /// Lets a follower or else the head ask for a permit that this client has just released.
    pub(super) fn pass_permit_on(&mut self, permit: u16, now: Instant) {
        let is_left_to_others = self.grants.is_set_aside(permit, now) || self.schedule.has_many_contenders();
        let follower = self.waiters.behind_head().filter(|next| match self.head {
            HeadState::Asleep => false,
            HeadState::Woken(_) => true,
            // A task that has overtaken the head, or has come back into the line, may stand before it.
            HeadState::Asking(asking, _) => asking != *next,
        });
        if let Some(follower) = follower.filter(|_| !is_left_to_others) {
            self.waiters.set_role(follower, Role::FollowsHolder(permit));
            self.waiters.wake(follower);
            self.schedule.last_release = Some(now);
            // The follower may be cancelled, or yield to the head's entry. If the nodes wake the head in that
            // case, a further attempt would only take permits from lighter clients.
            if self.inbox == InboxState::Closed || !self.schedule.relies_on_inbox() {
                self.schedule.ask_by(now);
            }
        } else {
            self.grants.remember_release(permit);
            self.schedule.released(permit, now);
        }
    }

    /// Returns a follower's attempt, which yields to every entry, however young. Otherwise an overloaded client,
    /// whose tasks are all old, would keep its permits from a client that needs only a few.
    pub(super) fn attempt_of_follower(&self, permit: u16) -> AttemptPlan {
        AttemptPlan {
            permit: Some(permit),
            ..self.attempt_without_entry(Entry::LATEST_ARRIVAL)
        }
    }

    /// Leaves this holder's permit to other clients until `end` (W8).
    pub(super) fn leave_permit_free(&mut self, holder: u64, end: Instant) {
        self.grants.leave_free(holder, end);
        self.lives_until = self.lives_until.max(Some(end + LINGER));
    }
}
