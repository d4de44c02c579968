//! The events of this client's holders, and what a release does for the waiters: it stores the next head's
//! entry, or leaves a gap for other clients (W5, W8).

use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

use super::grants::Grant;
use super::head::HeadState;
use super::{LINGER, LocalQueue, OtherWaiters};
use crate::node::{Entry, OwnerToken, QueueChange};
use crate::protocol::group::Kind;
use crate::request::claim::ReleaseEffects;

/// After a hold of this length, other waiters may have gathered unnoticed.
const LONG_HOLD: Duration = Duration::from_millis(100);

/// An attempt that has won.
#[derive(Clone, Copy)]
pub(in crate::lock::waiting) struct Winner {
    pub(in crate::lock::waiting) owner: OwnerToken,
    /// The entry that the attempt has carried.
    pub(in crate::lock::waiting) entry: Option<Entry>,
    pub(in crate::lock::waiting) location: Option<&'static Location<'static>>,
    pub(in crate::lock::waiting) round_trip: Duration,
}

impl LocalQueue {
    /// Returns the holder's number.
    pub(in crate::lock::waiting) fn granted(&mut self, winner: Winner, now: Instant) -> u64 {
        let entry = winner.entry;
        self.set_round_trip(winner.round_trip);
        self.sweeps.saw_handover();
        self.entry.granted(entry);
        if self.schedule.has_many_contenders() {
            // The other contenders count this client as waiting until it announces a release with its ID, which needs the subscription
            // (W9).
            self.outsiders.keep_listening(now);
        }
        self.grants.insert(Grant {
            permit: self.permit_of(winner.owner),
            since: now,
            until: now + self.id.lease_ttl,
            location: winner.location.filter(|_| self.id.kind == Kind::Exclusive),
            entry,
            leaves_at: (entry.is_some() && self.has_seen_others()).then(|| now + self.turn()),
            is_deleted: false,
        })
    }

    /// Returns what this holder's release does for the lock's waiters.
    pub(in crate::lock::waiting) fn releasing(
        &mut self,
        holder: u64,
        expects_contention: bool,
        now: Instant,
    ) -> ReleaseEffects {
        let (since, entry) = self.grants.get_mut(holder).map_or((now, None), |holder| {
            holder.is_deleted = true;
            (holder.since, holder.entry.take())
        });
        let entry = entry.filter(|entry| !self.entry.is_shared_with(entry));
        let hold_and_handover = now - since + self.round_trip;
        // An uncontended lock must allocate nothing for this.
        if !self.is_unused() || self.has_seen_others() {
            self.patience.hold_ended(hold_and_handover);
        }
        let has_seen_others = self.has_seen_others();
        self.others = if has_seen_others || now >= since + LONG_HOLD {
            OtherWaiters::Possible
        } else {
            OtherWaiters::Unlikely
        };
        let (notice, mut leaves_gap) = self.outsiders.releasing(now);
        leaves_gap |= self.parking.draws_gap(hold_and_handover);
        let mut gap_end = now + self.turn();
        // With many contenders, the lock is left free for longer. A client that asked again at once would always beat the contenders that
        // poll.
        let has_many_contenders = self.schedule.has_many_contenders();
        if has_many_contenders {
            gap_end += self.draw_contention_delay(now);
        }
        if leaves_gap && self.has_several_permits() {
            self.leave_permit_free(holder, gap_end);
            // The line need not pause, unless the nodes must keep their queue from taking the permit (B14).
            leaves_gap = has_seen_others;
        }
        self.choose_head(now);
        let change = match self.waiters.head() {
            _ if leaves_gap || has_many_contenders => {
                self.schedule.pause_until(gap_end);
                self.lingers_until = Some(gap_end + LINGER);
                Some(QueueChange::Gap(entry))
            }
            Some(head) if !matches!(self.head, HeadState::Asking(..)) => {
                let next = self.entry_for(head.arrival);
                Some(self.entry.store_with_release(next))
            }
            _ => entry.map(QueueChange::Leave),
        };
        ReleaseEffects {
            queue: change,
            hands_over: self.id.kind == Kind::Exclusive && expects_contention,
            ..ReleaseEffects::announcing(notice)
        }
    }

    /// Records that this holder's deletions are queued on the connections, so that the next attempt is executed after them.
    pub(in crate::lock::waiting) fn released(&mut self, holder: u64, now: Instant) {
        let Some(holder) = self.grants.remove(holder) else {
            return;
        };
        if self.has_several_permits() && holder.is_deleted {
            self.pass_permit_on(holder.permit, now);
        } else {
            self.schedule.released(holder.permit, now);
        }
        // If the holder still has an entry, no release has removed it: the lease was detached, or its key stays for the minimum hold.
        self.remove_entries_of_holders(holder.entry);
    }

    /// Records that this holder's lease is lost, so its permit may be free or another client's (E6).
    pub(in crate::lock::waiting) fn lost(&mut self, holder: u64, now: Instant) {
        if let Some(holder) = self.grants.get_mut(holder) {
            holder.until = now;
            holder.location = None;
            self.schedule.ask_by(now);
        }
    }
}
