//! What a poll asks a sentinel or a cluster server, and what the server's answer or refusal means.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::node::{Fault, Unfit};
use crate::protocol::set::poll::{Master, PeerReport};
use crate::redis::wire::address::HostAndPort;
use crate::redis::wire::fault::ErrKind;

const SENTINEL_RIGHTS: &str =
    "+sentinel|master +sentinel|myid +sentinel|sentinels +sentinel|get-master-addr-by-name on the sentinels";
const CLUSTER_RIGHTS: &str = "+cluster|slots +cluster|myid";

/// What the client asks each sentinel or cluster server, to find a node's current master.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Asks a sentinel for the master that it monitors under this name.
    Service(Arc<str>),
    /// Asks a cluster server for the master of this hash slot.
    Slot(u16),
}

impl Question {
    /// Turns the error of a sentinel or cluster server into the fault that names the misconfiguration. For example, a
    /// sentinel has its own credentials, so its authentication error must not look like the master's.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        match (self, fault) {
            // Any other code names its cause already.
            (
                Question::Service(_),
                Fault::Auth {
                    code: "NOAUTH" | "WRONGPASS",
                },
            ) => Fault::Auth {
                code: "at a sentinel: check sentinelUsername and sentinelPassword in the URL, or --sentinel-password-file, which replaces that password",
            },
            (Question::Service(_), Fault::NoPermission { .. }) => Fault::lacking(SENTINEL_RIGHTS),
            (Question::Slot(_), Fault::NoPermission { .. }) => Fault::lacking(CLUSTER_RIGHTS),
            (_, fault) => Fault::Unfit(match (self, ErrKind::of(&fault)) {
                (Question::Service(name), Some(ErrKind::NoSuchMaster)) => {
                    Unfit::UnknownService { name: name.clone() }
                }
                (Question::Service(_), Some(ErrKind::UnknownCommand)) => Unfit::NoSentinel,
                (Question::Slot(_), Some(ErrKind::UnknownCommand | ErrKind::ClusterDisabled)) => {
                    Unfit::NoCluster
                }
                _ => return fault,
            }),
        }
    }
}

/// One server's parsed replies to a [`Question`].
pub(super) struct Answer {
    /// The ID of the server that answered. `None` if the server does not tell it, and so cannot be counted.
    pub(super) id: Option<Arc<str>>,
    /// The masters, each with a range of hash slots. A sentinel names a single master, with a dummy range.
    pub(super) masters: Vec<(RangeInclusive<i64>, Arc<Master>)>,
    /// The sentinels or cluster masters that the server lists, by ID, with their addresses if known. Includes the
    /// server itself, unless it is a cluster's replica or has no slots.
    pub(super) peers: BTreeMap<Arc<str>, Option<HostAndPort>>,
    /// A sentinel's `quorum` setting. 0 for a cluster.
    pub(super) quorum: usize,
}

impl Answer {
    /// Returns whether the answering server counts towards the majority that must name a master: it is a sentinel, or a
    /// cluster master with slots.
    pub(super) fn is_peer(&self) -> bool {
        self.id.as_ref().is_some_and(|id| self.peers.contains_key(id))
    }

    /// Returns the master that this answer names. `None` if no master serves the slot.
    pub(super) fn master(&self, question: &Question) -> Option<&Master> {
        let mut masters = self.masters.iter();
        let found = masters.find(|(slots, _)| match question {
            Question::Service(_) => true,
            Question::Slot(slot) => slots.contains(&i64::from(*slot)),
        });
        found.map(|(_, master)| &**master)
    }

    /// Returns this answer as a vote on which server is the master. `None` if it names no master, or comes from a server
    /// that does not count, such as a cluster's replica.
    pub(super) fn report(&self, question: &Question) -> Option<PeerReport> {
        if !self.is_peer() {
            return None;
        }
        Some(PeerReport {
            id: self.id.clone()?,
            master: self.master(question)?.clone(),
            quorum: self.quorum,
            others: self.peers.keys().cloned().collect(),
        })
    }
}

/// Returns the fault for replies that cannot be parsed.
pub(super) fn malformed() -> Fault {
    Fault::protocol("an answer that names no master")
}
