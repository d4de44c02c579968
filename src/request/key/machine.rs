//! What the client knows of one owner's key on one node (A6 to A12). This file has no I/O, and reads no clock.
//!
//! A *write* is a request that may create the key: an acquire or a repair. A write is *open* until an answer shows that the node has
//! executed it, or never will.
//!
//! | rule | methods |
//! |---|---|
//! | A6: a key that may exist is deleted | `needs_deletion`, `write_cancelled`, `give_up`, `deletion_answered` |
//! | A7, A8: a request is resent once | `resend`, [`answer_after_resend`] |
//! | A9: a write has a deadline | `write_sent`, `write_answered` |
//! | A10: a key that fails its checks is deleted | `undo_sent`, `undo_answered` |
//! | A11: an unchecked key has no vote | `checks_lost`, `review` |
//! | A12: a plain `SET` has no deadline | `set_abandoned`, `poll_deletion_behind_set` |

use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::node::fault::Fault;
use crate::request::outcome::{Answer, Outcome};

/// A node rejects a request that arrives after its deadline (A9), but clocks drift. So a request is assumed to be executable for at
/// least this much longer.
const MIN_LATENESS: Duration = Duration::from_millis(100);

/// Public only for the fencing model.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyMachine {
    phase: Phase,
    /// Whether the node has reported the key, or may have it from another process.
    may_exist: bool,
    open_writes: u32,
    /// `None` unless a write is open.
    horizon: Option<Horizon>,
    is_resent: bool,
    has_cancelled_write: bool,
    is_unchecked: bool,
    /// Whether a write without checks may still set the key, even after a deletion.
    has_lost_checks: bool,
    /// The unanswered deletions of A10. Each could remove a key that was granted later.
    open_undos: u32,
    abandoned_set: Option<AbandonedSet>,
    /// Whether the clean-up is deleting the key.
    pub(crate) is_leftover: bool,
    /// Whether a repeated or delayed deletion has found the key. An acquire can overtake such a deletion.
    pub(crate) was_deleted_late: bool,
    has_granted_acquire: bool,
    /// If the lock was won without this node: how far the node's clock had jumped forward when the acquire was sent.
    slow_acquire: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Owned,
    /// The first deletion has no answer yet.
    Deleting,
    DeletionTried,
}

/// Which deletions are executed after all open writes.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Horizon {
    /// Deletions that are sent from this time on.
    from: Instant,
    /// Deletions that are answered on this connection.
    connection: Option<u64>,
}

/// A plain `SET` that may be waiting on an abandoned connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbandonedSet {
    Alone,
    FollowedByDeletion,
}

/// What follows an answer to a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    Done,
    /// The node has failed.
    Retry,
    /// A write may set the key until this time, even if another owner has the key now.
    RepeatAt(Instant),
    /// A plain `SET` may set the key at any time.
    AwaitPlainSet,
}

impl KeyMachine {
    /// Records a write that goes over `connection` or a later one. `late_by` is the error of the client's estimate of the node's clock.
    pub(crate) fn write_sent(
        &mut self,
        now: Instant,
        deadline: Instant,
        late_by: Option<Duration>,
        connection: Option<u64>,
    ) {
        let from = deadline + late_by.unwrap_or_default().max(MIN_LATENESS);
        self.open_writes = self.open_writes.saturating_add(1);
        self.horizon = Some(match self.horizon {
            Some(earlier) if earlier.from > now => Horizon {
                from: from.max(earlier.from),
                connection: connection.filter(|_| connection == earlier.connection),
            },
            _ => Horizon { from, connection },
        });
    }

    pub(crate) fn write_answered(&mut self, answer: &Answer, is_acquire: bool) {
        // Once a deletion is under way, an answer does not show which of the two requests was executed first.
        if self.phase != Phase::Owned || answer.as_ref().is_err_and(Fault::may_have_executed) {
            return;
        }
        // A release may execute a parked write until its deadline (P7).
        if answer.as_ref().is_ok_and(|outcome| outcome.nonce().is_some()) {
            return;
        }
        if answer.as_ref().is_ok_and(Outcome::is_grant) {
            self.may_exist = true;
            self.has_granted_acquire |= is_acquire;
        }
        self.close_write();
    }

    /// Records that a write has left its queue without being sent.
    pub(crate) fn write_cancelled(&mut self) {
        self.has_cancelled_write = true;
        self.close_write();
    }

    fn close_write(&mut self) {
        self.open_writes = self.open_writes.saturating_sub(1);
        if self.open_writes == 0 {
            self.horizon = None;
        }
    }

    /// Returns whether a write was cancelled, and no other write can have set the key.
    pub(crate) fn was_never_written(&self) -> bool {
        self.has_cancelled_write && !self.may_exist && self.open_writes == 0 && !self.is_unchecked
    }

    /// Returns whether a write may be resent on a new connection. The first copy stays open.
    pub fn resend(&mut self) -> bool {
        if self.phase != Phase::Owned {
            return false;
        }
        self.is_resent = true;
        self.open_writes = self.open_writes.saturating_add(1);
        true
    }

    /// Returns whether the first copy of a write may set the key again (F3).
    pub fn is_resent(&self) -> bool {
        self.is_resent
    }

    /// Records that the node may have the key, or the owner's entry in a queue, without a grant to this client.
    pub(crate) fn assume_set(&mut self) {
        self.phase = Phase::Owned;
        self.may_exist = true;
    }

    /// Records that the lock was won before this node had answered.
    pub(crate) fn won_without_answer(&mut self, clock_advanced: Duration) {
        self.slow_acquire = Some(clock_advanced);
    }

    /// Returns the argument of [`won_without_answer`](Self::won_without_answer), if the node has granted the lock since.
    pub(crate) fn late_grant(&self) -> Option<Duration> {
        self.slow_acquire.filter(|_| self.has_granted_acquire)
    }

    /// Records that a write has failed its checks, and that its key is being deleted.
    pub fn undo_sent(&mut self) {
        self.is_unchecked = true;
        self.open_undos += 1;
    }

    /// Records the server's own answer, after which that deletion will not be executed later.
    pub fn undo_answered(&mut self, has_succeeded: bool) {
        self.open_undos = self.open_undos.saturating_sub(1);
        self.is_unchecked = !has_succeeded || self.has_lost_checks || self.open_undos > 0;
    }

    /// Records that the replies which would check or delete the key are lost. Returns whether that is the first time.
    pub fn checks_lost(&mut self) -> bool {
        self.is_unchecked = true;
        !std::mem::replace(&mut self.has_lost_checks, true)
    }

    /// Returns what an outcome of the script is worth.
    pub(crate) fn review(&mut self, outcome: Outcome) -> Answer {
        match outcome {
            Outcome::Extended if self.is_unchecked => Ok(Outcome::Unchecked),
            Outcome::Granted { .. } => self.review_grant().map(|()| outcome),
            _ => Ok(outcome),
        }
    }

    /// A grant or repair that has passed its checks makes the key count again, unless a deletion may still follow.
    pub fn review_grant(&mut self) -> Result<(), Fault> {
        if self.open_undos > 0 {
            let reason = "an earlier deletion of the key may still arrive";
            return Err(Fault::VoidVote { reason });
        }
        self.is_unchecked = false;
        Ok(())
    }

    /// Returns whether acquires need the script, and replies need a review.
    pub fn needs_review(&self) -> bool {
        self.is_unchecked || self.is_resent
    }

    pub(super) fn set_abandoned(&mut self) {
        self.abandoned_set = Some(AbandonedSet::Alone);
    }

    /// Returns `true` once, when the deletion must be written on the abandoned connection.
    pub(super) fn poll_deletion_behind_set(&mut self) -> bool {
        let is_due = match self.phase {
            Phase::Owned => false,
            // A key that counts must still be there for the release, or the caller would take its lease for lost (E7).
            Phase::Deleting => self.is_unchecked,
            Phase::DeletionTried => true,
        };
        if !is_due || self.abandoned_set != Some(AbandonedSet::Alone) {
            return false;
        }
        self.abandoned_set = Some(AbandonedSet::FollowedByDeletion);
        true
    }

    pub(crate) fn has_deletion_behind_set(&self) -> bool {
        self.abandoned_set == Some(AbandonedSet::FollowedByDeletion)
    }

    /// Records that the node has had the time to read the abandoned connection.
    pub(crate) fn abandoned_connection_closed(&mut self) {
        self.abandoned_set = None;
    }

    /// A slow node gets the deletion even if it has refused, because it may keep the winner's entry in its queue (W5).
    pub(crate) fn needs_deletion(&self) -> bool {
        self.may_exist || self.open_writes > 0 || self.is_unchecked || self.slow_acquire.is_some()
    }

    /// Returns until when an open write may be executed, unless it is a plain `SET`.
    pub(crate) fn last_write(&self) -> Option<Instant> {
        self.horizon.map(|horizon| horizon.from)
    }

    pub(super) fn give_up(&mut self) {
        self.phase = Phase::Deleting;
    }

    /// Records that a deletion was answered, or will not be sent.
    pub(crate) fn deletion_tried(&mut self) {
        if self.phase == Phase::Deleting {
            self.phase = Phase::DeletionTried;
        }
    }

    /// Judges the answer to a deletion that was `sent`. `connection` is the node's current one.
    pub(crate) fn deletion_answered(
        &mut self,
        answer: &Answer,
        sent: Instant,
        connection: Option<u64>,
    ) -> NextStep {
        self.deletion_tried();
        let has_found_key = match answer {
            Ok(Outcome::Released { .. }) => true,
            // A key of another Redis type cannot hold the owner token.
            Ok(_) | Err(Fault::WrongType) => false,
            // This client may not connect to the node, so the key is left to expire.
            Err(Fault::NoMember | Fault::OtherNodes(_)) => return NextStep::Done,
            Err(_) => return NextStep::Retry,
        };
        let Some(horizon) = self.horizon else {
            return NextStep::Done;
        };
        let is_only_write = self.open_writes == 1 && !self.may_exist && self.open_undos == 0;
        let is_in_order = connection.is_some() && connection == horizon.connection;
        if is_in_order || (has_found_key && is_only_write) {
            NextStep::Done
        } else if sent < horizon.from {
            NextStep::RepeatAt(horizon.from)
        } else if self.abandoned_set.is_some() {
            NextStep::AwaitPlainSet
        } else {
            NextStep::Done
        }
    }
}

/// Returns a node's result for a request whose `first` copy was lost.
pub(crate) fn answer_after_resend(first: Fault, second: Answer, is_deletion: bool) -> Answer {
    match second {
        Err(_) => Err(first),
        // The first copy may have deleted the key, so this reply does not show that the lock was lost (E7).
        Ok(Outcome::Missing | Outcome::Foreign) if is_deletion => Err(first),
        reply => reply,
    }
}
