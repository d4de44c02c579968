//! Stands in for a local queue while its lock has had only one call, and nothing has been in that call's way
//! (W1).
//!
//! Most calls find their lock free, and building a queue would be a large part of their cost. So their events
//! are only noted. Any other event needs the queue, which is then built by replaying the notes. A method
//! declines an event, and changes nothing, if the queue would have to wake a task, send a message or set a
//! timer.

use std::task::Waker;

use tokio::time::Instant;

use super::holding::Winner;
use super::waiters::{Caller, Position};
use super::{AttemptPlan, Identity, LocalQueue};
use crate::node::{Entry, InboxState, QueueChange, ReleaseNotice, SHORTEST_TURN};
use crate::protocol::group::Kind;
use crate::request::claim::ReleaseEffects;

/// The number that a queue gives to its first waiter, and to its first holder.
const FIRST: u64 = 1;

/// The events so far, in their order.
pub(in crate::lock::waiting) struct FirstCall {
    id: Identity,
    inbox: InboxState,
    /// A single attempt and an attach do not join.
    joined: Option<(Caller, Instant)>,
    granted: Option<(Winner, Instant)>,
    is_served: bool,
    /// The latest change of the inbox during the hold, and whether the inbox has all nodes since.
    inbox_changed: Option<(InboxState, bool, Instant)>,
    releasing_at: Option<Instant>,
    released_at: Option<Instant>,
}

impl FirstCall {
    pub(in crate::lock::waiting) fn new(id: Identity, inbox: InboxState) -> FirstCall {
        FirstCall {
            id,
            inbox,
            joined: None,
            granted: None,
            is_served: false,
            inbox_changed: None,
            releasing_at: None,
            released_at: None,
        }
    }

    /// As [`LocalQueue::join`] and [`LocalQueue::poll`], for a client that expects no contention.
    pub(in crate::lock::waiting) fn join(
        &mut self,
        caller: Caller,
        now: Instant,
    ) -> Option<(Position, AttemptPlan)> {
        if self.id.kind != Kind::Exclusive || self.joined.is_some() || self.granted.is_some() {
            return None;
        }
        self.joined = Some((caller, now));
        Some((caller.position(FIRST), self.plan(&caller)))
    }

    /// As [`LocalQueue::granted`].
    pub(in crate::lock::waiting) fn granted(&mut self, winner: Winner, now: Instant) -> Option<u64> {
        let stored = self.joined.as_ref().filter(|_| self.enqueues());
        let stored = stored.map(|(caller, _)| self.entry(caller));
        if self.id.kind != Kind::Exclusive || self.granted.is_some() || winner.entry != stored {
            return None;
        }
        self.granted = Some((winner, now));
        Some(FIRST)
    }

    /// As [`LocalQueue::leave`], for a task that has got the lock.
    pub(in crate::lock::waiting) fn served(&mut self) -> Option<()> {
        self.granted.is_some().then(|| self.is_served = true)
    }

    /// As [`LocalQueue::inbox_changed`]. Otherwise one collision would build a queue for each lease that the
    /// client holds.
    pub(in crate::lock::waiting) fn inbox_changed(
        &mut self,
        inbox: InboxState,
        has_all_nodes: bool,
        now: Instant,
    ) -> Option<()> {
        self.holder()?;
        self.inbox_changed = Some((inbox, has_all_nodes, now));
        Some(())
    }

    /// As [`LocalQueue::releasing`]. Calls `expects_contention` only if it accepts the event.
    pub(in crate::lock::waiting) fn releasing(
        &mut self,
        expects_contention: impl FnOnce() -> bool,
        now: Instant,
    ) -> Option<ReleaseEffects> {
        let entry = self.holder()?.entry;
        if self.releasing_at.is_some() || self.is_released() {
            return None;
        }
        self.releasing_at = Some(now);
        Some(ReleaseEffects {
            queue: entry.map(QueueChange::Leave),
            hands_over: expects_contention(),
            ..ReleaseEffects::announcing(ReleaseNotice::FREE)
        })
    }

    /// As [`LocalQueue::released`]. If no release has removed the holder's entry, the queue must do so.
    pub(in crate::lock::waiting) fn released(&mut self, now: Instant) -> Option<()> {
        if self.holder()?.entry.is_some() && self.releasing_at.is_none() {
            return None;
        }
        self.released_at.get_or_insert(now);
        Some(())
    }

    pub(in crate::lock::waiting) fn is_released(&self) -> bool {
        self.released_at.is_some()
    }

    /// Returns when the call left the line with the lock. Nothing is awaited between that and the grant.
    pub(in crate::lock::waiting) fn served_at(&self) -> Option<Instant> {
        self.granted.filter(|_| self.is_served).map(|(_, at)| at)
    }

    /// Returns the queue that these events would have left behind. It has no output.
    pub(in crate::lock::waiting) fn to_queue(&self) -> LocalQueue {
        let mut queue = LocalQueue::new(self.id, self.inbox);
        if let Some((caller, at)) = self.joined {
            let position = queue.join(caller, at);
            let plan = queue.poll(position, Waker::noop(), false, at);
            debug_assert_eq!(
                (position, plan),
                (caller.position(FIRST), Some(self.plan(&caller)))
            );
        }
        if let Some((winner, at)) = self.granted {
            queue.granted(winner, at);
        }
        if let Some(((caller, _), at)) = self.joined.zip(self.served_at()) {
            queue.leave(caller.position(FIRST), true, at);
        }
        if let Some((inbox, has_all_nodes, at)) = self.inbox_changed {
            queue.inbox_changed(inbox, has_all_nodes, at);
        }
        if let Some(at) = self.releasing_at {
            queue.releasing(FIRST, false, at);
        }
        if let Some(at) = self.released_at {
            queue.released(FIRST, at);
        }
        debug_assert!(queue.messages.is_empty());
        queue
    }

    /// Returns the holder, unless a task is still in line.
    fn holder(&self) -> Option<&Winner> {
        let (winner, _) = self.granted.as_ref()?;
        (self.joined.is_none() || self.is_served).then_some(winner)
    }

    fn plan(&self, caller: &Caller) -> AttemptPlan {
        let change = QueueChange::Wait {
            entry: self.entry(caller),
            enqueues: self.enqueues(),
            sweeps: false,
            may_bypass: true,
            parks_for: None,
        };
        AttemptPlan {
            queue: Some(change),
            permit: None,
        }
    }

    fn enqueues(&self) -> bool {
        self.inbox != InboxState::Closed
    }

    fn entry(&self, caller: &Caller) -> Entry {
        Entry {
            client: self.id.client,
            number: self.id.number,
            arrival: caller.arrival,
            kind: self.id.kind,
            turn: SHORTEST_TURN,
            inbox: self.inbox,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lock::deadline::Deadline;
    use crate::lock::waiting::Retry;
    use crate::node::{ClientId, OwnerToken};
    use crate::options::Wait;

    const TTL: Duration = Duration::from_secs(30);

    fn caller(arrival: u64, now: Instant) -> Caller {
        let deadline = Deadline::new(now, Wait::Forever, TTL, TTL);
        Caller::new(
            &Retry::new(deadline, Default::default(), TTL, Duration::ZERO),
            arrival,
        )
    }

    fn entry_of(plan: Option<AttemptPlan>) -> Option<Entry> {
        match plan?.queue? {
            QueueChange::Wait { entry, enqueues, .. } => enqueues.then_some(entry),
            _ => None,
        }
    }

    /// Returns what a second caller finds, at once and after the first caller's TTL.
    fn second_call(mut queue: LocalQueue, now: Instant) -> impl std::fmt::Debug + PartialEq {
        let state = (queue.is_busy(now), queue.has_heard_of_release_since(now));
        let position = queue.join(caller(2, now), now);
        let polls = [now, now + TTL].map(|now| {
            let plan = queue.poll(position, Waker::noop(), false, now);
            (plan, queue.take_output(now).1.len(), queue.next_timeout(now))
        });
        (state, position, polls)
    }

    /// Passes up to six random events to the notes and to a queue, until the notes decline one. Returns how
    /// many they have taken.
    fn compare(rng: &mut fastrand::Rng) -> usize {
        let inboxes = [InboxState::Closed, InboxState::Untested, InboxState::Counted];
        let inbox = inboxes[rng.usize(..3)];
        let id = Identity {
            client: ClientId::new(1),
            number: 7,
            kind: Kind::Exclusive,
            lease_ttl: TTL,
            request_timeout: TTL / 10,
        };
        let (mut notes, mut queue) = (FirstCall::new(id, inbox), LocalQueue::new(id, inbox));
        let (mut now, mut head, mut plan, mut taken) = (Instant::now(), None, None, 0);
        while taken < 6 {
            now += Duration::from_millis(rng.u64(..2) * 150);
            // Mostly the event that comes next in a call.
            let is_taken = match if rng.u8(..4) > 0 { taken } else { rng.usize(..6) } {
                0 => notes.join(caller(1, now), now).map(|(position, noted)| {
                    assert_eq!(queue.join(caller(1, now), now), position);
                    (head, plan) = (Some(position), queue.poll(position, Waker::noop(), false, now));
                    assert_eq!(plan, Some(noted));
                }),
                1 => {
                    let winner = Winner {
                        owner: OwnerToken::random(),
                        entry: entry_of(plan).filter(|_| rng.u8(..8) > 0),
                        location: None,
                        round_trip: Duration::from_millis(rng.u64(..3)),
                    };
                    let number = notes.granted(winner, now);
                    number.map(|number| assert_eq!(queue.granted(winner, now), number))
                }
                2 => head.take().and_then(|head| {
                    notes.served()?;
                    queue.leave(head, true, notes.served_at()?);
                    Some(())
                }),
                3 => {
                    let (inbox, has_all_nodes) = (inboxes[rng.usize(..3)], rng.bool());
                    let noted = notes.inbox_changed(inbox, has_all_nodes, now);
                    noted.map(|()| queue.inbox_changed(inbox, has_all_nodes, now))
                }
                4 => {
                    let expects_contention = rng.bool();
                    notes.releasing(|| expects_contention, now).map(|noted| {
                        let parts = |all: ReleaseEffects| (all.notice, all.queue, all.hands_over);
                        assert_eq!(
                            parts(noted),
                            parts(queue.releasing(FIRST, expects_contention, now))
                        );
                    })
                }
                _ => notes.released(now).map(|()| queue.released(FIRST, now)),
            };
            if is_taken.is_none() {
                break;
            }
            let (wakers, messages) = queue.take_output(now);
            assert!(wakers.is_empty() && messages.is_empty() && queue.next_timeout(now).is_none());
            taken += 1;
        }
        assert_eq!(second_call(notes.to_queue(), now), second_call(queue, now));
        taken
    }

    #[test]
    fn notes_answer_as_a_queue_does_and_leave_the_same_queue_behind() {
        let mut rng = fastrand::Rng::with_seed(1);
        let lengths = std::collections::BTreeSet::from_iter((0..5_000).map(|_| compare(&mut rng)));
        assert_eq!(Vec::from_iter(lengths), [0, 1, 2, 3, 4, 5, 6]);
    }
}
