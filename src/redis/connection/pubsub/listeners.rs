//! The local listeners of each pub/sub channel on one node. Several waiters for the same lock share one subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::node::Listener;
use crate::redis::scripts::announcement;
use crate::redis::wire::transport::Message;

/// A request to the task that owns the listeners.
#[derive(Debug)]
pub(super) enum Order {
    Listen {
        key: Arc<str>,
        id: u64,
        listener: Listener,
    },
    Leave {
        key: Arc<str>,
        id: u64,
    },
}

#[derive(Default)]
pub(super) struct Listeners {
    /// By key, not by the channel's name: all nodes share the key's memory with the lease.
    channels: BTreeMap<Arc<str>, Channel>,
    generations: u64,
}

struct Channel {
    /// Keeps a late confirmation of an earlier subscription to the same channel from being taken for this one.
    generation: u64,
    /// Whether the server has confirmed the subscription.
    subscribed: bool,
    listeners: Vec<(u64, Listener)>,
}

/// The command to send to the server after a listener was added or removed.
pub(super) enum Change {
    Subscribe(Subscription),
    Unsubscribe(Arc<str>),
}

/// A pub/sub channel's key, and a number that distinguishes this subscription from earlier ones to the same channel.
pub(super) type Subscription = (Arc<str>, u64);

impl Listeners {
    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    pub(super) fn has_subscription(&self) -> bool {
        self.channels.values().any(|channel| channel.subscribed)
    }

    /// Adds or removes a listener. The server is involved only for the first and the last listener of a channel.
    pub(super) fn apply(&mut self, order: Order) -> Option<Change> {
        match order {
            Order::Listen { key, id, listener } => {
                let generation = &mut self.generations;
                let channel = self.channels.entry(key.clone()).or_insert_with(|| {
                    *generation += 1;
                    Channel {
                        generation: *generation,
                        subscribed: false,
                        listeners: Vec::with_capacity(1),
                    }
                });
                if channel.subscribed {
                    listener.subscribed();
                }
                channel.listeners.push((id, listener));
                let is_new = channel.listeners.len() == 1;
                is_new.then_some(Change::Subscribe((key, channel.generation)))
            }
            Order::Leave { key, id } => {
                let channel = self.channels.get_mut(&key)?;
                channel.listeners.retain(|(listener, _)| *listener != id);
                if !channel.listeners.is_empty() {
                    return None;
                }
                self.channels.remove(&key);
                Some(Change::Unsubscribe(key))
            }
        }
    }

    /// Applies many orders. Returns the channels to unsubscribe from, and those to subscribe to afterwards.
    pub(super) fn apply_all(
        &mut self,
        orders: impl Iterator<Item = Order>,
    ) -> (Vec<Arc<str>>, Vec<Subscription>) {
        let mut removed = Vec::new();
        let mut added = BTreeSet::new();
        for change in orders.filter_map(|order| self.apply(order)) {
            match change {
                Change::Subscribe((key, _)) => {
                    added.insert(key);
                }
                Change::Unsubscribe(key) => {
                    if !added.remove(&key) {
                        removed.push(key);
                    }
                }
            }
        }
        let subscription = |key: Arc<str>| Some((key.clone(), self.channels.get(&key)?.generation));
        (removed, added.into_iter().filter_map(subscription).collect())
    }

    /// Marks the channel as subscribed, and tells its listeners.
    pub(super) fn mark_subscribed(&mut self, (key, generation): &Subscription) {
        let channel = self.channels.get_mut(key);
        if let Some(channel) = channel.filter(|channel| channel.generation == *generation) {
            channel.subscribed = true;
            for (_, listener) in &channel.listeners {
                listener.subscribed();
            }
        }
    }

    pub(super) fn subscriptions(&self) -> Vec<Subscription> {
        self.channels
            .iter()
            .map(|(key, channel)| (key.clone(), channel.generation))
            .collect()
    }

    /// Tells all listeners that they may miss announcements from now on, because the connection has ended.
    pub(super) fn mark_all_unsubscribed(&mut self) {
        for channel in self.channels.values_mut() {
            channel.subscribed = false;
            for (_, listener) in &channel.listeners {
                listener.unsubscribed();
            }
        }
    }

    /// Tells the listeners of subscribed channels that announcements were missed.
    pub(super) fn report_missed(&self) {
        for channel in self.channels.values().filter(|channel| channel.subscribed) {
            for (_, listener) in &channel.listeners {
                listener.unsubscribed();
                listener.subscribed();
            }
        }
    }

    /// `suffix` follows the key in a channel's name.
    pub(super) fn deliver(&self, message: &Message, suffix: &str) {
        let key = message.channel.strip_suffix(suffix);
        let Some(channel) = key.and_then(|key| self.channels.get(key)) else {
            return;
        };
        for (_, listener) in &channel.listeners {
            announcement::deliver(&message.text, listener);
        }
    }
}

impl Drop for Listeners {
    /// The node was dropped, or its runtime has ended, so the listeners will get no more announcements.
    fn drop(&mut self) {
        self.mark_all_unsubscribed();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::node::{EventSink, LockEvent};

    #[derive(Default)]
    struct Notes(Mutex<Vec<bool>>);

    impl EventSink for Notes {
        fn set_subscribed(&self, _: usize, subscribed: bool) {
            self.0.lock().unwrap().push(subscribed);
        }

        fn announced(&self, _: usize, _: LockEvent) {}
    }

    impl Notes {
        fn taken(&self) -> Vec<bool> {
            std::mem::take(&mut *self.0.lock().unwrap())
        }
    }

    fn listens(listeners: &mut Listeners, key: &str, id: u64) -> (Option<Change>, Arc<Notes>) {
        let notes = Arc::new(Notes::default());
        let order = Order::Listen {
            key: key.into(),
            id,
            listener: Listener::new(0, notes.clone()),
        };
        (listeners.apply(order), notes)
    }

    #[test]
    fn only_subscribed_listeners_hear_of_gaps() {
        let mut listeners = Listeners::default();
        let (change, one) = listens(&mut listeners, "one", 1);
        let Some(Change::Subscribe(key)) = change else {
            panic!("not subscribed")
        };
        listeners.mark_subscribed(&key);
        let (_, other) = listens(&mut listeners, "other", 2);
        assert_eq!((one.taken(), other.taken()), (vec![true], vec![]));
        listeners.report_missed();
        assert_eq!((one.taken(), other.taken()), (vec![false, true], vec![]));
    }

    #[test]
    fn dropping_unsubscribes_listeners() {
        let mut listeners = Listeners::default();
        let (_, notes) = listens(&mut listeners, "one", 1);
        drop(listeners);
        assert_eq!(notes.taken(), [false]);
    }
}
