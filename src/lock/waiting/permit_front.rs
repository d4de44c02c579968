//! The first waiter for a permit: when it asks the nodes, and for which permit (B10).

use std::time::Duration;

use tokio::time::Instant;

use super::front::announce_wait;
use super::releases::{Searched, Subscriptions};
use super::retry::Retry;
use super::ticket::Ticket;
use crate::lock::context::Context;
use crate::node::Reply;
use crate::node::votes::Votes;
use crate::options::MAX_TTL;
use crate::protocol::group::Barrier;
use crate::sys::timer::sleep_until;

/// The resolution of expiries.
const TICK: Duration = Duration::from_millis(1);

pub(crate) struct PermitWaiter<'a, T: Clone + Send + 'static> {
    ticket: &'a Ticket<T>,
    context: &'a Context,
    /// The view and the subscriptions at the start of the last attempt.
    before: (u64, Option<Subscriptions>),
}

impl<'a, T: Clone + Send + 'static> PermitWaiter<'a, T> {
    pub(crate) fn new(ticket: &'a Ticket<T>, context: &'a Context) -> Self {
        PermitWaiter {
            ticket,
            context,
            before: (0, None),
        }
    }

    /// Waits for a reason to ask. Returns an offered permit, or `None` for a search. Cancel safe.
    pub(crate) async fn wait(&mut self, retry: &Retry) -> Option<u16> {
        loop {
            let (now, nodes) = (Instant::now(), self.context.nodes());
            let releases = self
                .ticket
                .releases()
                .filter(|releases| releases.version == nodes.version());
            let subscriptions = releases.as_ref().map(|releases| releases.subscriptions());
            let searched = self
                .ticket
                .searched()
                .filter(|searched| searched.version == nodes.version());
            let (offer, uses_all) = self.ticket.offers(|offers| (offers.next(), offers.uses_all()))?;
            let search = searched.map_or(now, |searched| {
                searched.again(uses_all, subscriptions.as_ref(), now)
            });
            let search = retry.end().map_or(search, |end| search.min(end));
            let wake = offer.map_or(search, |(due, _)| due.min(search));
            if wake <= now {
                self.before = (nodes.version(), subscriptions);
                return offer.filter(|_| search > now).map(|(_, number)| number);
            }
            // Only other processes' releases need announcements.
            if !uses_all && releases.is_none() {
                self.ticket.listen();
                continue;
            }
            if !uses_all && subscriptions.is_some_and(|all| all.include_quorum()) {
                announce_wait(self.ticket, &nodes, self.context);
            }
            let announced = async {
                match &releases {
                    Some(releases) => releases.changed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.ticket.freed() => {}
                () = announced => {}
                () = self.context.set.changed_since(&nodes) => {}
                () = sleep_until(&self.context.runtime, wake) => {}
            }
        }
    }

    /// Returns whether the others wait to hear that this process has taken an offered permit.
    pub(crate) fn was_named_for(&self, number: u16) -> bool {
        self.ticket.offers(|offers| offers.is_for_this(number)) == Some(true)
    }

    /// Records that a search has found a permit. There may be more, so the next waiter searches, too.
    pub(crate) fn found(&self) {
        self.ticket.set_searched(None);
    }

    /// Records a lost attempt. `poll` is when to search again if nothing can be announced.
    pub(crate) fn refused(
        &mut self,
        was_search: bool,
        votes: &Votes,
        round_trip: Duration,
        poll: Instant,
        retry: &Retry,
    ) {
        let now = Instant::now();
        self.ticket.refused(round_trip);
        match votes.barrier() {
            Some(Barrier::Permit {
                next_free: Some(free),
            }) => drop(self.ticket.offers(|offers| offers.named(free, poll))),
            Some(Barrier::Permit { .. }) => {}
            // An outage: announcements would tell nothing.
            _ => {
                return self.ticket.set_searched(Some(Searched {
                    version: self.before.0,
                    subscriptions: None,
                    is_complete: false,
                    poll,
                    latest: poll,
                }));
            }
        }
        let left = |answer| match answer {
            Some(&Ok(Reply::Held { remaining, .. })) => remaining,
            _ => None,
        };
        let lefts = votes.iter().filter_map(|vote| left(vote.answer.as_ref()));
        // The deletions after a split vote are not announced (W2).
        let left = lefts.min().filter(|_| votes.holder().is_some());
        let expiry = left.map_or(poll, |left| now + left.min(MAX_TTL) + TICK);
        let latest = expiry.min(now + retry.poll_delay_when_notified(retry.delay(fastrand::u32(..))));
        let searched = match self.ticket.searched().filter(|_| !was_search) {
            Some(known) => Searched {
                latest: known.latest.min(latest),
                ..known
            },
            None => Searched {
                version: self.before.0,
                subscriptions: self.before.1.take(),
                is_complete: true,
                poll,
                latest,
            },
        };
        self.ticket.set_searched(Some(searched));
    }
}
