//! Finds the current master of a Sentinel group, or of a cluster's hash slot.
//!
//! The servers that can name the master are its *discovery peers*: the group's sentinels, or the cluster's masters. No
//! single peer is trusted, because a peer on the minority side of a network partition still names the old master. So
//! the client runs a *poll* (G1):
//!
//! 1. It queries, in parallel, the addresses in the node's URL (the *seeds*) and the addresses from earlier polls.
//! 2. Each answer names a master, and lists the other peers. The client queries those peers, too.
//! 3. The poll *confirms* a master once a majority of all peers names it. Unreachable peers count towards the total.
//!
//! A client polls before each connection attempt and with each heartbeat. It connects only to a confirmed master, and a
//! heartbeat fails unless its poll confirms the connected master. So every client leaves the old master within one
//! heartbeat period of a failover (G2). The counting is pure, and is in `protocol/set/poll.rs`.
//!
//! | file | job |
//! |---|---|
//! | `poll.rs` | runs a poll, and explains why its answers confirm no master |
//! | `last_polls.rs` | what the next poll starts from, also in a second client |
//! | `question.rs` | what a poll asks each peer, and what it learns |
//! | `slot_map.rs` | parses `CLUSTER SLOTS` and `CLUSTER NODES` |
//! | `peer.rs` | the connection to one sentinel or cluster server, and the commands for each |
//! | `peer_connections.rs` | keeps a connection to each peer |
//! | `shared_query.rs` | shares answers between concurrent polls |
//! | `route.rs` | the address and the credentials for a new connection to any kind of node |
//! | `cluster.rs` | what a client's hash slots share: connections, and the partition count |
//! | `partition_count.rs` | checks that all clients of a cluster use the same number of partitions |

pub(crate) mod cluster;
pub(crate) mod last_polls;
mod partition_count;
mod peer;
pub(crate) mod peer_connections;
pub(crate) mod poll;
pub(crate) mod question;
pub(crate) mod route;
mod shared_query;
mod slot_map;
