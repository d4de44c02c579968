//! Reads one lock for all watchers of a client: when a release is announced, when a key expires, and when a watcher asks (H8).

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::StreamExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::inspector::Inspector;
use crate::lock::reads;
use crate::lock::subscription::{Event, Subscription};
use crate::node::{Fault, KeyState, KeyValue};
use crate::options::WATCHERS_SUFFIX;
use crate::protocol::quorum::quorum;
use crate::sys::mutex::lock;

/// The time between two reads, if no announcement can be expected.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time between two reads. A key may be deleted by hand, or by a user who may not publish.
const LONGEST_PAUSE: Duration = Duration::from_secs(16);
/// The time after an expiry or an announcement in which the other nodes follow, and the lock's next waiter asks. A read after an
/// announcement waits up to three times as long, at random, so that many processes do not read at once.
const SETTLING_TIME: Duration = Duration::from_millis(10);

/// What the nodes have answered to one read so far.
#[derive(Clone, Default)]
pub(super) struct Reading {
    /// The reads of a watch are counted from 1.
    pub(super) number: u64,
    /// Each holder, with the number of nodes that have its key.
    pub(super) holders: BTreeMap<KeyValue, usize>,
    /// The nodes without a usable answer. A node that has not answered yet counts as timed out.
    pub(super) faults: Vec<(Arc<str>, Fault)>,
    pub(super) nodes: usize,
    pub(super) is_complete: bool,
}

impl Reading {
    pub(super) fn has_quorum(&self) -> bool {
        self.nodes - self.faults.len() >= quorum(self.nodes)
    }

    /// Returns the holders that have their keys on a quorum.
    pub(super) fn sure_holders(&self) -> impl Iterator<Item = &KeyValue> {
        let holders = self.holders.iter();
        holders.filter_map(|(holder, keys)| (*keys >= quorum(self.nodes)).then_some(holder))
    }

    pub(super) fn may_be_held_by(&self, holder: &KeyValue) -> bool {
        self.holders.get(holder).unwrap_or(&0) + self.faults.len() >= quorum(self.nodes)
    }

    /// Returns whether the answers of the other nodes could change nothing.
    pub(super) fn is_decided(&self) -> bool {
        let possible = self.holders.keys().filter(|holder| self.may_be_held_by(holder));
        self.has_quorum() && possible.eq(self.sure_holders())
    }

    /// Returns whether the lock is held, and only by clients that announce their releases.
    fn expects_announcement(&self) -> bool {
        let announces = |key: &KeyValue| matches!(key, KeyValue::Owner(owner) if owner.client().is_some());
        self.is_decided() && self.sure_holders().next().is_some() && self.sure_holders().all(announces)
    }

    fn record(&mut self, node: &str, answer: &Result<Vec<KeyState>, Fault>) {
        self.faults.retain(|(name, _)| **name != *node);
        match answer {
            Ok(states) => {
                for holder in states[0].value.holders() {
                    *self.holders.entry(holder).or_default() += 1;
                }
            }
            Err(fault) => self.faults.push((node.into(), fault.clone())),
        }
    }
}

/// A lock's key, and the length of the restart guard.
pub(crate) type WatchId = (Arc<str>, Option<Duration>);

/// The watches of one client.
#[derive(Default)]
pub(crate) struct Watches(Mutex<HashMap<WatchId, Weak<Watch>>>);

impl Watches {
    /// Returns the watch of this lock, and starts it if there is none.
    pub(crate) fn of(&self, id: WatchId, inspector: Inspector) -> Arc<Watch> {
        let mut watches = lock(&self.0);
        if let Some(watch) = watches.get(&id).and_then(Weak::upgrade) {
            return watch;
        }
        // Prune before the map grows.
        if watches.len() == watches.capacity() {
            watches.retain(|_, watch| watch.strong_count() > 0);
        }
        let (sender, readings) = watch::channel(Arc::default());
        let (context, signals) = (inspector.context.clone(), Arc::<Signals>::default());
        let reader = Reader {
            inspector,
            id: id.clone(),
            signals: signals.clone(),
            sender,
            subscriptions: OnceLock::new(),
        };
        let task = context.closed.clone().run_until_cancelled_owned(reader.run());
        let watch = Arc::new(Watch {
            readings,
            signals,
            _task: AbortOnDropHandle::new(context.runtime.spawn(task)),
        });
        watches.insert(id, Arc::downgrade(&watch));
        watch
    }
}

/// The readings of one lock. Its task and its subscriptions end with the last watcher.
pub(crate) struct Watch {
    pub(super) readings: watch::Receiver<Arc<Reading>>,
    signals: Arc<Signals>,
    _task: AbortOnDropHandle<Option<()>>,
}

#[derive(Default)]
struct Signals {
    /// The number of the latest read that has begun.
    begun: AtomicU64,
    awaits_admission: AtomicBool,
    asked: Notify,
    announced: Notify,
}

impl Watch {
    /// Returns whether the next read waits for admission, although the nodes have replied since this time.
    pub(super) fn is_held_up_since(&self, time: Instant, inspector: &Inspector) -> bool {
        self.signals.awaits_admission.load(SeqCst)
            && inspector.context.admission.has_quorum_replied_since(time)
    }

    /// Asks for a read that begins after this call. Returns its number.
    pub(super) fn ask(&self) -> u64 {
        let number = self.signals.begun.load(SeqCst) + 1;
        self.signals.asked.notify_one();
        number
    }
}

struct Reader {
    inspector: Inspector,
    id: WatchId,
    signals: Arc<Signals>,
    sender: watch::Sender<Arc<Reading>>,
    /// To the lock's channel, and to the channel in which the nodes count watchers. A lock that is free at once needs neither.
    subscriptions: OnceLock<[Subscription; 2]>,
}

impl Reader {
    async fn run(mut self) {
        self.signals.asked.notified().await;
        loop {
            self.signals.awaits_admission.store(true, SeqCst);
            reads::await_admission(&self.inspector.context).await;
            self.signals.awaits_admission.store(false, SeqCst);
            // The next read serves all watchers that have asked so far.
            self.signals.asked.notified().now_or_never();
            self.inspector.nodes = self.inspector.context.nodes();
            self.read_and_wait().await;
        }
    }

    /// Reads the lock, and publishes the reading after each answer from the quorum on. Returns when the next read is due, even if
    /// some nodes have not answered: they may hang.
    async fn read_and_wait(&self) {
        let Inspector { nodes, context, .. } = &self.inspector;
        let (members, after) = (nodes.members(), context.read_timeout);
        let names = members.iter().map(|node| node.name().clone());
        let mut reading = Reading {
            number: self.signals.begun.fetch_add(1, SeqCst) + 1,
            faults: names.map(|name| (name, Fault::Timeout { after })).collect(),
            nodes: members.len(),
            ..Reading::default()
        };
        let was_subscribed = self.is_subscribed();
        // Not even a key is trusted: another client may have set it where a node has lost the holder's key.
        let mut reads = self.inspector.read_each(&self.id.0, self.id.1, |_| false);
        let (mut due, mut poll) = (Instant::now() + LONGEST_PAUSE, None);
        loop {
            // Neither a poll nor a new watcher may keep the slow nodes from deciding a reading.
            let is_final = reading.is_complete || reading.is_decided();
            tokio::select! {
                biased;
                // The answers of nodes that have left the set mean nothing.
                () = context.set.changed_since(nodes) => return,
                Some((node, answer)) = reads.next() => {
                    reading.record(members[node].name(), &answer);
                    reading.is_complete = reads.is_empty();
                    due = due.min(Instant::now() + first_expiry(&answer) + SETTLING_TIME);
                    poll = (!was_subscribed || !reading.expects_announcement()).then(|| Instant::now() + POLL_INTERVAL);
                    if (reading.is_complete || reading.has_quorum()) && context.set.version() == nodes.version() {
                        self.publish(&reading);
                    }
                }
                () = sleep_until(due), if reading.is_complete || reading.has_quorum() => return,
                () = sleep_until(poll.unwrap_or(due)), if is_final => return,
                () = self.signals.asked.notified(), if is_final => return,
                () = self.signals.announced.notified() => {
                    if was_subscribed || self.is_subscribed() {
                        due = due.min(Instant::now() + SETTLING_TIME.mul_f64(1.0 + 2.0 * fastrand::f64()));
                    }
                }
            }
        }
    }

    fn publish(&self, reading: &Reading) {
        self.sender.send_replace(Arc::new(reading.clone()));
        if !reading.holders.is_empty() {
            self.subscriptions.get_or_init(|| self.subscribe());
        }
    }

    fn subscribe(&self) -> [Subscription; 2] {
        let (context, key, signals) = (&self.inspector.context, &self.id.0, self.signals.clone());
        let releases = Subscription::open(context, key.clone(), move |event| match event {
            Event::Announced(_, announcement) if announcement.as_release().is_none() => {}
            _ => signals.announced.notify_one(),
        });
        let counted = Subscription::open(context, format!("{key}{WATCHERS_SUFFIX}").into(), drop);
        [releases, counted]
    }

    fn is_subscribed(&self) -> bool {
        matches!(self.subscriptions.get(), Some([releases, _]) if releases.has_quorum())
    }
}

/// Returns the time until the key expires, or the first of its readers or permits.
fn first_expiry(answer: &Result<Vec<KeyState>, Fault>) -> Duration {
    let expiry = |state: &KeyState| match &state.value {
        KeyValue::Group(entries) => entries.iter().map(|entry| entry.remaining).min(),
        _ => state.remaining,
    };
    let expiries = answer.iter().flatten().filter_map(expiry);
    expiries.fold(LONGEST_PAUSE, Duration::min)
}
