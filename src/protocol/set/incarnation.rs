//! Decides whether a server is still the incarnation that its record names (M1, M2).
//!
//! A node is known by its incarnation, the life of one keyspace, and not by its address. The record has the incarnation's random
//! id, and names its process. If the data is emptied, replaced or rolled back, the record is gone or names another process.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The first character of records: the format that this version writes and reads.
const FORMAT: &str = "1";
const TIME_DIGITS: usize = 16;
/// How far ahead of the node's clock a counter may start, plus one, in microseconds.
const COUNTER_LEAD: i64 = 1_000_001;
/// How far two readings of a node's clock may be out of order, in microseconds.
const CLOCK_TOLERANCE: i64 = 1_000_000;
/// In a record: no former master, or not durable.
const NONE: &str = "-";
const DURABLE: &str = "+";
/// In a record: stands between the run id and the epoch.
const EPOCH: char = '/';

/// The random id of an incarnation: 128 bits, 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]
pub struct IncarnationId(u128);

impl From<u128> for IncarnationId {
    fn from(random: u128) -> Self {
        IncarnationId(random)
    }
}

impl fmt::Display for IncarnationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for IncarnationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for IncarnationId {
    type Err = ();

    /// Accepts only the text that `Display` writes.
    fn from_str(text: &str) -> Result<Self, ()> {
        let id = u128::from_str_radix(text, 16)
            .map(IncarnationId)
            .map_err(|_| ())?;
        (id.to_string() == text).then_some(id).ok_or(())
    }
}

/// A server process, and where its data came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    /// `run_id` of `INFO`.
    pub(crate) run_id: Arc<str>,
    /// `master_replid2` of `INFO`: the replication history of the data, if the process was a replica. `None` if it was not, or
    /// the server has forgotten.
    pub(crate) former_master: Option<Arc<str>>,
    /// The `config-epoch` under which sentinels name it as their master (G3). `None` for a client that asks no sentinels.
    pub(crate) epoch: Option<u64>,
}

/// Whether everything that a server has acknowledged is on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Everything is.
    Full,
    /// Some of it may not be.
    Partial,
    /// The server does not tell.
    Unknown,
}

/// The record of a node's incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: IncarnationId,
    /// When the record was made, or given to its present process, in microseconds of the node's clock. Version 0.2.0 counts its guard
    /// from this time, and does not move it.
    since: i64,
    /// Zero until a durable restart. Then the start or the last resumption, whichever `since` is not.
    resumed: i64,
    /// Whether everything acknowledged was found to be on disk.
    durable: bool,
    process: Process,
}

/// The result of comparing a server with its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Continuity {
    /// The same incarnation. The record stays.
    Same,
    /// The same incarnation. This record replaces the old one.
    Renamed(Record),
    /// The same incarnation in another process. This record replaces the old one, dated now.
    Resumed(Record),
    /// A new incarnation. It gets a record with a new id.
    New,
}

impl Record {
    pub(crate) fn new(id: IncarnationId, since: i64, process: Process, durability: Durability) -> Record {
        Record {
            id,
            since,
            resumed: 0,
            durable: durability == Durability::Full,
            process,
        }
    }

    /// Judges the server on which this record was found.
    pub(crate) fn judge(&self, process: &Process, durability: Durability) -> Continuity {
        let restarted = self.process.run_id != process.run_id;
        let stays = match restarted {
            // A new former master shows that the process was a replica meanwhile: its data came from another server.
            false => process.former_master.is_none() || process.former_master == self.process.former_master,
            // The restart must have kept everything acknowledged. A former master shows a promoted replica.
            true => self.durable && durability == Durability::Full && process.former_master.is_none(),
        };
        // Under another epoch, another server may have been the master meanwhile (G3).
        let epoch = process.epoch.or(self.process.epoch);
        if !stays || epoch != self.process.epoch {
            return Continuity::New;
        }
        // A record can lose its durability, but not gain it. Only a new record shows that a server has become durable.
        let durable = self.durable && durability != Durability::Partial;
        let renamed = Record {
            durable,
            process: Process {
                epoch,
                ..process.clone()
            },
            ..*self
        };
        match renamed == *self {
            true => Continuity::Same,
            false if restarted => Continuity::Resumed(Record {
                resumed: self.began().max(1),
                ..renamed
            }),
            false => Continuity::Renamed(renamed),
        }
    }

    /// Returns the beginning of the record, which each request is checked against.
    pub(crate) fn stamp(id: IncarnationId) -> String {
        format!("{FORMAT} {id}")
    }

    /// Returns the record in two parts; the time at which it is made or resumed goes between them.
    pub(crate) fn around_since(&self) -> (String, String) {
        let former = self.process.former_master.as_deref().unwrap_or(NONE);
        let durable = if self.durable { DURABLE } else { NONE };
        let (resumed, run_id) = (self.resumed, &self.process.run_id);
        // As a part of the run id, so that version 0.2.0 can read the record.
        let epoch = self
            .process
            .epoch
            .map_or(String::new(), |epoch| format!("{EPOCH}{epoch}"));
        (
            format!("{} ", Record::stamp(self.id)),
            format!(" {resumed:0TIME_DIGITS$} {durable} {run_id}{epoch} {former}"),
        )
    }

    /// Returns the record dated so far back that it causes no guard. A list that is joined later still has its guard.
    pub(crate) fn dated_back(&self) -> Record {
        Record {
            since: 2,
            resumed: 0,
            ..self.clone()
        }
    }

    /// Returns whether the server may have its data from another master.
    pub(crate) fn was_promoted(&self) -> bool {
        self.process.former_master.is_some() || self.process.epoch.is_some_and(|epoch| epoch > 0)
    }

    /// Returns when the id was made, in microseconds of the node's clock.
    pub(crate) fn began(&self) -> i64 {
        match self.resumed {
            0 => self.since,
            resumed => self.since.min(resumed),
        }
    }

    /// Returns when the present process was first met, in microseconds of the node's clock.
    pub(crate) fn began_or_resumed(&self) -> i64 {
        self.since.max(self.resumed)
    }

    /// Returns whether the server is known not to be new: it was restarted with its data, or promoted.
    pub(crate) fn has_predecessor(&self) -> bool {
        self.resumed != 0 || self.process.former_master.is_some()
    }

    /// Returns whether the incarnation dates from time zero: the record's writer knew that the node has missed no lock.
    pub(crate) fn is_from_the_beginning(&self) -> bool {
        self.began() <= 1
    }

    /// Returns whether the record is from after `now`, in microseconds of the node's clock. The clock was then put back, and a
    /// guard that counts from the record could last for ever.
    pub(crate) fn is_from_after(&self, now: i64) -> bool {
        self.began_or_resumed() > now.saturating_add(CLOCK_TOLERANCE)
    }

    /// Returns the moment a second after `since`. No counter is smaller: lost ones may have been that far ahead of the clock (F5).
    pub(crate) fn oldest_counter(&self) -> i64 {
        self.since.saturating_add(COUNTER_LEAD)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (head, tail) = self.around_since();
        write!(f, "{head}{:0TIME_DIGITS$}{tail}", self.since)
    }
}

impl FromStr for Record {
    type Err = ();

    /// Accepts only the text that `Display` writes.
    fn from_str(text: &str) -> Result<Self, ()> {
        let parts: Vec<&str> = text.split(' ').collect();
        let [FORMAT, id, since, resumed, durable, run_id, former] = parts[..] else {
            return Err(());
        };
        let (run_id, epoch) = match run_id.split_once(EPOCH) {
            Some((run_id, epoch)) => (run_id, Some(epoch.parse().map_err(|_| ())?)),
            None => (run_id, None),
        };
        let record = Record {
            id: id.parse()?,
            since: since.parse().map_err(|_| ())?,
            resumed: resumed.parse().map_err(|_| ())?,
            durable: durable == DURABLE,
            process: Process {
                run_id: run_id.into(),
                former_master: (former != NONE).then(|| former.into()),
                epoch,
            },
        };
        (record.to_string() == text).then_some(record).ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Durability::{Full, Partial, Unknown};

    fn process(run_id: &str, former: Option<&str>) -> Process {
        Process {
            epoch: None,
            run_id: run_id.into(),
            former_master: former.map(Arc::from),
        }
    }

    fn record(durability: Durability, former: Option<&str>) -> Record {
        Record::new(
            IncarnationId(7),
            1_700_000_000_000_000,
            process("run1", former),
            durability,
        )
    }

    #[test]
    fn an_incarnation_ends_with_whatever_can_have_lost_a_part_of_it() {
        #[derive(Debug, PartialEq)]
        enum Is {
            Same,
            Renamed { durable: bool },
            Resumed,
            New,
        }
        const FORGETS: Is = Is::Renamed { durable: false };
        const KEEPS: Is = Is::Renamed { durable: true };
        let (never, once, again) = (None, Some("master"), Some("another"));
        // The case; the record's durability and former master; the server's; the finding.
        let same_process = [
            ("still running", (Full, never), (Full, never), Is::Same),
            ("keeps nothing", (Partial, never), (Partial, never), Is::Same),
            (
                "turned out to keep nothing",
                (Full, never),
                (Partial, never),
                FORGETS,
            ),
            ("does not say", (Full, never), (Unknown, never), Is::Same),
            ("keeps it by now", (Partial, never), (Full, never), Is::Same),
            ("replica for a moment", (Full, never), (Full, once), Is::New),
            ("once more", (Full, once), (Full, again), Is::New),
            ("promoted before", (Full, once), (Full, once), Is::Same),
            ("long ago", (Full, once), (Full, never), KEEPS),
        ];
        let restarted = [
            ("with all data", (Full, never), (Full, never), Is::Resumed),
            ("had lost some", (Partial, never), (Full, never), Is::New),
            ("with weaker settings", (Full, never), (Partial, never), Is::New),
            ("does not say", (Full, never), (Unknown, never), Is::New),
            ("a replica, promoted", (Full, never), (Full, once), Is::New),
        ];
        let same_process = same_process.map(|case| ("run1", case));
        let restarted = restarted.map(|case| ("run2", case));
        for (run_id, (case, (written, former), (kept, came_from), expected)) in
            same_process.into_iter().chain(restarted)
        {
            let (found, server) = (record(written, former), process(run_id, came_from));
            let finding = found.judge(&server, kept);
            if let Continuity::Renamed(record) | Continuity::Resumed(record) = &finding {
                assert_eq!((record.id, record.began()), (found.id, found.since), "{case}");
                assert_eq!(record.process, server, "{case}");
            }
            let is = match finding {
                Continuity::Same => Is::Same,
                Continuity::Renamed(record) => Is::Renamed {
                    durable: record.durable,
                },
                Continuity::Resumed(_) => Is::Resumed,
                Continuity::New => Is::New,
            };
            assert_eq!(is, expected, "{case}");
        }
    }

    #[test]
    fn records_are_read_as_they_were_written() {
        for (durability, former) in [(Full, None), (Partial, Some("abc"))] {
            let record = record(durability, former);
            let text = record.to_string();
            assert_eq!(text.parse(), Ok(record.clone()));
            assert_eq!(text[..34], Record::stamp(record.id));
            let (head, tail) = record.around_since();
            assert_eq!(text, format!("{head}1700000000000000{tail}"));
        }
        let good = record(Full, None).to_string();
        for damaged in [
            "",
            "0",
            "1 7 0 0 + run -",
            &good.replacen('1', "2", 1),
            &good.replace(" + ", " "),
            &format!("{good} "),
            &good.replace("1700000000000000", "170000000000000"),
        ] {
            assert!(damaged.parse::<Record>().is_err(), "{damaged:?}");
        }
    }

    #[test]
    fn a_resumed_record_has_both_times_in_either_order() {
        let first = record(Full, None);
        let Continuity::Resumed(resumed) = first.judge(&process("run2", None), Full) else {
            panic!("not resumed");
        };
        let (later, (head, tail)) = (first.since + 9, resumed.around_since());
        let of_0_2 = Record {
            resumed: later,
            ..first.clone()
        };
        for record in [format!("{head}{later}{tail}").parse().unwrap(), of_0_2] {
            assert_eq!((record.began(), record.began_or_resumed()), (first.since, later));
        }
    }

    #[test]
    fn a_record_is_from_the_past() {
        let record = record(Full, None);
        assert!(record.oldest_counter() > record.since + 1_000_000);
        assert!(
            record.is_from_after(record.since - 2_000_000) && !record.is_from_after(record.since - 500_000)
        );
    }

    #[test]
    fn another_epoch_is_another_incarnation_and_no_epoch_changes_nothing() {
        let at = |epoch| Process {
            epoch,
            ..process("a", None)
        };
        let record = |epoch| Record::new(7.into(), 5, at(epoch), Durability::Full);
        for (recorded, brought, found) in [
            (Some(1), Some(1), Continuity::Same),
            (Some(1), None, Continuity::Same),
            (Some(1), Some(3), Continuity::New),
            (Some(1), Some(0), Continuity::New),
            (None, Some(0), Continuity::New),
        ] {
            assert_eq!(record(recorded).judge(&at(brought), Durability::Full), found);
        }
        let text = record(Some(12)).to_string();
        assert!(text.ends_with(" + a/12 -"), "{text}");
        assert_eq!(text.parse(), Ok(record(Some(12))));
    }
}
