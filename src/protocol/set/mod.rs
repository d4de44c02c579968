//! Decides which nodes belong to the node set, and when a node's votes may count. The design pages `data-loss.md`,
//! `changes.md` and `fail-overs.md` have the rules.
//!
//! * `incarnation.rs`: whether a server may have lost its keys since a client last saw it.
//! * `restart_guard.rs`: how long a node that may have lost locks must not vote.
//! * `record/`: the membership record, in which a node stores the node lists that it has joined.
//! * `view.rs`: whether two clients are configured with the same nodes.
//! * `agreed_view.rs`: the node list that the nodes store once the node set has been changed.
//! * `acceptor.rs`: the Paxos acceptor with which nodes agree on the next node list.
//! * `poll.rs`: which server is the master of a Sentinel group, or of a cluster's hash slot.
//! * `succession.rs`: whether a promoted server has all of the old master's keys, and so needs no restart guard.
//! * `partitions.rs`: whether a client's partition count matches the one stored in the cluster.

pub(crate) mod acceptor;
pub(crate) mod agreed_view;
pub(crate) mod incarnation;
pub(crate) mod partitions;
pub(crate) mod poll;
pub(crate) mod record;
pub(crate) mod restart_guard;
pub(crate) mod succession;
pub(crate) mod view;
