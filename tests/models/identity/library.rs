//! Asks the library's own decisions, and remembers the answers: a search asks the same few questions millions of times.
//!
//! The node's clock always shows `NOW`, and a tick moves the stored times back instead. So the states are finite.

use crate::identity::rules::Omitted;
use crate::identity::search::Map;
use crate::identity::state::{ADDRESSES, Ticks};
use crate::identity::world::World;
use crate::protocol::set::incarnation::{Continuity, Process, Record};
use crate::protocol::set::record::{HeartbeatSender, NodeReading};
use crate::protocol::set::restart_guard::{Guard, after};
use crate::protocol::set::view::{Difference, View};
use std::sync::Arc;
use std::time::Duration;

/// All stored times have as many digits as this.
const NOW: i64 = 500_000_000;
/// P of the default window, which is also how long a set is being founded.
const PERIOD: Duration = Duration::from_secs(5);

/// What a server process has, apart from locks and registrations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Data {
    pub(crate) record: Option<String>,
    pub(crate) set_record: Option<String>,
    /// The `run_id`, and the id that a new record would get.
    pub(crate) process: u8,
    pub(crate) next_id: u8,
    pub(crate) evictions: u8,
}

/// The name of each address of a list, and the id that a client uses there.
pub(crate) type Members = [Option<(char, Option<u8>)>; ADDRESSES];

/// The number of a `Data`, and of a `View`.
pub(crate) type DataNumber = u16;
pub(crate) type ViewNumber = u16;

/// A heartbeat on one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Visit {
    pub(crate) data: DataNumber,
    pub(crate) view: ViewNumber,
    pub(crate) address: char,
    pub(crate) takes_locks: bool,
    pub(crate) set_is_in_use: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Verdict {
    /// The node with its new set record.
    pub(crate) data: DataNumber,
    pub(crate) locks_in: Ticks,
    pub(crate) renewals_in: Ticks,
    pub(crate) repairs_in: Ticks,
    /// The count that grants compare.
    pub(crate) evictions: Option<u8>,
    pub(crate) has_other_list: bool,
    /// Whether it joined less than W ago.
    pub(crate) has_just_joined: bool,
}

/// A node that has a record for its present process.
#[derive(Clone, Copy)]
pub(crate) struct Met {
    pub(crate) data: DataNumber,
    pub(crate) id: u8,
    pub(crate) is_in_use: bool,
}

pub(crate) struct Library<'a> {
    world: &'a World,
    data: Vec<Data>,
    data_numbers: Map<Data, DataNumber>,
    views: Vec<View>,
    view_numbers: Map<Members, ViewNumber>,
    differences: Map<(ViewNumber, ViewNumber), Difference>,
    met: Map<DataNumber, Met>,
    aged: Map<DataNumber, DataNumber>,
    verdicts: Map<Visit, Verdict>,
}

impl Library<'_> {
    pub(crate) fn new(world: &World) -> Library<'_> {
        Library {
            world,
            data: Vec::new(),
            data_numbers: Map::default(),
            views: Vec::new(),
            view_numbers: Map::default(),
            differences: Map::default(),
            met: Map::default(),
            aged: Map::default(),
            verdicts: Map::default(),
        }
    }

    pub(crate) fn data(&self, number: DataNumber) -> &Data {
        &self.data[usize::from(number)]
    }

    pub(crate) fn number(&mut self, data: Data) -> DataNumber {
        *self.data_numbers.entry(data).or_insert_with_key(|data| {
            self.data.push(data.clone());
            (self.data.len() - 1).try_into().unwrap()
        })
    }

    pub(crate) fn view(&mut self, members: Members) -> ViewNumber {
        *self.view_numbers.entry(members).or_insert_with(|| {
            let member = |(address, id): (char, Option<u8>)| {
                (id.map(|id| u128::from(id).into()), Arc::from(address.to_string()))
            };
            self.views
                .push(View::new(members.into_iter().flatten().map(member)));
            (self.views.len() - 1).try_into().unwrap()
        })
    }

    pub(crate) fn compare(&mut self, ours: ViewNumber, theirs: ViewNumber) -> &Difference {
        let compare = || self.views[usize::from(ours)].compare(&self.views[usize::from(theirs)]);
        self.differences.entry((ours, theirs)).or_insert_with(compare)
    }

    /// Connects to a server, and writes the record that it needs (M1).
    pub(crate) fn meet(&mut self, number: DataNumber) -> Met {
        if let Some(met) = self.met.get(&number) {
            return *met;
        }
        let mut data = self.data(number).clone();
        let process = Process {
            epoch: None,
            run_id: data.process.to_string().into(),
            former_master: None,
        };
        let durability = self.world.durability;
        let found = data.record.as_ref().map(|text| text.parse::<Record>().unwrap());
        let record = match found
            .as_ref()
            .map_or(Continuity::New, |old| old.judge(&process, durability))
        {
            Continuity::Same => found.unwrap(),
            Continuity::Renamed(record) => record,
            Continuity::Resumed(record) if self.world.omits(Omitted::Restart) => record,
            Continuity::Resumed(record) => {
                let (head, tail) = record.split_at_timestamp();
                format!("{head}{NOW:016}{tail}").parse().unwrap()
            }
            Continuity::New => Record::new(u128::from(data.next_id).into(), NOW, process, durability),
        };
        data.record = Some(record.to_string());
        let met = Met {
            id: u8::from_str_radix(&record.id.to_string(), 16).unwrap(),
            is_in_use: self.sighting(&data).is_in_use(),
            data: self.number(data),
        };
        self.met.insert(number, met);
        met
    }

    fn sighting(&self, data: &Data) -> NodeReading {
        NodeReading {
            record: data.record.as_ref().unwrap().parse().unwrap(),
            set_record: data.set_record.as_ref().map(|text| text.parse().unwrap()),
            now: NOW,
            may_evict: self.world.faults.evicted > 0,
            evictions: Some(data.evictions.into()),
        }
    }

    /// Judges a node that was met (M2, M8).
    pub(crate) fn judge(&mut self, visit: Visit) -> Verdict {
        if let Some(verdict) = self.verdicts.get(&visit) {
            return *verdict;
        }
        let omits = |rule| self.world.omits(rule);
        let mut data = self.data(visit.data).clone();
        let (node, view) = (self.sighting(&data), &self.views[usize::from(visit.view)]);
        let window = self.tick() * self.world.window.into();
        let (set_record, mut guard) = node.judge(HeartbeatSender {
            view,
            address: &visit.address.to_string(),
            takes_locks: visit.takes_locks,
            is_named: false,
            set_is_in_use: visit.set_is_in_use && !omits(Omitted::InUse),
            guard: window + PERIOD,
        });
        data.set_record = Some(set_record.to_string());
        if omits(Omitted::Joining) {
            guard.joined = 0;
        }
        if omits(Omitted::EvictionGuard) {
            guard.evicted = 0;
        }
        let with_period_unless = |rule| Guard {
            heartbeat_period: if omits(rule) { Duration::ZERO } else { PERIOD },
            ..guard
        };
        let own = (!omits(Omitted::Guard)).then_some(window);
        let ticks = |from: i64| ((from - NOW).max(0) / after(0, self.tick())).try_into().unwrap();
        let verdict = Verdict {
            locks_in: ticks(with_period_unless(Omitted::GuardForOldUsers).locks_from(&node.record, own)),
            renewals_in: ticks(with_period_unless(Omitted::FirstPart).renewals_from(&node.record)),
            repairs_in: ticks(with_period_unless(Omitted::RepairsWait).repairs_from(&node.record)),
            evictions: guard.evictions.map(|count| count.try_into().unwrap()),
            has_other_list: node.has_other_list(view),
            has_just_joined: NOW < after(guard.joined, window),
            data: self.number(data),
        };
        self.verdicts.insert(visit, verdict);
        verdict
    }

    fn tick(&self) -> Duration {
        PERIOD / self.world.period.into()
    }

    /// Returns the data a tick later. Times from before the guard's length are all alike.
    pub(crate) fn aged(&mut self, number: DataNumber) -> DataNumber {
        if let Some(aged) = self.aged.get(&number) {
            return *aged;
        }
        let tick = after(0, self.tick());
        let oldest = NOW - tick * i64::from(self.world.guard() + 1);
        // No id, count or zero is a number of this size.
        let word = |word: &str| match word.trim_end().parse::<i64>() {
            Ok(time) if (oldest + 1..=NOW).contains(&time) => {
                let digits = word.trim_end();
                word.replace(digits, &format!("{:01$}", time - tick, digits.len()))
            }
            _ => word.to_owned(),
        };
        let mut data = self.data(number).clone();
        for text in data.record.iter_mut().chain(&mut data.set_record) {
            *text = text.split_inclusive([' ', '\n']).map(word).collect();
        }
        let aged = self.number(data);
        self.aged.insert(number, aged);
        aged
    }

    pub(crate) fn long_after(&mut self, number: DataNumber) -> DataNumber {
        (0..=self.world.guard()).fold(number, |number, _| self.aged(number))
    }
}
