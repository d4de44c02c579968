//! Subscriptions to announcements (W2), on a connection of their own (T5): it opens for the first listener and closes some time
//! after the last has left. On the lock connection, any publisher could delay replies.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use fred::clients::Client;
use fred::interfaces::{ClientLike, EventInterface, PubsubInterface};
use fred::types::{Message, Value};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::broadcast::{Receiver, error::RecvError};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::fred_client;
use super::subscriber::{Subscriber, Subscribers};
use crate::node::{Fault, Listener, Listening};
use crate::protocol::backoff::Backoff;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::discovery::poll::Witnesses;
use crate::redis::discovery::route::Route;
use crate::redis::scripts::announcement;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::fault;

const LOG_TARGET: &str = "quorlock::redis::pubsub::announcements";

/// How long the connection stays open without listeners.
const KEPT: Duration = Duration::from_secs(10);
/// Shortest pause between attempts to connect.
const FASTEST: Duration = Duration::from_millis(50);
const SLOWEST: Duration = Duration::from_secs(10);
/// After this many failures in a row while the connection for locks works, a warning is logged.
const LASTING: u32 = 6;
const CANNOT_SUBSCRIBE: &str =
    "cannot subscribe to releases, so waiters poll, and a broken lock is noticed with the next renewal";
/// Interval of pings while there are listeners, and how long an answer may take. The connection may have died silently.
const PING: Duration = Duration::from_secs(1);

/// A handle that adds listeners to one node's announcements.
#[derive(Clone, Debug)]
pub(crate) struct Announcements {
    orders: mpsc::UnboundedSender<Order>,
    database: u8,
    next: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Order {
    Listen {
        channel: Arc<str>,
        id: u64,
        listener: Listener,
    },
    Leave {
        channel: Arc<str>,
        id: u64,
    },
}

impl Announcements {
    /// Returns the handle, and the task that receives announcements. The task must run for as long as the node exists.
    pub(crate) fn new(
        endpoint: Arc<Endpoint>,
        pipeline: Arc<Pipeline>,
        shared: Subscribers,
    ) -> (Announcements, impl Future<Output = ()>) {
        let (orders, inbox) = mpsc::unbounded_channel();
        let announcements = Announcements {
            orders,
            database: endpoint.database(),
            next: Arc::default(),
        };
        (
            announcements,
            run_subscriptions(endpoint, pipeline, shared, inbox),
        )
    }

    pub(crate) fn listen(&self, key: &str, listener: Listener) -> Listening {
        let channel: Arc<str> = announcement::channel(key, self.database).into();
        let id = self.next.fetch_add(1, Relaxed);
        // Fails only if the node has ended, which announces nothing more.
        let _ = self.orders.send(Order::Listen {
            channel: channel.clone(),
            id,
            listener,
        });
        Box::new(Leave {
            orders: self.orders.clone(),
            channel,
            id,
        })
    }
}

struct Leave {
    orders: mpsc::UnboundedSender<Order>,
    channel: Arc<str>,
    id: u64,
}

impl Drop for Leave {
    fn drop(&mut self) {
        let _ = self.orders.send(Order::Leave {
            channel: self.channel.clone(),
            id: self.id,
        });
    }
}

/// Keeps a connection open while there are listeners. Ends once all handles are dropped.
async fn run_subscriptions(
    endpoint: Arc<Endpoint>,
    pipeline: Arc<Pipeline>,
    shared: Subscribers,
    mut inbox: mpsc::UnboundedReceiver<Order>,
) {
    let backoff = Backoff::new(FASTEST, SLOWEST);
    let mut listeners = Listeners::default();
    let (mut failures, mut failures_while_up, mut has_warned) = (0, 0, false);
    loop {
        while listeners.channels.is_empty() {
            match inbox.recv().await {
                Some(order) => drop(listeners.take(order)),
                None => return,
            }
        }
        let since = Instant::now();
        let fault = match Connection::open(&endpoint, &pipeline, &shared).await {
            Ok(mut connection) => {
                let fault = connection
                    .serve(&endpoint.addresses, &mut listeners, &mut inbox)
                    .await;
                // After a fault, other slots could get this one's answers.
                fault.inspect(|fault| connection.subscriber.close(fault.clone()))
            }
            Err(fault) => Some(fault),
        };
        let was_subscribed = listeners.channels.values().any(|channel| channel.subscribed);
        listeners.mark_all_unsubscribed(Listener::unsubscribed);
        let Some(fault) = fault else {
            // Closed for lack of listeners.
            (failures, failures_while_up) = (0, 0);
            continue;
        };
        if was_subscribed || since.elapsed() > SLOWEST {
            failures = 0;
        }
        failures += 1;
        // Do not count failures while the node is down: that has its own report.
        failures_while_up = match was_subscribed || pipeline.link().is_none() {
            true => 0,
            false => failures_while_up + 1,
        };
        has_warned &= !was_subscribed;
        if matches!(fault, Fault::NoPermission { .. }) {
            // A missing right does not come back by itself.
            endpoint.warn_of_setting(&format!(
                "{CANNOT_SUBSCRIBE}: give the user +subscribe (on a cluster, +ssubscribe) and the channels &<prefix>*"
            ));
        } else if failures_while_up >= LASTING && !has_warned {
            has_warned = true;
            tracing::warn!(target: LOG_TARGET, node = &*endpoint.name, "{CANNOT_SUBSCRIBE}: {fault}");
        } else if failures == 1 {
            tracing::debug!(target: LOG_TARGET, node = &*endpoint.name, %fault, "no announcements: waiters poll");
        }
        sleep(backoff.delay(failures, fastrand::u32(..))).await;
        // Listeners that left during the pause are dropped before connecting.
        while let Ok(order) = inbox.try_recv() {
            listeners.take(order);
        }
    }
}

#[derive(Default)]
struct Listeners {
    channels: HashMap<Arc<str>, Channel>,
    generations: u64,
}

struct Channel {
    /// Distinguishes it from earlier channels of the same name.
    generation: u64,
    /// Whether the server has confirmed the subscription.
    subscribed: bool,
    listeners: Vec<(u64, Listener)>,
}

enum Change {
    Subscribe(Name),
    Unsubscribe(Arc<str>),
}

/// A channel's name and generation.
type Name = (Arc<str>, u64);

impl Listeners {
    fn take(&mut self, order: Order) -> Option<Change> {
        match order {
            Order::Listen {
                channel: name,
                id,
                listener,
            } => {
                let generation = &mut self.generations;
                let channel = self.channels.entry(name.clone()).or_insert_with(|| {
                    *generation += 1;
                    Channel {
                        generation: *generation,
                        subscribed: false,
                        listeners: Vec::new(),
                    }
                });
                if channel.subscribed {
                    listener.subscribed();
                }
                channel.listeners.push((id, listener));
                let is_new = channel.listeners.len() == 1;
                is_new.then_some(Change::Subscribe((name, channel.generation)))
            }
            Order::Leave { channel: name, id } => {
                let channel = self.channels.get_mut(&name)?;
                channel.listeners.retain(|(listener, _)| *listener != id);
                if !channel.listeners.is_empty() {
                    return None;
                }
                self.channels.remove(&name);
                Some(Change::Unsubscribe(name))
            }
        }
    }

    /// Marks the channel as subscribed, and tells its listeners.
    fn mark_subscribed(&mut self, (name, generation): &Name) {
        let channel = self.channels.get_mut(name);
        if let Some(channel) = channel.filter(|channel| channel.generation == *generation) {
            channel.subscribed = true;
            channel
                .listeners
                .iter()
                .for_each(|(_, listener)| listener.subscribed());
        }
    }

    fn names(&self) -> Vec<Name> {
        let name = |(name, channel): (&Arc<str>, &Channel)| (name.clone(), channel.generation);
        self.channels.iter().map(name).collect()
    }

    /// Calls `what` for each listener, and marks all channels as not subscribed.
    fn mark_all_unsubscribed(&mut self, what: impl Fn(&Listener)) {
        for channel in self.channels.values_mut() {
            channel.subscribed = false;
            channel.listeners.iter().for_each(|(_, listener)| what(listener));
        }
    }

    /// Tells the listeners of subscribed channels that announcements were missed.
    fn report_missed(&self) {
        for channel in self.channels.values().filter(|channel| channel.subscribed) {
            for (_, listener) in &channel.listeners {
                listener.unsubscribed();
                listener.subscribed();
            }
        }
    }

    fn deliver(&self, message: &Message) {
        let Some(channel) = self.channels.get(&*message.channel) else {
            return;
        };
        // Any client may publish there, so other texts are ignored.
        let announced = message.value.as_str();
        let Some(announced) = announced.and_then(|text| announcement::announced(&text)) else {
            return;
        };
        for (_, listener) in &channel.listeners {
            listener.announced(announced);
        }
    }
}

impl Drop for Listeners {
    /// Tells all listeners that nothing more is announced: the node or its runtime has ended.
    fn drop(&mut self) {
        self.mark_all_unsubscribed(Listener::unsubscribed);
    }
}

/// One node's use of a connection.
struct Connection {
    subscriber: Arc<Subscriber>,
    is_sharded: bool,
    /// The address that the node's name was resolved to. `None` if it has no name.
    peer: Option<SocketAddr>,
    messages: Receiver<Message>,
    answer_timeout: Duration,
}

/// The channels of one subscription, and whether the server has confirmed it.
type Confirmation = BoxFuture<'static, (Vec<Name>, Result<(), Fault>)>;

impl Connection {
    /// Connects to the address that locks are taken at. Chooses one if there is none.
    async fn open(
        endpoint: &Endpoint,
        pipeline: &Pipeline,
        shared: &Subscribers,
    ) -> Result<Connection, Fault> {
        // On a cluster, the connection for locks knows which kind of channels its server has.
        let is_sharded =
            endpoint.node.is_on_cluster() && pipeline.connected()?.target().dialect.has_sharded_channels();
        timeout(
            endpoint.timeout,
            Connection::open_without_limit(endpoint, is_sharded, shared),
        )
        .await
        .unwrap_or_else(|_| Err(fault::disconnected("no answer".into())))
    }

    async fn open_without_limit(
        endpoint: &Endpoint,
        is_sharded: bool,
        shared: &Subscribers,
    ) -> Result<Connection, Fault> {
        let route = match endpoint.addresses.current() {
            None => endpoint.route().await?,
            current => {
                let master = endpoint.witnesses.as_ref().and_then(Witnesses::last_master);
                Route::to(&endpoint.node, current, master).await?
            }
        };
        let subscriber = Subscriber::find(endpoint, &route, shared).await?;
        Ok(Connection {
            messages: subscriber.client.message_rx(),
            subscriber,
            is_sharded,
            peer: route.peer,
            answer_timeout: endpoint.timeout,
        })
    }

    /// Receives announcements until the connection ends. Returns why; `None` if it was closed for lack of listeners.
    async fn serve(
        &mut self,
        addresses: &Addresses,
        listeners: &mut Listeners,
        inbox: &mut mpsc::UnboundedReceiver<Order>,
    ) -> Option<Fault> {
        let mut confirmations = FuturesUnordered::new();
        let confirmation = self.subscribe(listeners.names()).await;
        confirmations.push(confirmation);
        let mut idle_since = Instant::now();
        let mut elsewhere = pin!(addresses.wait_until_elsewhere(self.peer));
        let expires = self.subscriber.expires.unwrap_or(idle_since);
        let mut next_ping = Instant::now() + PING;
        loop {
            let is_idle = listeners.channels.is_empty();
            tokio::select! {
                biased;
                message = self.messages.recv() => match message {
                    Ok(message) => listeners.deliver(&message),
                    Err(RecvError::Lagged(_)) => {
                        listeners.report_missed();
                    }
                    Err(RecvError::Closed) => return Some(fault::disconnected("connection closed".into())),
                },
                Some((channels, outcome)) = confirmations.next() => match outcome {
                    Ok(()) => channels.iter().for_each(|name| listeners.mark_subscribed(name)),
                    Err(fault) => return Some(fault),
                },
                order = inbox.recv() => {
                    let mut to_subscribe = Vec::new();
                    let mut order = Some(order?);
                    // Orders that wait together go out as one subscription.
                    while let Some(next) = order {
                        match listeners.take(next) {
                            Some(Change::Subscribe(name)) => to_subscribe.push(name),
                            Some(Change::Unsubscribe(name)) => {
                                to_subscribe.retain(|(new, _): &Name| *new != name);
                                self.unsubscribe(&name).await;
                            }
                            None => {}
                        }
                        order = inbox.try_recv().ok();
                    }
                    if !to_subscribe.is_empty() {
                        let confirmation = self.subscribe(to_subscribe).await;
                        confirmations.push(confirmation);
                    }
                    idle_since = Instant::now();
                }
                () = sleep_until(next_ping), if !is_idle => {
                    next_ping = Instant::now() + PING;
                    let alive = confirm(self.subscriber.client.clone(), PING);
                    confirmations.push(alive.map(|outcome| (Vec::new(), outcome)).boxed());
                }
                fault = self.subscriber.ended() => return Some(fault),
                () = sleep_until(expires), if self.subscriber.expires.is_some() => {
                    return Some(fault::disconnected("its credentials expire".into()));
                }
                () = &mut elsewhere => return Some(fault::disconnected("the node has moved".into())),
                () = sleep_until(idle_since + KEPT), if is_idle => return None,
            }
        }
    }

    /// An error needs no handling: the connection's end shows in its task.
    async fn unsubscribe(&self, channel: &str) {
        let _ = match self.is_sharded {
            true => self.subscriber.client.sunsubscribe(channel).await,
            false => self.subscriber.client.unsubscribe(channel).await,
        };
    }

    /// Subscribes, then pings: the ping's answer confirms the subscription. If the subscription fails, the client library mistakes the
    /// error for that answer. Later answers cannot be matched, so the connection is given up.
    async fn subscribe(&self, channels: Vec<Name>) -> Confirmation {
        let names: Vec<String> = channels.iter().map(|(name, _)| (**name).to_owned()).collect();
        let subscribed = match self.is_sharded {
            true => self.subscriber.client.ssubscribe(names).await,
            false => self.subscriber.client.subscribe(names).await,
        };
        let (client, answer_timeout) = (self.subscriber.client.clone(), self.answer_timeout);
        Box::pin(async move {
            let outcome = match subscribed {
                Ok(()) => confirm(client, answer_timeout).await,
                Err(error) => Err(fred_client::refusal(&error)),
            };
            (channels, outcome)
        })
    }
}

/// Pings the server. The answer shows that all earlier commands were executed.
async fn confirm(client: Client, answer_timeout: Duration) -> Result<(), Fault> {
    let question = vec![Value::from_static_str("subscribed")];
    let asked = client.custom::<Value, Value>(fred_client::command("PING"), question);
    match timeout(answer_timeout, asked).await {
        Ok(Ok(answer)) if answer.as_str().as_deref() == Some("subscribed") => Ok(()),
        Ok(Ok(_)) => Err(fault::disconnected("an answer to another command".into())),
        Ok(Err(error)) => Err(fred_client::refusal(&error)),
        Err(_) => Err(fault::disconnected("no answer".into())),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::node::{OwnerToken, ReleaseNotice, ReleaseSink, WaitNotice};

    #[derive(Default)]
    struct Notes(Mutex<Vec<bool>>);

    impl ReleaseSink for Notes {
        fn set_subscribed(&self, _: usize, subscribed: bool) {
            self.0.lock().unwrap().push(subscribed);
        }

        fn released(&self, _: usize, _: OwnerToken, _: ReleaseNotice) {}

        fn waits(&self, _: WaitNotice) {}
    }

    impl Notes {
        fn taken(&self) -> Vec<bool> {
            std::mem::take(&mut *self.0.lock().unwrap())
        }
    }

    fn listens(listeners: &mut Listeners, channel: &str, id: u64) -> (Option<Change>, Arc<Notes>) {
        let notes = Arc::new(Notes::default());
        let order = Order::Listen {
            channel: channel.into(),
            id,
            listener: Listener::new(0, notes.clone()),
        };
        (listeners.take(order), notes)
    }

    #[test]
    fn missed_announcements_are_reported_to_subscribed_listeners_only() {
        let mut listeners = Listeners::default();
        let (change, one) = listens(&mut listeners, "one", 1);
        let Some(Change::Subscribe(name)) = change else {
            panic!("not subscribed")
        };
        listeners.mark_subscribed(&name);
        let (_, other) = listens(&mut listeners, "other", 2);
        assert_eq!((one.taken(), other.taken()), (vec![true], vec![]));
        listeners.report_missed();
        assert_eq!((one.taken(), other.taken()), (vec![false, true], vec![]));
    }

    #[test]
    fn listeners_are_notified_when_the_node_ends() {
        let mut listeners = Listeners::default();
        let (_, notes) = listens(&mut listeners, "one", 1);
        drop(listeners);
        assert_eq!(notes.taken(), [false]);
    }
}
