//! A state machine for what the client knows of one owner's key on one node (A6 to A12). This file has no I/O, and reads no clock.
//!
//! A *write* is a request that may create the key: an acquire or a repair. A write is *open* until an answer shows that the node has
//! executed it, or never will. A deletion that overtakes an open write would leave the key behind.
//!
//! An uncontended acquire is sent as a *plain* `SET`, without the script. The client then makes the script's checks afterwards, on the
//! replies: for example, that the node has not lost its data. If a check fails, the client deletes the key again, which is an *undo*. A key
//! whose checks have failed, or whose replies were lost, is *unchecked*, and must not count towards a quorum.
//!
//! | rule | methods |
//! |---|---|
//! | A6: a key that may exist is deleted | `needs_deletion`, `write_cancelled`, `give_up`, `deletion_answered` |
//! | A7, A8: a request is resent once | `resend`, [`answer_after_resend`] |
//! | A9: a write has a deadline | `write_sent`, `write_answered` |
//! | A10: a key that fails its checks is deleted | `undo_sent`, `undo_answered` |
//! | A11: an unchecked key has no vote | `checks_lost`, `review` |
//! | A12: a plain `SET` has no deadline | `set_abandoned`, `poll_deletion_behind_set` |
//! | E4: a node that had the key denies having it | `key_seen`, `key_missed` |
//! | L13: a second client rescues the lease | `hand_over`, `is_only_unread`, `begin_undo` |

use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::node::fault::Fault;
use crate::request::outcome::{Answer, Outcome};

/// A node rejects a request that arrives after its deadline (A9), but clocks drift. So the client assumes that a node may execute a request
/// for at least this long after the deadline.
const MIN_DEADLINE_MARGIN: Duration = Duration::from_millis(100);

/// The state of one key on one node. Public only for the model test in `tests/models/fencing/`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyMachine {
    phase: Phase,
    /// Whether the node has granted a write, or may have the key for another reason, such as another process's acquire.
    may_exist: bool,
    open_writes: u32,
    /// `None` unless a write is open.
    barrier: Option<WriteBarrier>,
    /// Whether a write was sent a second time, on a new connection (A8).
    is_resent: bool,
    has_cancelled_write: bool,
    is_unchecked: bool,
    /// Whether the key is unchecked only because the first client had not read a write's replies before the rescue.
    is_only_unread: bool,
    /// Whether the replies needed to check a write were lost. That write may still set the key, even after a deletion.
    has_lost_checks: bool,
    /// The number of unanswered undos (A10). Each undo may still arrive, and delete a key that was granted later.
    open_undos: u32,
    abandoned_set: Option<AbandonedSet>,
    /// Whether the cleanup is deleting the key.
    pub(crate) is_leftover: bool,
    /// Whether a retried or delayed deletion has found the key. This client's next acquire may have overtaken that deletion, and so have
    /// been refused by the old key.
    pub(crate) was_deleted_late: bool,
    has_granted_acquire: bool,
    has_had_key: bool,
    /// Whether the latest reply that tells has shown the key.
    has_key: bool,
    /// Whether a second client has rescued the lease, and may count this key.
    is_handed_over: bool,
    /// Set if the lock was won before this node answered: how far the node's clock had jumped forward when the acquire was sent.
    slow_acquire: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The key has not been given up.
    #[default]
    Owned,
    /// The first deletion has no answer yet.
    Deleting,
    /// The first deletion was answered, or will not be sent.
    DeletionTried,
}

/// Says which deletions cannot overtake an open write. Either condition is enough.
#[derive(Clone, Copy, Debug, PartialEq)]
struct WriteBarrier {
    /// Deletions that are sent from this time on, when the deadlines of all open writes have passed.
    from: Instant,
    /// Deletions that are answered on this connection, which carried all open writes and keeps requests in order.
    connection: Option<u64>,
}

/// A plain `SET` that the node may still read from a connection that the client has abandoned. A `SET` has no deadline, so the key's
/// deletion is written behind it on that same connection (A12).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbandonedSet {
    Alone,
    FollowedByDeletion,
}

/// What to do after a node has answered a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    Done,
    /// The deletion has failed.
    Retry,
    /// Delete again at this time. Until then, an open write may set the key, even if another owner has the key now.
    RepeatAt(Instant),
    /// A plain `SET` on an abandoned connection may still set the key at any time.
    AwaitPlainSet,
}

impl KeyMachine {
    /// Records a write that is sent on `connection`, or on a later connection. `late_by` is the error of the client's estimate of the
    /// node's clock.
    pub(crate) fn write_sent(
        &mut self,
        now: Instant,
        deadline: Instant,
        late_by: Option<Duration>,
        connection: Option<u64>,
    ) {
        let from = deadline + late_by.unwrap_or_default().max(MIN_DEADLINE_MARGIN);
        self.open_writes = self.open_writes.saturating_add(1);
        self.barrier = Some(match self.barrier {
            Some(earlier) if earlier.from > now => WriteBarrier {
                from: from.max(earlier.from),
                connection: connection.filter(|_| connection == earlier.connection),
            },
            _ => WriteBarrier { from, connection },
        });
    }

    pub(crate) fn write_answered(&mut self, answer: &Answer, is_acquire: bool) {
        // Once a deletion is under way, an answer does not show which of the two requests was executed first.
        if self.phase != Phase::Owned || answer.as_ref().is_err_and(Fault::may_have_executed) {
            return;
        }
        // A nonce means that the node has parked the refused acquire. The holder's release may execute that acquire until its deadline, so
        // the write stays open (P7).
        if answer.as_ref().is_ok_and(|outcome| outcome.nonce().is_some()) {
            return;
        }
        if answer.as_ref().is_ok_and(Outcome::is_grant) {
            self.may_exist = true;
            self.key_seen();
            self.has_granted_acquire |= is_acquire;
        }
        self.close_write();
    }

    /// Records that the node has the key, as an extension or a parked request's grant has shown.
    pub(crate) fn key_seen(&mut self) {
        self.has_had_key = true;
        self.has_key = true;
    }

    /// Records that the node lacks the key. Returns whether the node has had it.
    pub(super) fn key_missed(&mut self) -> bool {
        self.has_key = false;
        self.has_had_key
    }

    /// Returns the state with which a second client starts. Only this client can check the replies to its open writes, so a key
    /// that they may set is unchecked for the second client. An undo that is under way may still delete the key.
    pub(crate) fn hand_over(&mut self) -> KeyMachine {
        self.is_handed_over = true;
        let is_unread = self.open_writes > 0 && !self.has_key;
        KeyMachine {
            is_unchecked: self.is_unchecked || is_unread,
            is_only_unread: is_unread && !self.is_unchecked,
            open_undos: self.open_undos,
            has_had_key: self.has_had_key,
            ..KeyMachine::default()
        }
    }

    /// Returns whether the key is unchecked, although no check has failed and no reply was lost.
    pub(crate) fn is_only_unread(&self) -> bool {
        self.is_only_unread
    }

    /// Records that a write has failed its checks. Returns whether to delete its key, which a second client may have repaired
    /// and counted since.
    pub(crate) fn begin_undo(&mut self) -> bool {
        if self.is_handed_over {
            self.checks_lost();
        } else {
            self.undo_sent();
        }
        !self.is_handed_over
    }

    /// Records that a write has left its queue without being sent.
    pub(crate) fn write_cancelled(&mut self) {
        self.has_cancelled_write = true;
        self.close_write();
    }

    fn close_write(&mut self) {
        self.open_writes = self.open_writes.saturating_sub(1);
        if self.open_writes == 0 {
            self.barrier = None;
        }
    }

    /// Returns whether a write was cancelled, and no other write can have set the key.
    pub(crate) fn was_never_written(&self) -> bool {
        self.has_cancelled_write && !self.may_exist && self.open_writes == 0 && !self.is_unchecked
    }

    /// Records that a write is resent on a new connection, and returns `true`, unless the key has been given up. The first copy stays open,
    /// because it may still arrive.
    pub fn resend(&mut self) -> bool {
        if self.phase != Phase::Owned {
            return false;
        }
        self.is_resent = true;
        self.open_writes = self.open_writes.saturating_add(1);
        true
    }

    /// Returns whether a write was resent. If so, its first copy may still arrive, and set the key again after the node has lost it (F3).
    pub fn is_resent(&self) -> bool {
        self.is_resent
    }

    /// Records that the node needs a deletion although it has granted this client nothing: the node may have the key, or the owner's entry
    /// in its queue of waiters.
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
        self.is_only_unread = false;
        self.open_undos += 1;
    }

    /// Records the server's reply to an undo, after which that undo cannot be executed any more. A timeout is not a reply.
    pub fn undo_answered(&mut self, has_succeeded: bool) {
        self.open_undos = self.open_undos.saturating_sub(1);
        self.is_unchecked = !has_succeeded || self.has_lost_checks || self.open_undos > 0;
    }

    /// Records that the replies to the key's checks, or to its undo, are lost. Returns whether this is the first such loss.
    pub fn checks_lost(&mut self) -> bool {
        self.is_unchecked = true;
        self.is_only_unread = false;
        !std::mem::replace(&mut self.has_lost_checks, true)
    }

    /// Returns the answer to count for an outcome of the script. The extension of an unchecked key is no vote (A11), and a grant is void
    /// while an undo is unanswered.
    pub(crate) fn review(&mut self, outcome: Outcome) -> Answer {
        match outcome {
            Outcome::Extended if self.is_unchecked => Ok(Outcome::Unchecked),
            Outcome::Granted { .. } => self.review_grant().map(|()| outcome),
            _ => Ok(outcome),
        }
    }

    /// Records a grant or repair that has passed its checks, which makes the key count again. Fails if an undo may still delete the key.
    pub fn review_grant(&mut self) -> Result<(), Fault> {
        if self.open_undos > 0 {
            let reason = "an earlier deletion of the key may still arrive";
            return Err(Fault::VoidVote { reason });
        }
        self.is_unchecked = false;
        self.is_only_unread = false;
        Ok(())
    }

    /// Returns whether acquires must use the script instead of a plain `SET`, and replies must pass through `review`.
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
            // The release must find a key that counts as a vote, or the caller would conclude that its lease was lost (E7). So only an
            // unchecked key is deleted here before the release has its answer.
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

    /// Returns whether the node must get a deletion. A node that answered after the lock was won gets the deletion even if it refused,
    /// because that node may have the winner's entry in its queue of waiters (W5).
    pub(crate) fn needs_deletion(&self) -> bool {
        self.may_exist || self.open_writes > 0 || self.is_unchecked || self.slow_acquire.is_some()
    }

    /// Returns until when an open write may be executed, unless it is a plain `SET`.
    pub(crate) fn last_write(&self) -> Option<Instant> {
        self.barrier.map(|barrier| barrier.from)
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

    /// Decides whether a deletion is final, or must be repeated because it failed or may have overtaken an open write (A6). `sent` is when
    /// the deletion was sent, and `connection` is the node's current connection.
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
        let Some(barrier) = self.barrier else {
            return NextStep::Done;
        };
        let is_only_write = self.open_writes == 1 && !self.may_exist && self.open_undos == 0;
        let is_in_order = connection.is_some() && connection == barrier.connection;
        if is_in_order || (has_found_key && is_only_write) {
            NextStep::Done
        } else if sent < barrier.from {
            NextStep::RepeatAt(barrier.from)
        } else if self.abandoned_set.is_some() {
            NextStep::AwaitPlainSet
        } else {
            NextStep::Done
        }
    }
}

/// Returns a node's result for a request that was resent (A8). `first` is the fault of the first copy, and `second` answers the second
/// copy.
pub(crate) fn answer_after_resend(first: Fault, second: Answer, is_deletion: bool) -> Answer {
    match second {
        Err(_) => Err(first),
        // The first copy may have deleted the key, so this reply does not show that the lock was lost (E7).
        Ok(Outcome::Missing | Outcome::Foreign) if is_deletion => Err(first),
        reply => reply,
    }
}
