//! Reads one lock for all watchers of a client: when a release is announced, when a key expires, and when a watcher asks (H8).

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::inspector::Inspector;
use crate::lock::subscription::{Event, Subscription};
use crate::node::{Fault, KeyState, KeyValue};
use crate::options::{MAX_TTL, WATCHERS_SUFFIX};
use crate::protocol::quorum::quorum;
use crate::sys::mutex::lock;

/// The time between two reads, if no announcement can be expected.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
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

    pub(super) fn is_held_by(&self, holder: &KeyValue) -> bool {
        self.keys_of(holder) >= quorum(self.nodes)
    }

    pub(super) fn may_be_held_by(&self, holder: &KeyValue) -> bool {
        self.keys_of(holder) + self.faults.len() >= quorum(self.nodes)
    }

    /// Returns whether the answers of the other nodes could change nothing.
    pub(super) fn is_decided(&self) -> bool {
        let is_open = |holder| self.may_be_held_by(holder) && !self.is_held_by(holder);
        self.has_quorum() && !self.holders.keys().any(is_open)
    }

    fn keys_of(&self, holder: &KeyValue) -> usize {
        self.holders.get(holder).copied().unwrap_or(0)
    }

    /// Returns whether the lock is held, and only by clients that announce their releases.
    fn expects_announcement(&self) -> bool {
        let announces =
            |holder: &KeyValue| matches!(holder, KeyValue::Owner(owner) if owner.client().is_some());
        let mut holders = self
            .holders
            .keys()
            .filter(|holder| self.is_held_by(holder))
            .peekable();
        self.is_decided() && holders.peek().is_some() && holders.all(announces)
    }

    fn record(&mut self, node: &str, answer: &Result<Vec<KeyState>, Fault>) {
        self.faults.retain(|(name, _)| **name != *node);
        self.faults
            .extend(answer.as_ref().err().map(|fault| (node.into(), fault.clone())));
        for holder in answer.iter().flatten().flat_map(|state| state.value.holders()) {
            *self.holders.entry(holder).or_default() += 1;
        }
    }
}

/// The watches of one client, by their locks' keys.
#[derive(Default)]
pub(crate) struct Watches(Mutex<HashMap<Arc<str>, Weak<Watch>>>);

impl Watches {
    /// Returns the watch of this lock, and starts it if there is none. `guard` is the length of the restart guard.
    pub(crate) fn of(&self, key: Arc<str>, inspector: Inspector, guard: Option<Duration>) -> Arc<Watch> {
        let mut watches = lock(&self.0);
        if let Some(watch) = watches.get(&key).and_then(Weak::upgrade) {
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
            key: key.clone(),
            guard,
            signals: signals.clone(),
            sender,
            subscriptions: None,
        };
        let task = context.closed.clone().run_until_cancelled_owned(reader.run());
        let _task = AbortOnDropHandle::new(context.runtime.spawn(task));
        let watch = Arc::new(Watch {
            readings,
            signals,
            _task,
        });
        watches.insert(key, Arc::downgrade(&watch));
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
    /// The number of the latest read that a watcher has asked for.
    wanted: AtomicU64,
    asked: Notify,
    announced: Notify,
}

impl Watch {
    /// Asks for a read that begins after this call. Returns its number.
    pub(super) fn ask(&self) -> u64 {
        let number = self.signals.begun.load(SeqCst) + 1;
        self.signals.wanted.fetch_max(number, SeqCst);
        self.signals.asked.notify_one();
        number
    }
}

struct Reader {
    inspector: Inspector,
    key: Arc<str>,
    guard: Option<Duration>,
    signals: Arc<Signals>,
    sender: watch::Sender<Arc<Reading>>,
    /// To the lock's channel, and to the channel in which the nodes count watchers. A lock that is free at once needs neither.
    subscriptions: Option<[Subscription; 2]>,
}

impl Reader {
    async fn run(mut self) {
        loop {
            // The first read waits for the first watcher, so that it is not in vain.
            if self.signals.wanted.load(SeqCst) == 0 {
                self.signals.asked.notified().await;
            }
            self.inspector.nodes = self.inspector.context.nodes();
            self.read_and_wait().await;
        }
    }

    /// Reads the lock, and publishes the reading after each answer from the quorum on. Returns when the next read is due, even if
    /// some nodes have not answered: they may hang.
    async fn read_and_wait(&mut self) {
        let (inspector, signals, key, guard) = (
            self.inspector.clone(),
            self.signals.clone(),
            self.key.clone(),
            self.guard,
        );
        let (members, after) = (inspector.nodes.members(), inspector.context.read_timeout);
        let mut reading = Reading {
            number: signals.begun.fetch_add(1, SeqCst) + 1,
            faults: members
                .iter()
                .map(|node| (node.name().clone(), Fault::Timeout { after }))
                .collect(),
            nodes: members.len(),
            ..Reading::default()
        };
        let was_subscribed = self.is_subscribed();
        let mut reads: FuturesUnordered<_> = (0..members.len())
            .map(|node| {
                inspector
                    .read_unless_lost(node, &key, guard)
                    .map(move |answer| (node, answer))
            })
            .collect();
        let (mut due, mut poll) = (Instant::now() + MAX_TTL, None);
        loop {
            let may_restart = reading.is_complete || reading.has_quorum();
            tokio::select! {
                biased;
                // The answers of nodes that have left the set mean nothing.
                () = inspector.context.set.changed_since(&inspector.nodes) => return,
                Some((node, answer)) = reads.next() => {
                    reading.record(members[node].name(), &answer);
                    reading.is_complete = reads.is_empty();
                    due = due.min(Instant::now() + first_expiry(&answer) + SETTLING_TIME);
                    poll = (!was_subscribed || !reading.expects_announcement()).then(|| Instant::now() + POLL_INTERVAL);
                    self.publish(&reading);
                }
                () = sleep_until(poll.map_or(due, |poll| due.min(poll))), if may_restart => return,
                () = signals.announced.notified() => {
                    if was_subscribed || self.is_subscribed() {
                        due = due.min(Instant::now() + SETTLING_TIME.mul_f64(1.0 + 2.0 * fastrand::f64()));
                    }
                }
                // New watchers must not keep the slow nodes from deciding a reading.
                () = signals.asked.notified(), if reading.is_complete || reading.is_decided() => {
                    if signals.wanted.load(SeqCst) > reading.number {
                        return;
                    }
                }
            }
        }
    }

    fn publish(&mut self, reading: &Reading) {
        let context = &self.inspector.context;
        let is_current = context.set.version() == self.inspector.nodes.version();
        if !is_current || !(reading.is_complete || reading.has_quorum()) {
            return;
        }
        self.sender.send_replace(Arc::new(reading.clone()));
        if self.subscriptions.is_none() && !reading.holders.is_empty() {
            let signals = self.signals.clone();
            let releases = Subscription::open(context, self.key.clone(), move |event| match event {
                Event::Announced(_, announcement) if announcement.as_release().is_none() => {}
                _ => signals.announced.notify_one(),
            });
            let count = Subscription::open(context, format!("{}{WATCHERS_SUFFIX}", self.key).into(), drop);
            self.subscriptions = Some([releases, count]);
        }
    }

    fn is_subscribed(&self) -> bool {
        self.subscriptions
            .as_ref()
            .is_some_and(|[releases, _]| releases.has_quorum())
    }
}

/// Returns the time until the key expires, or the first of its readers or permits.
fn first_expiry(answer: &Result<Vec<KeyState>, Fault>) -> Duration {
    let expiries = answer.iter().flatten().filter_map(|state| match &state.value {
        KeyValue::Group(entries) => entries.iter().map(|entry| entry.remaining).min(),
        _ => state.remaining,
    });
    expiries.fold(MAX_TTL, Duration::min)
}
