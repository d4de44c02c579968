//! Decides which server is a node's current master, from the replies of its *discovery peers* (G1).
//!
//! The discovery peers are the sentinels of a Sentinel group, or the masters of a cluster. A poll asks all of them. A
//! master is accepted only if a majority names it, so that a client on the minority side of a network partition does
//! not use a demoted master.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::quorum::quorum;

/// The host that a cluster announces for a server whose host name is not set.
pub(crate) const UNKNOWN_HOST: &str = "?";

/// Allows for a server's uptime in whole seconds, and for a sentinel that is slow to read its master's `INFO`.
const UPTIME_MARGIN: Duration = Duration::from_secs(2);

/// What a sentinel reports about the last `INFO` that it has read from its master.
#[derive(Clone, Debug)]
pub(crate) struct LastInfo {
    pub(crate) run_id: Arc<str>,
    pub(crate) age: Duration,
}

/// A master, as a sentinel or a cluster server announces it.
///
/// A cluster's masters are equal if their IDs are, because one server may be announced under several addresses. Masters
/// without an ID are equal if their addresses and epochs are.
#[derive(Clone, Debug)]
pub(crate) struct Master {
    pub(crate) host: Arc<str>,
    pub(crate) port: u16,
    /// A Sentinel group's configuration epoch, which increases with each failover. 0 on a cluster.
    pub(crate) epoch: u64,
    /// The server's ID in its cluster.
    pub(crate) id: Option<Arc<str>>,
    /// The address of the sentinel or cluster server that announced this address. Only messages use it.
    pub(crate) announced_by: Option<Arc<str>>,
    /// One entry for each sentinel that names this master, and has read its `INFO`. Empty on a cluster.
    pub(crate) last_infos: Vec<LastInfo>,
}

impl Master {
    /// Names a master by its address alone. It equals no master that has an ID.
    pub(crate) fn at(host: impl Into<Arc<str>>, port: u16) -> Master {
        Master {
            host: host.into(),
            port,
            epoch: 0,
            id: None,
            announced_by: None,
            last_infos: Vec::new(),
        }
    }

    /// Returns the address to connect to. `None` if the cluster knows no host for this master.
    pub(crate) fn address(&self) -> Option<(Arc<str>, u16)> {
        self.has_host().then(|| (self.host.clone(), self.port))
    }

    pub(crate) fn has_host(&self) -> bool {
        &*self.host != UNKNOWN_HOST
    }

    /// Returns whether the server with this `run_id` cannot be the one that the sentinels monitor (G2). The
    /// server had run for at least `uptime` when the poll began.
    ///
    /// Another run ID alone proves nothing, because the master may have restarted since a sentinel's last `INFO`.
    pub(crate) fn rules_out(&self, run_id: &str, uptime: Duration) -> bool {
        let uptime = uptime.saturating_sub(UPTIME_MARGIN);
        let shows_other_server = |info: &LastInfo| *info.run_id != *run_id && uptime > info.age;
        !self.last_infos.is_empty() && self.last_infos.iter().all(shows_other_server)
    }

    fn has_address_of(&self, other: &Master) -> bool {
        self.port == other.port && self.host == other.host
    }
}

impl PartialEq for Master {
    fn eq(&self, other: &Master) -> bool {
        self.id == other.id && self.epoch == other.epoch && (self.id.is_some() || self.has_address_of(other))
    }
}

impl Eq for Master {}

impl fmt::Display for Master {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The reply of one sentinel or cluster master to the question which server is the master.
#[derive(Clone, Debug)]
pub(crate) struct PeerReport {
    pub(crate) id: Arc<str>,
    pub(crate) master: Master,
    /// A sentinel's `quorum` setting: how many sentinels must consider the master down before a failover starts.
    pub(crate) quorum: usize,
    /// The IDs of the other sentinels or cluster masters that this server lists.
    pub(crate) others: Vec<Arc<str>>,
}

/// The result of asking all sentinels, or all cluster masters, which server is the master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Count {
    /// The master and epoch that the most sentinels or cluster masters reported.
    pub(crate) master: Master,
    /// How many distinct sentinels or cluster masters reported that master.
    pub(crate) agreeing: usize,
    /// How many distinct sentinels or cluster masters the replies list, including unreachable ones.
    pub(crate) reported: usize,
    /// The assumed total number of sentinels or cluster masters: `reported`, or the caller's minimum if that is larger.
    pub(crate) size: usize,
    /// The smallest and the largest Sentinel `quorum` setting among the replies.
    pub(crate) smallest_quorum: usize,
    pub(crate) largest_quorum: usize,
}

impl Count {
    /// Counts the replies received so far, or returns `None` if there are none. The total number of sentinels or
    /// cluster masters is assumed to be at least `least`, even if the replies list fewer.
    pub(crate) fn of(reports: &[PeerReport], least: usize) -> Option<Count> {
        let ids = reports
            .iter()
            .flat_map(|report| report.others.iter().chain([&report.id]));
        let settings = reports.iter().map(|report| report.quorum);
        let smallest_quorum = settings.clone().min()?;
        let largest_quorum = settings.max()?;
        let reported = ids.cloned().collect::<BTreeSet<_>>().len();
        let (most_reported, agreeing) = reports
            .iter()
            .map(|report| (report, count_agreeing(reports, &report.master)))
            .max_by_key(|(_, agreeing)| *agreeing)?;
        let agreeing_reports = reports
            .iter()
            .filter(|report| report.master == most_reported.master);
        let last_infos = agreeing_reports.flat_map(|report| &report.master.last_infos);
        Some(Count {
            master: Master {
                last_infos: last_infos.cloned().collect(),
                ..usual_spelling(reports, &most_reported.master).clone()
            },
            agreeing,
            reported,
            size: reported.max(least),
            smallest_quorum,
            largest_quorum,
        })
    }

    /// Returns the size of a majority of the known sentinels or cluster masters.
    pub(crate) fn majority(&self) -> usize {
        quorum(self.size)
    }

    /// Returns how many sentinels or cluster masters must report the same master before the client uses it.
    ///
    /// After `SENTINEL RESET`, a sentinel lists only a part of its group, so a majority of the listed sentinels may be
    /// a minority of all. The `quorum` setting survives the reset, so it serves as a lower bound.
    pub(crate) fn needed(&self) -> usize {
        self.majority().max(self.largest_quorum)
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.agreeing >= self.needed()
    }
}

/// Returns how many sentinels or cluster masters report this master. Counts distinct IDs, because one server may be
/// reachable at two addresses.
fn count_agreeing(reports: &[PeerReport], master: &Master) -> usize {
    let ids: BTreeSet<_> = reports
        .iter()
        .filter(|report| report.master == *master)
        .map(|report| report.id.clone())
        .collect();
    ids.len()
}

/// Returns `master` with the address that most reports give it. A known host goes before an unknown one.
fn usual_spelling<'a>(reports: &'a [PeerReport], master: &'a Master) -> &'a Master {
    let spellings = reports
        .iter()
        .map(|report| &report.master)
        .filter(|other| *other == master);
    let usual = spellings.clone().max_by_key(|spelling| {
        let uses = spellings.clone().filter(|other| other.has_address_of(spelling));
        (spelling.has_host(), uses.count(), &spelling.host)
    });
    usual.unwrap_or(master)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter of `others` is a sentinel's id.
    fn report(id: &str, port: u16, epoch: u64, others: &str) -> PeerReport {
        PeerReport {
            id: id.into(),
            master: Master {
                epoch,
                ..Master::at("h", port)
            },
            quorum: 1,
            others: others.chars().map(|id| id.to_string().into()).collect(),
        }
    }

    fn confirmed(reports: &[PeerReport]) -> Option<u16> {
        Count::of(reports, 0)
            .filter(Count::is_confirmed)
            .map(|count| count.master.port)
    }

    #[test]
    fn majority_counts_all_listed_sentinels() {
        let (a, b) = (report("a", 1, 0, "bc"), report("b", 1, 0, "ac"));
        assert_eq!(confirmed(&[]), None);
        assert_eq!(confirmed(std::slice::from_ref(&a)), None);
        assert_eq!(confirmed(&[a.clone(), b.clone()]), Some(1));
        assert_eq!(confirmed(&[report("c", 2, 1, "ab"), a.clone(), b]), Some(1));
        // A fourth sentinel raises the majority to three, even if only one reply lists it.
        assert_eq!(confirmed(&[a, report("b", 1, 0, "acd")]), None);
    }

    #[test]
    fn sentinel_with_two_addresses_counts_once() {
        assert_eq!(
            confirmed(&[report("a", 1, 0, "bc"), report("a", 1, 0, "bc")]),
            None
        );
    }

    #[test]
    fn server_is_ruled_out_only_if_it_is_older_than_each_info_of_another() {
        for (run_ids, uptime, is_ruled_out) in [
            ([Some("other"), Some("other")], 12, true),
            // The master may have restarted since those `INFO`s.
            ([Some("other"), Some("other")], 11, false),
            ([Some("found"), Some("other")], 60, false),
            ([None, Some("other")], 60, true),
            ([None, None], 60, false),
        ] {
            // The third sentinel names another master, so its run ID does not count.
            let mut reports = [
                report("a", 1, 1, "bc"),
                report("b", 1, 1, "ac"),
                report("c", 2, 0, "ab"),
            ];
            for (report, run_id) in reports.iter_mut().zip(run_ids.into_iter().chain([Some("found")])) {
                report.master.last_infos.extend(run_id.map(|run_id| LastInfo {
                    run_id: run_id.into(),
                    age: Duration::from_secs(9),
                }));
            }
            let master = Count::of(&reports, 0).unwrap().master;
            let verdict = master.rules_out("found", Duration::from_secs(uptime));
            assert_eq!(verdict, is_ruled_out, "{run_ids:?} {uptime}");
        }
    }

    #[test]
    fn different_epochs_do_not_agree() {
        assert_eq!(
            confirmed(&[report("a", 1, 0, "bc"), report("b", 1, 2, "ac")]),
            None
        );
    }

    #[test]
    fn lone_sentinel_needs_quorum_setting_of_one() {
        let alone = report("a", 1, 0, "");
        assert_eq!(confirmed(std::slice::from_ref(&alone)), Some(1));
        // A single reply is not enough if the client expects three sentinels.
        assert!(!Count::of(std::slice::from_ref(&alone), 3).unwrap().is_confirmed());
        assert_eq!(confirmed(&[PeerReport { quorum: 2, ..alone }]), None);
    }

    #[test]
    fn reset_sentinels_need_their_quorum_setting() {
        for (size, quorum) in [(3, 2), (4, 3), (5, 3), (7, 4), (9, 5)] {
            for agreeing in 1..=size {
                let side = &"abcdefghi"[..agreeing];
                let reports: Vec<_> = side
                    .chars()
                    .map(|id| PeerReport {
                        quorum,
                        ..report(&id.to_string(), 1, 0, side)
                    })
                    .collect();
                assert_eq!(
                    confirmed(&reports).is_some(),
                    agreeing >= quorum,
                    "{agreeing} of {size}"
                );
            }
        }
    }
}
