//! Cases that need forged or old announcements. `tests/simulated/scripted/waiting/` runs whole processes.

use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::timing::BASE_SLOT;
use super::{Attempt, Delays, Position, Queue};
use crate::node::{
    Announcement, OwnerToken, Place, ReleaseKind, ReleaseNotice, Sender, StatusEvent, StatusNotice,
    Successor, Turn, WaitNotice, WaiterId,
};
use crate::protocol::group::Kind;

const MS: Duration = Duration::from_millis(1);
const NODES: usize = 3;

/// A subscribed queue with one waiter, which knows that another process holds the lock.
struct Waiting {
    queue: Queue,
    position: Position,
    now: Instant,
}

impl Waiting {
    fn new() -> Waiting {
        Waiting::for_kind(Kind::Exclusive)
    }

    fn for_kind(kind: Kind) -> Waiting {
        let now = Instant::now();
        let mut queue = Queue::new(kind, 30_000 * MS, now);
        let delays = Delays {
            backoff: 10 * MS,
            longest: 8_000 * MS,
        };
        let position = queue.join(now, delays, now);
        queue.release_was_heard(now);
        queue.subscribing(NODES, now);
        (0..NODES).for_each(|node| queue.set_subscribed(node, true, now));
        queue.polls.lock_taken(None, now + 30_000 * MS);
        let mut waiting = Waiting { queue, position, now };
        assert_eq!(waiting.after(MS), (None, vec![StatusEvent::Joined]));
        waiting
    }

    fn hear(&mut self, announcement: Announcement) {
        (0..NODES).for_each(|node| self.queue.heard(node, announcement, self.now));
    }

    /// Returns the waiter's attempt after this time, and the events that it announces.
    fn after(&mut self, time: Duration) -> (Option<Attempt>, Vec<StatusEvent>) {
        self.now += time;
        let attempt = self.queue.poll(self.position, Waker::noop(), self.now);
        let events = self
            .queue
            .take_announcements()
            .into_iter()
            .filter_map(|sent| match sent {
                Announcement::Status(status) => Some(status.event),
                _ => None,
            });
        (attempt, events.collect())
    }
}

fn status(id: WaiterId, count: u32, event: StatusEvent, waited: Duration) -> Announcement {
    Announcement::Status(StatusNotice {
        from: Sender { id, count },
        event,
        own: Some(Place {
            waited,
            slot: BASE_SLOT,
        }),
        oldest_peer: None,
    })
}

fn free(turn: Option<Turn>) -> Announcement {
    let kind = ReleaseKind::Free;
    Announcement::Release(OwnerToken::random().with_permit(0), ReleaseNotice { kind, turn })
}

/// A release through all nodes that names `next`.
fn free_for(next: WaiterId) -> Announcement {
    let from = Sender {
        id: WaiterId::random(),
        count: 1,
    };
    let next = Some(Successor {
        id: next,
        slot: BASE_SLOT,
    });
    free(Some(Turn { from, next }))
}

/// A release through the relay, whose sender has `waited` for its next turn.
fn relayed_release(waited: Duration) -> Announcement {
    let owner = OwnerToken::random();
    status(WaiterId::random(), 1, StatusEvent::Released { owner }, waited)
}

#[test]
fn silent_peer_costs_one_slot_and_one_roll_call() {
    let mut waiting = Waiting::new();
    // This peer has waited since before this host was started.
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Update, Duration::MAX));
    waiting.hear(free(None));
    assert_eq!(waiting.after(BASE_SLOT - MS), (None, vec![]));
    assert_eq!(waiting.after(MS), (None, vec![StatusEvent::RollCall]));
    assert_eq!(waiting.after(BASE_SLOT - MS), (None, vec![]));
    assert_eq!(waiting.after(MS), (Some(Attempt::Claim(0)), vec![]));
}

#[test]
fn process_that_has_stalled_reads_on_before_it_calls_the_roll() {
    let mut waiting = Waiting::new();
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Update, 1_000 * MS));
    waiting.hear(free(None));
    let due = waiting.now + BASE_SLOT;
    waiting.queue.timer_is_late(due, due + BASE_SLOT);
    assert_eq!(waiting.after(2 * BASE_SLOT), (None, vec![]));
    assert_eq!(waiting.after(BASE_SLOT), (None, vec![StatusEvent::RollCall]));
}

#[test]
fn slow_peer_keeps_its_place_if_it_answers_the_roll_call() {
    let (mut waiting, slow) = (Waiting::new(), WaiterId::random());
    waiting.hear(status(slow, 1, StatusEvent::Update, 1_000 * MS));
    waiting.hear(free(None));
    assert_eq!(waiting.after(BASE_SLOT), (None, vec![StatusEvent::RollCall]));
    waiting.hear(status(slow, 2, StatusEvent::Update, 1_040 * MS));
    assert_eq!(waiting.after(2 * BASE_SLOT - MS), (None, vec![]));
    assert_eq!(waiting.after(MS), (Some(Attempt::Claim(0)), vec![]));
}

#[test]
fn only_the_oldest_waiter_answers_a_newcomer() {
    let (mut waiting, older) = (Waiting::new(), WaiterId::random());
    let newcomer = || status(WaiterId::random(), 1, StatusEvent::Joined, Duration::ZERO);
    waiting.hear(newcomer());
    assert_eq!(waiting.after(BASE_SLOT), (None, vec![StatusEvent::Update]));
    waiting.hear(status(older, 1, StatusEvent::Update, 1_000 * MS));
    waiting.hear(newcomer());
    waiting.hear(status(older, 2, StatusEvent::Update, 1_000 * MS));
    assert_eq!(waiting.after(10 * BASE_SLOT), (None, vec![]));
    // The oldest waiter has died.
    waiting.hear(newcomer());
    assert_eq!(waiting.after(BASE_SLOT), (None, vec![StatusEvent::RollCall]));
}

#[test]
fn earlier_version_is_told_of_this_process_and_named_in_its_turn() {
    let mut waiting = Waiting::new();
    let from = Sender {
        id: WaiterId(7),
        count: 1,
    };
    waiting.hear(Announcement::Wait(WaitNotice { from, slot: 5 * MS }));
    waiting.now += BASE_SLOT;
    waiting.queue.poll(waiting.position, Waker::noop(), waiting.now);
    let sent = waiting.queue.take_announcements();
    assert!(
        matches!(sent[..], [Announcement::Status(_), Announcement::Wait(_)]),
        "{sent:?}"
    );
    let Waiting {
        mut queue,
        position,
        now,
    } = waiting;
    let holder = queue.granted(OwnerToken::random(), None, MS, now);
    queue.leave(position, true, now);
    let named = queue.release_notice(holder, now).turn.unwrap().next;
    assert_eq!(named.map(|next| next.id), Some(from.id));
}

/// A roll call would take that process out of the line, because it answers neither.
#[test]
fn earlier_version_is_not_expected_to_answer_a_newcomer() {
    let mut waiting = Waiting::new();
    waiting.hear(status(WaiterId(7), 1, StatusEvent::Update, 1_000 * MS));
    waiting.after(BASE_SLOT);
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Joined, Duration::ZERO));
    assert_eq!(waiting.after(10 * BASE_SLOT), (None, vec![StatusEvent::Update]));
}

#[test]
fn hand_over_is_announced_as_free_if_its_claim_is_cancelled() {
    let Waiting {
        mut queue,
        position,
        now,
    } = Waiting::new();
    let holder = queue.granted(OwnerToken::random(), None, MS, now);
    assert_eq!(queue.release_notice(holder, now).kind, ReleaseKind::Unannounced);
    queue.released(holder, now);
    assert_eq!(queue.poll(position, Waker::noop(), now), Some(Attempt::Claim(0)));
    queue.leave(position, false, now);
    let sent = queue.take_announcements();
    assert!(
        matches!(sent[0], Announcement::Release(_, notice) if notice.kind == ReleaseKind::Free),
        "{sent:?}"
    );
}

#[test]
fn forged_use_of_the_own_id_silences_no_process() {
    let mut waiting = Waiting::new();
    let own = waiting.queue.own_id();
    waiting.hear(status(own, 1, StatusEvent::Update, MS));
    assert_eq!(waiting.after(MS), (None, vec![]));
    waiting.hear(status(own, u32::MAX, StatusEvent::Update, MS));
    assert_eq!(waiting.after(MS), (None, vec![StatusEvent::Update]));
    assert_ne!(waiting.queue.own_id(), own);
}

#[test]
fn forged_announcements_do_not_delay_the_latest_poll() {
    let mut waiting = Waiting::new();
    let began = waiting.now;
    while waiting.after(5 * MS).0.is_none() {
        waiting.hear(status(WaiterId::random(), 1, StatusEvent::RollCall, 60_000 * MS));
        waiting.hear(free(None));
        assert!(waiting.now - began < 8_000 * MS);
    }
}

#[test]
fn searches_that_begin_together_ask_for_different_permits() {
    let now = Instant::now();
    let mut queue = Queue::new(Kind::Permit(3), 30_000 * MS, now);
    for expected in [2, 0, 1] {
        assert!(!queue.is_full(now));
        assert_eq!(queue.begin_search(None, 5, now), expected);
    }
    assert!(queue.is_full(now));
}

#[test]
fn late_release_from_the_relay_takes_no_turn_away() {
    let mut waiting = Waiting::new();
    let own_turn = free_for(waiting.queue.own_id());
    waiting.queue.heard(0, own_turn, waiting.now);
    let late = relayed_release(1_000 * MS);
    waiting.queue.heard(1, late, waiting.now);
    waiting.hear(own_turn);
    assert_eq!(waiting.after(MS).0, Some(Attempt::Claim(0)));
    // If that owner's key refuses the claim, no further announcement follows.
    assert!(waiting.queue.vacancies.was_released(late.as_release().unwrap().0));
}

/// Returns how a short hold is released if these announcements arrive while its claim is in flight.
fn release_after(heard: &[Announcement], owner: OwnerToken) -> ReleaseKind {
    let mut waiting = Waiting::new();
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Update, Duration::ZERO));
    waiting.hear(free_for(waiting.queue.own_id()));
    assert_eq!(waiting.after(MS).0, Some(Attempt::Claim(0)));
    heard.iter().for_each(|announcement| waiting.hear(*announcement));
    let holder = waiting.queue.granted(owner, None, MS, waiting.now);
    waiting.queue.leave(waiting.position, true, waiting.now);
    waiting.queue.release_notice(holder, waiting.now).kind
}

#[test]
fn relay_is_used_only_while_all_peers_time_the_slot() {
    let (owner, remaining) = (OwnerToken::random(), 1_000 * MS);
    let [joined, held] = [StatusEvent::Joined, StatusEvent::Held { owner, remaining }]
        .map(|event| status(WaiterId::random(), 1, event, Duration::ZERO));
    let cases = [&[][..], &[held], &[joined, relayed_release(Duration::ZERO)]];
    assert_eq!(
        cases.map(|heard| release_after(heard, owner)),
        [ReleaseKind::Unannounced, ReleaseKind::Free, ReleaseKind::Free]
    );
}

/// The release has meant a waiter of this process that has got another permit since.
#[test]
fn outdated_name_takes_no_permit_from_an_older_waiter() {
    let mut waiting = Waiting::for_kind(Kind::Permit(2));
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Update, 1_000 * MS));
    waiting.hear(free_for(waiting.queue.own_id()));
    assert_eq!(waiting.after(MS), (None, vec![]));
    assert_eq!(waiting.after(BASE_SLOT), (None, vec![StatusEvent::RollCall]));
    assert_eq!(waiting.after(BASE_SLOT), (Some(Attempt::Claim(0)), vec![]));
}

/// The newcomer may be served first, and would then name a much younger process.
#[test]
fn newcomer_of_about_the_same_age_is_answered() {
    let mut waiting = Waiting::new();
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Update, 1_000 * MS));
    waiting.hear(status(WaiterId::random(), 1, StatusEvent::Joined, Duration::ZERO));
    assert_eq!(waiting.after(BASE_SLOT / 2), (None, vec![StatusEvent::Update]));
}

#[test]
fn process_without_subscriptions_looks_for_listeners_early() {
    for (is_subscribed, expected) in [(true, ReleaseKind::Unannounced), (false, ReleaseKind::HandedOver)] {
        let Waiting { mut queue, now, .. } = Waiting::new();
        if !is_subscribed {
            queue.subscriptions = Default::default();
        }
        let holder = queue.granted(OwnerToken::random(), None, MS, now);
        assert_eq!(queue.release_notice(holder, now + 5 * MS).kind, expected);
    }
}
