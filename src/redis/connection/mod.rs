//! The connections to one node. Each entry imports only entries further down.
//!
//! | entry | job |
//! |---|---|
//! | `pubsub/` | subscribes to release announcements, over a separate connection |
//! | `pipeline/` | queues requests, batches them, and matches replies to callers |
//! | `link/` | opens and probes the connection for locks |
//! | `authentication.rs` | renews the credentials of an open connection |
//! | `servers_behind.rs` | finds out whether one address leads to several servers |
//! | `one_master.rs` | chooses the master among a host name's addresses |
//! | `probe/` | decides from `INFO` whether a server's role and settings let it vote |

pub(crate) mod authentication;
pub(crate) mod link;
pub(crate) mod one_master;
pub(crate) mod pipeline;
pub(crate) mod probe;
pub(crate) mod pubsub;
pub(crate) mod servers_behind;
