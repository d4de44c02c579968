//! The state of a queue, and the questions that all parts of the state machine ask of it.

use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

use super::peers::{Peer, Peers};
use super::polls::Polls;
use super::subscriptions::Subscriptions;
use super::vacancies::{Vacancies, Vacancy};
use super::waiters::{Attempt, Position, Waiters};
use crate::node::{Announcement, LONGEST_SLOT, OwnerToken, Sender, StatusEvent, WaiterId};
use crate::protocol::group::Kind;

/// The waiters of one process for one lock, and what they know of its holders and of other processes.
pub(crate) struct Queue {
    pub(super) kind: Kind,
    pub(super) ttl: Duration,
    /// How long the nodes took to answer last.
    pub(super) round_trip: Duration,
    pub(super) waiters: Waiters,
    pub(super) holders: Vec<Holder>,
    /// The number of grants so far, which identifies each holder.
    pub(super) grants: u64,
    /// The permits that searches of this process are asking for (B9).
    pub(super) searched: Vec<u16>,
    pub(super) peers: Peers,
    pub(super) vacancies: Vacancies,
    pub(super) polls: Polls,
    pub(super) subscriptions: Subscriptions,
    pub(super) outbox: Outbox,
    pub(super) relay: Relay,
    /// When the roll is called, unless the oldest peer answers a newcomer before.
    pub(super) roll_call_due: Option<Instant>,
    /// The last roll call of this or another process.
    pub(super) roll_call: Option<RollCall>,
    /// Until when this process takes no silence for a missed slot, because it was kept from running itself.
    pub(super) catches_up_at: Option<Instant>,
}

#[derive(Clone, Copy)]
pub(super) struct RollCall {
    pub(super) began: Instant,
    /// When the answers are taken to be complete.
    pub(super) ends: Instant,
}

/// The single node that publishes the statuses of a busy lock (W6).
#[derive(Default)]
pub(super) struct Relay {
    /// The node whose announcement has opened the last vacancy, and when. Its delay is about that of a quorum.
    pub(super) heard: Option<(usize, Instant)>,
    /// When a release was last announced by all nodes. `None` if a peer has subscribed since.
    pub(super) full_release_at: Option<Instant>,
}

/// A task of this process that holds the lock or a permit. Readers are not recorded, because they keep no reader waiting.
pub(super) struct Holder {
    pub(super) number: u64,
    pub(super) owner: OwnerToken,
    pub(super) since: Instant,
    /// The end of the first TTL. Afterwards the lease may have been leaked, so waiters ask the nodes.
    pub(super) until: Instant,
    /// When this process got the permit from another one.
    pub(super) run_began: Instant,
    /// Where the lease was requested. `None` once it is lost.
    pub(super) location: Option<&'static Location<'static>>,
    /// Who is next. It is decided before the deletions are sent, and takes effect afterwards.
    pub(super) vacancy: Option<Vacancy>,
    /// Whether the deletions announce nothing, and a status follows them instead (W6).
    pub(super) is_release_relayed: bool,
}

/// What this process has announced, and what it has yet to announce.
pub(super) struct Outbox {
    /// This process, and the count of its last announcement.
    pub(super) sender: Sender,
    /// The waiter whose place the peers know.
    pub(super) announced: Option<Position>,
    pub(super) announced_at: Option<Instant>,
    pub(super) hand_over_announced_at: Option<Instant>,
    /// Whether this process has not announced itself since it subscribed, and so knows no older peer.
    pub(super) is_newcomer: bool,
    /// Whether a peer needs to hear this process's place.
    pub(super) owes_answer: bool,
    /// Events to announce at these times, also without a waiter.
    pub(super) delayed: Vec<(Instant, StatusEvent)>,
    pub(super) ready: Vec<Announcement>,
}

impl Outbox {
    pub(super) fn next_sender(&mut self) -> Sender {
        if self.sender.count == u32::MAX {
            self.change_id();
        }
        self.sender.count += 1;
        self.sender
    }

    pub(super) fn change_id(&mut self) {
        self.sender = Sender {
            id: WaiterId::random(),
            count: 0,
        };
        self.announced = None;
    }
}

impl Queue {
    pub(crate) fn new(kind: Kind, ttl: Duration, now: Instant) -> Queue {
        Queue {
            kind,
            ttl,
            round_trip: Duration::ZERO,
            waiters: Waiters::default(),
            holders: Vec::new(),
            grants: 0,
            searched: Vec::new(),
            peers: Peers::new(now),
            vacancies: Vacancies::default(),
            polls: Polls::new(now),
            subscriptions: Subscriptions::default(),
            outbox: Outbox {
                sender: Sender {
                    id: WaiterId::random(),
                    count: 0,
                },
                announced: None,
                announced_at: None,
                hand_over_announced_at: None,
                is_newcomer: false,
                owes_answer: false,
                delayed: Vec::new(),
                ready: Vec::new(),
            },
            relay: Relay::default(),
            roll_call_due: None,
            roll_call: None,
            catches_up_at: None,
        }
    }

    /// Returns whether a new waiter would have to wait, as far as this process knows.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        !self.waiters.is_empty()
            || self.is_full(now)
            || self.peers.oldest().is_some()
            || now < self.polls.not_before
    }

    /// Returns whether tasks of this process hold the lock, or hold or ask for all permits.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        let capacity = match self.kind {
            Kind::Exclusive => 1,
            Kind::Permit(limit) => usize::from(limit),
            Kind::Reader | Kind::Reservation => return false,
        };
        self.permits_in_use(now).count() >= capacity
    }

    /// Returns the permits that tasks of this process hold or ask for.
    pub(super) fn permits_in_use(&self, now: Instant) -> impl Iterator<Item = u16> {
        let holders = self.holders.iter().filter(move |holder| holder.until > now);
        let held = holders.map(|holder| self.permit_of(holder.owner));
        let claimed = self.waiters.in_flight().and_then(|asked| match asked.attempt {
            Attempt::Claim(permit) => Some(permit),
            Attempt::Poll | Attempt::Follow => None,
        });
        held.chain(claimed).chain(self.searched.iter().copied())
    }

    pub(super) fn is_semaphore(&self) -> bool {
        self.kind.limit().is_some()
    }

    pub(super) fn permit_of(&self, owner: OwnerToken) -> u16 {
        if self.is_semaphore() { owner.permit() } else { 0 }
    }

    pub(super) fn is_grant_of(&self, permit: u16, event: &StatusEvent) -> bool {
        matches!(event, StatusEvent::Held { owner, .. } if self.permit_of(*owner) == permit)
    }

    pub(super) fn own_id(&self) -> WaiterId {
        self.outbox.sender.id
    }

    /// Returns the oldest peer if it is older than this waiter.
    pub(super) fn peer_before(&self, position: Position) -> Option<&Peer> {
        let oldest = self.peers.oldest()?;
        self.peers.is_older(oldest, position.since).then_some(oldest)
    }

    /// Returns whether this permit's release has named this process, and meant its head.
    ///
    /// Releases of several permits at about the same time all name one process, for one and the same waiter. So for permits, a name
    /// counts only while no other waiter is clearly older.
    pub(super) fn is_own_turn(&self, permit: u16) -> bool {
        let Some(vacancy) = self.vacancies.get(permit) else {
            return false;
        };
        let is_meant = self.waiters.head().is_some_and(|head| {
            let is_passed = |peer| self.peers.is_clearly_older(peer, head.since);
            !self.is_semaphore() || !self.peers.oldest().is_some_and(is_passed)
        });
        vacancy.is_handed_over() || vacancy.named == Some(self.own_id()) && is_meant
    }

    /// Returns the peer whose turn it is by the same rule. An earlier version asks whenever it is named.
    pub(super) fn named_peer(&self, vacancy: &Vacancy, head: Position) -> Option<&Peer> {
        let peer = self.peers.waiting(vacancy.named?)?;
        let is_outdated = self.is_semaphore() && self.peers.is_clearly_younger(peer, head.since);
        (!is_outdated || !peer.id.announces_age()).then_some(peer)
    }

    /// Returns how long this process leaves a free permit to `peer`.
    pub(super) fn slot_of(&self, peer: &Peer) -> Duration {
        peer.slot + self.round_trip
    }

    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        // Zero if no node has answered.
        if !round_trip.is_zero() {
            self.round_trip = round_trip.min(LONGEST_SLOT);
        }
    }
}
