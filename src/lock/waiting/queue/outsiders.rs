//! Shares a lock with clients that do not use the nodes' queue: those whose ACL permissions or
//! custom nodes allow none (W8).
//!
//! Such a holder keeps the lock among its own tasks unless it hears that another process waits. Such a waiter
//! has no entry in the queue, so the holder pauses between its tasks to let that waiter in. The holder sees
//! only a subscriber of the lock's channel, and so also pauses for a process that is stopped.

use std::time::Duration;

use tokio::time::Instant;

use super::refusal::{Cause, RefusedAttempt};
use crate::node::{LockEvent, OwnerToken, ReleaseKind, ReleaseNotice, Sender, Turn, WaitNotice, WaiterId};
use crate::sys::host;

/// Subscribers may be mere observers, so they get a gap only after this many releases, and after this time.
const RELEASES_BETWEEN_GAPS: u32 = 3;
const TIME_BETWEEN_GAPS: Duration = Duration::from_millis(400);
/// A client that gets the lock keeps listening for this long after an outsider has refused it.
const LINGER: Duration = Duration::from_secs(1);
/// Behind any holder, the oldest entries listen after this time. The lock may be released or broken by a user
/// who may not use the queue.
const LISTEN_AFTER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Outsiders {
    listener: Option<Listener>,
    listens_at: Option<Instant>,
    has_subscribers: bool,
    /// How many releases have had subscribers since the last gap, and since when.
    heard_releases: Option<(u32, Instant)>,
}

/// This client on the lock's channel.
struct Listener {
    sender: Sender,
    /// Until when the subscription stays even if no task relies on it.
    until: Instant,
    has_quorum: bool,
    has_heard_waiter: bool,
}

impl Listener {
    fn new(now: Instant) -> Listener {
        Listener {
            sender: Sender {
                // Process 0 sends the control messages.
                id: WaiterId(host::random_u64().max(1)),
                count: 0,
            },
            until: now,
            has_quorum: false,
            has_heard_waiter: false,
        }
    }

    fn next_sender(&mut self) -> Sender {
        self.sender.count = self.sender.count.saturating_add(1);
        self.sender
    }
}

impl Outsiders {
    pub(super) fn is_listening(&self) -> bool {
        self.listener.is_some()
    }

    pub(super) fn hears_releases(&self) -> bool {
        self.listener.as_ref().is_some_and(|listener| listener.has_quorum)
    }

    pub(super) fn set_quorum(&mut self, has_quorum: bool) {
        if let Some(listener) = &mut self.listener {
            listener.has_quorum = has_quorum;
        }
    }

    /// Returns the announcement that this client waits, if the holder needs one.
    pub(super) fn refused(&mut self, refusal: &RefusedAttempt, now: Instant) -> Option<WaitNotice> {
        self.listener.take_if(|_| !refusal.is_in_front());
        self.listens_at =
            (refusal.is_in_front() && refusal.cause == Cause::Holder).then(|| now + LISTEN_AFTER);
        if refusal.cause != Cause::Outsider {
            return None;
        }
        let listener = self.listener.get_or_insert_with(|| Listener::new(now));
        listener.until = now + LINGER;
        let from = listener.next_sender();
        listener.has_quorum.then_some(WaitNotice { from })
    }

    /// Records an event. If it is a reason to ask the nodes again, returns its owner token, and the kind of release that it counts as.
    pub(super) fn heard(&mut self, event: LockEvent) -> Option<(OwnerToken, ReleaseKind)> {
        let listener = self.listener.as_mut()?;
        let own = listener.sender.id;
        listener.has_heard_waiter |= matches!(event, LockEvent::Waiting { waiter } if waiter != own);
        match event {
            LockEvent::Released { owner, notice } => {
                let is_foreign = notice.turn.is_none_or(|turn| turn.from.id != own);
                is_foreign.then_some((owner, notice.kind))
            }
            // The lock may soon be free, so the waiter asks after its backoff, as it does after an abandoned attempt.
            LockEvent::StopRequested { owner } | LockEvent::StopAcknowledged { owner } => {
                Some((owner, ReleaseKind::Abandoned))
            }
            LockEvent::Waiting { .. } | LockEvent::NewTerm => None,
        }
    }

    pub(super) fn release_was_heard(&mut self) {
        self.has_subscribers = true;
    }

    /// Returns the announcement of this client's release, and whether that release leaves a gap.
    pub(super) fn releasing(&mut self, now: Instant) -> (ReleaseNotice, bool) {
        let mut notice = ReleaseNotice::anonymous(ReleaseKind::Free);
        let mut leaves_gap = false;
        if let Some(listener) = &mut self.listener {
            // The outsiders count this client as waiting until it signs a release.
            let from = listener.next_sender();
            notice.turn = Some(Turn { from });
            leaves_gap = std::mem::take(&mut listener.has_heard_waiter);
        }
        if std::mem::take(&mut self.has_subscribers) {
            let (count, since) = self.heard_releases.get_or_insert((0, now));
            *count += 1;
            leaves_gap |= *count >= RELEASES_BETWEEN_GAPS && now >= *since + TIME_BETWEEN_GAPS;
        }
        if leaves_gap {
            self.heard_releases = None;
        }
        (notice, leaves_gap)
    }

    /// Call it when no task relies on the channel.
    pub(super) fn stop_waiting(&mut self, now: Instant) {
        self.listens_at = None;
        self.listener.take_if(|listener| now >= listener.until);
    }

    pub(super) fn keep_listening(&mut self, now: Instant) {
        if let Some(listener) = &mut self.listener {
            listener.until = now + LINGER;
        }
    }

    pub(super) fn stop_listening(&mut self) {
        self.listens_at = None;
        self.listener = None;
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.listens_at
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.listens_at.take_if(|at| *at <= now).is_some() {
            self.listener.get_or_insert_with(|| Listener::new(now));
        }
    }
}
