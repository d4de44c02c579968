//! Notices when another client deletes the lease's keys: an operator breaks the lock (H5).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::LeaseHandle;
use super::state::{LeaseState, Phase};
use crate::lock::inspect::breaking::listen;
use crate::node::{
    ControlMessage, Listening, Operation, OwnerToken, ReleaseNotice, ReleaseSink, listen_to_all,
};
use crate::protocol::quorum::quorum;
use crate::sys::mutex::lock;
use crate::sys::timer::sleep_until;

/// Listening starts this long after the acquire, so that short holds cost no connections. A watchdog that renews at least this
/// often never listens for deletions.
pub(super) const LISTENS_AFTER: Duration = Duration::from_secs(1);

impl LeaseHandle {
    /// Waits until an operator [asks this holder to stop](crate::Redlock::ask_to_stop), as `quorlock break` does, and answers that it
    /// will. Then stop the work and release the lease, which is held and renewed meanwhile. The operator waits for that, about as long
    /// as the lease had left.
    ///
    /// This call listens from a second after the acquire, and needs the right to subscribe. Never returns once the lease has ended.
    ///
    /// # Cancel safety
    /// Cancel safe, but each call subscribes anew: keep the future across the rounds of a loop.
    pub async fn asked_to_stop(&self) {
        let lease = &self.state;
        sleep_until(lease.runtime(), lease.instant(lease.started + LISTENS_AFTER)).await;
        let mut changes = lease.subscribe();
        while matches!(changes.borrow_and_update().phase, Phase::Held) {
            let nodes = lease.nodes();
            let (mut heard, _listening) = listen(&nodes, &lease.key, lease.owner);
            while lease.is_held() && lease.nodes().version() == nodes.version() {
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    true = async { heard.wait_for(|heard| heard.stop).await.is_ok() } => {
                        self.say(ControlMessage::Stopping);
                        return;
                    }
                }
            }
            lease.expire_if_due();
        }
        std::future::pending().await
    }

    /// Announces a word, in the background.
    pub(crate) fn say(&self, message: ControlMessage) {
        let owner = self.state.owner;
        let request = Operation::SendControlMessage { owner, message }.into_request(self.state.key.clone());
        let mut round = self.state.send(&request, self.state.settings().node_budget);
        self.state
            .runtime()
            .spawn(async move { round.settle(|_| false).await });
    }
}

/// Listens to all nodes for deletions of one lease's keys, until it is dropped.
pub(super) struct DeletionWatch {
    /// The version of the view whose members are watched.
    pub(super) version: u64,
    sink: Arc<DeletionSink>,
    _listening: Vec<Listening>,
}

struct DeletionSink {
    owner: OwnerToken,
    deletion: Notify,
    /// The nodes on which the subscription is in effect.
    subscribed: Mutex<BTreeSet<usize>>,
    quorum: usize,
}

impl DeletionWatch {
    /// Starts to listen. Call it within the manager's runtime.
    pub(super) fn of(lease: &LeaseState) -> DeletionWatch {
        let nodes = lease.nodes();
        let sink = Arc::new(DeletionSink {
            owner: lease.owner,
            deletion: Notify::new(),
            subscribed: Mutex::default(),
            quorum: quorum(nodes.members().len()),
        });
        DeletionWatch {
            version: nodes.version(),
            _listening: listen_to_all(&nodes, &lease.key, sink.clone()),
            sink,
        }
    }

    /// Waits until keys of the lease may have been deleted: a node announces it, or the subscriptions have just come into effect on
    /// a quorum of nodes. Any client that may publish can forge this. Cancel safe.
    pub(super) async fn announced(&self) {
        self.sink.deletion.notified().await;
    }
}

impl ReleaseSink for DeletionSink {
    /// Notifies when the subscriptions reach a quorum: a break is heard from then on, but an earlier one may have been missed.
    fn set_subscribed(&self, node: usize, is_subscribed: bool) {
        let mut subscribed = lock(&self.subscribed);
        if !is_subscribed {
            subscribed.remove(&node);
        } else if subscribed.insert(node) && subscribed.len() == self.quorum {
            self.deletion.notify_one();
        }
    }

    fn released(&self, _: usize, owner: OwnerToken, _: ReleaseNotice) {
        if owner == self.owner {
            self.deletion.notify_one();
        }
    }
}
