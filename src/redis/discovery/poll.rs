//! Asks the witnesses of a node which server it is now: the sentinels of a group, or the masters of a cluster (G1).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::peer_connections::{Ticket, WitnessLinks};
use super::question::{Answer, Question};
use crate::node::{Fault, Unfit};
use crate::protocol::quorum::quorum;
use crate::protocol::set::poll::{Count, Master, Report};
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::slots::Slot;
use crate::redis::wire::address::{HostAndPort, shown};
use crate::redis::wire::fault;
use crate::sys::mutex::lock;

/// How long the first poll waits for listed witnesses once it has a majority. Those of another group then show the mistake.
const LISTED_WITHIN: Duration = Duration::from_millis(250);
/// Most witnesses that one poll asks, whatever the answers name. A cluster has no more masters.
const MOST_ASKED: usize = 1_024;

/// The witnesses of one node.
pub(crate) struct Witnesses {
    question: Question,
    listed: BTreeSet<HostAndPort>,
    links: Arc<WitnessLinks>,
    /// What the last confirming poll has found.
    last: Mutex<Option<(Count, BTreeSet<Arc<str>>)>>,
}

/// The answers of one poll.
#[derive(Debug)]
pub(crate) struct Poll {
    question: Question,
    /// The group counts as at least this large.
    least: usize,
    reports: Vec<Report>,
    /// Whether a cluster's node has answered that no master serves the slot.
    is_uncovered: bool,
    /// When the oldest answer was asked for.
    pub(crate) asked: Option<Ticket>,
    pub(crate) failures: Vec<(HostAndPort, Fault)>,
}

impl Witnesses {
    /// Returns `None` if the node is a single server. A slot uses the connections of its `cluster`.
    pub(crate) fn of(
        node: &NodeConfig,
        client_name: &str,
        cluster: Option<&Arc<WitnessLinks>>,
    ) -> Option<Witnesses> {
        if let Some((slot, links)) = node.slot().zip(cluster) {
            return Some(Witnesses::of_slot(node, slot, links));
        }
        let question = Question::Service(node.service()?.into());
        Some(Witnesses::new(
            node,
            question,
            WitnessLinks::new(node, client_name),
        ))
    }

    pub(crate) fn of_slot(cluster: &NodeConfig, slot: Slot, links: &Arc<WitnessLinks>) -> Witnesses {
        Witnesses::new(cluster, Question::Slot(slot.number), links.clone())
    }

    fn new(node: &NodeConfig, question: Question, links: Arc<WitnessLinks>) -> Witnesses {
        Witnesses {
            question,
            listed: node.seeds().collect(),
            links,
            last: Mutex::default(),
        }
    }

    /// Polls the witnesses. Returns the master as soon as a majority names it.
    pub(crate) async fn master(&self) -> Result<Master, Fault> {
        self.poll(false).await.master()
    }

    /// Returns the master of the last confirming poll. Too old to count a vote by.
    pub(crate) fn last_master(&self) -> Option<Master> {
        lock(&self.last).as_ref().map(|(count, _)| count.master.clone())
    }

    /// Asks all witnesses, and those that they name. Ends with a majority, unless `waits_for_all` is set.
    pub(crate) async fn poll(&self, waits_for_all: bool) -> Poll {
        self.poll_since(self.links.ticket(), waits_for_all).await
    }

    /// As `poll`, for a poll that began with this ticket.
    pub(crate) async fn poll_since(&self, since: Ticket, waits_for_all: bool) -> Poll {
        let last = lock(&self.last).clone();
        let (last_size, mut former) = last.map(|(count, ids)| (count.reported, ids)).unwrap_or_default();
        let mut ours = former.clone();
        // A cluster's seeds may be replicas.
        let listed = match self.question {
            Question::Service(_) => self.listed.len(),
            Question::Slot(_) => 0,
        };
        let mut poll = Poll {
            question: self.question.clone(),
            least: listed.max(last_size),
            reports: Vec::new(),
            is_uncovered: false,
            asked: None,
            failures: Vec::new(),
        };
        let (mut asking, mut asked) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut named, mut ids) = (self.listed.clone(), BTreeSet::new());
        let mut next = Vec::from_iter(named.iter().cloned().chain(self.links.addresses()));
        let mut answers: Vec<(HostAndPort, Arc<Answer>)> = Vec::new();
        let (mut unheard, mut grace) = (self.listed.clone(), None);
        loop {
            // An address that was learned may lead into another group by now. So its answer counts only once ours names its id.
            while let Some(at) = answers
                .iter()
                .position(|(at, answer)| self.listed.contains(at) || ours.contains(&answer.id))
            {
                let (address, answer) = answers.swap_remove(at);
                // A master that has given up its slots says so itself. Otherwise a cluster could not shrink from two shards to one.
                if !answer.is_witness() && former.remove(&answer.id) {
                    poll.least = poll.least.saturating_sub(1);
                }
                // Such a server says nothing of the slot: the cluster may be whole without it.
                if answer.witnesses.is_empty() {
                    if self.listed.contains(&address) {
                        let seed = shown(&address).into();
                        poll.failures
                            .push((address, Fault::Unfit(Unfit::SeedWithoutCluster { seed })));
                    }
                    continue;
                }
                ids.extend(answer.witnesses.keys().cloned());
                ours.extend(answer.witnesses.keys().cloned());
                let addresses = answer.witnesses.values().flatten().cloned();
                named.extend(addresses.clone());
                next.extend(addresses);
                named.extend(answer.is_witness().then_some(address));
                poll.is_uncovered |= answer.master(&self.question).is_none();
                poll.reports.extend(answer.report(&self.question));
            }
            for address in next.drain(..) {
                if asked.len() < MOST_ASKED && asked.insert(address.clone()) {
                    let answer = self.links.ask(address.clone(), self.question.clone(), since);
                    asking.push(async { (address, answer.await) });
                }
            }
            // Counting takes long on a large cluster.
            let may_end = !waits_for_all && poll.reports.len() >= quorum(ids.len());
            let heard = match may_end && poll.confirmed().is_some() {
                true if last_size > 0 || unheard.is_empty() => None,
                true => timeout_at(
                    *grace.get_or_insert(Instant::now() + LISTED_WITHIN),
                    asking.next(),
                )
                .await
                .unwrap_or(None),
                false => asking.next().await,
            };
            let Some((address, outcome)) = heard else { break };
            unheard.remove(&address);
            match outcome {
                Ok((asked, answer)) => {
                    poll.asked = Some(poll.asked.map_or(asked, |oldest| oldest.min(asked)));
                    answers.push((address, answer));
                }
                Err(fault) => poll.failures.push((address, self.question.explain(fault))),
            }
        }
        // Only a majority can tell that a witness has left.
        if let Some(count) = poll.confirmed() {
            self.links.retain(&named);
            *lock(&self.last) = Some((count, ids));
        }
        poll
    }
}

impl Poll {
    pub(crate) fn count(&self) -> Option<Count> {
        Count::of(&self.reports, self.least)
    }

    fn confirmed(&self) -> Option<Count> {
        self.count().filter(Count::is_confirmed)
    }

    fn has_strangers(&self) -> bool {
        let knows = |one: &Report, other: &Report| other.others.iter().any(|id| one.others.contains(id));
        self.reports
            .iter()
            .any(|one| self.reports.iter().any(|other| !knows(one, other)))
    }

    /// Returns the confirmed master, or why there is none. Mistakes that waiting cannot mend keep their kind of fault.
    pub(crate) fn master(&self) -> Result<Master, Fault> {
        if let Some(count) = self.confirmed() {
            return Ok(count.master);
        }
        let (whose, witnesses) = match self.question {
            Question::Service(_) => ("its", "sentinels"),
            Question::Slot(_) if self.is_uncovered && self.reports.is_empty() => {
                return Err(Fault::Unfit(Unfit::UncoveredSlot));
            }
            Question::Slot(_) => ("its cluster's", "masters"),
        };
        let is_silence = |fault: &Fault| {
            matches!(
                fault,
                Fault::Disconnected { .. } | Fault::Server { .. } | Fault::Loading
            )
        };
        let mistake = self.failures.iter().find(|(_, fault)| !is_silence(fault));
        let seen = match (self.count(), mistake) {
            (Some(count), _) if count.largest_quorum > count.size => format!(
                "a sentinel's quorum setting is {}, but its group is known to have only {}: bring the missing sentinels back in reach. \
                 Lower the setting only if the group has no other sentinels, not even behind a network partition",
                count.largest_quorum, count.size
            ),
            (Some(count), _) if count.needed() > count.majority() => format!(
                "{} of its {} sentinels name the master {}, and {} must, because of a sentinel's quorum setting",
                count.agreeing,
                count.size,
                count.master,
                count.needed()
            ),
            (Some(count), _) => format!(
                "{} of {whose} {} {witnesses} name the master {}, and {} must",
                count.agreeing,
                count.size,
                count.master,
                count.needed()
            ),
            (None, Some((_, fault))) => return Err(fault.clone()),
            (None, None) => format!("none of {whose} {witnesses} answers"),
        };
        let seen = match self.has_strangers() {
            true => format!("{seen}; some of them do not know each other: does the URL mix two groups?"),
            false => seen,
        };
        let failures = self
            .failures
            .iter()
            .map(|(address, fault)| format!("{}: {fault}", shown(address)));
        let failures = BTreeSet::from_iter(failures).into_iter();
        Err(fault::disconnected(
            failures.fold(seen, |all, one| format!("{all}; {one}")).into(),
        ))
    }
}
