//! Which server a node's witnesses name: the sentinels of a group, or the masters of a cluster (G1).

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::protocol::quorum::quorum;

/// A configuration of the group: its master, and the number of the fail-over that chose it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Master {
    pub(crate) host: Arc<str>,
    pub(crate) port: u16,
    pub(crate) epoch: u64,
}

impl fmt::Display for Master {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// One witness's answer.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) id: Arc<str>,
    pub(crate) master: Master,
    /// A sentinel's `quorum` setting: how many must find the master down.
    pub(crate) quorum: usize,
    /// The ids of the other witnesses that it knows.
    pub(crate) others: Vec<Arc<str>>,
}

/// The answers of a poll, counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Count {
    /// The configuration that most witnesses name.
    pub(crate) master: Master,
    pub(crate) agreeing: usize,
    /// How many witnesses the answers name, in reach or not.
    pub(crate) reported: usize,
    /// How many there are taken to be.
    pub(crate) size: usize,
    /// The smallest and the largest `quorum` setting among the answers.
    pub(crate) smallest_quorum: usize,
    pub(crate) largest_quorum: usize,
}

impl Count {
    /// Counts the answers so far. `None` if there is none. There are at `least` so many witnesses, whatever the answers say.
    pub(crate) fn of(reports: &[Report], least: usize) -> Option<Count> {
        let ids = reports
            .iter()
            .flat_map(|report| report.others.iter().chain([&report.id]));
        let settings = reports.iter().map(|report| report.quorum);
        let smallest_quorum = settings.clone().min()?;
        let largest_quorum = settings.max()?;
        let reported = BTreeSet::from_iter(ids).len();
        let count = |report: &Report| {
            // By id, because one witness may answer under two addresses.
            let same = reports.iter().filter(|other| other.master == report.master);
            Count {
                master: report.master.clone(),
                agreeing: BTreeSet::from_iter(same.map(|other| &other.id)).len(),
                reported,
                size: reported.max(least),
                smallest_quorum,
                largest_quorum,
            }
        };
        reports.iter().map(count).max_by_key(|count| count.agreeing)
    }

    /// Returns the smallest majority of the witnesses that are known.
    pub(crate) fn majority(&self) -> usize {
        quorum(self.size)
    }

    /// Returns how many witnesses must name a master. Sentinels that were reset know only a part of their group, so a majority of the known
    /// ones may be a minority. Their `quorum` setting survives the reset.
    pub(crate) fn needed(&self) -> usize {
        self.majority().max(self.largest_quorum)
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.agreeing >= self.needed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter of `others` is a sentinel's id.
    fn report(id: &str, port: u16, epoch: u64, others: &str) -> Report {
        Report {
            id: id.into(),
            master: Master {
                host: "h".into(),
                port,
                epoch,
            },
            quorum: 1,
            others: others.chars().map(|id| id.to_string().into()).collect(),
        }
    }

    fn confirmed(reports: &[Report]) -> Option<u16> {
        Count::of(reports, 0)
            .filter(Count::is_confirmed)
            .map(|count| count.master.port)
    }

    #[test]
    fn a_majority_is_of_the_whole_group() {
        let (a, b) = (report("a", 1, 0, "bc"), report("b", 1, 0, "ac"));
        assert_eq!(confirmed(&[]), None);
        assert_eq!(confirmed(std::slice::from_ref(&a)), None);
        assert_eq!(confirmed(&[a.clone(), b.clone()]), Some(1));
        assert_eq!(confirmed(&[report("c", 2, 1, "ab"), a.clone(), b]), Some(1));
        // One sentinel's knowledge of a fourth counts.
        assert_eq!(confirmed(&[a, report("b", 1, 0, "acd")]), None);
    }

    #[test]
    fn one_sentinel_under_two_addresses_counts_once() {
        assert_eq!(
            confirmed(&[report("a", 1, 0, "bc"), report("a", 1, 0, "bc")]),
            None
        );
    }

    #[test]
    fn one_address_at_two_epochs_is_two_configurations() {
        assert_eq!(
            confirmed(&[report("a", 1, 0, "bc"), report("b", 1, 2, "ac")]),
            None
        );
    }

    #[test]
    fn a_sentinel_that_knows_no_other_is_alone_only_if_its_quorum_says_so() {
        let alone = report("a", 1, 0, "");
        assert_eq!(confirmed(std::slice::from_ref(&alone)), Some(1));
        // Or the client knows of more.
        assert!(!Count::of(std::slice::from_ref(&alone), 3).unwrap().is_confirmed());
        assert_eq!(confirmed(&[Report { quorum: 2, ..alone }]), None);
    }

    #[test]
    fn sentinels_that_were_reset_must_be_as_many_as_their_quorum() {
        for (size, quorum) in [(3, 2), (4, 3), (5, 3), (7, 4), (9, 5)] {
            for agreeing in 1..=size {
                let side = &"abcdefghi"[..agreeing];
                let reports = Vec::from_iter(side.chars().map(|id| Report {
                    quorum,
                    ..report(&id.to_string(), 1, 0, side)
                }));
                assert_eq!(
                    confirmed(&reports).is_some(),
                    agreeing >= quorum,
                    "{agreeing} of {size}"
                );
            }
        }
    }
}
