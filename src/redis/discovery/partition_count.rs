//! Reads and stores the number of partitions on a cluster's home slots (G8).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::peer_connections::{Ticket, WitnessLinks};
use super::poll::Witnesses;
use crate::node::{Fault, Unfit};
use crate::options::PARTITIONS_SUFFIX;
use crate::protocol::set::partitions::{Verdict, judge};
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::slots::Slot;
use crate::redis::wire::fault;
use crate::redis::wire::resp::Value;
use crate::sys::mutex::lock;

/// The first word of the stored value.
const FORMAT: &str = "1 ";
/// How long further slots may take once enough have answered to go on without them. They may know better.
const LAST_WITHIN: Duration = Duration::from_millis(100);
/// How long the slots may take for a report. An operator waits two seconds for a node.
const REPORT_WITHIN: Duration = Duration::from_millis(1_500);

/// One client's number of partitions, and its checks of it.
pub(crate) struct PartitionCount {
    own: usize,
    /// How long the last slot may take before the number is stored without it. Clients that start together must begin with the same.
    store_after: Duration,
    links: Arc<WitnessLinks>,
    /// Each home slot's witnesses, and its key.
    home: [(Witnesses, String); Slot::HOME.len()],
    /// Whether the client needs its number stored.
    is_needed: AtomicBool,
    was_confirmed: AtomicBool,
    /// For each purpose.
    last: [Last; 3],
}

/// The last check's outcome, and when its oldest answer was asked for. Locked during a check.
type Last = tokio::sync::Mutex<Option<(Ticket, Result<(), Fault>)>>;

/// What a check is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// For locks: the number must be stored.
    Voting,
    /// For an observer's reads: it is enough that no slot objects at once.
    Reading,
    /// For an operator: whether a client could take locks.
    Reporting,
}

/// One check. Its polls begin with `since`, and it counts for all callers from before `asked`.
struct Check {
    purpose: Purpose,
    since: Ticket,
    asked: Mutex<Option<Ticket>>,
}

/// The home slots that have answered, in their order, and why the others have not.
#[derive(Default)]
struct Reading {
    stored: Vec<(usize, Option<usize>)>,
    faults: Vec<(usize, Fault)>,
}

impl PartitionCount {
    pub(crate) fn new(
        node: &NodeConfig,
        prefix: &str,
        links: &Arc<WitnessLinks>,
        is_needed: bool,
        timeout: Duration,
    ) -> Self {
        let home = |slot: Slot| {
            let key = format!("{prefix}{}{PARTITIONS_SUFFIX}", slot.tag());
            (Witnesses::of_slot(node, slot, links), key)
        };
        PartitionCount {
            own: node.partitions(),
            store_after: LAST_WITHIN.max(timeout / 4),
            links: links.clone(),
            home: Slot::HOME.map(home),
            is_needed: is_needed.into(),
            was_confirmed: false.into(),
            last: Default::default(),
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

    /// Fails unless a check that begins after this call confirms the number. An observer fails only for another number.
    pub(crate) async fn confirm(&self) -> Result<(), Fault> {
        match self.is_needed.load(Relaxed) {
            true => self.shared_check(Purpose::Voting).await,
            false => self.shared_check(Purpose::Reading).await,
        }
    }

    /// Fails if a client with this number would take no locks. Stores nothing.
    pub(crate) async fn report(&self) -> Result<(), Fault> {
        self.shared_check(Purpose::Reporting).await
    }

    /// Callers that come together share one check.
    async fn shared_check(&self, purpose: Purpose) -> Result<(), Fault> {
        let since = self.links.ticket();
        let mut last = self.last[purpose as usize].lock().await;
        if let Some((_, outcome)) = last.as_ref().filter(|(asked, _)| since < *asked) {
            return outcome.clone();
        }
        let check = Check {
            purpose,
            since,
            asked: Mutex::default(),
        };
        let outcome = self.check(&check).await;
        let asked = lock(&check.asked).unwrap_or(since);
        last.insert((asked, outcome)).1.clone()
    }

    async fn check(&self, check: &Check) -> Result<(), Fault> {
        let is_needed = check.purpose == Purpose::Voting;
        // A slot that has lost the number gets it back.
        let mends = is_needed && self.was_confirmed.load(Relaxed);
        let mut reading = self.read_all(check, mends).await;
        if is_needed && self.judge(&reading) == Verdict::Open {
            // One after the other: of two clients that start together, the loser then stores nothing.
            for (slot, _) in std::mem::take(&mut reading.stored) {
                reading.add(slot, self.read(slot, check, true).await);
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
            Verdict::Unknown if check.purpose == Purpose::Reporting => return Err(reading.into_fault()),
            Verdict::Open | Verdict::Unknown if is_needed => return Err(reading.into_fault()),
            Verdict::Open | Verdict::Unknown => return reading.unreadable().map_or(Ok(()), Err),
        }
        Ok(())
    }

    fn judge(&self, reading: &Reading) -> Verdict {
        let stored = Vec::from_iter(reading.stored.iter().map(|(_, stored)| *stored));
        judge(self.own, &stored, self.home.len())
    }

    async fn read_all(&self, check: &Check, stores: bool) -> Reading {
        let read = |slot| async move { (slot, self.read(slot, check, stores).await) };
        let mut asking: FuturesUnordered<_> = (0..self.home.len()).map(read).collect();
        let mut reading = Reading::default();
        let mut end = (check.purpose == Purpose::Reporting).then(|| Instant::now() + REPORT_WITHIN);
        let is_enough = |verdict| {
            verdict == Verdict::Confirmed || verdict == Verdict::Open && check.purpose != Purpose::Voting
        };
        while !is_enough(self.judge(&reading)) {
            if reading.stored.len() > usize::from(check.purpose == Purpose::Voting) {
                let within = match self.judge(&reading) {
                    Verdict::Open => self.store_after,
                    _ => LAST_WITHIN,
                };
                end.get_or_insert(Instant::now() + within);
            }
            let next = match end {
                Some(end) => timeout_at(end, asking.next()).await,
                None => Ok(asking.next().await),
            };
            let Ok(Some((slot, outcome))) = next else { break };
            reading.add(slot, outcome);
        }
        reading
    }

    /// Returns the number that a home slot stores. If there is none and `stores` is set, stores this client's first.
    async fn read(&self, slot: usize, check: &Check, stores: bool) -> Result<Option<usize>, Fault> {
        let (witnesses, key) = &self.home[slot];
        let poll = witnesses.poll_since(check.since, false).await;
        {
            let mut oldest = lock(&check.asked);
            *oldest = oldest.iter().chain(&poll.asked).min().copied();
        }
        let master = poll.master()?;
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
        let why = |slot: usize| {
            let fault = self.faults.iter().find(|(failed, _)| *failed == slot);
            let why = match (self.stored.iter().find(|(answered, _)| *answered == slot), fault) {
                (Some((_, None)), _) if self.stored.len() > 1 => "refuses to store it".to_owned(),
                (Some(_), _) => return None,
                (None, Some((_, fault))) => fault.to_string(),
                (None, None) => "no answer".to_owned(),
            };
            Some(format!("{}: {why}", Slot::HOME[slot].name()))
        };
        let reason = Vec::from_iter((0..Slot::HOME.len()).filter_map(why))
            .join("; ")
            .into();
        Fault::HomeSlots { reason }
    }
}
