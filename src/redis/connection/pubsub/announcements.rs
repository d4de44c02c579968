//! The task that keeps one node's subscriptions alive, so that waiters hear at once when a lock is released (W5).
//!
//! It has a connection of its own, because on the connection for locks any publisher could delay replies (T5). That connection opens for
//! the first listener, and closes some time after the last listener has left.

use std::iter;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::listeners::{Listeners, Order, Subscription};
use super::subscriber::{Subscriber, Subscribers};
use crate::error::missing_rule;
use crate::node::{Fault, Listener, Listening};
use crate::protocol::backoff::Backoff;
use crate::protocol::timeouts::{
    HANDSHAKE_LIMIT, MAX_PUBSUB_RECONNECT_DELAY, MAX_SILENCE, MIN_PUBSUB_RECONNECT_DELAY,
    PUBSUB_IDLE_TIMEOUT, PUBSUB_PING_INTERVAL, PUBSUB_RESUBSCRIBE_INTERVAL,
};
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::discovery::poll::DiscoveryPeers;
use crate::redis::discovery::route::Route;
use crate::redis::scripts::announcement;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::fault::within;
use crate::redis::wire::stage::Progress;
use crate::redis::wire::transport::Messages;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::redis";

/// A warning is logged after this many consecutive failures while the connection for locks works.
const FAILURES_BEFORE_WARNING: u32 = 6;
/// Keeps an `UNSUBSCRIBE` below a millisecond of the server's time.
const MAX_CHANNELS_PER_UNSUBSCRIBE: usize = 512;
const CANNOT_SUBSCRIBE: &str =
    "cannot subscribe to releases, so waiters poll, and a broken lock is noticed with the next renewal";

/// A handle that adds listeners for one node's announcements.
pub(crate) struct Announcements {
    orders: mpsc::UnboundedSender<Order>,
    next: AtomicU64,
}

impl Announcements {
    /// Returns the handle, and the task that receives announcements. The task must run for as long as the node exists.
    pub(crate) fn new(
        endpoint: Arc<Endpoint>,
        pipeline: Arc<Pipeline>,
        shared: Subscribers,
    ) -> (Announcements, impl Future<Output = ()>) {
        let (sender, orders) = mpsc::unbounded_channel();
        let announcements = Announcements {
            orders: sender,
            next: AtomicU64::new(0),
        };
        (
            announcements,
            run_subscriptions(endpoint, pipeline, shared, orders),
        )
    }

    pub(crate) fn listen(&self, key: Arc<str>, listener: Listener) -> Listening {
        let id = self.next.fetch_add(1, Relaxed);
        // Fails only if the node has been dropped. There are then no announcements to miss.
        let _ = self.orders.send(Order::Listen {
            key: key.clone(),
            id,
            listener,
        });
        Box::new(Leave {
            orders: self.orders.clone(),
            key,
            id,
        })
    }
}

struct Leave {
    orders: mpsc::UnboundedSender<Order>,
    key: Arc<str>,
    id: u64,
}

impl Drop for Leave {
    fn drop(&mut self) {
        let _ = self.orders.send(Order::Leave {
            key: self.key.clone(),
            id: self.id,
        });
    }
}

/// Keeps a connection open while there are listeners. Ends once all handles are dropped.
async fn run_subscriptions(
    endpoint: Arc<Endpoint>,
    pipeline: Arc<Pipeline>,
    shared: Subscribers,
    mut orders: mpsc::UnboundedReceiver<Order>,
) {
    let mut listeners = Listeners::default();
    let mut failures = 0;
    let mut failures_while_up = 0;
    let mut has_warned = false;
    loop {
        while listeners.is_empty() {
            match orders.recv().await {
                Some(order) => drop(listeners.apply(order)),
                None => return,
            }
        }
        let since = Instant::now();
        let fault = match Session::open(&endpoint, &pipeline, &shared).await {
            Ok(session) => session.run(&endpoint, &shared, &mut listeners, &mut orders).await,
            Err(fault) => Some(fault),
        };
        let was_subscribed = listeners.has_subscription();
        listeners.mark_all_unsubscribed();
        let Some(fault) = fault else {
            // Closed for lack of listeners.
            failures = 0;
            failures_while_up = 0;
            continue;
        };
        if was_subscribed || since.elapsed() > MAX_PUBSUB_RECONNECT_DELAY {
            failures = 0;
        }
        failures += 1;
        // An outage of the whole node is logged elsewhere, and needs no second warning.
        if was_subscribed || pipeline.link().is_none() {
            failures_while_up = 0;
        } else {
            failures_while_up += 1;
        }
        has_warned &= !was_subscribed;
        if let Some(rule) = missing_rule(&fault, &endpoint.common_prefix) {
            // A missing permission is permanent, so warn at once.
            endpoint.warn_of_setting(&format!("{CANNOT_SUBSCRIBE}: give the user {rule}"));
        } else if failures_while_up >= FAILURES_BEFORE_WARNING && !has_warned {
            has_warned = true;
            log::warn!(target: LOG_TARGET, node = &*endpoint.name, "{CANNOT_SUBSCRIBE}: {fault}");
        } else if failures == 1 {
            log::debug!(target: LOG_TARGET, node = &*endpoint.name, %fault, "no announcements: waiters poll");
        }
        loop {
            sleep(reconnect_delay(failures)).await;
            // Listeners may have left during the delay, which can make the reconnect unnecessary.
            while let Ok(order) = orders.try_recv() {
                listeners.apply(order);
            }
            // Leases depend on the connection for locks, so a busy server gets to serve that first.
            if listeners.is_empty() || pipeline.is_responsive() {
                break;
            }
            failures += 1;
        }
    }
}

fn reconnect_delay(failures: u32) -> Duration {
    Backoff::new(MIN_PUBSUB_RECONNECT_DELAY, MAX_PUBSUB_RECONNECT_DELAY).delay(failures, fastrand::u32(..))
}

/// A TLS handshake may outlast the connect timeout (T11). No call waits for this connection.
fn opening_timeout(endpoint: &Endpoint) -> Duration {
    if endpoint.node.config().uses_tls() {
        endpoint.timeout.max(HANDSHAKE_LIMIT)
    } else {
        endpoint.timeout
    }
}

/// One node's subscriptions on one connection. On a cluster, several slots share that connection.
struct Session {
    subscriber: Arc<Subscriber>,
    pipeline: Arc<Pipeline>,
    is_sharded: bool,
    /// What follows the key in a channel's name.
    suffix: String,
    /// The IP address that the node's host name resolved to. `None` if the URL has no host name.
    peer: Option<SocketAddr>,
    messages: Messages,
    answer_timeout: Duration,
    /// At least the time that opening took, so that a slow server keeps its connection.
    ping_timeout: Duration,
}

/// Resolves to the pub/sub channels of one `SUBSCRIBE`, and whether the server has confirmed it.
type Confirmation = BoxFuture<'static, (Vec<Subscription>, Result<(), Fault>)>;

impl Session {
    /// As [`connect`](Self::connect), with a time limit.
    async fn open(
        endpoint: &Endpoint,
        pipeline: &Arc<Pipeline>,
        shared: &Subscribers,
    ) -> Result<Session, Fault> {
        let opening = Session::connect(endpoint, pipeline, shared);
        Progress::default()
            .within(opening_timeout(endpoint), opening)
            .await
    }

    /// Connects to the same address as the connection for locks. If that connection is down, looks the address up.
    async fn connect(
        endpoint: &Endpoint,
        pipeline: &Arc<Pipeline>,
        shared: &Subscribers,
    ) -> Result<Session, Fault> {
        // On a cluster, the probe of the connection for locks has found out whether the server supports sharded pub/sub.
        let is_sharded =
            endpoint.node.is_on_cluster() && pipeline.connected()?.target().dialect.has_sharded_channels();
        let route = match endpoint.addresses.current() {
            None => endpoint.route().await?,
            current => {
                let master = endpoint.discovery.as_ref().and_then(DiscoveryPeers::last_master);
                Route::to(&endpoint.node, current, master).await?
            }
        };
        // Only the connection for locks can check that the last address still has the same server (T8).
        if let Some(fallback) = &route.fallback {
            return Err(Fault::disconnected(format!("{fallback} is not confirmed yet")));
        }
        let started = Instant::now();
        let subscriber = tokio::select! {
            biased;
            found = Subscriber::find(endpoint, &route, shared) => found?,
            () = endpoint.addresses.wait_until_elsewhere(route.peer) => return Err(Fault::disconnected("the node has moved")),
        };
        Ok(Session {
            messages: subscriber.transport.messages(),
            subscriber,
            pipeline: pipeline.clone(),
            is_sharded,
            suffix: announcement::channel("", endpoint.database()),
            peer: route.peer,
            answer_timeout: endpoint.timeout,
            ping_timeout: PUBSUB_PING_INTERVAL.max(started.elapsed()),
        })
    }

    /// As [`serve`](Self::serve), but moves to a new connection whenever the credentials change. The old
    /// connection stays in use until the new one is open, so a failing provider or login interrupts nothing.
    async fn run(
        mut self,
        endpoint: &Endpoint,
        shared: &Subscribers,
        listeners: &mut Listeners,
        orders: &mut mpsc::UnboundedReceiver<Order>,
    ) -> Option<Fault> {
        let mut predecessor = None;
        loop {
            let (subscriber, pipeline) = (self.subscriber.clone(), self.pipeline.clone());
            let successor = async {
                subscriber.outdated().await;
                let mut failures = 0;
                loop {
                    match Session::open(endpoint, &pipeline, shared).await {
                        Ok(session) => return session,
                        Err(fault) => {
                            log::debug!(target: LOG_TARGET, node = &*endpoint.name, %fault, "no subscription with the new credentials yet");
                        }
                    }
                    failures += 1;
                    sleep(reconnect_delay(failures)).await;
                }
            };
            self = tokio::select! {
                biased;
                session = successor => session,
                fault = self.serve(predecessor.take(), &endpoint.addresses, listeners, orders) => {
                    // Close the shared connection: other slots could otherwise receive replies that were meant for this slot.
                    return fault.inspect(|fault| subscriber.close(fault.clone()));
                }
            };
            if listeners.is_empty() {
                return None;
            }
            // Nobody reads the old connection any more, so the listeners must ask again once the new one has subscribed.
            listeners.mark_all_unsubscribed();
            predecessor = Some(subscriber);
        }
    }

    /// Receives announcements until the connection ends. Returns why; `None` if it was closed for lack of listeners.
    ///
    /// The `predecessor` stays open until this connection has subscribed. A release takes a waiter without any
    /// subscription for dead, so that waiter would otherwise lose its place in the queue.
    async fn serve(
        &mut self,
        predecessor: Option<Arc<Subscriber>>,
        addresses: &Addresses,
        listeners: &mut Listeners,
        orders: &mut mpsc::UnboundedReceiver<Order>,
    ) -> Option<Fault> {
        let mut confirmations = FuturesUnordered::new();
        let confirmation = self.subscribe(listeners.subscriptions()).await;
        confirmations.push(confirmation.inspect(move |_| drop(predecessor)).boxed());
        let mut idle_since = Instant::now();
        let mut elsewhere = pin!(addresses.wait_until_elsewhere(self.peer));
        let mut next_ping = Instant::now() + PUBSUB_PING_INTERVAL;
        let mut next_resubscribe = Instant::now() + PUBSUB_RESUBSCRIBE_INTERVAL;
        loop {
            let is_idle = listeners.is_empty();
            tokio::select! {
                biased;
                message = self.messages.recv() => match message {
                    Ok(message) => listeners.deliver(&message, &self.suffix),
                    Err(RecvError::Lagged(_)) => {
                        listeners.report_missed();
                    }
                    Err(RecvError::Closed) => return Some(Fault::disconnected("connection closed")),
                },
                Some((channels, outcome)) = confirmations.next() => match outcome {
                    Ok(()) => channels.iter().for_each(|name| listeners.mark_subscribed(name)),
                    Err(fault) => return Some(fault),
                },
                order = orders.recv() => {
                    let queued = iter::from_fn(|| orders.try_recv().ok());
                    let (to_unsubscribe, to_subscribe) = listeners.apply_all(iter::once(order?).chain(queued));
                    self.unsubscribe(&to_unsubscribe).await;
                    if !to_subscribe.is_empty() {
                        let confirmation = self.subscribe(to_subscribe).await;
                        confirmations.push(confirmation);
                    }
                    idle_since = Instant::now();
                }
                () = sleep_until(next_ping), if !is_idle => {
                    next_ping = Instant::now() + PUBSUB_PING_INTERVAL;
                    let alive = self.confirm(self.ping_timeout);
                    confirmations.push(alive.map(|outcome| (Vec::new(), outcome)).boxed());
                }
                // A master ends the subscriptions of a slot that it gives away, and the transports discard the notice.
                // If the slot returns between two heartbeats, nothing else shows that it has been away.
                () = sleep_until(next_resubscribe), if self.is_sharded && !is_idle => {
                    if let Err(fault) = self.send_subscribe(&listeners.subscriptions()).await {
                        return Some(fault);
                    }
                    next_resubscribe = Instant::now() + PUBSUB_RESUBSCRIBE_INTERVAL;
                }
                fault = self.subscriber.ended() => return Some(fault),
                () = &mut elsewhere => return Some(Fault::disconnected("the node has moved")),
                () = sleep_until(idle_since + PUBSUB_IDLE_TIMEOUT), if is_idle => return None,
            }
        }
    }

    /// Sends `SUBSCRIBE` and `PING`. The reply to the ping confirms all channels at once. It is an error if the
    /// subscription has failed, and the caller then reconnects.
    async fn subscribe(&self, channels: Vec<Subscription>) -> Confirmation {
        let subscribed = self.send_subscribe(&channels).await;
        let confirmed = self.confirm(self.answer_timeout);
        Box::pin(async move {
            let outcome = match subscribed {
                Ok(()) => confirmed.await,
                Err(fault) => Err(fault),
            };
            (channels, outcome)
        })
    }

    async fn send_subscribe(&self, channels: &[Subscription]) -> Result<(), Fault> {
        let names = channels.iter().map(|(key, _)| self.channel(key)).collect();
        let transport = &self.subscriber.transport;
        transport.add_channels(names, self.is_sharded).await
    }

    async fn unsubscribe(&self, keys: &[Arc<str>]) {
        for keys in keys.chunks(MAX_CHANNELS_PER_UNSUBSCRIBE) {
            let names = keys.iter().map(|key| self.channel(key)).collect();
            // `serve` notices a broken connection anyway.
            let _ = self
                .subscriber
                .transport
                .remove_channels(names, self.is_sharded)
                .await;
        }
    }

    fn channel(&self, key: &str) -> String {
        [key, &self.suffix].concat()
    }

    /// Pings the server. The answer shows that all earlier commands were executed.
    fn confirm(&self, timeout: Duration) -> impl Future<Output = Result<(), Fault>> + use<> {
        let transport = self.subscriber.transport.clone();
        let pipeline = self.pipeline.clone();
        async move {
            let sent = Instant::now();
            let mut ping = transport.ping().map(Ok);
            let mut answered = within(timeout, &mut ping).await;
            // If the connection for locks is silent, too, a new connection would only add to the server's backlog.
            while answered.is_err() && !pipeline.is_responsive() && sent.elapsed() < HANDSHAKE_LIMIT {
                answered = within(MAX_SILENCE, &mut ping).await;
            }
            answered?
        }
    }
}
