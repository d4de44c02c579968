//! Asks a holder to stop its work before an operator breaks its lock (H5).
//!
//! The stop request and the holder's acknowledgement are control messages, which the nodes publish on the lock's
//! pub/sub channel. Each is sent as a release that leaves the key and its expiry unchanged, so a node publishes the
//! message only while the key holds that owner's token.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::inspector::Inspector;
use crate::MAX_TTL;
use crate::node::{ControlMessage, EventSink, Listening, LockEvent, OwnerToken};
use crate::protocol::quorum::quorum;
use crate::protocol::ttl::whole_seconds;
use crate::request::round::Round;
use crate::request::{Nodes, Operation, Outcome, Request, listen_to_all};
use crate::sys::timer::timeout;

/// How often the stop request is sent again. The holder may not have subscribed yet when an earlier one is published.
const RESEND_INTERVAL: Duration = Duration::from_millis(200);

/// How long a holder gets to stop if the lock's remaining TTL could not be read.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The pub/sub messages received so far about one owner's lock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnerEvents {
    /// An operator has asked the holder to stop.
    pub(crate) is_asked_to_stop: bool,
    /// The holder has acknowledged the stop request.
    is_stopping: bool,
    is_released: bool,
    /// How many times a node has confirmed the subscription.
    subscriptions: usize,
}

/// Collects the messages about one owner's lock, and ignores those about other owners.
struct OwnerSink {
    owner: OwnerToken,
    events: watch::Sender<OwnerEvents>,
}

impl EventSink for OwnerSink {
    fn set_subscribed(&self, _: usize, is_subscribed: bool) {
        self.events
            .send_modify(|events| events.subscriptions += usize::from(is_subscribed));
    }

    fn announced(&self, _: usize, event: LockEvent) {
        match event {
            LockEvent::StopRequested { owner } if owner == self.owner => {
                self.events.send_modify(|events| events.is_asked_to_stop = true);
            }
            LockEvent::StopAcknowledged { owner } if owner == self.owner => {
                self.events.send_modify(|events| events.is_stopping = true);
            }
            LockEvent::Released { owner, .. } if owner == self.owner => {
                self.events.send_modify(|events| events.is_released = true);
            }
            _ => {}
        }
    }
}

/// Subscribes on all nodes to the messages about `owner`'s lock. Dropping the returned subscriptions unsubscribes.
///
/// Must be called within the client's runtime.
pub(crate) fn listen(
    nodes: &Nodes,
    key: &Arc<str>,
    owner: OwnerToken,
) -> (watch::Receiver<OwnerEvents>, Vec<Listening>) {
    let (events, receiver) = watch::channel(OwnerEvents::default());
    let sink = Arc::new(OwnerSink { owner, events });
    let mut listening = listen_to_all(nodes, key, sink.clone());
    // The sink owns the sender. Keep it alive, so that the channel stays open even if no node supports pub/sub.
    listening.push(Box::new(sink));
    (receiver, listening)
}

impl Inspector {
    /// Asks the holder to stop, and waits for its release if the holder acknowledges within `ack_timeout`.
    /// Returns whether the lock has ended. If it has ended by expiry, the holder's job may still be running.
    ///
    /// If the holder acknowledges but does not release at once, `on_waiting` gets the longest time that this
    /// call may still wait, rounded up to seconds.
    pub(crate) async fn ask_to_stop(
        &self,
        resource: Arc<str>,
        key: Arc<str>,
        owner: OwnerToken,
        ack_timeout: Duration,
        on_waiting: &(dyn Fn(Duration) + Sync),
    ) -> bool {
        let mut lock = self.inspect(resource.clone(), key.clone()).await;
        if lock.owner() != Some(owner) && !lock.may_be_held_by(owner) {
            return false;
        }
        let runtime = &self.context.runtime;
        let ack_timeout = ack_timeout.min(MAX_TTL);
        let needed = quorum(self.nodes.members().len());
        let (mut events, _listening) = listen(&self.nodes, &key, owner);
        // Subscribe first, because the holder acknowledges only once. If subscribing times out (the Redis user may lack
        // the permission), send the stop request anyway.
        let subscribed = async {
            events
                .wait_for(|events| events.subscriptions >= needed)
                .await
                .is_ok()
        };
        timeout(runtime, ack_timeout, subscribed).await;
        let started = Instant::now();
        let mut was_held = false;
        let mut has_reported_wait = false;
        loop {
            let message = ControlMessage::Stop;
            let request = Request::new(key.clone(), Operation::SendControlMessage { owner, message });
            let mut round = Round::start(&self.nodes, &request, self.context.read_timeout, &self.context);
            round.settle(|_| false).await;
            // The holder may get the message from the fastest node, and release the lock before the request reaches the
            // other nodes. So one node that had the key proves that the lock was held.
            was_held |= round.votes().yes() > 0;
            let members = self.nodes.lists().members();
            // A node that may have lost the key does not show that the lock has ended (H10).
            let doubts = self.doubts(self.guard);
            let without_key = members
                .filter(|node| !doubts[*node])
                .filter(|node| matches!(round.outcome(*node), Some(Outcome::Missing | Outcome::Foreign)))
                .count();
            if without_key >= needed {
                return was_held;
            }
            // A lock that must stay held for a minimum time keeps its keys after the release, so also watch for the release
            // message.
            let released = async {
                events
                    .wait_for(|events| events.is_stopping && events.is_released)
                    .await
                    .is_ok()
            };
            if timeout(runtime, RESEND_INTERVAL, released).await == Some(true) {
                return true;
            }
            // A holder that has acknowledged also gets the lock's remaining TTL to stop. Its keys would keep
            // other clients out for that long if it were cut off from the nodes.
            let is_stopping = events.borrow().is_stopping;
            if is_stopping && lock.keys() == 0 {
                lock = self.inspect(resource.clone(), key.clone()).await;
            }
            let stop_timeout = if is_stopping {
                lock.remaining().unwrap_or(DEFAULT_STOP_TIMEOUT)
            } else {
                Duration::ZERO
            };
            let limit = ack_timeout.saturating_add(stop_timeout);
            let time_left = limit.saturating_sub(started.elapsed());
            if time_left.is_zero() {
                return false;
            }
            if is_stopping && !has_reported_wait {
                has_reported_wait = true;
                on_waiting(whole_seconds(time_left));
            }
        }
    }
}
