//! A simulated server: `src/redis/scripts/lock.lua` on its own clock and data.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorlock::simulation::lock_script::{self, Exchange, Incarnation as Target};
use quorlock::simulation::{Action, OwnerToken, Reply};

use crate::node_model::plain::{self, Route};
use crate::node_model::{Keyspace, Snapshot, change, owners};
use crate::randomised::connections::{Answer, Call, Probe};
use crate::randomised::incarnation::{Continuity, Durability, IncarnationId, Process, Record};
use crate::randomised::plan::Plan;

const ONE_SECOND: i64 = 1_000_000;
/// How often a snapshot is taken, and how long it is kept, in milliseconds. A restart may restore one of them.
const KEEPS_EVERY: u64 = 50;
const KEEPS_FOR: u64 = 1_100;

/// A server's clock, in microseconds since 1970.
#[derive(Clone, Debug)]
pub(crate) struct ServerClock {
    /// The time at the start, plus all jumps.
    pub(crate) base: i64,
    /// How much faster than true time the clock runs, in millionths.
    pub(crate) ppm: i64,
}

impl ServerClock {
    pub(crate) fn micros(&self, now: u64) -> i64 {
        let now = i64::try_from(now).unwrap_or(i64::MAX / 2_000_000);
        self.base + now * (1_000_000 + self.ppm) / 1_000
    }
}

/// What the simulation knows about how a lock's key was set. The checks of the invariants use it.
#[derive(Debug)]
pub(crate) struct Mark {
    pub(crate) client: usize,
    /// The key was set after the request had timed out.
    late: bool,
    /// The key was restored from an old snapshot, and may have been deleted since that snapshot.
    pub(crate) ghost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Incarnation {
    Kept,
    Lost,
    /// The data as it was so many milliseconds ago.
    Older(u64),
}

/// A client that listens for announcements about a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) client: usize,
    pub(crate) key: Arc<str>,
    pub(crate) id: u64,
}

impl Subscription {
    fn channel(&self) -> String {
        lock_script::channel(&self.key)
    }
}

type ChannelAndMessage = (Arc<[u8]>, Arc<[u8]>);

/// Effects of a request that its answer does not show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    pub(crate) route: Route,
    pub(crate) healed: bool,
    pub(crate) late_cleaned: bool,
    pub(crate) counter_expired: bool,
    pub(crate) published: Vec<ChannelAndMessage>,
}

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) clock: ServerClock,
    pub(crate) up: bool,
    pub(crate) stopped: bool,
    /// How often the server has been started.
    pub(crate) run: u32,
    /// The server writes everything to disk before it answers.
    pub(crate) durable: bool,
    /// Requests that arrived while the server was stopped.
    pub(crate) inbox: VecDeque<(usize, Call)>,
    pub(crate) subscriptions: Vec<Subscription>,
    keyspace: Keyspace,
    marks: BTreeMap<(Arc<str>, OwnerToken), Mark>,
    kept: VecDeque<(u64, Snapshot)>,
}

impl Server {
    /// Returns a server whose incarnation began an hour ago.
    pub(crate) fn new(clock: ServerClock, durable: bool, id: IncarnationId) -> Self {
        let since = clock.micros(0) - 3_600 * ONE_SECOND;
        let mut server = Server {
            clock,
            up: true,
            stopped: false,
            run: 1,
            durable,
            inbox: VecDeque::new(),
            subscriptions: Vec::new(),
            keyspace: Keyspace::default(),
            marks: BTreeMap::new(),
            kept: VecDeque::new(),
        };
        let record = Record::new(id, since, server.process(), server.durability());
        server.write_record(&record.to_string());
        server
    }

    fn process(&self) -> Process {
        Process {
            epoch: None,
            run_id: self.run.to_string().into(),
            former_master: None,
        }
    }

    fn durability(&self) -> Durability {
        match self.durable {
            true => Durability::Full,
            false => Durability::Partial,
        }
    }

    fn write_record(&mut self, record: &str) {
        let record = format!("{record}{}", change::record(&self.keyspace).1);
        self.keyspace
            .execute(&["SET", &lock_script::record_key(), &record]);
    }

    /// Connects a client, and creates or updates the incarnation record if necessary (M1). Returns what the client finds, and how the
    /// record was changed.
    pub(crate) fn identify(
        &mut self,
        now: u64,
        sent_local: i64,
        random: u128,
        plan: &Plan,
    ) -> (Probe, Option<Continuity>) {
        self.keyspace.now = self.clock.micros(now);
        let time = self.keyspace.now;
        let found: Option<Record> = self.record();
        let finding = found.as_ref().map_or(Continuity::New, |record| {
            record.judge(&self.process(), self.durability())
        });
        let written = match &finding {
            Continuity::Same => None,
            Continuity::Renamed(record) => Some(record.to_string()),
            Continuity::Resumed(record) => {
                let (head, tail) = record.split_at_timestamp();
                Some(format!("{head}{time:016}{tail}"))
            }
            Continuity::New => {
                Some(Record::new(random.into(), time, self.process(), self.durability()).to_string())
            }
        };
        if let Some(record) = &written {
            self.write_record(record);
        }
        let (text, _) = change::record(&self.keyspace);
        let probe = Probe {
            run: self.run,
            time,
            id: text.parse::<Record>().expect("a record").id,
            incarnation: Target::of(text, plan.heartbeat_period()).expect("a record"),
            sent_local,
        };
        (probe, written.map(|_| finding))
    }

    pub(crate) fn record(&self) -> Option<Record> {
        change::record(&self.keyspace).0.parse().ok()
    }

    pub(crate) fn keyspace(&mut self, now: u64) -> &mut Keyspace {
        self.keyspace.now = self.clock.micros(now);
        &mut self.keyspace
    }

    pub(crate) fn flush(&mut self) {
        self.keyspace.restore(Snapshot::default());
    }

    pub(crate) fn crash(&mut self) {
        self.up = false;
        self.stopped = false;
        self.inbox.clear();
        self.subscriptions.clear();
    }

    pub(crate) fn restart(&mut self, now: u64, incarnation: Incarnation) {
        self.up = true;
        self.run += 1;
        match incarnation {
            Incarnation::Kept => {}
            Incarnation::Lost => self.keyspace.restore(Snapshot::default()),
            Incarnation::Older(age) => {
                let wanted = now.saturating_sub(age);
                let older = self.kept.iter().rev().find(|(at, _)| *at <= wanted);
                if let Some((_, snapshot)) = older.or(self.kept.front()) {
                    self.keyspace.restore(snapshot.clone());
                }
                for (key, value) in self.keyspace.strings() {
                    for owner in owners(value, 0) {
                        self.marks
                            .entry((key.into(), owner))
                            .and_modify(|mark| mark.ghost = true);
                    }
                }
            }
        }
        self.kept.clear();
    }

    /// Returns the locks' keys that are set and not expired.
    pub(crate) fn keys(&mut self, now: u64) -> impl Iterator<Item = (&str, OwnerToken, &Mark)> {
        self.keyspace.now = self.clock.micros(now);
        let (marks, now) = (&self.marks, self.keyspace.now);
        self.keyspace.strings().flat_map(move |(key, value)| {
            owners(value, now).filter_map(move |owner| Some((key, owner, marks.get(&(key.into(), owner))?)))
        })
    }

    /// Executes a request. Returns the answer, the server's time if it was read, and further effects.
    pub(crate) fn execute(&mut self, now: u64, client: usize, call: &Call) -> (Answer, Option<i64>, Effects) {
        self.keep(now);
        let key = &call.request.key;
        let keyspace = &mut self.keyspace;
        keyspace.now = self.clock.micros(now);
        keyspace.subscribers =
            crate::node_model::subscribers(self.subscriptions.iter().map(Subscription::channel));
        let owner = call.request.owner;
        let sets = matches!(call.request.action, Action::Acquire { .. } | Action::Heal { .. });
        let had_it = sets
            && keyspace
                .string(key)
                .is_some_and(|value| owners(value, keyspace.now).any(|its| its == owner));
        let exchange = Exchange {
            request: call.request.clone(),
            latest: call.latest,
        };
        let (answer, time, route) = plain::serve(keyspace, &call.incarnation, &exchange);
        let effects = std::mem::take(&mut keyspace.effects);
        let text = |bytes| std::str::from_utf8(bytes).ok();
        let mut effects = Effects {
            route,
            published: effects.published.clone(),
            counter_expired: (effects.expired.iter())
                .any(|expired| text(expired).is_some_and(|key| key.ends_with("#fence"))),
            ..Effects::default()
        };
        match (&answer, call.request.action) {
            (Ok(Reply::Granted { .. }), action) if !had_it => {
                effects.healed = matches!(action, Action::Heal { .. });
                let mark = Mark {
                    client,
                    late: now > call.sent + call.budget,
                    ghost: false,
                };
                self.marks.insert((key.clone(), owner), mark);
            }
            (Ok(Reply::Released { .. } | Reply::PassedOn { .. }), _) => {
                effects.late_cleaned = self
                    .marks
                    .get(&(key.clone(), owner))
                    .is_some_and(|mark| mark.late);
            }
            _ => {}
        }
        (answer, time, effects)
    }

    pub(crate) fn listeners(&self, channel: &[u8]) -> impl Iterator<Item = &Subscription> {
        self.subscriptions
            .iter()
            .filter(move |subscription| subscription.channel().as_bytes() == channel)
    }

    fn keep(&mut self, now: u64) {
        if self.durable
            || self
                .kept
                .back()
                .is_some_and(|(last, _)| *last + KEEPS_EVERY > now)
        {
            return;
        }
        self.kept.push_back((now, self.keyspace.snapshot()));
        while self
            .kept
            .front()
            .is_some_and(|(first, _)| *first + KEEPS_FOR < now)
        {
            self.kept.pop_front();
        }
    }
}
