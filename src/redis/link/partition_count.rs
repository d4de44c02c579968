//! Reads and stores the number of partitions on a cluster's home slots (G8).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::poll::Witnesses;
use super::witness_links::{Ticket, WitnessLinks};
use crate::node::{Fault, Unfit};
use crate::options::PARTITIONS_SUFFIX;
use crate::protocol::set::partitions::{Verdict, judge};
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::slots::Slot;
use crate::redis::wire::fault;
use crate::redis::wire::resp::Value;

/// The first word of the stored value.
const FORMAT: &str = "1 ";
/// How long the last slot may take once the others have answered without a majority. It may know better.
const LAST_WITHIN: Duration = Duration::from_millis(250);

/// One client's number of partitions, and its checks of it.
pub(crate) struct PartitionCount {
    own: usize,
    links: Arc<WitnessLinks>,
    /// Each home slot's witnesses, and its key.
    home: [(Witnesses, String); Slot::HOME.len()],
    /// Whether the client needs its number stored. Otherwise it is enough that no slot objects.
    is_needed: AtomicBool,
    was_confirmed: AtomicBool,
    /// The last check's outcome, and when it began. Locked during a check.
    last: tokio::sync::Mutex<Option<(Ticket, Result<(), Fault>)>>,
}

/// The home slots that have answered, in their order, and why the others have not.
#[derive(Default)]
struct Reading {
    stored: Vec<(usize, Option<usize>)>,
    faults: Vec<(usize, Fault)>,
}

impl PartitionCount {
    pub(super) fn new(node: &NodeConfig, prefix: &str, links: &Arc<WitnessLinks>, is_needed: bool) -> Self {
        let home = |slot: Slot| {
            let key = format!("{prefix}{}{PARTITIONS_SUFFIX}", slot.tag());
            (Witnesses::of_slot(node, slot, links), key)
        };
        PartitionCount {
            own: node.partitions(),
            links: links.clone(),
            home: Slot::HOME.map(home),
            is_needed: is_needed.into(),
            was_confirmed: false.into(),
            last: tokio::sync::Mutex::default(),
        }
    }

    /// Stores the number for an operator who prepares the cluster, and takes no lock.
    pub(crate) async fn store(&self) -> Result<(), Fault> {
        self.is_needed.store(true, Relaxed);
        self.confirm().await
    }

    /// Returns each home slot's witnesses.
    pub(crate) fn witnesses(&self) -> impl Iterator<Item = (Slot, &Witnesses)> {
        Slot::HOME
            .into_iter()
            .zip(self.home.iter().map(|(witnesses, _)| witnesses))
    }

    /// Fails unless a check that begins after this call confirms the number. Callers that come together share one check.
    pub(super) async fn confirm(&self) -> Result<(), Fault> {
        let since = self.links.ticket();
        let mut last = self.last.lock().await;
        if let Some((_, outcome)) = last.as_ref().filter(|(began, _)| since < *began) {
            return outcome.clone();
        }
        let began = self.links.ticket();
        let outcome = self.check(since).await;
        last.insert((began, outcome)).1.clone()
    }

    async fn check(&self, since: Ticket) -> Result<(), Fault> {
        let is_needed = self.is_needed.load(Relaxed);
        // A slot that has lost the number gets it back.
        let mends = is_needed && self.was_confirmed.load(Relaxed);
        let mut reading = self.read_all(since, mends).await;
        if is_needed && self.judge(&reading) == Verdict::Open {
            // One after the other: of two clients that start together, the loser then stores nothing.
            for (slot, _) in std::mem::take(&mut reading.stored) {
                reading.add(slot, self.read(slot, since, true).await);
                if matches!(self.judge(&reading), Verdict::Other(_)) {
                    break;
                }
            }
        }
        match self.judge(&reading) {
            Verdict::Confirmed => self.was_confirmed.store(true, Relaxed),
            Verdict::Other(stored) => {
                return Err(Fault::Unfit(Unfit::OtherPartitions {
                    own: self.own,
                    stored,
                }));
            }
            Verdict::Open | Verdict::Unknown if is_needed => return Err(reading.into_fault()),
            Verdict::Open | Verdict::Unknown => return reading.unreadable().map_or(Ok(()), Err),
        }
        Ok(())
    }

    fn judge(&self, reading: &Reading) -> Verdict {
        let stored = Vec::from_iter(reading.stored.iter().map(|(_, stored)| *stored));
        judge(self.own, &stored, self.home.len())
    }

    async fn read_all(&self, since: Ticket, stores: bool) -> Reading {
        let read = |slot| async move { (slot, self.read(slot, since, stores).await) };
        let mut asking: FuturesUnordered<_> = (0..self.home.len()).map(read).collect();
        let (mut reading, mut end) = (Reading::default(), None);
        let is_needed = self.is_needed.load(Relaxed);
        let is_enough = |verdict| verdict == Verdict::Confirmed || verdict == Verdict::Open && !is_needed;
        while !is_enough(self.judge(&reading)) {
            let next = match reading.stored.len() > 1 {
                true => timeout_at(*end.get_or_insert(Instant::now() + LAST_WITHIN), asking.next()).await,
                false => Ok(asking.next().await),
            };
            let Ok(Some((slot, outcome))) = next else { break };
            reading.add(slot, outcome);
        }
        reading
    }

    /// Returns the number that a home slot stores. If there is none and `stores` is set, stores this client's first.
    async fn read(&self, slot: usize, since: Ticket, stores: bool) -> Result<Option<usize>, Fault> {
        let (witnesses, key) = &self.home[slot];
        let master = witnesses.poll_since(since, false).await.master()?;
        let set = ["SET", key, &format!("{FORMAT}{}", self.own), "NX"].map(String::from);
        let commands = stores
            .then(|| set.into())
            .into_iter()
            .chain([vec!["GET".into(), key.clone()]]);
        let stored = match self
            .links
            .command((master.host, master.port), commands.collect())
            .await
        {
            Ok(Value::Nil) => return Ok(None),
            Ok(value) => value
                .as_str()
                .and_then(|text| text.strip_prefix(FORMAT)?.parse().ok()),
            Err(Fault::WrongType) => None,
            Err(Fault::Unfit(Unfit::ClusterMember)) => {
                return Err(fault::disconnected("it is moving".into()));
            }
            Err(fault) => return Err(fault),
        };
        stored.map(Some).ok_or_else(|| fault::unknown_format(key))
    }
}

impl Reading {
    fn add(&mut self, slot: usize, outcome: Result<Option<usize>, Fault>) {
        match outcome {
            Ok(stored) => self.stored.push((slot, stored)),
            Err(fault) => self.faults.push((slot, fault)),
        }
        self.stored.sort_unstable();
    }

    fn unreadable(&self) -> Option<Fault> {
        let mut faults = self.faults.iter().map(|(_, fault)| fault);
        faults
            .find(|fault| matches!(fault, Fault::UnknownFormat { .. }))
            .cloned()
    }

    /// Returns why the number is not confirmed. Mistakes that waiting cannot mend keep their kind of fault.
    fn into_fault(self) -> Fault {
        let mut faults = self.faults.iter().map(|(_, fault)| fault);
        let is_mistake = |fault: &&Fault| {
            matches!(
                fault,
                Fault::Auth { .. } | Fault::NoPermission { .. } | Fault::ClusterDown
            )
        };
        if let Some(mistake) = self.unreadable().or(faults.find(is_mistake).cloned()) {
            return mistake;
        }
        let empty = self.stored.iter().filter(|(_, stored)| stored.is_none());
        let empty = empty.map(|(slot, _)| (*slot, "it has not stored the number".to_owned()));
        let failed = self.faults.iter().map(|(slot, fault)| (*slot, fault.to_string()));
        let why = |(slot, why): (usize, String)| format!("; slot {}: {why}", Slot::HOME[slot].number);
        let whys: String = empty.chain(failed).map(why).collect();
        fault::disconnected(
            format!("two of the three slots that store the number of partitions must confirm it{whys}")
                .into(),
        )
    }
}
