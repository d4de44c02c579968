//! A subscription to one channel on all nodes, which follows changes of the node set.
//!
//! Every subscriber is an [`EventSink`] that [`listen_to_all`] feeds with [`LockEvent`]s. A [`Subscription`] adds a task that subscribes
//! again on each new node set. A held lease uses its sinks directly: it follows the node set itself, and a task would cost memory.

use std::sync::{Arc, Mutex, Weak};

use tokio_util::task::AbortOnDropHandle;

use crate::node::{EventSink, LockEvent, WakeUp};
use crate::protocol::quorum::quorum;
use crate::request::context::Context;
use crate::request::listen_to_all;
use crate::sys::mutex::lock;

/// What a subscription reports. Messages come with their node's number.
pub(crate) enum Event {
    /// The subscription has lost its quorum, or a node has joined that quorum.
    Changed,
    Announced(usize, LockEvent),
    /// Has the number of the entry, too.
    Woken(usize, u32, WakeUp),
}

/// Dropping it unsubscribes.
pub(crate) struct Subscription {
    current: Arc<Mutex<Weak<Sink>>>,
    _task: AbortOnDropHandle<()>,
}

/// Receives the events of one view's nodes.
struct Sink {
    is_subscribed: Mutex<Vec<bool>>,
    report: Arc<dyn Fn(Event) + Send + Sync>,
}

impl Subscription {
    /// Subscribes in the background, so `report` is not called before this returns, except on another thread.
    pub(crate) fn open(
        context: &Context,
        key: Arc<str>,
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Subscription {
        let current = Arc::<Mutex<Weak<Sink>>>::default();
        let (set, latest, report) = (context.set.clone(), current.clone(), Arc::new(report));
        let follow_nodes = async move {
            loop {
                let nodes = set.current();
                let sink = Arc::new(Sink {
                    is_subscribed: Mutex::new(vec![false; nodes.members().len()]),
                    report: report.clone(),
                });
                *lock(&latest) = Arc::downgrade(&sink);
                report(Event::Changed);
                let _listening = listen_to_all(&nodes, &key, sink);
                set.changed_since(&nodes).await;
            }
        };
        let task = context.closed.clone().run_until_cancelled_owned(follow_nodes);
        Subscription {
            current,
            _task: AbortOnDropHandle::new(context.runtime.spawn(task)),
        }
    }

    /// Returns whether every release is heard. Each holder has its key on a quorum, and two quorums share a node.
    pub(crate) fn has_quorum(&self) -> bool {
        let sink = lock(&self.current).upgrade();
        sink.is_some_and(|sink| has_quorum(&lock(&sink.is_subscribed)))
    }

    pub(crate) fn has_all_nodes(&self) -> bool {
        let sink = lock(&self.current).upgrade();
        sink.is_some_and(|sink| !lock(&sink.is_subscribed).contains(&false))
    }
}

fn has_quorum(nodes: &[bool]) -> bool {
    nodes.iter().filter(|is_subscribed| **is_subscribed).count() >= quorum(nodes.len())
}

impl EventSink for Sink {
    fn set_subscribed(&self, node: usize, is_subscribed: bool) {
        let mut nodes = lock(&self.is_subscribed);
        let had_quorum = has_quorum(&nodes);
        nodes[node] = is_subscribed;
        let is_changed = if has_quorum(&nodes) {
            is_subscribed
        } else {
            had_quorum
        };
        drop(nodes);
        if is_changed {
            (self.report)(Event::Changed);
        }
    }

    fn announced(&self, node: usize, event: LockEvent) {
        (self.report)(Event::Announced(node, event));
    }

    fn woken(&self, node: usize, number: u32, wake_up: WakeUp) {
        (self.report)(Event::Woken(node, number, wake_up));
    }
}
