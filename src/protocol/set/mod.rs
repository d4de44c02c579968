//! Decides which nodes make up the set, and from when their votes count. Rules: M1, M2, M4, M8, N1, N3 to N5, G1, G3, G8.
//!
//! `incarnation.rs` decides whether a server still has its data, and `restart_guard.rs` when a new or restarted node may vote.
//! `record/` is what a node stores about its set. `view.rs` compares lists of nodes. `agreed_view.rs` and `acceptor.rs` change the set.
//! `poll.rs` decides which server is the master of a Sentinel group or of a cluster's slot. `partitions.rs` decides
//! whether a client has the right number of partitions.

pub(crate) mod acceptor;
pub(crate) mod agreed_view;
pub(crate) mod incarnation;
pub(crate) mod partitions;
pub(crate) mod poll;
pub(crate) mod record;
pub(crate) mod restart_guard;
pub(crate) mod view;
