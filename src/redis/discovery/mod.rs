//! Finds the current master of a Sentinel group or of a cluster's hash slot (G1).
//!
//! No single sentinel or cluster master is trusted: a poll asks all of them, and a majority must name the same master.

pub(crate) mod cluster;
mod partition_count;
pub(crate) mod peer_connections;
pub(crate) mod poll;
mod question;
pub(crate) mod route;
