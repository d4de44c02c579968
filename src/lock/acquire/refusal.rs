//! Ends an attempt that got no quorum of grants, and says why the attempt has failed.

use std::time::Duration;

use super::{AcquireCall, SLOW_REPLIES, split_vote};
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::node::votes::Votes;
use crate::protocol::group::RefusalReason;
use crate::request::claim::PendingClaim;
use crate::request::round::Round;
use crate::sys::host;
use crate::sys::timer::timeout;

/// A refused waiter looks up the holder's name, for its error message. The waiter skips the lookup if at least this many waiters are ahead
/// of it, and the holder has had the lock for less than `RECENT_HOLD`.
const FAR_BACK_IN_QUEUE: u16 = 4;
const RECENT_HOLD: Duration = Duration::from_millis(40);

/// What the replies to a failed attempt show.
#[derive(Clone, Copy, Debug)]
struct Evidence {
    /// A quorum of nodes has replied.
    is_responsive: bool,
    /// The replies show a holder, or a refusal that no retry can change.
    has_holder: bool,
    is_held_by_readers: bool,
    own_keys: OwnKeys,
}

/// Whether keys that are left over from this client's earlier attempts and leases have blocked an attempt.
#[derive(Clone, Copy, Debug)]
struct OwnKeys {
    /// The attempt could have got a quorum without those keys.
    block_quorum: bool,
    /// A node has such a key, and fails to delete it.
    deletion_fails: bool,
}

impl Evidence {
    fn failure_kind(self) -> FailureKind {
        if self.own_keys.block_quorum {
            // A node names only one of its readers. Even if this client is already deleting that entry, others may hold the lock.
            if self.is_held_by_readers && self.has_holder {
                FailureKind::BlockedByOwnReader
            } else if self.own_keys.deletion_fails {
                FailureKind::OwnKeysRemain
            } else {
                FailureKind::BlockedByOwnKeys
            }
        } else if !self.is_responsive {
            FailureKind::NoQuorum
        } else if self.has_holder {
            FailureKind::Held
        } else {
            FailureKind::Split
        }
    }
}

impl AcquireCall {
    /// Ends an attempt that got no quorum of grants.
    pub(super) async fn accept_refusal(&self, pending: &mut PendingClaim) -> AttemptFailure {
        let was_just_queued = pending.entry().is_some() && pending.round.parked_for.is_none();
        if was_just_queued && pending.round.tally().responsive() == Some(true) {
            // Wait briefly for the slower nodes. Ending now would cancel the requests that add this waiter to their queues, and each node
            // that has not answered would need a deletion, in case it has set the key.
            let limit = SLOW_REPLIES.max(pending.round.round_trip());
            timeout(&self.context.runtime, limit, pending.round.settle(|_| false)).await;
        }

        let round = &pending.round;
        let (mut votes, reason) = (round.votes(), pending.refusal_reason());
        let (own_keys, votes_with_faults) = self.delete_own_keys_again(round, &votes);
        let evidence = Evidence {
            is_responsive: votes.responsive(),
            has_holder: split_vote::shows_holder(round) || reason.is_some_and(RefusalReason::is_final),
            is_held_by_readers: reason == Some(RefusalReason::Readers),
            own_keys,
        };
        // Report this client's leftover keys as faults only if their deletion fails. Otherwise they only show that the client's own tasks
        // compete for the lock.
        if own_keys.deletion_fails && !evidence.is_held_by_readers {
            votes = votes_with_faults;
        }
        self.look_up_holder(round, &votes);

        let mut kind = evidence.failure_kind();
        // A scope repeats such an attempt itself, ahead of its other tasks, whose next keys would block it again (S3).
        if kind == FailureKind::BlockedByOwnKeys
            && let (Some(scope), Some(holder)) = (&self.in_scope, votes.holder())
            && self.retry.deadline.has_reached_limit()
            && scope.has_seen_deletion(|owner, _| owner == holder)
        {
            kind = FailureKind::Held;
        }
        if kind.is_held() {
            votes.set_refusal_reason(reason);
        }
        let mut failure = AttemptFailure::new(kind, votes, round);
        failure.votes = failure.votes.aged(failure.parked_for);
        failure
    }

    /// Resends the deletions of this client's leftover keys that have blocked the attempt. Also returns a copy of the votes in which each
    /// such refusal is replaced by a fault.
    fn delete_own_keys_again(&self, round: &Round, votes: &Votes) -> (OwnKeys, Votes) {
        let mut votes = votes.clone();
        let mut deletion_fails = false;
        let block_quorum = votes.mark_own_leftovers(|number, owner| {
            let node = &round.nodes()[number];
            let is_own = self.cleanup.delete_again(node, &self.key, owner);
            deletion_fails |= is_own && self.cleanup.is_failing(node);
            is_own
        });
        let own_keys = OwnKeys {
            block_quorum,
            deletion_fails,
        };
        (own_keys, votes)
    }

    /// Starts to read the holder's name in the background, so that an error can include that name.
    fn look_up_holder(&self, round: &Round, votes: &Votes) {
        let Some(holder) = votes.holder() else {
            return;
        };
        // For a waiter far back in a fast-moving queue, the holder will have changed before any error message needs its name.
        let mut places = round.asked().filter_map(|node| round.place(node));
        let is_far_back = places.any(|place| place.ahead >= FAR_BACK_IN_QUEUE);
        let is_recent = |began| began + RECENT_HOLD > host::wall_time();
        if !(is_far_back && holder.began().is_some_and(is_recent)) {
            self.clients.look_up(holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use FailureKind::{BlockedByOwnKeys, BlockedByOwnReader, Held, NoQuorum, OwnKeysRemain, Split};

    use super::*;

    const YES: &[bool] = &[true];
    const NO: &[bool] = &[false];
    const ANY: &[bool] = &[false, true];

    #[test]
    fn each_combination_of_evidence_has_one_failure_kind() {
        // Own keys block a quorum, their deletion fails, a quorum has replied, there is a holder, readers hold the lock.
        let table = [
            ([NO, ANY, NO, ANY, ANY], NoQuorum),
            ([NO, ANY, YES, YES, ANY], Held),
            ([NO, ANY, YES, NO, ANY], Split),
            ([YES, ANY, ANY, YES, YES], BlockedByOwnReader),
            ([YES, NO, ANY, ANY, NO], BlockedByOwnKeys),
            ([YES, NO, ANY, NO, YES], BlockedByOwnKeys),
            ([YES, YES, ANY, ANY, NO], OwnKeysRemain),
            ([YES, YES, ANY, NO, YES], OwnKeysRemain),
        ];
        for bits in 0..32 {
            let facts = [0, 1, 2, 3, 4].map(|bit| bits >> bit & 1 == 1);
            let [
                block_quorum,
                deletion_fails,
                is_responsive,
                has_holder,
                is_held_by_readers,
            ] = facts;
            let evidence = Evidence {
                is_responsive,
                has_holder,
                is_held_by_readers,
                own_keys: OwnKeys {
                    block_quorum,
                    deletion_fails,
                },
            };
            let rows = table.iter().filter(|(row, _)| {
                row.iter()
                    .zip(facts)
                    .all(|(allowed, fact)| allowed.contains(&fact))
            });
            let expected = Vec::from_iter(rows.map(|(_, kind)| *kind));
            assert_eq!(expected, [evidence.failure_kind()], "{evidence:?}");
        }
    }
}
