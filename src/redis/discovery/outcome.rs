//! The outcome of a poll: the confirmed master, or an error that names the servers at fault and the cure.

use std::collections::{BTreeMap, BTreeSet};

use super::advice;
use super::peer_connections::LogicalTime;
use super::question::Question;
use crate::node::{Fault, Unfit};
use crate::protocol::set::poll::{Count, Master, PeerReport, UNKNOWN_HOST};
use crate::redis::wire::address::{HostAndPort, shown};

/// The answers from one round of asking the sentinels or cluster masters for a node's current master.
#[derive(Debug)]
pub(crate) struct Poll {
    pub(super) question: Question,
    /// A lower bound for the number of sentinels or cluster masters, so that a few that have forgotten the others cannot
    /// form a majority.
    pub(super) min_peers: usize,
    pub(super) reports: Vec<PeerReport>,
    /// Whether a cluster server has answered that no master serves the slot.
    pub(super) is_uncovered: bool,
    /// When the oldest of the answers was requested. `None` if no peer answered.
    pub(super) oldest_query: Option<LogicalTime>,
    pub(super) failures: Vec<Failure>,
    /// A server that has announced a master without a host.
    pub(super) announcer_of_unknown_host: Option<HostAndPort>,
}

/// An address that gave no usable answer.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) address: HostAndPort,
    /// The server that announced the address. `None` for an address in the URL.
    pub(super) announcer: Option<HostAndPort>,
    pub(super) fault: Fault,
}

impl Poll {
    /// Counts the answers for the master that most sentinels or cluster masters name. `None` if no answer named a master.
    pub(crate) fn count(&self) -> Option<Count> {
        Count::of(&self.reports, self.min_peers)
    }

    pub(super) fn confirmed(&self) -> Option<Count> {
        self.count().filter(Count::is_confirmed)
    }

    /// Returns whether two answers list no sentinel or master in common, which suggests that the URL mixes two deployments.
    fn has_disjoint_peer_lists(&self) -> bool {
        self.reports
            .iter()
            .any(|one| self.reports.iter().any(|other| !have_common_peer(one, other)))
    }

    /// Returns the confirmed master, or why there is none.
    ///
    /// If no server named a master and one reported a configuration error, such as a wrong password, returns that error.
    /// Most other failures become `Disconnected`, with the number of agreeing servers and each server's failure as its
    /// reason.
    pub(crate) fn master(&self) -> Result<Master, Fault> {
        if let Some(count) = self.confirmed() {
            if count.master.has_host() {
                return Ok(count.master);
            }
            return Err(self.explain(format!("its master {} has no address", count.master)));
        }
        let (whose, peers) = match self.question {
            Question::Service(_) => ("its", "sentinels"),
            Question::Slot(_) if self.is_uncovered && self.reports.is_empty() => {
                return Err(Fault::Unfit(Unfit::UncoveredSlot));
            }
            Question::Slot(_) => ("its cluster's", "masters"),
        };
        let misconfiguration = self.failures.iter().find(|failure| !is_outage(&failure.fault));
        let reason = match (self.count(), misconfiguration) {
            (Some(count), _) if count.largest_quorum > count.size => format!(
                "a sentinel's quorum setting is {}, but its group is known to have only {}: make the missing sentinels reachable again. \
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
                "{} of {whose} {} {peers} name the master {}, and {} must",
                count.agreeing,
                count.size,
                count.master,
                count.needed()
            ),
            (None, Some(failure)) => return Err(advice::at_server(&failure.server(), failure.fault.clone())),
            (None, None) => format!("none of {whose} {peers} answers"),
        };
        Err(self.explain(reason))
    }

    /// Describes each address that gave no usable answer.
    pub(crate) fn failures(&self) -> Vec<String> {
        let failures = self.failures.iter();
        let sorted: BTreeSet<_> = failures.map(Failure::describe).collect();
        sorted.into_iter().collect()
    }

    /// Returns the fault with this `summary`, followed by what each server has contributed, and by advice.
    fn explain(&self, summary: String) -> Fault {
        let mut causes = vec![summary];
        let mut cures = Vec::new();
        if self.has_disjoint_peer_lists() {
            causes.push("some of them do not know each other: does the URL mix two groups?".to_owned());
        } else if self.has_two_spellings() {
            cures.push(advice::SPELLINGS);
        }
        causes.extend(self.disagreement());
        if let Some(announcer) = &self.announcer_of_unknown_host {
            causes.push(format!(
                "{} announces the host \"{UNKNOWN_HOST}\" for a master whose host name is not set",
                shown(announcer)
            ));
            cures.push(advice::UNKNOWN_HOST);
        }
        causes.extend(self.failures());
        if self.failures.iter().any(Failure::is_unreachable_as_announced) {
            cures.push(advice::UNREACHABLE);
        }
        if self.may_count_replaced_sentinels() {
            cures.push(advice::REPLACED_SENTINELS);
        }
        Fault::disconnected(advice::join(causes.join("; "), &cures))
    }

    /// Describes who names which master. Empty if all answers agree.
    fn disagreement(&self) -> Vec<String> {
        if self
            .reports
            .windows(2)
            .all(|pair| pair[0].master == pair[1].master)
        {
            return Vec::new();
        }
        let mut announcers: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for PeerReport { master, .. } in &self.reports {
            let named = match &master.id {
                Some(id) => format!("{master} (ID {id})"),
                None => format!("{master} (epoch {})", master.epoch),
            };
            announcers
                .entry(named)
                .or_default()
                .extend(master.announced_by.as_deref());
        }
        announcers
            .into_iter()
            .map(|(named, by)| format!("{named} is named by {}", Vec::from_iter(by).join(", ")))
            .collect()
    }

    /// Returns whether two sentinels name different addresses in one epoch. An epoch has only one master, so no fail-over
    /// explains that.
    fn has_two_spellings(&self) -> bool {
        let masters = self.reports.iter().map(|report| &report.master);
        matches!(self.question, Question::Service(_))
            && masters.clone().any(|one| {
                masters
                    .clone()
                    .any(|other| one.epoch == other.epoch && one != other)
            })
    }

    /// Returns whether the sentinels list others that did not answer, and would be enough without those.
    fn may_count_replaced_sentinels(&self) -> bool {
        let answered: BTreeSet<_> = self.reports.iter().map(|report| &report.id).collect();
        matches!(self.question, Question::Service(_))
            && self.count().is_some_and(|count| {
                count.reported > answered.len() && count.agreeing >= count.largest_quorum
            })
    }
}

impl Failure {
    fn server(&self) -> String {
        match &self.announcer {
            Some(announcer) => format!("{} (announced by {})", shown(&self.address), shown(announcer)),
            None => shown(&self.address),
        }
    }

    fn describe(&self) -> String {
        format!("{}: {}", self.server(), self.fault)
    }

    fn is_unreachable_as_announced(&self) -> bool {
        self.announcer.is_some() && matches!(self.fault, Fault::Disconnected { .. } | Fault::Timeout { .. })
    }
}

fn have_common_peer(one: &PeerReport, other: &PeerReport) -> bool {
    other.others.iter().any(|id| one.others.contains(id))
}

/// Returns whether `fault` may pass by itself, unlike a configuration error.
fn is_outage(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Disconnected { .. } | Fault::Timeout { .. } | Fault::Server { .. } | Fault::Loading
    )
}
