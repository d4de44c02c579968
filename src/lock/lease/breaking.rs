//! The holder's side of `quorlock break`: subscribes to the lock's announcements, to learn that an operator asks the holder to stop or
//! has deleted its keys (H5).

use std::iter::repeat_n;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::Notify;

use super::LeaseHandle;
use super::shared::SharedLease;
use crate::lock::inspect::breaking::listen;
use crate::node::{ControlMessage, EventSink, Listening, LockEvent, OwnerToken};
use crate::protocol::quorum::quorum;
use crate::request::key::{PerNode, TrackedKey};
use crate::request::{Operation, Request, listen_to_all};
use crate::sys::clock::Moment;
use crate::sys::mutex::lock;
use crate::sys::timer::sleep_until;

/// A holder subscribes only this long after its acquire, so that short holds need no pub/sub connections.
pub(super) const SUBSCRIBE_DELAY: Duration = Duration::from_secs(1);

/// Returns when the lease's client may subscribe. The delay begins again with a rescue, which moves all leases at once: their overdue
/// renewals must not wait behind subscriptions, which cost more.
pub(super) fn subscription_time(lease: &SharedLease) -> Moment {
    lease.clients.rescued_at().unwrap_or(lease.started) + SUBSCRIBE_DELAY
}

impl LeaseHandle {
    /// Waits until an operator [asks this holder to stop](crate::Redlock::ask_to_stop), as `quorlock break` does, and acknowledges the
    /// request. Then stop the work and release the lease, which is held and renewed meanwhile. The operator waits for the release for
    /// about as long as the lock's keys had left. That can be the whole [TTL](crate::LockRequest::ttl), even
    /// if the guard window gives the lease less time.
    ///
    /// This call subscribes one second after the acquire, or after a rescue from a blocked runtime, and needs the permission to do so.
    /// Never returns once the lease has ended. Also returns when this client [drains](crate::Redlock::drain).
    ///
    /// # Cancel safety
    /// Cancel safe, but each call subscribes again: keep the future across the iterations of a loop.
    pub async fn asked_to_stop(&self) {
        self.shared.is_stop_awaited.store(true, Relaxed);
        let drain = &self.shared.leases.stop;
        if drain
            .run_until_cancelled(self.asked_by_operator())
            .await
            .is_none()
            && !self.is_held()
        {
            std::future::pending().await
        }
    }

    /// Returns whether an operator's request has fired the cancellation token of work that cannot tell this from a lost lease.
    pub(crate) fn was_stopped_through_token(&self) -> bool {
        self.shared.has_token_stopped_work.load(Relaxed) && !self.shared.is_stop_awaited.load(Relaxed)
    }

    pub(super) async fn asked_by_operator(&self) {
        let lease = &self.shared;
        sleep_until(&lease.client().runtime, lease.instant(subscription_time(lease))).await;
        let mut changes = lease.changes.count();
        // Each iteration subscribes on the current node set, through the lease's current client.
        while !lease.lock().has_ended() {
            let current = || (lease.clients.has_second(), lease.nodes().version());
            let (subscribed, nodes) = (current(), lease.nodes());
            let (mut heard, _subscriptions) = listen(&nodes, &lease.key, lease.owner);
            while lease.is_held() && current() == subscribed {
                tokio::select! {
                    biased;
                    count = lease.changes.after(changes) => changes = count,
                    true = async { heard.wait_for(|heard| heard.is_asked_to_stop).await.is_ok() } => {
                        self.send_control_message(ControlMessage::Stopping);
                        return;
                    }
                }
            }
            lease.expire_if_due();
        }
        std::future::pending().await
    }

    /// Publishes a pub/sub message that releases nothing, such as the reply to an operator's stop request, on all nodes, in the
    /// background.
    pub(crate) fn send_control_message(&self, message: ControlMessage) {
        let lease = &self.shared;
        let owner = lease.owner;
        let request = Request::new(
            lease.key.clone(),
            Operation::SendControlMessage { owner, message },
        );
        let mut round = lease.send(&request, lease.settings().request_timeout);
        lease
            .client()
            .runtime
            .spawn(async move { round.settle(|_| false).await });
    }
}

/// A subscription, on all nodes, to deletions of one lease's keys. Dropping it unsubscribes.
pub(super) struct DeletionWatch {
    /// The version of the node set on which the subscriptions were made.
    pub(super) view_version: u64,
    sink: Arc<DeletionSink>,
    _subscriptions: Vec<Listening>,
}

struct DeletionSink {
    owner: OwnerToken,
    tracked: Weak<TrackedKey>,
    deletion: Notify,
    members: Mutex<PerNode<Member>>,
}

#[derive(Clone, Default)]
struct Member {
    is_subscribed: bool,
    has_announced_deletion: bool,
}

impl DeletionWatch {
    /// Must be called within the client's runtime.
    pub(super) fn subscribe(lease: &SharedLease) -> DeletionWatch {
        let nodes = lease.nodes();
        let tracked = lease
            .lock()
            .keys()
            .map(|hold| Arc::downgrade(hold.requester().tracked()));
        let sink = Arc::new(DeletionSink {
            owner: lease.owner,
            tracked: tracked.unwrap_or_default(),
            deletion: Notify::new(),
            members: Mutex::new(repeat_n(Member::default(), nodes.members().len()).collect()),
        });
        DeletionWatch {
            view_version: nodes.version(),
            _subscriptions: listen_to_all(&nodes, &lease.key, sink.clone()),
            sink,
        }
    }

    /// Waits until the lease's keys may have been deleted. This is only a hint: any client that may publish can forge the pub/sub
    /// message. Returns whether so many nodes have announced a deletion that no quorum would be left. Cancel safe.
    pub(super) async fn announced(&self) -> bool {
        self.sink.deletion.notified().await;
        let mut members = lock(&self.sink.members);
        let left = members
            .iter()
            .filter(|member| !member.has_announced_deletion)
            .count();
        let ends_lease = left < quorum(members.len());
        if ends_lease {
            for member in members.iter_mut() {
                member.has_announced_deletion = false;
            }
        }
        ends_lease
    }
}

impl EventSink for DeletionSink {
    /// Reports a possible deletion when the subscriptions become active on a quorum, because an earlier pub/sub message may have
    /// been missed.
    fn set_subscribed(&self, node: usize, is_subscribed: bool) {
        let mut members = lock(&self.members);
        let was_subscribed = std::mem::replace(&mut members[node].is_subscribed, is_subscribed);
        let subscribed = members.iter().filter(|member| member.is_subscribed).count();
        if is_subscribed && !was_subscribed && subscribed == quorum(members.len()) {
            self.deletion.notify_one();
        }
    }

    fn announced(&self, node: usize, event: LockEvent) {
        if matches!(event, LockEvent::Released { owner, .. } if owner == self.owner) {
            // Recorded here, because the watchdog may be in the middle of a renewal.
            if let Some(tracked) = self.tracked.upgrade() {
                tracked.lock().may_be_broken = true;
            }
            lock(&self.members)[node].has_announced_deletion = true;
            self.deletion.notify_one();
        }
    }
}
