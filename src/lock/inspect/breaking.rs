//! Asks a holder to stop its work before its lock is broken (H5).
//!
//! The request and its answer are releases that leave the key and its expiry as they are. So a node announces them only while
//! the key is that owner's. Earlier versions read them as an abandoned attempt.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::inspection::LockStatus;
use super::inspector::{BUDGET, Inspector};
use crate::MAX_TTL;
use crate::lock::round::Round;
use crate::node::{
    Action, Listening, Nodes, OwnerToken, ReleaseNotice, ReleaseSink, Reply, Request, Word, listen_to_all,
};
use crate::protocol::quorum::quorum;
use crate::sys::timer::timeout;

/// How often the request is repeated: the holder may begin to listen at any time.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// How long a holder may take to stop if the nodes do not tell how long its lock has left.
const TO_STOP: Duration = Duration::from_secs(30);

/// What has been announced of one owner's lock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Heard {
    pub(crate) stop: bool,
    stopping: bool,
    released: bool,
    /// How many subscriptions have come into effect.
    subscriptions: usize,
}

struct Sink {
    owner: OwnerToken,
    heard: watch::Sender<Heard>,
}

impl ReleaseSink for Sink {
    fn set_subscribed(&self, _: usize, is_subscribed: bool) {
        self.heard
            .send_modify(|heard| heard.subscriptions += usize::from(is_subscribed));
    }

    fn released(&self, _: usize, owner: OwnerToken, notice: ReleaseNotice) {
        if owner == self.owner {
            self.heard.send_modify(|heard| match notice {
                _ if notice == Word::Stop.notice() => heard.stop = true,
                _ if notice == Word::Stopping.notice() => heard.stopping = true,
                _ => heard.released = true,
            });
        }
    }
}

/// Listens to all nodes, until the subscriptions are dropped. Call it within the manager's runtime.
pub(crate) fn listen(
    nodes: &Nodes,
    key: &Arc<str>,
    owner: OwnerToken,
) -> (watch::Receiver<Heard>, Vec<Listening>) {
    let (heard, receiver) = watch::channel(Heard::default());
    let sink = Arc::new(Sink { owner, heard });
    let mut listening = listen_to_all(nodes, key, sink.clone());
    // Keeps the channel open, also if no node can announce anything.
    listening.push(Box::new(sink));
    (receiver, listening)
}

impl Inspector {
    /// Asks the holder to stop, and waits for its release if it answers within `patience`. Returns whether it has released the lock.
    pub(crate) async fn ask_to_stop(
        &self,
        resource: Arc<str>,
        key: Arc<str>,
        owner: OwnerToken,
        patience: Duration,
    ) -> bool {
        let lock = self.inspect(resource, key.clone()).await;
        let is_sharer = lock.holding_sharers().any(|sharer| sharer.owner == owner);
        if lock.status != LockStatus::Unknown && lock.owner() != Some(owner) && !is_sharer {
            return false;
        }
        let (runtime, patience) = (&self.context.runtime, patience.min(MAX_TTL));
        let needed = quorum(self.nodes.members().len());
        let (mut heard, _listening) = listen(&self.nodes, &key, owner);
        // Subscribe first: the holder answers only once. A client that may not subscribe still asks.
        let subscribed = async {
            heard
                .wait_for(|heard| heard.subscriptions >= needed)
                .await
                .is_ok()
        };
        timeout(runtime, patience, subscribed).await;
        let (asked, mut was_held) = (Instant::now(), false);
        loop {
            let request = Request::new(key.clone(), owner, Action::saying(Word::Stop));
            let mut round = Round::start(&self.nodes, &request, BUDGET, &self.context);
            round.settle(|_| false).await;
            // The holder may hear the first node, and release the lock before the others have the request.
            was_held |= round.votes().yes() > 0;
            let is_gone = |node: &usize| matches!(round.reply(*node), Some(Reply::Missing | Reply::Foreign));
            if self.nodes.lists().members().filter(is_gone).count() >= needed {
                return was_held;
            }
            // A lock that stays for its minimum hold is released, but not gone.
            let released = async {
                heard
                    .wait_for(|heard| heard.stopping && heard.released)
                    .await
                    .is_ok()
            };
            if timeout(runtime, ASK_AGAIN, released).await == Some(true) {
                return true;
            }
            // A stopping holder gets the rest of its lease: in an outage, it has to stop within that time, too.
            let to_stop = heard
                .borrow()
                .stopping
                .then(|| lock.remaining().unwrap_or(TO_STOP));
            if asked.elapsed() >= patience.saturating_add(to_stop.unwrap_or_default()) {
                return false;
            }
        }
    }
}
